// Limits the connections that a client uses at one server. The transport opens and reuses them.

import { now, type Scope } from "./time.js";

/**
 * Each purpose has its own pool, so that requests that are slow or many cannot starve the others. Pings and
 * checks for lag need none, because a client has only a few at a time.
 */
const CONNECTIONS_MAX = {
  /** Requests that one replica can answer alone. */
  "causal requests": 64,
  /** Requests that many queries share. A queue of ordinary calls must not turn these into further ones. */
  "first tries": 16,
  /** Requests that wait for other replicas. */
  "ordered requests": 64,
  /** Requests that take or keep a place in the queue of a lock. */
  "queues of locks": 64,
  /** Renewals and releases of held locks. */
  leases: 64,
  watches: 512,
  /** Watches that wake the waiters of locks. lock.ts uses fewer, and lets the other waiters poll. */
  "lock waiters": 128,
};

export type Purpose = keyof typeof CONNECTIONS_MAX;

/**
 * The pools in which new calls may overtake those that have too little time left. This would be wrong for a
 * lease, whose renewal is then most urgent.
 */
const ALLOW_OVERTAKING: Purpose[] = ["causal requests", "ordered requests"];

/** The start and the deadline of a call, with all its attempts. */
export interface Span {
  began: number;
  deadline: number;
}

interface Waiter extends Span {
  scope: Scope;
  resume: () => void;
  isWaiting: boolean;
  older?: Waiter;
  newer?: Waiter;
}

/**
 * A semaphore whose permits belong to scopes.
 *
 * It serves its queue in order, so that nobody starves under a load that fits. But under overload, the oldest
 * call is always about to time out. If it got the connection, the server would work only for callers that have
 * left. So the newest call goes first while the oldest has too little time.
 */
export class Pool {
  readonly description: string;
  readonly #allowsOvertaking: boolean;
  /** The number of free connections. It is positive only while the queue is empty. */
  #free: number;
  /** The ends of the queue, which is a linked list. */
  #oldest: Waiter | undefined;
  #newest: Waiter | undefined;

  constructor(purpose: Purpose) {
    this.description = `${CONNECTIONS_MAX[purpose]} connections for ${purpose}`;
    this.#allowsOvertaking = ALLOW_OVERTAKING.includes(purpose);
    this.#free = CONNECTIONS_MAX[purpose];
  }

  get isFull(): boolean {
    return this.#free === 0;
  }

  /** Reserves a connection until the scope closes, or returns false if all are busy. */
  tryReserve(scope: Scope): boolean {
    if (this.#free === 0) return false;

    this.#free--;
    this.#holdUntilClosed(scope);
    return true;
  }

  /** Waits after a failed `tryReserve`, until the scope has a reservation or is closed. */
  wait(scope: Scope, { began, deadline }: Span): Promise<void> {
    return new Promise((resume) => {
      const waiter = { began, deadline, scope, resume, isWaiting: true };
      if (this.#isOld(waiter)) this.#insert(waiter, undefined, this.#oldest);
      else this.#insert(waiter, this.#newest, undefined);

      scope.onClose(() => {
        if (waiter.isWaiting) this.#resume(waiter);
      });
    });
  }

  /** Closes the scopes that wait. */
  clearQueue(): void {
    while (this.#oldest) this.#oldest.scope.close();
  }

  #holdUntilClosed(scope: Scope): void {
    const since = now();
    scope.onClose(() => this.#release(now() - since));
  }

  #release(heldMs: number): void {
    const successor = this.#isOverloaded(heldMs) ? this.#newest : this.#oldest;
    if (!successor) {
      this.#free++;
      return;
    }

    this.#resume(successor);
    this.#holdUntilClosed(successor.scope);
  }

  /** Tells whether a call belongs at the front, like a retry that has used up most of its time. */
  #isOld({ began }: Span): boolean {
    if (!this.#allowsOvertaking || !this.#oldest || !this.#newest) return false;
    return began < (this.#oldest.began + this.#newest.began) / 2;
  }

  /** Tells whether the oldest call would probably time out, while the newest has far more time. */
  #isOverloaded(heldMs: number): boolean {
    if (!this.#allowsOvertaking || !this.#oldest || !this.#newest) return false;
    const remainingMs = this.#oldest.deadline - now();

    // The last owner may have been unusually quick, so a call also needs a tenth of its age.
    const neededMs = Math.max(2 * heldMs, (now() - this.#oldest.began) / 10);
    return remainingMs < neededMs && this.#newest.deadline - now() > 2 * remainingMs;
  }

  #insert(waiter: Waiter, older: Waiter | undefined, newer: Waiter | undefined): void {
    this.#link(older, waiter);
    this.#link(waiter, newer);
  }

  #resume(waiter: Waiter): void {
    this.#link(waiter.older, waiter.newer);
    // The scope keeps its waiter, which must not keep a chain of others in memory.
    waiter.older = undefined;
    waiter.newer = undefined;
    waiter.isWaiting = false;
    waiter.resume();
  }

  /** Makes two waiters neighbours. `undefined` stands for an end of the queue. */
  #link(older: Waiter | undefined, newer: Waiter | undefined): void {
    if (older) older.newer = newer;
    else this.#oldest = newer;

    if (newer) newer.older = older;
    else this.#newest = older;
  }
}
