// The state of a session: its tokens and its current server. query.ts and update.ts send its requests.
//
// A session token is a signed timestamp of the updates that the session has seen. Each request carries the
// session's tokens, so that no replica answers with older data. If no reachable replica can get those updates
// any more, the session is lost, and a new one replaces it. The exception is a named session, which the
// caller has started from a token: it is never replaced.
import { Attempt, sessionHeaders } from "./attempt.js";
import { SessionLostError } from "./errors.js";
import { errorOf, hasCode } from "./problems.js";
import { EMPTY_READ } from "./server.js";
import { now, sleep } from "./time.js";
/** The most session tokens in one request. Proxies allow about 8 KiB in a header. */
export const TOKENS_MAX = 32;
/** The timeout of a probe of the preferred server, and the shortest pause between two probes. */
const PROBE_MS = 1_000;
/** The pause between two probes doubles up to this time, if the preferred server hangs again and again. */
const PROBE_PAUSE_MS_MAX = 60_000;
/** A session stays at an isolated server for this time, after it has found no better one. */
const ISOLATED_STAY_MS = 5_000;
/** The timeout for asking a server whether it has a quorum. That takes a round of consensus. */
const QUORUM_CHECK_MS = 5_000;
/** The number of probes with which a search waits for a moment without a call, and the pause between them. */
const IDLE_TRIES = 20;
const IDLE_PAUSE_MS = 100;
/** A session never forgets a token. If it is lost, it fails for good, and a successor takes its place. */
export class Session {
    cluster;
    timeoutMs;
    isNamed;
    /** Whether a request waits until its timeout for updates that no reachable server can get. */
    waitsForLostUpdates;
    /** The number of calls that have begun and not ended. */
    callsInFlight = 0;
    /**
     * A query that shows whether a server has the session's updates. Only the store knows the default, so a
     * subscription to another service puts its own query here.
     */
    probeQuery = EMPTY_READ;
    /**
     * The session's tokens. Each response replaces the tokens that its request carried, so concurrent requests
     * leave several.
     */
    #seen;
    #merges = new Map();
    #lastSuccess;
    #loss;
    #successor;
    #lossListeners = new Set();
    /** The server at which a request begins. Only a success elsewhere changes it, never a failure. */
    #server;
    #moveListeners = new Set();
    /** The earliest start of a search for a server to which the session can go from an isolated one. */
    #searchAt = -Infinity;
    #probePauseMs = PROBE_MS;
    #probeAt = now() + PROBE_MS;
    #returnedAt = -Infinity;
    constructor(cluster, { timeoutMs, token, failFast, server }) {
        this.cluster = cluster;
        this.timeoutMs = timeoutMs;
        this.isNamed = token !== undefined;
        this.waitsForLostUpdates = this.isNamed && !failFast;
        this.#seen = new Set(token?.split(",").filter(Boolean));
        this.#server = server ?? cluster.firstResponsive();
    }
    get seen() {
        return this.#seen;
    }
    /** The server at which requests begin. The watches of the session follow it. */
    get server() {
        return this.#server;
    }
    /** All tokens as one text. */
    get token() {
        return [...this.#seen].join(",");
    }
    /** The reason for which the session has ended, if it has. */
    get loss() {
        return this.#loss;
    }
    get timeoutPerServerMs() {
        return this.timeoutMs / this.cluster.servers.length;
    }
    /** Returns a named session that continues from here on its own. */
    fork() {
        const settings = { timeoutMs: this.timeoutMs, token: this.token, server: this.#server };
        return Object.assign(new Session(this.cluster, settings), { probeQuery: this.probeQuery });
    }
    /** Returns the tokens for a request. If they are too many, the server first merges them. */
    async tokensFor(attempt) {
        const { server, scope } = attempt;
        while (this.#seen.size > TOKENS_MAX) {
            if (!this.#merges.has(server))
                this.#merges.set(server, this.#mergeTokens(server));
            await Promise.race([this.#merges.get(server), scope.closed()]);
            if (scope.isClosed)
                throw attempt.timeoutError();
            attempt.restartTimeout();
        }
        return [...this.#seen];
    }
    /**
     * Returns a probe that waits for what this session has seen, unless that is nothing.
     * @param query A query of the service. The store needs none.
     */
    probe(query) {
        const tokens = [...this.#seen].slice(0, TOKENS_MAX).join(",");
        const cheapest = this.cluster.isStore ? EMPTY_READ : query;
        return tokens && cheapest ? { query: cheapest, tokens } : undefined;
    }
    /** Adds a token, if there is one, in place of those that it covers. */
    adopt(token, covered) {
        if (!token)
            return;
        for (const old of covered)
            this.#seen.delete(old);
        this.#seen.add(token);
    }
    /** Notes that the session has just adopted the token of a successful query or update. */
    onSuccess(server) {
        this.#lastSuccess = { server, at: now() };
    }
    /** Returns the time since the last successful query or update, or infinity if another server had it. */
    tokenAgeMs(server) {
        return this.#lastSuccess?.server === server ? now() - this.#lastSuccess.at : Infinity;
    }
    /** Returns this session, or the one that has replaced it. */
    latest() {
        return this.#successor?.latest() ?? this;
    }
    throwIfLost() {
        if (this.#loss)
            throw errorOf(this.#loss, false);
    }
    /** Calls `listener` when the session ends, or at once if it has. Returns a function that removes it. */
    onLoss(listener) {
        if (this.#loss)
            listener();
        else
            this.#lossListeners.add(listener);
        return () => this.#lossListeners.delete(listener);
    }
    /**
     * Marks the session as lost and notifies its listeners, unless it is a named session.
     *
     * Its successor starts at `witness`, the server that reported the loss.
     */
    end(witness, { message, status }) {
        if (this.isNamed || this.#loss)
            return;
        const news = "the session has ended, and the next request begins a new one";
        this.#loss = new SessionLostError("session_lost", `${news}. ${witness.url} says: ${message}`, { status });
        this.#successor = new Session(this.cluster, { timeoutMs: this.timeoutMs, server: witness });
        for (const listener of [...this.#lossListeners])
            listener();
    }
    /**
     * Returns the server at which the next call or watch begins, which leaves a slow one if it can.
     *
     * Calls in progress stay where they are, because a retry would add load and a second record.
     */
    chooseServer() {
        this.cluster.checkSlowness();
        this.#setServer(this.cluster.insteadOf(this.#server));
        return this.#server;
    }
    /** Calls `listener` whenever the session changes its server. Returns a function that removes it. */
    onMove(listener) {
        this.#moveListeners.add(listener);
        return () => this.#moveListeners.delete(listener);
    }
    /** Makes later requests begin at another server, after these failures. */
    moveTo(server, failures) {
        const old = this.#server;
        const hasHung = hasCode(failures.lastError(old), "timeout", "outcome_unknown") && !old.isSilent;
        this.leave(old, server, { mayRelapse: hasHung });
    }
    /**
     * Goes to another server, unless the session has left `old` meanwhile.
     *
     * `mayRelapse` says that `old` answers probes in spite of its fault. If it fails again after a return, the
     * probes back off, because each return costs a timeout or interrupts the watches.
     */
    leave(old, server, { mayRelapse }) {
        if (old !== this.#server || old === server)
            return;
        this.#setServer(server);
        if (old !== this.cluster.preferred)
            return;
        const hasRelapsed = mayRelapse && now() < this.#returnedAt + PROBE_PAUSE_MS_MAX;
        this.#probePauseMs = hasRelapsed ? Math.min(2 * this.#probePauseMs, PROBE_PAUSE_MS_MAX) : PROBE_MS;
        this.#probeAt = now() + this.#probePauseMs;
    }
    /** Goes from an isolated server to another one that has the session's updates. Call this repeatedly. */
    async leaveIsolated(isolated, signal) {
        if (now() < this.#searchAt)
            return;
        this.#searchAt = Infinity;
        for (const server of this.cluster.servers) {
            if (server === isolated || this.#server !== isolated)
                continue;
            // A failure means that this server is no better.
            await this.#moveWhenIdle(isolated, server, signal).catch(() => { });
        }
        this.#searchAt = signal.aborted ? -Infinity : now() + ISOLATED_STAY_MS;
    }
    /**
     * Returns whether the session may go to a server that has answered the tokens `probed`. If a call has ended
     * since then or is in flight, only the present server may have its update.
     */
    isIdleSince(probed) {
        return this.callsInFlight === 0 && [...this.#seen].every((token) => probed.has(token));
    }
    /** Resolves when a server has all updates of the session, and adopts its token. Use it with a fork. */
    async probeAt(server, { fresh, ...limits }) {
        const attempt = new Attempt(this, server, limits);
        try {
            await attempt.reserveConnection(fresh ? "ordered requests" : "causal requests");
            const tokens = await this.tokensFor(attempt);
            const headers = sessionHeaders(tokens);
            if (fresh)
                headers["Chinwag-Fresh"] = "true";
            const reply = await attempt.send({ method: "POST", path: "/v1/query", headers, body: this.probeQuery });
            attempt.accept(reply, tokens);
        }
        finally {
            attempt.scope.close();
        }
    }
    /** Tries in the background to return to the preferred server. An idle client sends no probes. */
    probeIfDue() {
        // Only `chooseServer` leaves a slow server, because it knows which others fail calls.
        if (this.#server === this.cluster.preferred || this.#server.isSlow || now() < this.#probeAt)
            return;
        this.#probeAt = now() + this.#probePauseMs;
        void this.#tryToReturn(this.cluster.preferred);
    }
    async #tryToReturn(server) {
        // The probes of many sessions must not displace the calls at a busy server.
        if (server.pool("causal requests").isFull)
            return;
        try {
            await this.fork().probeAt(server, { timeoutMs: PROBE_MS });
        }
        catch (error) {
            // Only the store knows this query, but the refusal of another service shows that its server runs.
            if (!hasCode(error, "invalid_request"))
                return;
        }
        // The response to the probe can be the first one that says so.
        if (server.isSlow)
            return;
        this.#setServer(server);
        this.#returnedAt = now();
    }
    async #moveWhenIdle(isolated, server, signal) {
        const fork = this.fork();
        for (let tries = 0; tries < IDLE_TRIES && this.#server === isolated; tries++) {
            const probed = new Set(this.#seen);
            for (const token of probed)
                fork.#seen.add(token);
            // A fresh read shows that the server has a quorum. Its token also keeps the session from returning
            // before the cut has healed. A service other than the store may have no fresh reads.
            const fresh = tries === 0 && this.cluster.isStore;
            await fork.probeAt(server, { timeoutMs: QUORUM_CHECK_MS, fresh, signal });
            if (this.isIdleSince(probed) && this.#server === isolated) {
                this.#seen.clear();
                for (const token of fork.#seen)
                    this.#seen.add(token);
                this.leave(isolated, server, { mayRelapse: true });
                return;
            }
            await sleep(IDLE_PAUSE_MS, signal);
        }
    }
    #setServer(server) {
        if (server === this.#server)
            return;
        this.#server = server;
        for (const listener of [...this.#moveListeners])
            listener();
    }
    /**
     * Asks the server to merge the session's tokens into fewer. This bypasses the pools, because the attempts
     * that wait for the merge may hold all their connections.
     */
    async #mergeTokens(server) {
        const limits = { timeoutMs: this.timeoutPerServerMs, deadline: now() + this.timeoutMs };
        const attempt = new Attempt(this, server, limits);
        const merge = async (tokens) => attempt.accept(await attempt.get("/v1/session", tokens), tokens);
        const remaining = [...this.#seen];
        const merges = [];
        while (remaining.length)
            merges.push(merge(remaining.splice(0, TOKENS_MAX)));
        try {
            await Promise.all(merges);
        }
        finally {
            attempt.scope.close();
            this.#merges.delete(server);
        }
    }
}
