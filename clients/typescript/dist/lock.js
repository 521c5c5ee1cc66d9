// Distributed locks with leases.
//
// A lock is a key whose values form a queue, and the first value names the holder. Each place in the queue
// expires unless it is renewed, so a crashed client cannot block the others forever. Joining, renewing and
// leaving are ordered updates, which need a quorum.
import { checkArray, checkOptions, checkText } from "./arguments.js";
import { CONSENSUS_TIMEOUT_MS } from "./attempt.js";
import { ChinwagError, DeclinedError, LockHeldError, LockLostError, ReleaseUnconfirmedError, UnavailableError, } from "./errors.js";
import { RETRY_PAUSE_MS } from "./failover.js";
import { randomName } from "./idempotency.js";
import { toJson } from "./json.js";
import { isTransient, nullIfDeclined } from "./problems.js";
import { sendQuery } from "./query.js";
import { conditionsOf, putOf } from "./store.js";
import { closable, follow } from "./subscription.js";
import { now, Scope, sleep, within } from "./time.js";
import { sendUpdate } from "./update.js";
/** The longest time to live of a place in the queue, because a dead waiter blocks all behind it. */
const WAITER_TTL_MS_MAX = 10_000;
/** A waiter's pause doubles with each failure in a row, up to this time. A random part is added. */
const BACKOFF_MS_MAX = 1_000;
/** How long a waiter delays its error for leaving the queue, if the cluster may not be answering. */
const LEAVE_WAIT_MS = 500;
/** A waiter further back in the queue than this polls, because most changes do not concern it. */
const WATCHED_PLACES = 8;
/** How many waiters of a cluster's clients may watch their queue, which takes a connection each. */
const WATCHERS_MAX = 32;
/** The waiters that watch their queue. The others poll. */
const watchersByCluster = new WeakMap();
export class Lease {
    holder = `${globalThis.location?.host ?? `pid ${globalThis.process?.pid}`} ${randomName()}`;
    fence = 0;
    #writer;
    #session;
    #key;
    /** Names the lock in messages. */
    #name;
    #holderTtlMs;
    #end = new AbortController();
    /**
     * The session that sends the renewals. It is split off from the holder's session, so that renewals do not
     * depend on later writes that only an isolated replica has. The holder's guarded writes try its server
     * first, because that one most recently reached a quorum.
     */
    #renewer;
    /**
     * The time to live of the last confirmed request. A waiter's is capped, so the first renewal as the holder
     * raises it to the full value.
     */
    #ttlMs;
    /** When the last confirmed update of the lock was sent. The lease lasts at least `ttlMs` from here. */
    #sentAt = -Infinity;
    /** How many requests to join the queue or to renew were sent, including retries. */
    #requests = 0;
    /** The index of this object in the queue at the last read, or -1 if it had no place. */
    #place = -1;
    #isFenceCertain = false;
    #wasConfirmedLate = false;
    #release;
    constructor(writer, session, key, ttlMs) {
        this.#writer = writer;
        this.#session = session;
        this.#renewer = session;
        this.#key = key;
        this.#name = `the lock ${toJson(key)}`;
        this.#holderTtlMs = ttlMs;
        this.#ttlMs = Math.min(ttlMs, WAITER_TTL_MS_MAX);
    }
    get signal() {
        return this.#end.signal;
    }
    get lost() {
        if (this.#remainingMs() <= 0)
            this.#lose();
        return this.signal.aborted;
    }
    check() {
        if (this.lost)
            throw this.signal.reason;
    }
    put = async (key, value, options = {}) => {
        checkOptions(options, "ttlMs", "ifVersion", "ifAbsent");
        return this.batch([putOf(key, value, options)], { conditions: conditionsOf(key, options) });
    };
    delete = async (key, options = {}) => {
        checkOptions(options, "ifVersion");
        return this.batch([{ delete: checkText(key, "key") }], { conditions: conditionsOf(key, options) });
    };
    batch = async (changes, options = {}) => {
        const { conditions = [] } = checkOptions(options, "conditions");
        this.check();
        const guard = { holder: { key: this.#key, holder: this.holder } };
        const batch = { conditions: [guard, ...conditions], changes: checkArray(changes, "changes") };
        try {
            return await this.#writer.write(this.#session, { batch }, this.#renewer.chooseServer());
        }
        catch (error) {
            if (!(error instanceof DeclinedError))
                throw error;
            // The cause can be a condition of the caller, or another kind of value, and not the guard.
            const [first] = await this.#queue({ purpose: "causal requests" });
            if (first?.text === this.holder)
                throw error;
            this.#lose();
            throw this.signal.reason;
        }
    };
    release() {
        this.#release ??= this.#releaseOnce();
        return this.#release;
    }
    /** Returns when this object holds the lock, and renews the lease from then on. */
    async acquire(deadline, signal) {
        signal?.throwIfAborted();
        try {
            await this.#waitForTurn(deadline, signal);
            this.#session.throwIfLost();
        }
        catch (error) {
            // The place can be the first by now, so give it up. If that fails, it expires by itself.
            const timeoutMs = Math.min(WAITER_TTL_MS_MAX, this.#session.timeoutMs);
            const leaving = this.#unlock({ purpose: "queues of locks", timeoutMs });
            await within(error instanceof LockHeldError ? timeoutMs : LEAVE_WAIT_MS, leaving).catch(() => { });
            throw error;
        }
        // In their own session, renewals do not depend on writes that only an isolated replica has.
        this.#renewer = this.#session.fork();
        const stopListening = this.#session.onLoss(() => this.#lose());
        void this.#keepRenewing().then(stopListening);
    }
    async #waitForTurn(deadline, signal) {
        const watch = new QueueWatch(this.#session, this.#key, signal);
        let backoffMs = RETRY_PAUSE_MS;
        try {
            while (true) {
                try {
                    const state = await this.#tryToAcquire(signal);
                    if (state === "held")
                        return;
                    if (state === "expired")
                        throw new UnavailableError("timeout", "the lease ended before the reply");
                    backoffMs = RETRY_PAUSE_MS;
                }
                catch (error) {
                    this.#throwIfFinal(error, deadline);
                    this.#sentAt = -Infinity;
                    await sleep(Math.min(backoffMs + RETRY_PAUSE_MS * Math.random(), deadline - now()), signal);
                    backoffMs = Math.min(2 * backoffMs, BACKOFF_MS_MAX);
                    // Only a full queue shows that the lock is taken.
                    if (!(error instanceof DeclinedError))
                        continue;
                }
                if (now() >= deadline)
                    throw new LockHeldError("lock_held", `${this.#name} is taken: wait longer`);
                await watch.wait(this.#place, Math.min(deadline, this.#renewalAt()));
                signal?.throwIfAborted();
            }
        }
        finally {
            watch.close();
        }
    }
    /**
     * Joins the queue or keeps the place in it. The result is `taken` if another client is first, and `expired`
     * if this one must join again.
     *
     * The caller's wait shortens no request, so even a wait of 0 gets a free lock from slow servers.
     */
    async #tryToAcquire(signal) {
        const options = { purpose: "queues of locks", signal };
        if (now() >= this.#renewalAt())
            await this.#join(options);
        const queue = await this.#queue(options);
        const place = queue.findIndex((value) => value.text === this.holder);
        this.#place = place;
        if (place > 0)
            return "taken";
        const isFree = place === 0 || queue.length === 0;
        if (isFree && this.#remainingMs() < this.#ttlMs / 2 && !this.#wasConfirmedLate) {
            // The lease has ended, or could before its first renewal, so renew it before the caller relies on it.
            this.#wasConfirmedLate = true;
            return this.#tryToAcquire(signal);
        }
        if (place === 0) {
            const hasFence = this.#isFenceCertain || (await this.#confirmFence(options));
            if (hasFence && this.#remainingMs() > 0)
                return "held";
        }
        this.#sentAt = -Infinity;
        return place < 0 && queue.length > 0 ? "taken" : "expired";
    }
    /** Throws unless a waiter should try again after this error. */
    #throwIfFinal(error, deadline) {
        if (!(error instanceof ChinwagError))
            throw error;
        if (error.code === "declined")
            return;
        if (!isTransient(error))
            throw error;
        if (error.code === "no_answer")
            throw new UnavailableError(error.code, error.message);
        if (now() >= deadline) {
            throw new UnavailableError("no_quorum", `no quorum confirmed ${this.#name}: ${error.message}`);
        }
    }
    /** Joins the queue, or renews the place in it. */
    async #join(options) {
        const sentAt = now();
        const { outcome, position } = await this.#sendLock(null, this.#ttlMs, options);
        this.fence = Number(outcome?.lock?.fence ?? position);
        this.#isFenceCertain = Boolean(outcome) || this.#requests === 1;
        this.#sentAt = sentAt;
    }
    /**
     * Verifies a fencing token that was taken from an update's position, and leaves the queue if it is wrong.
     *
     * The right token is the position of the update that joined the queue. The reply to a renewal normally
     * names it in its outcome, but a gateway omits the outcome while the replicas have an incompatible
     * version of the store. The renewal's own position must not be used, because it exceeds the fencing
     * tokens of the waiters behind this one.
     */
    async #confirmFence(options) {
        const sentAt = now();
        const receipt = await this.#sendLock(String(this.fence), this.#ttlMs, options).catch(nullIfDeclined);
        if (receipt)
            this.#sentAt = sentAt;
        else
            await this.#unlock(options).catch(nullIfDeclined);
        return receipt !== null;
    }
    async #keepRenewing() {
        let pauseMs = 0;
        while (!this.lost) {
            try {
                const dueInMs = this.#ttlMs < this.#holderTtlMs ? 0 : this.#renewalAt() - now();
                await sleep(Math.max(dueInMs, pauseMs), this.signal);
                if (!this.lost)
                    await this.#renew();
            }
            catch (error) {
                if (error instanceof DeclinedError)
                    this.#lose();
            }
            pauseMs = Math.min(RETRY_PAUSE_MS, this.#ttlMs / 10);
        }
    }
    /**
     * Renews the lease once.
     *
     * If a server takes more than its share of the time, the next one gets a renewal too, and the first result
     * counts. A failover would start again each time, and so never finish if all servers are slow. A renewal
     * that arrives late does no harm, because it needs the holder's fencing token.
     */
    async #renew() {
        const sentAt = now();
        const { cluster, timeoutMs: timeoutMsMax } = this.#session;
        const shareMs = Math.min(this.#remainingMs(), timeoutMsMax) / cluster.servers.length;
        const renewals = [];
        let server = this.#renewer.chooseServer();
        let receipt;
        const end = new AbortController();
        const scope = new Scope(this.signal);
        scope.onClose(() => end.abort());
        try {
            while (!receipt && !this.lost) {
                const timeoutMs = Math.min(this.#remainingMs(), timeoutMsMax);
                const options = {
                    purpose: "leases",
                    timeoutMs,
                    server,
                    isPatient: true,
                    signal: end.signal,
                };
                renewals.push(this.#sendLock(String(this.fence), this.#holderTtlMs, options));
                const isLast = renewals.length === cluster.servers.length;
                const patienceMs = Math.min(shareMs + server.allowanceMs, this.#remainingMs() / 2);
                receipt = await within(isLast ? Infinity : patienceMs, Promise.race(renewals));
                server = cluster.after(server);
            }
        }
        finally {
            scope.close();
        }
        if (this.lost)
            return;
        this.#sentAt = sentAt;
        this.#ttlMs = this.#holderTtlMs;
    }
    async #releaseOnce() {
        const wasLost = this.lost;
        this.#end.abort(new LockLostError("lock_lost", `${this.#name} was released: take it again`));
        try {
            await this.#unlock({ purpose: "leases", timeoutMs: this.#releaseTimeoutMs() });
        }
        catch (error) {
            if (wasLost || error instanceof DeclinedError)
                throw this.#lossError();
            const cause = error.message;
            const risk = "the next holder can miss the writes that were not guarded";
            const message = `the release of ${this.#name} is not confirmed, so ${risk}: ${cause}`;
            throw new ReleaseUnconfirmedError("release_unconfirmed", message, { mayTakeEffect: true });
        }
        if (wasLost)
            throw this.#lossError();
    }
    #sendLock(fence, ttlMs, options) {
        const body = toJson({ lock: { key: this.#key, holder: this.holder, ttl_ms: ttlMs, fence } });
        const onSend = () => this.#requests++;
        return sendUpdate(this.#renewer, body, { ...options, isIdempotent: true, onSend });
    }
    /** Leaves the queue in the client's session, so that the next holder sees its writes. */
    #unlock({ purpose, timeoutMs }) {
        const body = toJson({ unlock: { key: this.#key, holder: this.holder } });
        const server = this.#renewer.chooseServer();
        return sendUpdate(this.#session.latest(), body, { purpose, timeoutMs, server, keepsSession: true });
    }
    async #queue(options) {
        const query = toJson({ lookup: this.#key });
        const { answer } = await sendQuery(this.#session, query, options);
        return answer.values;
    }
    /** Returns a timeout that allows a consensus round, even if the time to live is shorter. */
    #releaseTimeoutMs() {
        return Math.min(Math.max(this.#holderTtlMs, CONSENSUS_TIMEOUT_MS), this.#session.timeoutMs);
    }
    #remainingMs() {
        return this.#sentAt + this.#ttlMs - now();
    }
    #renewalAt() {
        return this.#sentAt + this.#ttlMs / 3;
    }
    #lossError() {
        return new LockLostError("lock_lost", `the lease of ${this.#name} is lost: take the lock again`);
    }
    #lose() {
        this.#end.abort(this.#lossError());
    }
}
/** Tells a waiter when it should read its queue again. */
class QueueWatch {
    #watchers;
    #signal;
    /** An event can be older than the waiter's last renewal, so its content is of no use. */
    #events;
    #nextEvent;
    constructor(session, key, signal) {
        this.#watchers = watchersByCluster.get(session.cluster) ?? new Set();
        watchersByCluster.set(session.cluster, this.#watchers);
        this.#signal = signal;
        this.#events = closable((closed) => follow(session, { key }, "lock waiters", closed), signal);
    }
    /** Returns when the queue may have changed for a waiter at this place, and at the latest at `until`. */
    async wait(place, until) {
        const isNearFront = place >= 0 && place <= WATCHED_PLACES;
        if (isNearFront && this.#watchers.size < WATCHERS_MAX)
            this.#watchers.add(this);
        if (!isNearFront || !this.#watchers.has(this)) {
            const pauseMs = RETRY_PAUSE_MS * (1 + place / WATCHED_PLACES);
            return sleep(Math.min(pauseMs, until - now()), this.#signal);
        }
        this.#nextEvent ??= this.#events.next();
        const event = await within(until - now(), this.#nextEvent, this.#signal);
        if (event)
            this.#nextEvent = undefined;
    }
    close() {
        this.#events.close();
        this.#watchers.delete(this);
    }
}
