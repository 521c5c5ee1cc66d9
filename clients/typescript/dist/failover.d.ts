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
    /** Set by a caller that would not pass on `SessionLostError`, so that the next request reports it. */
    keepsSession?: boolean;
}
type Request<T> = (attempt: Attempt) => Promise<T>;
export declare function withFailover<T>(session: Session, options: CallOptions, request: Request<T>): Promise<T>;
/**
 * Ends the session if a server also refuses its own tokens. The position of a watch and the token of an
 * update can depend on more than the session does.
 */
export declare function endSessionIfRefused(session: Session, witness: Server, limits: {
    deadline?: number;
    signal?: AbortSignal;
}): Promise<void>;
export {};
