import { Attempt } from "./attempt.js";
import type { Cluster } from "./cluster.js";
import { type ChinwagError } from "./errors.js";
import type { Failures } from "./failures.js";
import { type Probe, type Server } from "./server.js";
/** The most session tokens in one request. Proxies allow about 8 KiB in a header. */
export declare const TOKENS_MAX = 32;
interface Settings {
    timeoutMs: number;
    /** Makes the session a named one, which never ends. */
    token?: string;
    failFast?: boolean;
    server?: Server;
}
interface ProbeOptions {
    timeoutMs: number;
    fresh?: boolean;
    signal?: AbortSignal;
}
/** A session never forgets a token. If it is lost, it fails for good, and a successor takes its place. */
export declare class Session {
    #private;
    readonly cluster: Cluster;
    readonly timeoutMs: number;
    readonly isNamed: boolean;
    /** Whether a request waits until its timeout for updates that no reachable server can get. */
    readonly waitsForLostUpdates: boolean;
    /** The number of calls that have begun and not ended. */
    callsInFlight: number;
    /**
     * A query that shows whether a server has the session's updates. Only the store knows the default, so a
     * subscription to another service puts its own query here.
     */
    probeQuery: string;
    constructor(cluster: Cluster, { timeoutMs, token, failFast, server }: Settings);
    get seen(): ReadonlySet<string>;
    /** The server at which requests begin. The watches of the session follow it. */
    get server(): Server;
    /** All tokens as one text. */
    get token(): string;
    /** The reason for which the session has ended, if it has. */
    get loss(): ChinwagError | undefined;
    get timeoutPerServerMs(): number;
    /** Returns a named session that continues from here on its own. */
    fork(): Session;
    /** Returns the tokens for a request. If they are too many, the server first merges them. */
    tokensFor(attempt: Attempt): Promise<string[]>;
    /**
     * Returns a probe that waits for what this session has seen, unless that is nothing.
     * @param query A query of the service. The store needs none.
     */
    probe(query: string | undefined): Probe | undefined;
    /** Adds a token, if there is one, in place of those that it covers. */
    adopt(token: string | undefined, covered: string[]): void;
    /** Notes that the session has just adopted the token of a successful query or update. */
    onSuccess(server: Server): void;
    /** Returns the time since the last successful query or update, or infinity if another server had it. */
    tokenAgeMs(server: Server): number;
    /** Returns this session, or the one that has replaced it. */
    latest(): Session;
    throwIfLost(): void;
    /** Calls `listener` when the session ends, or at once if it has. Returns a function that removes it. */
    onLoss(listener: () => void): () => void;
    /**
     * Marks the session as lost and notifies its listeners, unless it is a named session.
     *
     * Its successor starts at `witness`, the server that reported the loss.
     */
    end(witness: Server, { message, status }: ChinwagError): void;
    /**
     * Returns the server at which the next call or watch begins, which leaves a slow one if it can.
     *
     * Calls in progress stay where they are, because a retry would add load and a second record.
     */
    chooseServer(): Server;
    /** Calls `listener` whenever the session changes its server. Returns a function that removes it. */
    onMove(listener: () => void): () => void;
    /** Makes later requests begin at another server, after these failures. */
    moveTo(server: Server, failures: Failures): void;
    /**
     * Goes to another server, unless the session has left `old` meanwhile.
     *
     * `mayRelapse` says that `old` answers probes in spite of its fault. If it fails again after a return, the
     * probes back off, because each return costs a timeout or interrupts the watches.
     */
    leave(old: Server, server: Server, { mayRelapse }: {
        mayRelapse: boolean;
    }): void;
    /** Goes from an isolated server to another one that has the session's updates. Call this repeatedly. */
    leaveIsolated(isolated: Server, signal: AbortSignal): Promise<void>;
    /**
     * Returns whether the session may go to a server that has answered the tokens `probed`. If a call has ended
     * since then or is in flight, only the present server may have its update.
     */
    isIdleSince(probed: ReadonlySet<string>): boolean;
    /** Resolves when a server has all updates of the session, and adopts its token. Use it with a fork. */
    probeAt(server: Server, { fresh, ...limits }: ProbeOptions): Promise<void>;
    /** Tries in the background to return to the preferred server. An idle client sends no probes. */
    probeIfDue(): void;
}
export {};
