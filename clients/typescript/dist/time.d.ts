export interface Timer {
    cancel(): void;
}
/**
 * The lifetime of some work. It ends by a timeout, by a signal, or when the work is done, and then frees
 * whatever the work holds. Each request has one, because an `AbortController` costs far more in Node.js.
 */
export declare class Scope {
    #private;
    constructor(signal?: AbortSignal);
    get isClosed(): boolean;
    /**
     * Sets the timeout, and replaces an earlier one.
     * @param graceMs Is asked at the timeout, and returns how much longer the scope should stay open.
     */
    closeAfter(ms: number, graceMs?: () => number): this;
    /** Calls `cleanup` when the scope closes, or at once if it is closed. */
    onClose(cleanup: () => void): void;
    closed(): Promise<void>;
    readonly close: () => void;
}
/** Reads the monotonic clock. */
export declare function now(): number;
/** Calls `onTimeout` once after a time. */
export declare function startTimer(ms: number, onTimeout: () => void): Timer;
/** Returns whether a test has replaced Node's `setImmediate` by one that may never call back. */
export declare function isImmediateFaked(): boolean;
/** Resolves when the callbacks that are ready now have run, so that their calls can share a request. */
export declare function endOfTurn(): Promise<void>;
/** Waits for a time, and rejects if the signal aborts before. */
export declare function sleep(ms: number, signal?: AbortSignal): Promise<void>;
/** Waits for a promise, but returns `undefined` after a time or when the signal aborts. */
export declare function within<T>(ms: number, promise: Promise<T>, signal?: AbortSignal): Promise<T | undefined>;
