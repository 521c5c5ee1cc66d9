import type { ChinwagError } from "./errors.js";
import type { Purpose } from "./pool.js";
import type { Server } from "./server.js";
import type { Session } from "./session.js";
import { Scope } from "./time.js";
import { type HttpRequest, type HttpResponse } from "./transport.js";
/** A running server gets this time for a consensus round, even if its share of the timeout is less. */
export declare const CONSENSUS_TIMEOUT_MS = 2000;
/** The response of a server. It has an `error` unless its status is a success. */
export interface Reply {
    response: HttpResponse;
    token: string | undefined;
    error?: ChinwagError;
}
interface Limits {
    timeoutMs: number;
    /** The part of the timeout that has already passed. */
    waitedMs?: number;
    /** The start of the whole call. The default is now. */
    began?: number;
    /** The deadline of the whole call. If there is one, a busy server can get more time, but never beyond it. */
    deadline?: number;
    signal?: AbortSignal;
}
export declare class Attempt {
    #private;
    readonly session: Session;
    readonly server: Server;
    /** Closes at the timeout, and when the session is lost. The creator of the attempt closes it at the end. */
    readonly scope: Scope;
    /** The deadline of the whole call. */
    readonly deadline: number;
    /** The time for which the call had waited for this server before the attempt began. */
    readonly waitedMs: number;
    /** Whether the update of this attempt, or of an earlier one of the same call, can be in effect. */
    mayTakeEffect: boolean;
    /** Whether the last request has failed on a connection that may have ended unnoticed while it was idle. */
    mayBeStale: boolean;
    /** The earliest time for a retry, from the server's header `Retry-After`. */
    retryAt: number | undefined;
    constructor(session: Session, server: Server, limits: Limits);
    /** Reserves a connection for the whole attempt, so that no token grows old in the queue. */
    reserveConnection(purpose: Purpose): Promise<void>;
    /** Begins the timeout again, after a step that has shown that the server does not hang. */
    restartTimeout(ms?: number): void;
    /** Extends the timeout, after the server has shown that it runs. */
    allowTimeForConsensus(): void;
    /** Sends a GET request with these tokens. If it succeeds, the session does not adopt the reply's token. */
    get(path: string, tokens: string[], options?: {
        isStreamed: boolean;
    }): Promise<Reply>;
    /** Sends a request once. Rejects if there is no response, or if it comes from another timeline. */
    send(request: HttpRequest): Promise<Reply>;
    /** Returns the JSON of a reply or throws its error. Its token replaces the session's tokens `sent`. */
    accept<T>(reply: Reply, sent: string[]): T;
    /**
     * Throws `other_timeline` if the session must not use this server's timeline. `token` is one that the
     * server has issued. Without it, the server is asked for its timeline.
     */
    checkTimeline(token: string | undefined): Promise<void>;
    /** Explains an error of the transport. */
    connectionError(error: unknown): ChinwagError;
    foreignResponseError({ status }: HttpResponse): ChinwagError;
    timeoutError(): ChinwagError;
}
export declare function sessionHeaders(tokens: string[]): Record<string, string>;
export {};
