// The public error classes. problems.ts chooses among them.
/** A request failed. An invalid argument is a `TypeError` instead, and nothing is sent. */
export class ChinwagError extends Error {
    /** The kind of the error, such as `forbidden`. */
    code;
    /** The HTTP status, or 0 if the error is not the response of a server. */
    status;
    /** Whether the update of this request can be in effect, now or later. */
    mayTakeEffect;
    constructor(code, message, details = {}) {
        super(message);
        this.name = new.target.name;
        this.code = code;
        this.status = details.status ?? 0;
        this.mayTakeEffect = details.mayTakeEffect ?? false;
    }
}
/** A condition was false, so the update has no effect. */
export class DeclinedError extends ChinwagError {
}
/** No server could complete the request, and the request has no effect. */
export class UnavailableError extends ChinwagError {
}
/** The update may or may not take effect. */
export class OutcomeUnknownError extends ChinwagError {
}
/**
 * The session depends on updates that are lost, or that no reachable replica can get.
 *
 * The next request starts a new session, which can read older data. A session that you started from a token
 * is never replaced in this way.
 */
export class SessionLostError extends ChinwagError {
    /** Includes the `OutcomeUnknownError` of an update during which the session has ended. */
    static [Symbol.hasInstance](error) {
        return error instanceof ChinwagError && error.code === "session_lost";
    }
}
/** Another client still held the lock at the end of the wait. */
export class LockHeldError extends ChinwagError {
}
/** The object no longer holds its lock, so another client may hold it. */
export class LockLostError extends ChinwagError {
}
/** No quorum confirmed the release of a lock, so the next holder can miss writes without a guard. */
export class ReleaseUnconfirmedError extends ChinwagError {
}
