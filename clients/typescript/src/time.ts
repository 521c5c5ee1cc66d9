// The clock, timeouts and cancellation.
//
// A test can fake `performance.now` and `setTimeout`, before or after the import. It may let time pass faster
// in this way, but it never turns the clock back. In Node.js, it does not stop the clock or the timers
// either, because a lease would expire unnoticed, and a timer would get lost at the end of the test.

/** The longest delay that `setTimeout` accepts. */
const DELAY_MS_MAX = 2 ** 31 - 1;

/** If `performance.now` is further ahead of the real clock than this, a test has set it. */
const CLOCK_SKEW_MS_MAX = 1_000;

/** Other runtimes have a `process` too, but they only emulate its clock and its timers. */
const isNode = globalThis.navigator?.userAgent?.startsWith("Node.js") ?? false;

/** How far `performance.now` was ahead of the real clock at the last reading, and the sum of its gains. */
let leadMs = 0;
let gainedMs = 0;

/** The `setImmediate` that was last examined, and the result. */
let immediate: { start: unknown; isFaked: boolean } | undefined;

export interface Timer {
  cancel(): void;
}

/**
 * The lifetime of some work. It ends by a timeout, by a signal, or when the work is done, and then frees
 * whatever the work holds. Each request has one, because an `AbortController` costs far more in Node.js.
 */
export class Scope {
  #isClosed = false;
  #cleanups: (() => void)[] = [];
  #timer: Timer | undefined;

  constructor(signal?: AbortSignal) {
    if (!signal) return;

    signal.addEventListener("abort", this.close);
    this.onClose(() => signal.removeEventListener("abort", this.close));
    if (signal.aborted) this.close();
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /**
   * Sets the timeout, and replaces an earlier one.
   * @param graceMs Is asked at the timeout, and returns how much longer the scope should stay open.
   */
  closeAfter(ms: number, graceMs?: () => number): this {
    const onTimeout = () => {
      const moreMs = graceMs?.() ?? 0;
      if (moreMs > 0) this.closeAfter(moreMs, graceMs);
      else this.close();
    };

    this.#timer?.cancel();
    if (ms < Infinity && !this.#isClosed) this.#timer = startTimer(ms, onTimeout);
    return this;
  }

  /** Calls `cleanup` when the scope closes, or at once if it is closed. */
  onClose(cleanup: () => void): void {
    if (this.#isClosed) cleanup();
    else this.#cleanups.push(cleanup);
  }

  closed(): Promise<void> {
    return new Promise((resolve) => this.onClose(resolve));
  }

  readonly close = (): void => {
    if (this.#isClosed) return;

    this.#isClosed = true;
    this.#timer?.cancel();
    for (const cleanup of this.#cleanups) cleanup();
  };
}

/** Reads the monotonic clock. */
export function now(): number {
  const shownMs = performance.now();
  // No tool fakes `uptime`. Without it, the whole reading counts as a lead, so that only its gains count.
  const realMs = isNode ? 1000 * globalThis.process.uptime() : 0;

  const newLeadMs = isNode && shownMs < realMs + CLOCK_SKEW_MS_MAX ? 0 : shownMs - realMs;
  gainedMs += Math.max(newLeadMs - leadMs, 0);
  leadMs = newLeadMs;
  return realMs + gainedMs;
}

/** Calls `onTimeout` once after a time. */
export function startTimer(ms: number, onTimeout: () => void): Timer {
  const delayMs = Math.min(Math.max(Math.ceil(ms), 0), DELAY_MS_MAX);
  // Only the function that belongs to this `setTimeout` knows the timer.
  const clear = clearTimeout;
  let backup: Timer | undefined;

  const cancel = () => {
    clear(timer);
    backup?.cancel();
  };
  const fire = () => {
    cancel();
    onTimeout();
  };

  const timer = setTimeout(fire, delayMs);
  // The fakes imitate only the public members of a timer.
  if (isNode && !Object.hasOwn(timer, "_idleTimeout")) backup = startRealTimer(delayMs, fire);
  return { cancel };
}

/** Returns whether a test has replaced Node's `setImmediate` by one that may never call back. */
export function isImmediateFaked(): boolean {
  // Jest's imitation of a browser removes the function.
  if (typeof setImmediate !== "function") return true;

  if (immediate?.start !== setImmediate) {
    const sample = setImmediate(() => {});
    immediate = { start: setImmediate, isFaked: !Object.hasOwn(sample, "_onImmediate") };
    clearImmediate(sample);
  }
  return immediate.isFaked;
}

/** Resolves when the callbacks that are ready now have run, so that their calls can share a request. */
export function endOfTurn(): Promise<void> {
  // Only the callers of one callback can then share it, but no fake holds up a promise.
  if (!isNode || isImmediateFaked()) return Promise.resolve();
  return new Promise((resolve) => setImmediate(resolve));
}

/** Waits for a time, and rejects if the signal aborts before. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await new Scope(signal).closeAfter(ms).closed();
  signal?.throwIfAborted();
}

/** Waits for a promise, but returns `undefined` after a time or when the signal aborts. */
export function within<T>(ms: number, promise: Promise<T>, signal?: AbortSignal): Promise<T | undefined> {
  const scope = new Scope(signal).closeAfter(ms);
  return Promise.race([promise, scope.closed().then(() => undefined)]).finally(scope.close);
}

/** Starts a timer that no tool fakes. It costs more than `setTimeout`. */
function startRealTimer(ms: number, onTimeout: () => void): Timer {
  const cell = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  let isCancelled = false;

  // Unlike a timer, the wait does not keep the program running, but an open port does.
  const { port1 } = new (globalThis.process.getBuiltinModule("worker_threads").MessageChannel)();
  port1.ref();

  void Promise.resolve(Atomics.waitAsync(cell, 0, 0, Math.max(ms, 1)).value).then(() => {
    port1.close();
    if (!isCancelled) onTimeout();
  });

  const cancel = () => {
    isCancelled = true;
    Atomics.notify(cell, 0);
  };
  return { cancel };
}
