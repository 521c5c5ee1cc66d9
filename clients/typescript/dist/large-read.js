// Reads a large text or many bytes without JSON and Base64. large-write.ts writes them.
//
// Only the answer tells the size of a value, so a client reads a key in this way if it was large the last time.
import { sessionHeaders } from "./attempt.js";
import { BYTES_TYPE, LENGTH_MIN, pathOf } from "./large-write.js";
import { hasCode, maySucceedElsewhere } from "./problems.js";
/** The most keys that a client remembers. */
const KEYS_MAX = 1_024;
export class LargeKeys {
    /** The path of each key whose last `get` has found a large value. The least recent one is first. */
    #paths = new Map();
    pathOf(key) {
        // Most programs have no large value, and need not hash their keys.
        return this.#paths.size ? this.#paths.get(key) : undefined;
    }
    /** Notes the result of a `get`. */
    onValue(key, value) {
        if (this.#paths.size)
            this.#paths.delete(key);
        const length = (value?.text ?? value?.bytes)?.length ?? 0;
        const path = length >= LENGTH_MIN && pathOf(key);
        if (!path)
            return;
        this.#paths.set(key, path);
        if (this.#paths.size > KEYS_MAX)
            this.#paths.delete(this.#paths.keys().next().value);
    }
}
/** Returns the value at a path, or nothing if only the query `get` can tell it. */
export async function readRaw(attempt, path) {
    const { session, server } = attempt;
    // A proxy could log the key, or answer from its cache.
    if (!server.hasAcceptedCheckedUpdate)
        return undefined;
    const tokens = await session.tokensFor(attempt);
    const headers = sessionHeaders(tokens);
    const reply = await attempt.send({ method: "GET", path: `${path}?raw=true`, headers, isBinary: true });
    const { response, token, error } = reply;
    // The query would wait for such an error again. Others can mean that the key is absent or has another kind.
    if (error && (maySucceedElsewhere(error) || hasCode(error, "session_lost")))
        attempt.accept(reply, tokens);
    // The server sends the last value of a key. For a lock, that is a waiter, whereas `get` returns the holder.
    const { bytes } = response;
    if (!bytes || !token || bytes.length < LENGTH_MIN)
        return undefined;
    session.adopt(token, tokens);
    session.onSuccess(server);
    if (response.headers["content-type"] === BYTES_TYPE)
        return { bytes };
    return { text: new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes) };
}
