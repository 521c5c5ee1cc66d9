import type { Scope } from "./time.js";
/**
 * Each purpose has its own pool, so that requests that are slow or many cannot starve the others. Pings and
 * checks for lag need none, because a client has only a few at a time.
 */
declare const CONNECTIONS_MAX: {
    /** Requests that one replica can answer alone. */
    "causal requests": number;
    /** Requests that wait for other replicas, including those that keep a place in the queue of a lock. */
    "ordered requests": number;
    /** Renewals and releases of held locks. */
    leases: number;
    watches: number;
    /** Watches that wake the waiters of locks. Without one, a waiter sees its turn at its next renewal. */
    "lock waiters": number;
};
export type Purpose = keyof typeof CONNECTIONS_MAX;
/** A semaphore whose permits belong to scopes, and which serves its queue in order. */
export declare class Pool {
    #private;
    readonly description: string;
    constructor(purpose: Purpose);
    /** Reserves a connection until the scope closes, or returns false if all are busy. */
    tryReserve(scope: Scope): boolean;
    /** Waits after a failed `tryReserve`, until the scope has a reservation or is closed. */
    wait(scope: Scope): Promise<void>;
    /** Closes the scopes that wait. */
    clearQueue(): void;
}
export {};
