import { ChinwagError } from "./errors.js";
/** Errors of a server that may only need more time. */
export declare const BUSY_CODES: string[];
/** Error codes that persist at one server until an operator acts. Another server may succeed. */
export declare const LOCAL_CODES: string[];
/** An error in the JSON of the API. */
export interface Problem {
    code: string;
    /** The cause that a replica has named. */
    cause?: unknown;
    message: string;
    status?: number;
    may_take_effect?: boolean;
    /** Whether the token was edited, so that its timeline means nothing. */
    not_issued?: boolean;
}
/** Returns an error of the class that tells a caller how to continue. */
export declare function errorOf(problem: Problem, mayTakeEffect: boolean): ChinwagError;
/** Describes a response that does not come from the API, such as the error page of a proxy. */
export declare function foreignProblem(url: string, status: number): Problem;
export declare function hasCode(error: unknown, ...codes: string[]): error is ChinwagError;
export declare function isTransient(error: unknown): boolean;
export declare function maySucceedElsewhere(error: ChinwagError): boolean;
/** Returns whether a connection was refused or has ended. */
export declare function isConnectionFailure(error: unknown): boolean;
export declare function nullIfDeclined(error: unknown): null;
