/** Keys with one name. One update at a time uses them, because a number acknowledges the lower ones. */
export declare class KeySeries {
    #private;
    get isExhausted(): boolean;
    next(): string;
}
/** The series that no update uses now. Reusing them keeps the server's deduplication table small. */
export declare class IdempotencyKeys {
    #private;
    take(): KeySeries;
    /** Takes back a series whose last update has a known outcome. */
    giveBack(series: KeySeries): void;
}
export declare function randomName(): string;
