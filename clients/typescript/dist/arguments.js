// Validates arguments at run time, so that a mistake in plain JavaScript throws instead of being misread.
const COUNT = {
    expected: "an integer from 1",
    test: (value) => Number.isSafeInteger(value) && Number(value) > 0,
};
const FLAG = { expected: "true or false", test: (value) => typeof value === "boolean" };
const ASCII = {
    expected: "an ASCII text",
    test: (value) => typeof value === "string" && /^[ -~]+$/.test(value),
};
const OPTIONS = {
    after: { expected: "a text or null", test: (value) => value === null || typeof value === "string" },
    backward: FLAG,
    conditions: { expected: "an array", test: Array.isArray },
    context: ASCII,
    failFast: FLAG,
    fresh: FLAG,
    ifAbsent: FLAG,
    ifVersion: { expected: "a version. For a new key, use ifAbsent", test: ASCII.test },
    limit: COUNT,
    serviceVersion: COUNT,
    session: {
        expected: "the property session of a client",
        test: (value) => value === "" || ASCII.test(value),
    },
    signal: { expected: "an AbortSignal", test: (value) => value instanceof AbortSignal },
    since: ASCII,
    timeoutMs: COUNT,
    token: ASCII,
    ttlMs: COUNT,
    waitMs: { expected: "a number from 0", test: (value) => typeof value === "number" && value >= 0 },
};
/**
 * Validates and returns the options. It refuses unknown names and `undefined` values, because either could
 * silently turn a conditional write into an unconditional one.
 */
export function checkOptions(options, ...names) {
    const allowed = () => (names.length ? `an object with ${names.join(", ")}` : "left out");
    if (!isPlainObject(options))
        throw invalid("the last argument", options, allowed());
    for (const given of Object.keys(options)) {
        const value = options[given];
        const name = names.find((known) => known === given);
        if (!name)
            throw new TypeError(`unknown option ${given}: the options must be ${allowed()}`);
        const { expected, test } = OPTIONS[name];
        if (test(value))
            continue;
        // The message must not show a secret.
        if (name === "token" && value)
            throw new TypeError(`the option token must be ${expected}`);
        throw invalid(`the option ${name}`, value, expected);
    }
    return options;
}
export function checkText(value, name) {
    if (typeof value !== "string")
        throw invalid(name, value, "a text");
    if (!value.isWellFormed())
        throw invalid(name, value, "Unicode without half of a surrogate pair");
    return value;
}
export function checkTexts(fields) {
    for (const name of Object.keys(fields))
        checkText(fields[name], name);
    return fields;
}
export function checkArray(value, name) {
    if (!Array.isArray(value))
        throw invalid(name, value, "an array");
    return value;
}
/** Returns a URL to which a path such as `/v1/query` can be appended. */
export function baseUrl(url) {
    checkText(url, "url");
    if (!/^https?:\/\/[^/?#@\s]+(\/[^?#\s]*)?$/i.test(url) || !URL.canParse(url)) {
        throw invalid("url", url, "like http://localhost:8080, with a token only in the options");
    }
    return url.replace(/(\/v1)?\/*$/, "");
}
/** Returns whether a value is an object without a class. It can come from another frame or VM context. */
export function isPlainObject(value) {
    if (typeof value !== "object" || value === null)
        return false;
    const prototype = Object.getPrototypeOf(value);
    return prototype === Object.prototype || prototype === null || Object.getPrototypeOf(prototype) === null;
}
export function invalid(name, value, expected) {
    return new TypeError(`${name} is ${describe(value)}, but must be ${expected}`);
}
function describe(value) {
    if (typeof value === "string")
        return JSON.stringify(value.slice(0, 60));
    if (value instanceof Object)
        return `of the type ${value.constructor.name}`;
    if (typeof value === "object" && value !== null)
        return "of another kind";
    return String(value);
}
