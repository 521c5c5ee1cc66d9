// A write of a large text or of many bytes, which can travel without JSON and Base64. update.ts decides when.
import { toJson } from "./json.js";
/** From this number of bytes or characters, a value counts as large. */
const LENGTH_MIN = 16 << 10;
/** The most characters of a key in a path, each of which can take nine bytes there. */
const KEY_LENGTH_MAX = 512;
/** The server makes the same update of both forms, so an attempt in one form can be retried in the other. */
export class LargeWrite {
    #key;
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
        // A proxy could resolve `..`, and so take the request to another application.
        const suitsPath = key !== "" && key.length <= KEY_LENGTH_MAX && !key.includes("..");
        return value.length >= LENGTH_MIN && suitsPath ? new LargeWrite(key, value) : undefined;
    }
    constructor(key, value) {
        this.#key = key;
        // The caller may change its bytes before they are sent, or before a retry.
        this.#value = typeof value === "string" ? value : new Uint8Array(value);
    }
    get json() {
        const [key, value] = [this.#key, this.#value];
        this.#json ??= toJson(typeof value === "string" ? { put: { key, value } } : { write: { key, value: { bytes: value } } });
        return this.#json;
    }
    rawRequest(headers) {
        const type = typeof this.#value === "string" ? "text/plain" : "application/octet-stream";
        const path = `/v1/kv/${encodeURIComponent(this.#key)}`;
        return { method: "PUT", path, headers: { ...headers, "Content-Type": type }, body: this.#value };
    }
}
