// Writes and reads the JSON of the API.
import { checkText, invalid, isPlainObject } from "./arguments.js";
/** The deepest nesting in a request, which is also the server's limit. An object with a cycle exceeds it. */
const DEPTH_MAX = 128;
/**
 * Returns JSON, and refuses everything that `JSON.stringify` would drop or change. A BigInt becomes a number,
 * and a Uint8Array in the property `bytes` becomes Base64.
 */
export function toJson(request) {
    return JSON.stringify(encodable(request, "", 0));
}
/** Returns the parsed text without checking its type, or null if it is not JSON. */
export function parseJson(text) {
    try {
        return JSON.parse(text);
    }
    catch {
        return null;
    }
}
/** Checks a value, and returns it in the form for `JSON.stringify`. Copies an object only if necessary. */
function encodable(value, property, depth) {
    if (depth > DEPTH_MAX) {
        throw new TypeError(`the request must be nested at most ${DEPTH_MAX} levels deep, and have no cycle`);
    }
    // Only an error needs the name of the place.
    if (typeof value === "string")
        return value.isWellFormed() ? value : checkText(value, placeOf(property));
    if (typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER)
        return value;
    if (typeof value === "boolean" || value === null)
        return value;
    if (typeof value === "bigint")
        return JSON.rawJSON(String(value));
    if (value instanceof Uint8Array && property === "bytes")
        return value.toBase64();
    if (Array.isArray(value)) {
        const elements = [];
        for (let index = 0; index < value.length; index++) {
            elements.push(encodable(value[index], index, depth + 1));
        }
        return elements;
    }
    if (isPlainObject(value)) {
        // The copy lacks a hidden method that would replace the object.
        let fields = "toJSON" in value ? { ...value } : value;
        for (const name of Object.keys(value)) {
            const given = value[checkText(name, "the name of a property")];
            const wanted = encodable(given, name, depth + 1);
            if (wanted === given)
                continue;
            if (fields === value)
                fields = { ...value };
            fields[name] = wanted;
        }
        return fields;
    }
    const expected = "JSON, a BigInt for a number from 2^53, or { bytes } for a Uint8Array";
    throw invalid(placeOf(property), value, expected);
}
function placeOf(property) {
    return property === "" ? "the request" : `the property ${property}`;
}
