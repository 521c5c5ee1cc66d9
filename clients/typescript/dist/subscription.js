// Keeps a subscription to `/v1/watch` connected, and fails over between servers without missing a change.
//
// A message carries a cursor, from which another server can resume. A server is isolated if it has no
// contact with a quorum, so its data may be stale. watch.ts interprets the messages.
//
// A subscription runs at the server of its session, because the session adopts each cursor. If the two were
// on different sides of a cut, no server could serve the session. So a subscription follows its session, and
// takes it along when it fails over.
import { Attempt } from "./attempt.js";
import { ChinwagError, UnavailableError } from "./errors.js";
import { eventsOf } from "./event-stream.js";
import { endSessionIfRefused, RETRY_PAUSE_MS } from "./failover.js";
import { Failures } from "./failures.js";
import { errorOf, isConnectionFailure, maySucceedElsewhere } from "./problems.js";
import { CHECK_TIMEOUT_MS, IDLE_TIMEOUT_MS } from "./server.js";
import { now, Scope, sleep, within } from "./time.js";
/**
 * After this much silence, a watch pings its server, if it has another one to fail over to. The ping gets the
 * same time. Both grow by two round trips, because a ping may need a new connection.
 */
const WATCH_STALL_TIMEOUT_MS = 600;
/**
 * A resumed watch counts as connected after this much silence. If nothing has changed, a server sends
 * nothing, but an isolated one says so at once.
 */
