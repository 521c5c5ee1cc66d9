// Writes and reads the JSON of the API.
import { checkText, invalid, isPlainObject } from "./arguments.js";
/** The deepest nesting in a request, which is also the server's limit. An object with a cycle exceeds it. */
const DEPTH_MAX = 128;
/**
 * Returns JSON, and refuses everything that `JSON.stringify` would drop or change. A BigInt becomes a number,
 * and a Uint8Array in the property `bytes` becomes Base64.
 */
export function toJson(request) {
    return encode(request, "", 0);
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
function encode(value, property, depth) {
    if (depth > DEPTH_MAX) {
        throw new TypeError(`${placeOf(property)} must be nested at most ${DEPTH_MAX} levels deep`);
    }
    if (typeof value === "string") {
        // Only an error needs the name of the place.
        return JSON.stringify(value.isWellFormed() ? value : checkText(value, placeOf(property)));
    }
    if (typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER)
        return String(value);
    if (typeof value === "bigint" || typeof value === "boolean" || value === null)
        return String(value);
    if (value instanceof Uint8Array && property === "bytes")
        return `"${value.toBase64()}"`;
    // Appending copies nothing, whereas `join` would copy a large value once for each level around it.
    let members = "";
    if (Array.isArray(value)) {
        for (let index = 0; index < value.length; index++) {
            members += `${members && ","}${encode(value[index], index, depth + 1)}`;
        }
        return `[${members}]`;
    }
    if (isPlainObject(value)) {
        for (const name of Object.keys(value)) {
            checkText(name, "the name of a property");
            members += `${members && ","}${JSON.stringify(name)}:${encode(value[name], name, depth + 1)}`;
        }
        return `{${members}}`;
    }
    const expected = "JSON, a BigInt for a number from 2^53, or { bytes } for a Uint8Array";
    throw invalid(placeOf(property), value, expected);
}
function placeOf(property) {
    return property === "" ? "the request" : `the property ${property}`;
}
