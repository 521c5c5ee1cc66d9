// Decides when one request saves its session, and what its cookie gets. stored-session.ts reads and writes.
//
// The cookie holds `ID.TOKENS-SECONDS` under the signature of express-session. `-SECONDS` is its own lifetime,
// if it has one, because a browser does not tell that, and a suspended session must keep it.
import { StoredSession } from "./stored-session.js";
/** The sessions as one request sees them. */
export class Visit {
    pending = new Set();
    #settings;
    #request;
    #store;
    #fail;
    #sessions = new Map();
    /** For each session, its content when this request last read it, or began to save it. */
    #contents = new Map();
    #destroyed = new Set();
    /** The session that the request's cookie names, if it exists. */
    #received;
    /** The lifetime of the request's cookie in milliseconds, or null if it ends with the browser. */
    #maxAge = null;
    /** The session with which the application has begun. */
    #first;
    /**
     * Adds the methods that express-session and the application call to `store`.
     * @param fail Gets the errors that no callback handles.
     */
    constructor(settings, request, store, fail) {
        this.#settings = settings;
        this.#request = request;
        this.#store = store;
        this.#fail = fail;
        const reply = (result, done) => {
            result.then((value) => done?.(null, value), done).catch(fail);
        };
        const createSession = store.createSession.bind(store);
        Object.assign(store, {
            createSession: (owner, data) => this.#watch(createSession(owner, data)),
            get: (id, done) => reply(this.#first ? this.#get(id) : this.#receive(id), done),
            set: (id, data, done) => reply(this.#set(id, data), done),
            touch: (id, data, done) => reply(this.#touch(id, data), done),
            destroy: (id, done) => reply(this.#destroy(id), done),
        });
    }
    /** Notes the session with which the application begins. */
    begin() {
        const session = this.#request.session;
        this.#first = session;
        const needsNoSave = !this.#received && !this.#settings.saveUninitialized;
        if (needsNoSave)
            this.#contents.set(session.id, contentOf(session));
    }
    commit() {
        const { session, sessionID } = this.#request;
        if (typeof sessionID !== "string" || this.#destroyed.has(sessionID))
            return;
        if (!session) {
            if (this.#settings.unset === "destroy")
                void this.#destroy(sessionID);
            return;
        }
        // Even with `resave`, an unchanged session is only renewed, because each save needs a new cookie.
        session.touch();
        const stored = this.#stored(session.id);
        if (contentOf(session) !== this.#contents.get(session.id)) {
            void this.#set(session.id, session);
        }
        else if (!this.pending.size && stored.needsRenewal(session)) {
            // The response is correct without the renewal, so it is sent before the error is reported.
            const report = (cause) => void setImmediate(this.#fail, storeError(cause));
            void this.#inTurn(() => stored.renew(session, this.#settings.rolling).catch(report));
        }
    }
    /** Returns the value for the cookie of the response, or nothing if the browser should keep its cookie. */
    cookieValue() {
        const { session, sessionID = "" } = this.#request;
        const stored = this.#sessions.get(sessionID);
        if (!session || !stored?.exists)
            return undefined;
        const isUnchanged = stored === this.#received?.stored && stored.tokens === this.#received.tokens;
        if (isUnchanged && !this.#settings.rolling)
            return undefined;
        const maxAge = session.cookie.originalMaxAge ?? 0;
        return `${sessionID}.${stored.tokens}${maxAge > 0 ? `-${Math.ceil(maxAge / 1000)}` : ""}`;
    }
    /** Removes the cookie of a destroyed session, which a site would accept until it hears of the logout. */
    removeCookieAfterLogout(response) {
        const own = this.#first?.cookie;
        if (!own || !this.#received?.stored.hasEnded)
            return;
        const { name } = this.#settings;
        const others = [response.getHeader("Set-Cookie") ?? []].flat().map(String);
        if (others.some((cookie) => cookie.startsWith(`${name}=`)))
            return;
        const expired = Object.assign(Object.create(Object.getPrototypeOf(own)), own, { expires: new Date(0) });
        response.setHeader("Set-Cookie", [...others, expired.serialize(name, "")]);
    }
    /** Loads the session that a cookie names. express-session has checked the signature of its value. */
    async #receive(value) {
        const [, id, tokens, seconds] = /^(.*)\.(cw[^.-]+)(?:-(\d+))?$/s.exec(value) ?? [];
        if (!tokens)
            return null;
        this.#maxAge = seconds ? 1000 * Number(seconds) : null;
        const stored = new StoredSession(this.#settings.client, this.#settings.prefix, id, tokens);
        this.#sessions.set(id, stored);
        this.#request.sessionID = id;
        const data = await this.#get(id);
        if (data)
            this.#received = { stored, tokens };
        return data;
    }
    #get(id) {
        return this.#inTurn(async () => {
            const stored = this.#stored(id);
            const data = await stored.load(() => this.#blankSession());
            if (!data)
                return null;
            if (stored.mustBeSaved)
                this.#contents.delete(id);
            else
                this.#contents.set(id, contentOf(data));
            return data;
        });
    }
    #set(id, data) {
        this.#contents.set(id, contentOf(data));
        // The application can change the session while this save waits for its turn.
        const copy = JSON.parse(JSON.stringify(data));
        return this.#inTurn(() => this.#stored(id).save(copy));
    }
    #touch(id, data) {
        return this.#inTurn(() => this.#stored(id).renew(data, this.#settings.rolling));
    }
    #destroy(id) {
        this.#destroyed.add(id);
        return this.#inTurn(async () => {
            const isNew = id === this.#first?.id && !this.#received && !this.#stored(id).exists;
            if (!isNew)
                await this.#stored(id).destroy();
        });
    }
    /** Makes a suspended session note each missing property that the application looks for. */
    #watch(session) {
        const { isSuspended, missed } = this.#stored(session.id);
        if (!isSuspended)
            return session;
        // Only the search for a property that the session lacks reaches its prototype.
        const prototype = new Proxy(Object.create(Object.getPrototypeOf(session)), {
            get: (target, name) => missed.add(name) && target[name],
            has: (target, name) => missed.add(name) && name in target,
        });
        return Object.setPrototypeOf(session, prototype);
    }
    #stored(id) {
        const stored = this.#sessions.get(id) ?? new StoredSession(this.#settings.client, this.#settings.prefix, id);
        this.#sessions.set(id, stored);
        return stored;
    }
    /** Returns the data of a new session, with the application's options and the cookie's own lifetime. */
    #blankSession() {
        const standIn = Object.create(this.#request);
        this.#store.generate(standIn);
        standIn.session.cookie.maxAge = this.#maxAge;
        return JSON.parse(JSON.stringify(standIn.session));
    }
    /** Runs `work` after the earlier calls, because an application need not wait for `save` or `destroy`. */
    #inTurn(work) {
        const result = Promise.allSettled(this.pending)
            .then(work)
            .catch((cause) => Promise.reject(storeError(cause)))
            .finally(() => this.pending.delete(result));
        this.pending.add(result);
        // A callback or the held response reports the error.
        result.catch(() => { });
        return result;
    }
}
/** Wraps an error, or Express would send the `status` of the cluster's response to the browser. */
function storeError(cause) {
    return new Error(`the session store has failed: ${cause.message}`, { cause });
}
function contentOf(data) {
    return JSON.stringify({ ...data, cookie: undefined });
}
