// A write of a large text or of many bytes, which can travel without JSON and Base64. update.ts decides when.
import { toJson } from "./json.js";
/** From this number of bytes or characters, a value counts as large. */
export const LENGTH_MIN = 16 << 10;
/** The most characters of a key in a path, each of which can take nine bytes there. */
const KEY_LENGTH_MAX = 512;
/** An empty part of a path, `.` or `..`. A proxy could remove it, and so reach another key or application. */
const UNSTABLE_PART = /(?:^|[/\\])\.{0,2}(?:[/\\]|$)/;
export const BYTES_TYPE = "application/octet-stream";
/** Returns the path of a key in the API, unless the key does not suit one. */
export function pathOf(key) {
    if (key.length > KEY_LENGTH_MAX || UNSTABLE_PART.test(key))
        return undefined;
    return `/v1/kv/${encodeURIComponent(key)}`;
}
/** The server makes the same update of both forms, so an attempt in one form can be retried in the other. */
export class LargeWrite {
    #key;
    #path;
    #value;
    #json;
    /** Returns nothing unless a change has a large value, no time to live, and a key that suits a path. */
    static of(change) {
        if ("put" in change)
            return LargeWrite.#create(change.put.key, change.put.value);
        if (!("write" in change) || change.write.ttl_ms)
            return undefined;
        const { key, value } = change.write;
        return "bytes" in value ? LargeWrite.#create(key, value.bytes) : undefined;
    }
    static #create(key, value) {
        const path = value.length >= LENGTH_MIN && pathOf(key);
        return path ? new LargeWrite(key, path, value) : undefined;
    }
    constructor(key, path, value) {
        this.#key = key;
        this.#path = path;
        // The caller may change its bytes before they are sent, or before a retry.
        this.#value = typeof value === "string" ? value : new Uint8Array(value);
    }
    get json() {
        const [key, value] = [this.#key, this.#value];
        this.#json ??= toJson(typeof value === "string" ? { put: { key, value } } : { write: { key, value: { bytes: value } } });
        return this.#json;
    }
    rawRequest(headers) {
        const type = typeof this.#value === "string" ? "text/plain" : BYTES_TYPE;
        return {
            method: "PUT",
            path: this.#path,
            headers: { ...headers, "Content-Type": type },
            body: this.#value,
        };
    }
}
