import { Attempt } from "./attempt.js";
import type { Purpose } from "./pool.js";
import { type Server } from "./server.js";
import type { Session } from "./session.js";
/** The first pause before a retry. */
export declare const RETRY_PAUSE_MS = 100;
export interface CallOptions {
    purpose: Purpose;
    /** The default is the timeout of the session. */
    timeoutMs?: number;
    /** The time from which the timeout counts. The default is now. */
    began?: number;
    signal?: AbortSignal;
    /** The first server to try. The default is that of the session. */
    server?: Server;
    /** Gives each server the whole timeout instead of a share, because other calls try the other servers. */
    isPatient?: boolean;
    /**
     * Keeps this call from declaring the session lost. Set it if you would swallow `SessionLostError`, so that
     * the next request reports the loss.
     */
    keepsSession?: boolean;
    /** The query that the call sends, with which it can also check whether its server lags. */
    query?: string;
    /** The server for whose first try the call has waited since `began`. That counts towards its first attempt. */
    firstTryAt?: Server;
}
type Request<T> = (attempt: Attempt) => Promise<T>;
export declare function withFailover<T>(session: Session, options: CallOptions, request: Request<T>): Promise<T>;
/**
 * Ends the session if `witness` also refuses a request that carries only the session's own tokens.
 *
 * A refused watch or update does not prove that the session is lost, because the watch's cursor or the
 * update's token can depend on updates that the session has never seen.
 */
export declare function endSessionIfRefused(session: Session, witness: Server, limits: {
    deadline?: number;
    signal?: AbortSignal;
}): Promise<void>;
export {};
