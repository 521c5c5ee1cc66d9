import { Pool, type Purpose } from "./pool.js";
import { Scope } from "./time.js";
import { type HttpRequest, type HttpResponse } from "./transport.js";
/** After this time without any response, a server gets a ping. It has the same time to answer that. */
export declare const STALL_TIMEOUT_MS = 400;
/** The longest silence of a working server, which sends a heartbeat on each watch every 15 seconds. */
export declare const IDLE_TIMEOUT_MS = 25000;
/** A server that refuses connections for less than this time may only be restarting. */
export declare const RESTART_MS = 5000;
/** The timeout for asking a server whether it can serve a session, or for its timeline (timelines.ts). */
export declare const CHECK_TIMEOUT_MS = 2000;
/** A query that a server answers only when it has everything that the session has seen. */
export declare const EMPTY_READ = "{\"read\":[]}";
/** A query that a server answers only when it has all updates that these session tokens cover. */
export interface Probe {
    query: string;
    tokens: string;
}
export declare class Server {
    #private;
    readonly url: string;
    /**
     * Whether to try checked updates (see update.ts). False if the transport does not know the addresses of its
     * socket, or if the server is behind a proxy or a NAT.
     */
    acceptsCheckedUpdates: boolean;
    /** Whether a checked update has succeeded here, and none has since been refused for a reason that can last. */
    hasAcceptedCheckedUpdate: boolean;
    constructor(url: string, commonHeaders: Record<string, string>, isClientBusy: () => boolean);
    /** The time of the last response. */
    get heardAt(): number;
    /** The time of the last successful response to a call. */
    get completedAt(): number;
    get hasJustAnswered(): boolean;
    /**
     * Whether a ping has gone unanswered, so that a request would probably hang too.
     *
     * A server that refuses connections is not silent, because trying it costs no time.
     */
    get isSilent(): boolean;
    /** Whether the server has been unreachable for longer than a short pause or restart. */
    get isGone(): boolean;
    /** Whether all requests have failed without a response, for longer than a restart takes. */
    get isDown(): boolean;
    /** The time of the fastest response so far, or 0 without one. */
    get roundTripMs(): number;
    get isLagging(): boolean;
    /** Whether the last response had the header `Chinwag-Slow`. */
    get isSlow(): boolean;
    /** Whether calls may begin here instead of at a slow server. */
    get isAlternative(): boolean;
    /**
     * The extra time that a request gets, because this server has just completed others slowly. It is twice the
     * time of such a request, and runs down from the moment of its response.
     */
    get allowanceMs(): number;
    pool(purpose: Purpose): Pool;
    /** Ends the attempts that wait for a connection, so that their calls go to the next server. */
    clearQueues(): void;
    send(request: HttpRequest, scope: Scope): Promise<HttpResponse>;
    /**
     * Sends a request of first tries. Its response is a sign of life only if it has answers, because a server can
     * leave every query to an ordinary call that then hangs.
     */
    sendFirstTries(body: string, scope: Scope): Promise<HttpResponse>;
    /** Notes that first tries have got answers with this token. */
    onFirstAnswers(response: HttpResponse, sentAt: number, token: string): void;
    onCompletion(sentAt: number): void;
    onFailure(): void;
    /** Stops using this server as an alternative, so that avoiding a slow one does not cost each call. */
    onFailedCall(): void;
    forgetAlternative(): void;
    /** Finds out in the background whether this server is still slow, or is an alternative to `slow`. */
    recheck(slow: Server): void;
    /** Sends a request that waits for no replica, to tell a silent server from a slow request. */
    ping(): Promise<void>;
    /** Finds out whether this server lags behind one of the others. Concurrent callers share one check. */
    checkLag(probe: Probe, others: Server[]): Promise<void>;
    /** Finds out in the background whether a lagging server has caught up. */
    checkCatchUp(): void;
}
