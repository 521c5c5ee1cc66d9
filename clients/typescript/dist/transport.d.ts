import type { Scope } from "./time.js";
/** Sends requests to one base URL. It follows no redirects, and leaves all retries to its caller. */
export interface Transport {
    /** Whether a request can have an `addressHeader`. */
    readonly knowsAddresses: boolean;
    /**
     * Sends a request, and aborts it when the scope closes. Rejects with `NotSentError` only if it is certain
     * that nothing was sent.
     */
    send(request: HttpRequest, scope: Scope): Promise<HttpResponse>;
}
export interface HttpRequest {
    method: "GET" | "HEAD" | "POST" | "PUT";
    path: string;
    headers?: Record<string, string>;
    body?: string | Uint8Array<ArrayBuffer>;
    /** The name of a header that gets the local and the remote address of this request's socket. */
    addressHeader?: string;
    /** Whether a successful response has a `stream` in place of its `body`. */
    isStreamed?: boolean;
    /** Whether a successful response has `bytes` in place of its `body`. Needs a transport with addresses. */
    isBinary?: boolean;
}
export interface HttpResponse {
    status: number;
    /** The names are in lower case. */
    headers: Record<string, string | undefined>;
    body: string;
    bytes?: Uint8Array;
    stream?: AsyncIterable<string>;
}
/** A request failed before any of it was written, so it has no effect. */
export declare class NotSentError extends Error {
    constructor(cause?: unknown);
}
/** A request failed on a connection that may have ended while it was idle, so the server may be healthy. */
export declare class StaleConnectionError extends Error {
    constructor(cause: unknown);
}
export declare function isSuccess(status: number): boolean;
