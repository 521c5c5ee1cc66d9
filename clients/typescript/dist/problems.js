// Turns the error responses of the API into errors, and tells which of them are worth a retry.
import { ChinwagError, DeclinedError, OutcomeUnknownError, SessionLostError, UnavailableError, } from "./errors.js";
/** Errors of a server that may only need more time. */
export const BUSY_CODES = ["outcome_unknown", "overloaded", "timeout"];
/** Error codes that persist at one server until an operator acts. Another server may succeed. */
export const LOCAL_CODES = ["damaged", "dependency_failed", "disk_full", "other_version"];
/** Error codes after which a retry may succeed, at another server or later at the same one. */
const TRANSIENT_CODES = [
    ...BUSY_CODES,
    "dependency_unavailable",
    "dependency_unreachable",
    "no_address",
    "no_answer",
    "no_cluster",
    "no_quorum",
    "other_timeline",
    "overdue",
    "read_only",
];
/** Returns an error of the class that tells a caller how to continue. */
export function errorOf(problem, mayTakeEffect) {
    const { status } = problem;
    // The code of an overdue read is meant for clients that do not know its cause.
    const code = problem.cause === "overdue" ? "overdue" : problem.code;
    const details = { status, mayTakeEffect };
    if (mayTakeEffect) {
        // The server's claim that the request had no effect covers only this attempt, so remove it.
        const corrected = problem.message.replace(/, (without effect|and the request has no effect)/, "");
        return new OutcomeUnknownError(code, corrected, details);
    }
    // No other attempt is in doubt, so the claim covers the whole call.
    const message = problem.message.replace(/^this attempt: /, "");
    if (code === "declined")
        return new DeclinedError(code, message, details);
    if (code === "session_lost")
        return new SessionLostError(code, message, details);
    if (TRANSIENT_CODES.includes(code))
        return new UnavailableError(code, message, details);
    return new ChinwagError(code, message, details);
}
/** Describes a response that does not come from the API, such as the error page of a proxy. */
export function foreignProblem(url, status) {
    // A server or proxy refuses a long head before the API sees it, so the response has no JSON.
    if (status === 414 || status === 431) {
        const remedy = "if this is a watch, name fewer keys or watch a prefix";
        const message = `the URL or the headers are too long for ${url}: ${remedy}`;
        return { code: "unexpected_response", message, status };
    }
    let code = "unexpected_response";
    if (status === 413)
        code = "request_too_large";
    if (status >= 500 || status === 408 || status === 429)
        code = "no_answer";
    const message = `${url} answers with status ${status}, unlike chinwag: check the URL and the proxy`;
    return { code, message, status };
}
export function hasCode(error, ...codes) {
    return error instanceof ChinwagError && codes.includes(error.code);
}
export function isTransient(error) {
    return hasCode(error, ...TRANSIENT_CODES);
}
export function maySucceedElsewhere(error) {
    return isTransient(error) || LOCAL_CODES.includes(error.code);
}
/** Returns whether a connection was refused or has ended. */
export function isConnectionFailure(error) {
    return hasCode(error, "no_answer") && !error.status;
}
export function nullIfDeclined(error) {
    if (error instanceof DeclinedError)
        return null;
    throw error;
}
