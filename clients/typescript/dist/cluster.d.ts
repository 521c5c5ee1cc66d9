import { IdempotencyKeys } from "./idempotency.js";
import { Server } from "./server.js";
import { type Scope } from "./time.js";
import { Timelines } from "./timelines.js";
export declare class Cluster {
    #private;
    /** At least one server, in the order of preference. */
    readonly servers: readonly Server[];
    readonly isStore: boolean;
    readonly timelines: Timelines;
    readonly keys: IdempotencyKeys;
    /** The number of requests and watches in progress. */
    activeCalls: number;
    constructor(urls: string[], secret: string | undefined, serviceVersion: number | undefined);
    get preferred(): Server;
    /** Returns the server at which a new session begins. */
    firstResponsive(): Server;
    after(server: Server): Server;
    /** Pings the silent servers that rank above this one, so that new sessions learn of their return. */
    pingSilentBefore(current: Server): void;
    /**
     * Closes the scope if the server goes silent while another one answers, so that the call fails over. If
     * none answers, the cause can be the client's own machine or network, and a failover would gain nothing.
     * Returns a function that stops the monitoring early.
     */
    closeOnSilence(server: Server, stallTimeoutMs: number, scope: Scope): () => void;
}
