// Limits the connections that a client uses at one server. The transport opens and reuses them.

import type { Scope } from "./time.js";

/**
 * Each purpose has its own pool, so that requests that are slow or many cannot starve the others. Pings and
 * checks for lag need none, because a client has only a few at a time.
 */
const CONNECTIONS_MAX = {
  /** Requests that one replica can answer alone. */
  "causal requests": 64,
  /** Requests that wait for other replicas, including those that keep a place in the queue of a lock. */
  "ordered requests": 64,
  /** Renewals and releases of held locks. */
  leases: 64,
  watches: 512,
  /** Watches that wake the waiters of locks. Without one, a waiter sees its turn at its next renewal. */
  "lock waiters": 128,
};

export type Purpose = keyof typeof CONNECTIONS_MAX;

/** A semaphore whose permits belong to scopes, and which serves its queue in order. */
export class Pool {
  readonly description: string;
  /** The number of free connections. It is positive only while the queue is empty. */
  #free: number;
  readonly #queue = new Map<Scope, () => void>();

  constructor(purpose: Purpose) {
    this.description = `${CONNECTIONS_MAX[purpose]} connections for ${purpose}`;
    this.#free = CONNECTIONS_MAX[purpose];
  }

  /** Reserves a connection until the scope closes, or returns false if all are busy. */
  tryReserve(scope: Scope): boolean {
    if (this.#free === 0) return false;

    this.#free--;
    scope.onClose(() => this.#release());
    return true;
  }

  /** Waits after a failed `tryReserve`, until the scope has a reservation or is closed. */
  wait(scope: Scope): Promise<void> {
    return new Promise((resume) => {
      this.#queue.set(scope, resume);
      scope.onClose(() => {
        const wasWaiting = this.#queue.delete(scope);
        if (wasWaiting) resume();
        else this.#release();
      });
    });
  }

  /** Closes the scopes that wait. */
  clearQueue(): void {
    for (const scope of this.#queue.keys()) scope.close();
  }

  #release(): void {
    if (this.#queue.size === 0) {
      this.#free++;
      return;
    }

    const [[scope, resume]] = this.#queue;
    this.#queue.delete(scope);
    resume();
  }
}
