import { type Scope } from "./time.js";
/**
 * Each purpose has its own pool, so that requests that are slow or many cannot starve the others. Pings and
 * checks for lag need none, because a client has only a few at a time.
 */
declare const CONNECTIONS_MAX: {
    /** Requests that one replica can answer alone. */
    "causal requests": number;
    /** Requests that many queries share. A queue of ordinary calls must not turn these into further ones. */
    "first tries": number;
    /** Requests that wait for other replicas. */
    "ordered requests": number;
    /** Requests that take or keep a place in the queue of a lock. */
    "queues of locks": number;
    /** Renewals and releases of held locks. */
    leases: number;
    watches: number;
    /** Watches that wake the waiters of locks. lock.ts uses fewer, and lets the other waiters poll. */
    "lock waiters": number;
};
export type Purpose = keyof typeof CONNECTIONS_MAX;
/** The start and the deadline of a call, with all its attempts. */
export interface Span {
    began: number;
    deadline: number;
}
/**
 * A semaphore whose permits belong to scopes.
 *
 * It serves its queue in order, so that nobody starves under a load that fits. But under overload, the oldest
 * call is always about to time out. If it got the connection, the server would work only for callers that have
 * left. So the newest call goes first while the oldest has too little time.
 */
export declare class Pool {
    #private;
    readonly description: string;
    constructor(purpose: Purpose);
    get isFull(): boolean;
    /** Reserves a connection until the scope closes, or returns false if all are busy. */
    tryReserve(scope: Scope): boolean;
    /** Waits after a failed `tryReserve`, until the scope has a reservation or is closed. */
    wait(scope: Scope, { began, deadline }: Span): Promise<void>;
    /** Closes the scopes that wait. */
    clearQueue(): void;
}
export {};
