/** A request failed. An invalid argument is a `TypeError` instead, and nothing is sent. */
export declare class ChinwagError extends Error {
    /** The kind of the error, such as `forbidden`. */
    code: string;
    /** The HTTP status, or 0 if the error is not the response of a server. */
    status: number;
    /** Whether the update of this request can be in effect, now or later. */
    mayTakeEffect: boolean;
    constructor(code: string, message: string, details?: {
        status?: number;
        mayTakeEffect?: boolean;
    });
}
/** A condition was false, so the update has no effect. */
export declare class DeclinedError extends ChinwagError {
}
/** No server could complete the request, and the request has no effect. */
export declare class UnavailableError extends ChinwagError {
}
/** The update may or may not take effect. */
export declare class OutcomeUnknownError extends ChinwagError {
}
/**
 * The session depends on updates that are lost, or that no reachable replica can get.
 *
 * The next request starts a new session, which can read older data. A session that you started from a token
 * is never replaced in this way.
 */
export declare class SessionLostError extends ChinwagError {
    /** Includes the `OutcomeUnknownError` of an update during which the session has ended. */
    static [Symbol.hasInstance](error: unknown): boolean;
}
/** Another client still held the lock at the end of the wait. */
export declare class LockHeldError extends ChinwagError {
}
/** The object no longer holds its lock, so another client may hold it. */
export declare class LockLostError extends ChinwagError {
}
/** No quorum confirmed the release of a lock, so the next holder can miss writes without a guard. */
export declare class ReleaseUnconfirmedError extends ChinwagError {
}
