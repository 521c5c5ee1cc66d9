// The clock, timeouts and cancellation.
/** The longest delay that `setTimeout` accepts. */
const DELAY_MS_MAX = 2 ** 31 - 1;
/**
 * The lifetime of some work. It ends by a timeout, by a signal, or when the work is done, and then frees
 * whatever the work holds. Each request has one, because an `AbortController` costs far more in Node.js.
 */
export class Scope {
    #isClosed = false;
    #cleanups = [];
    #timer;
    constructor(signal) {
        if (!signal)
            return;
        signal.addEventListener("abort", this.close);
        this.onClose(() => signal.removeEventListener("abort", this.close));
        if (signal.aborted)
            this.close();
    }
    get isClosed() {
        return this.#isClosed;
    }
    /**
     * Sets the timeout, and replaces an earlier one.
     * @param graceMs Is asked at the timeout, and returns how much longer the scope should stay open.
     */
    closeAfter(ms, graceMs) {
        const onTimeout = () => {
            const moreMs = graceMs?.() ?? 0;
            if (moreMs > 0)
                this.closeAfter(moreMs, graceMs);
            else
                this.close();
        };
        clearTimeout(this.#timer);
        if (ms < Infinity && !this.#isClosed) {
            this.#timer = setTimeout(onTimeout, Math.min(Math.max(Math.ceil(ms), 0), DELAY_MS_MAX));
        }
        return this;
    }
    /** Calls `cleanup` when the scope closes, or at once if it is closed. */
    onClose(cleanup) {
        if (this.#isClosed)
            cleanup();
        else
            this.#cleanups.push(cleanup);
    }
    closed() {
        return new Promise((resolve) => this.onClose(resolve));
    }
    close = () => {
        if (this.#isClosed)
            return;
        this.#isClosed = true;
        clearTimeout(this.#timer);
        for (const cleanup of this.#cleanups)
            cleanup();
    };
}
/** Reads the monotonic clock. */
export function now() {
    return performance.now();
}
/** Waits for a time, and rejects if the signal aborts before. */
export async function sleep(ms, signal) {
    await new Scope(signal).closeAfter(ms).closed();
    signal?.throwIfAborted();
}
/** Waits for a promise, but returns `undefined` after a time or when the signal aborts. */
export function within(ms, promise, signal) {
    const scope = new Scope(signal).closeAfter(ms);
    return Promise.race([promise, scope.closed().then(() => undefined)]).finally(scope.close);
}
