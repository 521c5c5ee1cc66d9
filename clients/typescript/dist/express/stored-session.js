// Reads and writes one session. visit.ts decides when.
//
// The cookie carries chinwag's session token of the last save, so that no site reads an older state.
//
// A logout writes a tombstone under a separate key. Deleting the session's data would not be enough, because
// a concurrent save at another site would survive the deletion.
//
// All stored times are those of the members. express-session computes with this machine's clock, so the expiry
// of its cookie is converted in both directions.
import { invalid } from "../arguments.js";
import { OutcomeUnknownError } from "../errors.js";
import { TOLERANCE_MS } from "../members-clock.js";
const DAY_MS = 86_400_000;
// A site that has not heard of a logout can keep saving the session. The tombstone outlives these saves,
// unless that site is cut off for more than 35 days.
const SESSION_TTL_MS_MAX = 365 * DAY_MS;
const TOMBSTONE_TTL_MS = 400 * DAY_MS;
/** The time for each call of the store. */
const TIMEOUT_MS = 10_000;
/** A session is renewed only if its deadline moves by this share of its lifetime, to save most writes. */
const RENEWAL_GAIN_MIN = 0.01;
export class StoredSession {
    /** Whether this request has destroyed the session. */
    hasEnded = false;
    /** Whether the last read has found a tombstone. */
    hasTombstone = false;
    /**
     * The session token of the last save. Reads do not advance it, so that a login depends on as few updates as
     * possible that a crash could lose.
     */
    token;
    #client;
    #id;
    #dataKey;
    #endedKey;
    /** The revision that this request last loaded or saved. */
    #known;
    constructor(client, prefix, id, token = "") {
        this.#client = client;
        this.#id = id;
        this.#dataKey = `${prefix}data/${id}`;
        this.#endedKey = `${prefix}ended/${id}`;
        this.token = token;
    }
    /** Whether this request has found or saved data that a cookie can lead to. */
    get exists() {
        return this.#known !== undefined && this.token !== "" && !this.hasEnded;
    }
    /** The session as a cookie names it. */
    get reference() {
        return `${this.#id}.${this.token}`;
    }
    /** Returns the data, or nothing if the session has ended. */
    async load() {
        this.#known = await this.#read();
        return this.#known && withExpiryMoved(this.#known.data, Date.now() - this.#client.clock.now());
    }
    /** Saves the session, unless it has ended. */
    async save(data, ttlMs) {
        // A random identifier is unique without a condition, which would need a quorum.
        let revision = 0;
        if (this.#known) {
            const last = await this.#read();
            if (!last)
                return;
            revision = last.revision + 1;
        }
        const write = async (time) => {
            const next = { revision, deadline: time + ttlMs, data: withExpiryMoved(data, time - Date.now()) };
            this.token = await this.#call(this.token, async (client) => {
                await client.batch([writeOf(this.#dataKey, next, ttlMs)]);
                return client.session;
            });
            this.#known = next;
        };
        const { clock } = this.#client;
        const time = await this.#membersTime();
        const { offsetMs } = clock;
        await write(time);
        // No read precedes the first save, so only its own responses show whether this machine has slept.
        if (Math.abs(clock.offsetMs - offsetMs) >= TOLERANCE_MS)
            await write(clock.now());
    }
    needsRenewal(ttlMs) {
        if (!this.#known)
            return false;
        return Math.abs(this.#client.clock.now() + ttlMs - this.#known.deadline) >= RENEWAL_GAIN_MIN * ttlMs;
    }
    /**
     * Renews the session. This keeps the stored data and revision, so that every concurrent save wins.
     * @param isRolling Whether the cookie is renewed too. It must then cover this renewal, or a site that lacks it
     * would take the session for expired.
     */
    async renew(data, ttlMs, isRolling) {
        if (this.#known)
            this.#known.deadline = this.#client.clock.now() + ttlMs;
        await this.#call(this.token, async (client) => {
            const { values, context } = await client.lookup(this.#dataKey);
            const time = await this.#membersTime();
            const last = latest(values, time);
            if (!last)
                return;
            const { cookie } = withExpiryMoved(data, time - Date.now());
            const renewed = { ...last, deadline: time + ttlMs, data: { ...last.data, cookie } };
            await client.batch([writeOf(this.#dataKey, renewed, ttlMs)], { context });
            if (isRolling)
                this.token = client.session;
        });
    }
    async destroy() {
        const tombstone = { key: this.#endedKey, value: { text: "" }, ttl_ms: TOMBSTONE_TTL_MS };
        const changes = [{ write: tombstone }, { delete: this.#dataKey }];
        // The tombstone hides the data whether or not it has seen them, so a logout needs no token.
        await this.#call("", (client) => client.batch(changes));
        this.hasEnded = true;
    }
    /** Returns nothing after a logout. */
    async #read() {
        const items = await this.#call(this.token, (client) => client.read([this.#dataKey, this.#endedKey]));
        this.hasTombstone = items.has(this.#endedKey);
        const item = items.get(this.#dataKey);
        return item && !this.hasTombstone ? latest(item.values, await this.#membersTime()) : undefined;
    }
    /** Returns the members' time. It takes a request only in a new process, and after a clock's fault. */
    async #membersTime() {
        const { clock } = this.#client;
        // Unlike `GET /v1/session`, a query also works at a read replica that is cut off.
        if (clock.isInDoubt)
            await this.#call("", (client) => client.query({ read: [] }));
        if (Number.isNaN(clock.offsetMs)) {
            const remedy = "let your proxy pass the header Chinwag-Session on";
            throw new Error(`the server has sent no session token with a time: ${remedy}`);
        }
        return clock.now();
    }
    /** Retries a write that a crash has interrupted. It does no harm if both attempts take effect. */
    async #call(token, call) {
        const attempt = () => call(this.#client.withSession(token, { timeoutMs: TIMEOUT_MS, failFast: true }));
        try {
            return await attempt();
        }
        catch (error) {
            if (!(error instanceof OutcomeUnknownError))
                throw error;
            return attempt();
        }
    }
}
function writeOf(key, revision, ttlMs) {
    return { write: { key, value: { text: JSON.stringify(revision) }, ttl_ms: ttlMs } };
}
/** Returns the winner among concurrent values, the highest revision, unless it has expired. */
function latest(values, time) {
    const revisions = values.flatMap(({ text }) => (text ? [JSON.parse(text)] : []));
    const [winner] = revisions.sort((a, b) => b.revision - a.revision || b.deadline - a.deadline);
    return winner?.deadline > time ? winner : undefined;
}
/** Converts the expiry of a session's cookie to a clock that is ahead by this time. */
function withExpiryMoved(data, aheadMs) {
    if (!data.cookie?.expires || Math.abs(aheadMs) < TOLERANCE_MS)
        return data;
    const expires = new Date(new Date(data.cookie.expires).getTime() + aheadMs).toJSON();
    return { ...data, cookie: { ...JSON.parse(JSON.stringify(data.cookie)), expires } };
}
/** Returns how long a session lives from now on, in milliseconds. */
export function lifetimeOf(session, ttl) {
    const expiresAt = new Date(session.cookie?.expires || Number.NaN).getTime();
    let left;
    if (typeof ttl === "function") {
        const seconds = ttl(session);
        left = seconds * 1000;
        if (Number.isNaN(left))
            throw invalid("the result of ttl", seconds, "a number of seconds");
    }
    else if (!Number.isNaN(expiresAt)) {
        // express-session has added `maxAge` to this machine's clock, whose error cancels out.
        left = expiresAt - Date.now();
    }
    else {
        left = ttl * 1000;
    }
    return Math.max(1, Math.min(Math.ceil(left), SESSION_TTL_MS_MAX));
}
