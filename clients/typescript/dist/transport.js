// The interface to HTTP, which transport-node.ts and transport-fetch.ts implement.
/** A request failed before any of it was written, so it has no effect. */
export class NotSentError extends Error {
    constructor(cause) {
        super("the request was not sent", { cause });
    }
}
/** A request failed on a connection that may have ended while it was idle, so the server may be healthy. */
export class StaleConnectionError extends Error {
    constructor(cause) {
        super("the connection has ended", { cause: cause.cause ?? cause });
    }
}
export function isSuccess(status) {
    return status >= 200 && status < 300;
}
