// The interface to HTTP, which transport-node.ts and transport-fetch.ts implement.
/** A request failed before any of it was written, so it has no effect. */
export class NotSentError extends Error {
    constructor(cause) {
        super("the request was not sent", { cause });
    }
}
export function isSuccess(status) {
    return status >= 200 && status < 300;
}
