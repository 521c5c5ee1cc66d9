export interface TokenTime {
    /** When the token was issued, in milliseconds since 1970, or 0 if it has no time. */
    issuedMs: number;
    isForUpdate: boolean;
}
/** Returns the timeline of a token, or 0 if there is none. */
export declare function parseTimeline(token: string): bigint;
export declare function parseTime(token: string): TokenTime;
