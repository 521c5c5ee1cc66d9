/**
 * A series of idempotency keys.
 *
 * An idempotency key consists of the name of a series and a number. Replicas ignore numbers below the highest
 * one of a series, so each update in progress needs a series of its own.
 */
export declare class KeySeries {
    #private;
    get isExhausted(): boolean;
    next(): string;
}
/** The series that no update uses now. Reusing them keeps the server's executed operation table small. */
export declare class IdempotencyKeys {
    #private;
    take(): KeySeries;
    /** Takes back a series whose last update has a known outcome. */
    giveBack(series: KeySeries): void;
}
export declare function randomName(): string;
