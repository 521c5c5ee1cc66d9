/** Two readings of a time of day can differ by this much without showing that a clock is wrong. */
export declare const TOLERANCE_MS = 1000;
/**
 * The monotonic clock plus an offset, which each response corrects.
 *
 * A machine that sleeps stops its monotonic clock, so the time is too early until the next response.
 */
export declare class MembersClock {
    #private;
    /** The members' time minus the monotonic clock. It is NaN until the first reading. */
    get offsetMs(): number;
    /** Whether the time is unknown, or a token has contradicted it. A query without tokens settles that. */
    get isInDoubt(): boolean;
    /** Returns the whole milliseconds since 1970. */
    now(): number;
    /** Takes the time from the token of a response. `hadTokens` tells whether its request carried any. */
    onToken(token: string, sentAt: number, arrivedAt: number, hadTokens: boolean): void;
}
