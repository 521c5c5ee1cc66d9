// Reads and writes one session. visit.ts decides when.
//
// The cookie carries chinwag's session token of the last save, so that no site reads an older state.
//
// A logout writes a tombstone under a separate key. Deleting the session's data would not be enough, because
// a concurrent save at another site would survive the deletion.
import { invalid } from "../arguments.js";
import { OutcomeUnknownError } from "../errors.js";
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
        return this.#known?.data;
    }
    /** Saves the session, unless it has ended. */
    async save(data, ttlMs) {
        const next = { revision: 0, deadline: Date.now() + ttlMs, data };
        // A random identifier is unique without a condition, which would need a quorum.
        if (this.#known) {
            const last = await this.#read();
            if (!last)
                return;
            next.revision = last.revision + 1;
        }
        this.token = await this.#call(this.token, async (client) => {
            await client.batch([writeOf(this.#dataKey, next, ttlMs)]);
            return client.session;
        });
        this.#known = next;
    }
    needsRenewal(ttlMs) {
        if (!this.#known)
            return false;
        return Math.abs(Date.now() + ttlMs - this.#known.deadline) >= RENEWAL_GAIN_MIN * ttlMs;
    }
    /**
     * Renews the session. This keeps the stored data and revision, so that every concurrent save wins.
     * @param isRolling Whether the cookie is renewed too. It must then cover this renewal, or a site that lacks it
     * would take the session for expired.
     */
    async renew(data, ttlMs, isRolling) {
        const deadline = Date.now() + ttlMs;
        if (this.#known)
            this.#known.deadline = deadline;
        await this.#call(this.token, async (client) => {
            const { values, context } = await client.lookup(this.#dataKey);
            const last = latest(values);
            if (!last)
                return;
            const renewed = { ...last, deadline, data: { ...last.data, cookie: data.cookie } };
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
        return this.hasTombstone ? undefined : latest(items.get(this.#dataKey)?.values);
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
function latest(values = []) {
    const revisions = values.flatMap(({ text }) => (text ? [JSON.parse(text)] : []));
    const [winner] = revisions.sort((a, b) => b.revision - a.revision || b.deadline - a.deadline);
    return winner?.deadline > Date.now() ? winner : undefined;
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
        left = expiresAt - Date.now();
    }
    else {
        left = ttl * 1000;
    }
    return Math.max(1, Math.min(Math.ceil(left), SESSION_TTL_MS_MAX));
}