const SETTLE_MS = 500;
/** The longest pause between two connections. */
const RECONNECT_PAUSE_MS_MAX = 2_000;
/** The pause with which a watch at an isolated server reminds its session to look for a better one. */
const SEARCH_PAUSE_MS = 1_000;
/** Yields the messages of a selection, and `connected` and `disconnected`, until the signal aborts. */
export function follow(session, selection, purpose, signal) {
    return new Subscription(session, selection, purpose, signal).run();
}
/** Returns events with a method `close`. Each way to end them also ends a wait for the next event. */
export function closable(start, signal) {
    const controller = new AbortController();
    const scope = new Scope(signal);
    scope.onClose(() => controller.abort());
    let failure;
    async function* events() {
        try {
            for await (const event of start(controller.signal)) {
                if (scope.isClosed)
                    return;
                yield event;
            }
        }
        catch (error) {
            if (!scope.isClosed)
                failure = { error };
            throw error;
        }
        finally {
            scope.close();
        }
    }
    const generator = events();
    const close = () => {
        failure = undefined;
        scope.close();
    };
    return {
        close,
        // An error finishes a generator, after which a loop would end as if the events had been closed.
        next: () => (failure ? Promise.reject(failure.error) : generator.next()),
        // A generator queues these calls behind a `next` that waits, so they close first.
        return(value) {
            close();
            return generator.return(value);
        },
        throw(error) {
            close();
            return generator.throw(error);
        },
        async [Symbol.asyncDispose]() {
            await this.return();
        },
        [Symbol.asyncIterator]() {
            return this;
        },
    };
}
class Subscription {
    #session;
    #selection;
    #purpose;
    #signal;
    /** The time in which a server must respond, and then send its first message. */
    #timeoutMs;
    /** The server that the session had when the subscription last looked. */
    #home;
    #cursor;
    /** The token in the last cursor, which the next one replaces in the session. */
    #token = "";
    /** The connection state that was last reported to the consumer. */
    #isConnected = true;
    /** The failures since a connection last worked. */
    #failures;
    /** The number of failovers since then. */
    #moves = 0;
    constructor(session, { since, ...selection }, purpose, signal) {
        this.#session = session;
        this.#selection = selection;
        this.#purpose = purpose;
        this.#signal = signal;
        this.#timeoutMs = Math.min(session.timeoutPerServerMs, IDLE_TIMEOUT_MS);
        this.#home = session.server;
        this.#cursor = since ?? null;
        this.#failures = new Failures(session.cluster.servers);
        if (!session.cluster.isStore && selection.query)
            session.probeQuery = selection.query;
    }
    async *run() {
        const signal = this.#signal;
        let server = this.#home;
        while (!signal.aborted) {
            if (this.#session.chooseServer() !== this.#home) {
                this.#home = this.#session.server;
                server = this.#home;
            }
            const attempt = new Attempt(this.#session, server, { timeoutMs: this.#timeoutMs, signal });
            const connection = { attempt, isIsolated: false, hasWorked: false };
            try {
                yield* this.#readUntilSessionMoves(connection);
            }
            catch (error) {
                if (signal.aborted)
                    return;
                if (!(error instanceof ChinwagError))
                    throw error;
                // The move of the session has closed the connection, or has made its failure irrelevant.
                if (this.#session.server !== this.#home && !this.#session.loss)
                    continue;
                await this.#onFailure(attempt, error);
                yield* this.#report({ kind: "disconnected", reason: error.message });
                server = await this.#nextServer(connection);
            }
        }
    }
    async *#readUntilSessionMoves(connection) {
        const { attempt } = connection;
        const { server } = attempt;
        for await (const { name, data } of this.#connect(attempt)) {
            this.#session.throwIfLost();
            this.#failures.forget(server);
            if (name === "message") {
                if (!(await this.#accept(attempt, data)))
                    return;
                yield* this.#onProgress(connection);
                yield data;
            }
            else if (name === "connected") {
                connection.isIsolated = false;
                yield* this.#onProgress(connection);
            }
            else if (name === "isolated") {
                connection.isIsolated = true;
                connection.hasWorked = true;
                void this.#searchWhileIsolated(connection);
                yield* this.#report({ kind: "disconnected", reason: `${server.url} has no contact with a quorum` });
            }
            else if (name === "failed") {
                const problem = data;
                if (problem.code === "session_lost" && !problem.not_issued)
                    await attempt.checkTimeline(undefined);
                throw errorOf(problem, false);
            }
        }
    }
    /** Yields the events of one connection, and throws when that ends. */
    async *#connect(attempt) {
        const { server, scope } = attempt;
        const { cluster } = this.#session;
        const since = this.#cursor;
        // The consumer of a closed watch may never resume this generator, so the scope does all cleaning up.
        cluster.activeCalls++;
        scope.onClose(() => cluster.activeCalls--);
        // Without a cursor, a load is in progress, and would start over at another server.
        const closeIfLeft = () => {
            if (this.#cursor && this.#session.server !== server)
                scope.close();
        };
        scope.onClose(this.#session.onMove(closeIfLeft));
        try {
            await attempt.reserveConnection(this.#purpose);
            const stopMonitoring = cluster.closeOnSilence(server, this.#failures.stallTimeoutMs(server), scope);
            // A watch that resumes needs the tokens too, because a gateway must find their side of a cut.
            const tokens = await this.#session.tokensFor(attempt);
            const parameters = new URLSearchParams(since ? { ...this.#selection, since } : this.#selection);
            const { response } = await attempt.get(`/v1/watch?${parameters}`, tokens, { isStreamed: true });
            scope.closeAfter(Infinity);
            stopMonitoring();
            cluster.closeOnSilence(server, WATCH_STALL_TIMEOUT_MS + 2 * server.roundTripMs, scope);
            if (server !== this.#home)
                await this.#takeSessionTo(server);
            const events = eventsOf(response, attempt);
            const first = events.next();
            if (since && !(await within(SETTLE_MS, first)))
                yield { name: "connected" };
            // A replica that lacks updates of the session sends only heartbeats, so the first message has a
            // deadline.
            let firstMessageBy = since ? Infinity : now() + this.#timeoutMs;
            for (let next = await first; !next.done; next = await events.next()) {
                const event = next.value;
                if (event.name === "comment" && now() > firstMessageBy)
                    break;
                if (event.name === "message")
                    firstMessageBy = Infinity;
                yield event;
            }
            throw new UnavailableError("no_answer", `${server.url} does not serve the watch any more`);
        }
        finally {
            scope.close();
        }
    }
    /** Moves the session from the server that has failed the subscription, unless it needs that server. */
    async #takeSessionTo(server) {
        const session = this.#session;
        const home = this.#home;
        const probed = new Set(session.seen);
        // Without its server, the session is lost anyway if no other one has its updates.
        if (probed.size > 0 && !home.isGone) {
            const limits = { timeoutMs: CHECK_TIMEOUT_MS + server.allowanceMs, signal: this.#signal };
            try {
                await session.fork().probeAt(server, limits);
            }
            catch (error) {
                // With the server's own code, this refusal could end a session whose server is only restarting.
                const message = `the session cannot follow its watch: ${error.message}`;
                if (session.server === home)
                    throw new UnavailableError("timeout", message);
            }
        }
        const isUnreachable = home.isSilent || isConnectionFailure(this.#failures.lastError(home));
        if (!isUnreachable && !home.isGone && session.server === home && !session.isIdleSince(probed)) {
            throw new UnavailableError("timeout", "the session cannot follow its watch while its calls use another server");
        }
        session.leave(home, server, { mayRelapse: !isUnreachable });
        this.#home = server;
    }
    /** Lets the session look for a better server in the background, while the events continue. */
    async #searchWhileIsolated(connection) {
        const { server, scope } = connection.attempt;
        const closed = new AbortController();
        scope.onClose(() => closed.abort());
        while (connection.isIsolated && !scope.isClosed) {
            await this.#session.leaveIsolated(server, closed.signal);
            await sleep(SEARCH_PAUSE_MS, closed.signal).catch(() => { });
        }
    }
    /** Advances the cursor and the session to a message. Returns false if the session has left its server. */
    async #accept(attempt, { cursor }) {
        if (cursor) {
            await attempt.checkTimeline(cursor);
            if (this.#session.server !== attempt.server)
                return false;
            const [token] = cursor.split("-");
            this.#session.adopt(token, [this.#token]);
            this.#token = token;
        }
        this.#cursor = cursor;
        return true;
    }
    /** Forgets the earlier failures, whose backoff would otherwise delay the next failover. */
    *#onProgress(connection) {
        this.#moves = 0;
        this.#failures = new Failures(this.#session.cluster.servers);
        connection.hasWorked = true;
        if (!connection.isIsolated)
            yield* this.#report({ kind: "connected" });
    }
    /** Records an error, and throws if no server can continue the subscription. */
    async #onFailure(attempt, error) {
        this.#failures.add(attempt, error);
        const witness = error.code === "session_lost" ? attempt.server : this.#failures.witnessOfLoss()?.server;
        if (witness)
            await endSessionIfRefused(this.#session, witness, { signal: this.#signal });
        this.#session.throwIfLost();
        const refusal = maySucceedElsewhere(error) ? this.#failures.finalRefusal() : error;
        if (refusal)
            throw refusal;
    }
    /** Yields the connection state if it has changed. */
    *#report(contact) {
        const wasConnected = this.#isConnected;
        this.#isConnected = contact.kind === "connected";
        if (this.#isConnected !== wasConnected)
            yield contact;
    }
    /** Pauses, and returns the next server that has not asked for a longer pause. */
    async #nextServer({ attempt, hasWorked }) {
        const { cluster } = this.#session;
        let { server } = attempt;
        // The end of a working connection is no reason to move the session, because a proxy can cause it.
        let mayBeHealthy = hasWorked && isConnectionFailure(this.#failures.lastError(server)) && !server.isSilent;
        do {
            const rounds = this.#moves / cluster.servers.length;
            const pauseMs = Math.min(RETRY_PAUSE_MS * (1 + rounds), RECONNECT_PAUSE_MS_MAX);
            await sleep(pauseMs * (0.5 + Math.random() / 2), this.#signal).catch(() => { });
            if (!mayBeHealthy)
                server = cluster.after(server);
            mayBeHealthy = false;
            this.#moves++;
        } while (now() < this.#failures.retryAt(server) && !this.#signal.aborted && !this.#session.loss);
        return server;
    }
}
