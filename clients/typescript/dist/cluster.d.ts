import { FirstTries } from "./first-tries.js";
import { IdempotencyKeys } from "./idempotency.js";
import { LargeKeys } from "./large-read.js";
import { MembersClock } from "./members-clock.js";
import { type Probe, Server } from "./server.js";
import { type Scope } from "./time.js";
import { Timelines } from "./timelines.js";
export declare class Cluster {
    #private;
    /** At least one server, in the order of preference. */
    readonly servers: readonly Server[];
    readonly isStore: boolean;
    readonly timelines: Timelines;
    readonly largeKeys: LargeKeys;
    readonly clock: MembersClock;
    readonly keys: IdempotencyKeys;
    /** The number of requests and watches in progress. */
    activeCalls: number;
    constructor(urls: string[], secret: string | undefined, serviceVersion: number | undefined);
    /** The server to which sessions return. */
    get preferred(): Server;
    get isDown(): boolean;
    /** Returns the server at which a new session begins. */
    firstResponsive(): Server;
    firstTriesAt(server: Server): FirstTries;
    after(server: Server): Server;
    /** Returns the server itself, unless it is slow and has an alternative. */
    insteadOf(server: Server): Server;
    /** While a server is slow, looks for alternatives and for its recovery. */
    checkSlowness(): void;
    /** Asks the servers that calls avoid whether they have recovered. An idle client asks nobody. */
    checkHealth(current: Server): void;
    /**
     * Closes the scope if the server goes silent while another one answers, so that the call fails over. If
     * none answers, the cause can be the client's own machine or network, and a failover would gain nothing.
     * Returns a function that stops the monitoring early.
     * @param waitedMs The time for which the call has already waited for this server.
     */
    closeOnSilence(server: Server, stallTimeoutMs: number, scope: Scope, waitedMs?: number): () => void;
    /**
     * Closes the scope if the server lags while another one answers, so that the call fails over.
     * @param probeOf Returns the probe for the call's session, if there is one.
     */
    closeOnLag(server: Server, stallTimeoutMs: number, scope: Scope, probeOf: () => Probe | undefined): void;
}
