// Reads and writes the sessions of one request.
//
// A logout writes a tombstone under a separate key. Deleting the session's data would not be enough, because
// a concurrent save at another site would survive the deletion.
//
// A second cookie holds chinwag's session token of the last save, so that no site reads an older state of the
// session.
import { createHmac, timingSafeEqual } from "node:crypto";
import { OutcomeUnknownError } from "../errors.js";
import { hasCode } from "../problems.js";
const DATA = "express/sessions/data/";
const ENDED = "express/sessions/ended/";
const DAY_MS = 86_400_000;
// A site that has not heard of a logout can keep saving the session. The tombstone outlives these saves,
// unless that site is cut off for more than 35 days.
const SESSION_TTL_MS_MAX = 365 * DAY_MS;
const TOMBSTONE_TTL_MS = 400 * DAY_MS;
/** The time for each call of the store. */
const TIMEOUT_MS = 10_000;
/** The errors for a token that the servers refuse, or cannot serve in time. */
const TOKEN_ERRORS = [
    "dependency_unavailable",
    "dependency_unreachable",
    "invalid_request",
    "session_lost",
    "timeout",
];
/** A session is renewed only if its deadline moves by this share of its lifetime, to save most writes. */
const RENEWAL_GAIN_MIN = 0.01;
/** The sessions as one request sees them. */
export class Visit {
    #client;
    #options;
    #request;
    #response;
    #cookieName;
    /**
     * The session token of the last save. Reads do not advance it, so that a login depends on as few updates as
     * possible that a crash could lose.
     */
    #token = "";
    #receivedToken = "";
    /** The session with which the application has begun, and its content before any change. */
    #first;
    /** The sessions that this request has read or saved. */
    #known = new Map();
    #last = Promise.resolve();
    constructor(client, options, request, response) {
        this.#client = client;
        this.#options = options;
        this.#request = request;
        this.#response = response;
        this.#cookieName = `${options.name ?? options.key ?? "connect.sid"}.token`;
    }
    /** Runs `work` after the earlier calls, because an application need not wait for `save` or `destroy`. */
    inTurn(work) {
        const result = this.#last.then(work).catch((cause) => {
            // Wrap the error, or Express would send the `status` of the cluster's response to the browser.
            throw new Error(`the session store has failed: ${cause.message}`, { cause });
        });
        this.#last = result.catch(() => { });
        return result;
    }
    /** Notes the session with which the application begins. */
    begin() {
        const { session } = this.#request;
        this.#first = { session, content: contentOf(session) };
    }
    /** Saves a changed session. express-session does so only after the headers, too late for the token. */
    async commit() {
        const { session, sessionID } = this.#request;
        if (session) {
            const isBlank = this.#wasNeverSaved(session.id) && contentOf(session) === this.#first?.content;
            if (!isBlank || (this.#options.saveUninitialized ?? true))
                await this.set(session.id, session.touch());
        }
        else if (sessionID && this.#options.unset === "destroy") {
            await this.destroy(sessionID);
        }
        if (this.#token !== this.#receivedToken)
            this.#setCookie();
    }
    async get(id) {
        if (!this.#first) {
            this.#token = this.#receivedToken = this.#tokenInCookie(id);
            if (!this.#token)
                return null;
        }
        const record = await this.#read(id);
        if (!record)
            return null;
        this.#known.set(id, { deadline: record.deadline, content: contentOf(record.data) });
        return record.data;
    }
    /** Saves a session, unless it has ended. */
    async set(id, data) {
        const known = this.#known.get(id);
        const content = contentOf(data);
        if (known?.content === content)
            return this.touch(id, data);
        const ttlMs = lifetimeOf(data);
        const record = { revision: 0, deadline: Date.now() + ttlMs, data };
        this.#known.set(id, { deadline: record.deadline, content });
        if (known) {
            const stored = await this.#read(id);
            if (!stored)
                return;
            record.revision = stored.revision + 1;
        }
        // A random identifier is unique without a condition, which would need a quorum.
        await this.#withToken(id, async (client) => {
            await client.put(DATA + id, JSON.stringify(record), { ttlMs });
            this.#token = client.session;
        });
    }
    /** Renews a session. This keeps the stored data and revision, so that every concurrent save wins. */
    async touch(id, data) {
        const known = this.#known.get(id);
        const ttlMs = lifetimeOf(data);
        const deadline = Date.now() + ttlMs;
        if (known && Math.abs(deadline - known.deadline) < RENEWAL_GAIN_MIN * ttlMs)
            return;
        if (known)
            known.deadline = deadline;
        await this.#withToken(id, async (client) => {
            const { values, context } = await client.lookup(DATA + id);
            const stored = latest(values);
            if (!stored)
                return;
            const record = { ...stored, deadline, data: { ...stored.data, cookie: data.cookie } };
            await client.put(DATA + id, JSON.stringify(record), { ttlMs, context });
        });
    }
    async destroy(id) {
        if (this.#wasNeverSaved(id))
            return;
        // The tombstone hides the data whether or not it has seen them, so a logout needs no token.
        const tombstone = { key: ENDED + id, value: { text: "" }, ttl_ms: TOMBSTONE_TTL_MS };
        await this.#call("", (client) => client.batch([{ write: tombstone }, { delete: DATA + id }]));
        // Clear the token. The browser keeps the session's identifier, but without a token even a site that has
        // not heard of the logout refuses it.
        if (id === this.#request.sessionID)
            this.#token = "";
    }
    #wasNeverSaved(id) {
        return id === this.#first?.session?.id && !this.#known.has(id);
    }
    async #read(id) {
        const items = await this.#withToken(id, (client) => client.read([DATA + id, ENDED + id]));
        return items?.has(ENDED + id) ? undefined : latest(items?.get(DATA + id)?.values ?? []);
    }
    /** Makes a call with the user's token. If no server can serve it, logs the user out and returns nothing. */
    async #withToken(id, call) {
        try {
            return await this.#call(this.#token, call);
        }
        catch (error) {
            const isTokenError = this.#token && hasCode(error, ...TOKEN_ERRORS);
            if (!isTokenError || id !== this.#request.sessionID)
                throw error;
            // If no server works at all, this fails too, and the login stays.
            await this.destroy(id);
            return undefined;
        }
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
    /** Returns the token that the request has for this session, or "". */
    #tokenInCookie(id) {
        for (const pair of (this.#request.headers.cookie ?? "").split(";")) {
            const [name, value = ""] = pair.trim().split("=");
            if (name !== this.#cookieName)
                continue;
            const token = value.split(".")[0].replaceAll("~", ",");
            for (const secret of [this.#options.secret].flat()) {
                const found = Buffer.from(value);
                const expected = Buffer.from(signed(id, token, secret));
                if (found.length === expected.length && timingSafeEqual(found, expected))
                    return token;
            }
        }
        return "";
    }
    /** Sends the token with the attributes of the session's cookie, or removes it if there is none. */
    #setCookie() {
        const { session, sessionID } = this.#request;
        const own = (session ?? this.#first?.session)?.cookie;
        if (!own)
            return;
        const cookie = Object.assign(Object.create(Object.getPrototypeOf(own)), own);
        // express-session can prolong its cookie without a save.
        if (!this.#token || own.expires)
            cookie.maxAge = this.#token ? TOMBSTONE_TTL_MS : -DAY_MS;
        const value = this.#token && signed(sessionID, this.#token, [this.#options.secret].flat()[0]);
        const others = this.#response.getHeader("Set-Cookie") ?? [];
        this.#response.setHeader("Set-Cookie", [others, cookie.serialize(this.#cookieName, value)].flat());
    }
}
/** Returns the winner among concurrent records, the highest revision, unless it has expired. */
function latest(values) {
    const records = values.flatMap(({ text }) => (text ? [JSON.parse(text)] : []));
    const [record] = records.sort((a, b) => b.revision - a.revision || b.deadline - a.deadline);
    return record?.deadline > Date.now() ? record : undefined;
}
/** Returns the value of the cookie, which binds a token to its session. A cookie can have no comma. */
function signed(id, token, secret) {
    const signature = createHmac("sha256", secret).update(`chinwag:${id}:${token}`).digest("base64url");
    return `${token.replaceAll(",", "~")}.${signature}`;
}
function contentOf(data) {
    return JSON.stringify({ ...data, cookie: undefined });
}
function lifetimeOf({ cookie }) {
    const left = cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : DAY_MS;
    return Math.max(1, Math.min(left, SESSION_TTL_MS_MAX));
}
