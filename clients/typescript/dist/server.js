// One server of the HTTP API, with its connection pools and what the client knows about its health.
//
// A server is silent if it answers no ping, and down if it has answered nothing for longer than a restart
// takes. It lags if it answers, but keeps a session waiting that another server can serve, as during a
// catch-up. It is only busy if it completes requests slowly. Then calls wait longer, because a retry adds to
// the load. It is slow if it says so, because its disk is much slower than those of its peers. Calls then
// begin at an alternative: a server that has shown that it gets the updates of the slow one.
import { Pool } from "./pool.js";
import { now, Scope, startTimer } from "./time.js";
import { isSuccess } from "./transport.js";
import { FetchTransport } from "./transport-fetch.js";
import { NodeTransport } from "./transport-node.js";
/** After this time without any response, a server gets a ping. It has the same time to answer that. */
export const STALL_TIMEOUT_MS = 400;
/** The longest silence of a working server, which sends a heartbeat on each watch every 15 seconds. */
export const IDLE_TIMEOUT_MS = 25_000;
/** A server that refuses connections for less than this time may only be restarting. */
export const RESTART_MS = 5_000;
/** The timeout for asking a server whether it can serve a session, or for its timeline (timelines.ts). */
export const CHECK_TIMEOUT_MS = 2_000;
const PING_TIMEOUT_MS = 4_000;
/** A server must be unreachable for this time before a session gives up the updates that only it has. */
const GONE_AFTER_MS = 3_000;
/** The pause between two questions whether a server is still slow, or has become an alternative. */
const RECHECK_PAUSE_MS = 1_000;
/** The pause for an alternative doubles up to this time, if calls keep failing there. */
const RECHECK_PAUSE_MS_MAX = 60_000;
/** A query that a server answers only when it has everything that the session has seen. */
export const EMPTY_READ = '{"read":[]}';
export class Server {
    url;
    /**
     * Whether to try checked updates (see update.ts). False if the transport does not know the addresses of its
     * socket, or if the server is behind a proxy or a NAT.
     */
    acceptsCheckedUpdates;
    /** Whether a checked update has succeeded here, and none has since been refused for a reason that can last. */
    hasAcceptedCheckedUpdate = false;
    #transport;
    #pools = {};
    #isClientBusy;
    #heardAt = -Infinity;
    #failedAt = -Infinity;
    /** The time of the first failure since the last response. */
    #failingSince = Infinity;
    /** The time of the first ping since the last response. */
    #pingedSince = Infinity;
    /** The time since which requests have failed without any response. */
    #unansweredSince = Infinity;
    #isDown = false;
    #fastestMs = Infinity;
    #completedAt = -Infinity;
    #busyUntil = -Infinity;
    /** While the server lags: a probe that it must answer before new sessions begin here again. */
    #overdue;
    #isSlow = false;
    #isAlternative = false;
    #lastToken = "";
    #recheckAt = -Infinity;
    #recheckPauseMs = RECHECK_PAUSE_MS;
    #pendingAlternativeCheck;
    #pendingPing;
    #pendingLagCheck;
    constructor(url, commonHeaders, isClientBusy) {
        this.url = url;
        this.#transport = NodeTransport.create(url, commonHeaders) ?? new FetchTransport(url, commonHeaders);
        this.acceptsCheckedUpdates = this.#transport.knowsAddresses;
        this.#isClientBusy = isClientBusy;
    }
    /** The time of the last response. */
    get heardAt() {
        return this.#heardAt;
    }
    /** The time of the last successful response to a call. */
    get completedAt() {
        return this.#completedAt;
    }
    get hasJustAnswered() {
        return this.#heardAt > now() - 2 * STALL_TIMEOUT_MS;
    }
    /**
     * Whether a ping has gone unanswered, so that a request would probably hang too.
     *
     * A server that refuses connections is not silent, because trying it costs no time.
     */
    get isSilent() {
        return this.#pingedSince < Infinity && now() >= this.#pingedSince + STALL_TIMEOUT_MS;
    }
    /** Whether the server has been unreachable for longer than a short pause or restart. */
    get isGone() {
        const until = this.#pendingPing ? now() : this.#failedAt;
        return until >= Math.min(this.#failingSince, this.#pingedSince) + GONE_AFTER_MS;
    }
    /** Whether all requests have failed without a response, for longer than a restart takes. */
    get isDown() {
        return this.#isDown;
    }
    /** The time of the fastest response so far, or 0 without one. */
    get roundTripMs() {
        return this.#fastestMs < Infinity ? this.#fastestMs : 0;
    }
    get isLagging() {
        return this.#overdue !== undefined;
    }
    /** Whether the last response had the header `Chinwag-Slow`. */
    get isSlow() {
        return this.#isSlow;
    }
    /** Whether calls may begin here instead of at a slow server. */
    get isAlternative() {
        return this.#isAlternative && !this.#isSlow && !this.isSilent && !this.isLagging;
    }
    /**
     * The extra time that a request gets, because this server has just completed others slowly. It is twice the
     * time of such a request, and runs down from the moment of its response.
     */
    get allowanceMs() {
        return Math.max(this.#busyUntil - now(), 0);
    }
    pool(purpose) {
        this.#pools[purpose] ??= new Pool(purpose);
        return this.#pools[purpose];
    }
    /** Ends the attempts that wait for a connection, so that their calls go to the next server. */
    clearQueues() {
        for (const pool of Object.values(this.#pools))
            pool.clearQueue();
    }
    async send(request, scope) {
        const sentAt = now();
        let response;
        try {
            response = await this.#transport.send(request, scope);
        }
        catch (error) {
            this.#onNoResponse(sentAt);
            throw error;
        }
        // A proxy's error page is no sign of life, and neither is the error of a server whose disk hangs.
        if (response.status < 500 || "chinwag-service-version" in response.headers) {
            this.#onResponse(response, sentAt, response.headers["chinwag-session"]);
        }
        else {
            this.#onNoResponse(sentAt);
        }
        return response;
    }
    /**
     * Sends a request of first tries. Its response is a sign of life only if it has answers, because a server can
     * leave every query to an ordinary call that then hangs.
     */
    sendFirstTries(body, scope) {
        return this.#transport.send({ method: "POST", path: "/v1/queries", body }, scope);
    }
    /** Notes that first tries have got answers with this token. */
    onFirstAnswers(response, sentAt, token) {
        this.#onResponse(response, sentAt, token);
        this.onCompletion(sentAt);
    }
    onCompletion(sentAt) {
        this.#completedAt = now();
        this.#busyUntil = Math.max(this.#busyUntil, this.#completedAt + 2 * (this.#completedAt - sentAt));
    }
    onFailure() {
        this.#failedAt = now();
        this.#failingSince = Math.min(this.#failingSince, this.#pingedSince, this.#failedAt);
    }
    /** Stops using this server as an alternative, so that avoiding a slow one does not cost each call. */
    onFailedCall() {
        if (!this.#isAlternative)
            return;
        // Back off, because a server can pass the check and still fail calls, as with a full disk.
        this.#isAlternative = false;
        this.#recheckPauseMs = Math.min(2 * this.#recheckPauseMs, RECHECK_PAUSE_MS_MAX);
        this.#recheckAt = now() + this.#recheckPauseMs;
    }
    forgetAlternative() {
        this.#isAlternative = false;
        this.#recheckPauseMs = RECHECK_PAUSE_MS;
    }
    /** Finds out in the background whether this server is still slow, or is an alternative to `slow`. */
    recheck(slow) {
        if (now() < this.#recheckAt)
            return;
        this.#recheckAt = now() + RECHECK_PAUSE_MS;
        if (this.#isSlow)
            void this.ping();
        else if (!this.#isAlternative)
            this.#pendingAlternativeCheck ??= this.#checkAlternative(slow);
    }
    /** Sends a request that waits for no replica, to tell a silent server from a slow request. */
    ping() {
        this.#pendingPing ??= this.#ping();
        return this.#pendingPing;
    }
    /** Finds out whether this server lags behind one of the others. Concurrent callers share one check. */
    async checkLag(probe, others) {
        if (this.#overdue)
            return;
        this.#pendingLagCheck ??= this.#checkLag(probe, others);
        await this.#pendingLagCheck;
    }
    /** Finds out in the background whether a lagging server has caught up. */
    checkCatchUp() {
        if (this.#overdue)
            this.#pendingLagCheck ??= this.#checkCatchUp(this.#overdue);
    }
    #onResponse({ headers }, sentAt, token = this.#lastToken) {
        this.#lastToken = token;
        this.#isSlow = "chinwag-slow" in headers;
        this.#heardAt = now();
        this.#fastestMs = Math.min(this.#fastestMs, this.#heardAt - sentAt);
        this.#isDown = false;
        this.#failingSince = Infinity;
        this.#pingedSince = Infinity;
        this.#unansweredSince = Infinity;
    }
    #onNoResponse(sentAt) {
        this.#unansweredSince = Math.min(this.#unansweredSince, Math.max(sentAt, this.#heardAt));
        this.#isDown = now() >= this.#unansweredSince + RESTART_MS;
    }
    async #ping() {
        const began = now();
        this.#pingedSince = Math.min(this.#pingedSince, began);
        await this.#sendInBackground({ method: "HEAD", path: "/v1/openapi.json" }, PING_TIMEOUT_MS);
        this.#pendingPing = undefined;
        if (this.#heardAt < began)
            this.onFailure();
        if (now() < began + STALL_TIMEOUT_MS)
            this.#pingedSince = Infinity;
    }
    async #checkLag(probe, others) {
        // The gossip of a slow server is late at all the others.
        const gossipDelayMs = others.some((other) => other.isSlow && !other.isGone) ? CHECK_TIMEOUT_MS : 0;
        const timeoutMs = STALL_TIMEOUT_MS + this.allowanceMs + gossipDelayMs;
        const isBlocked = !(await this.#sendProbe(probe, timeoutMs)) && !this.isSilent;
        for (const other of others) {
            if (!isBlocked || this.#overdue || other.isSilent)
                continue;
            const response = await other.#sendProbe(probe, CHECK_TIMEOUT_MS);
            // The server can turn out to be so busy that the probe had too little time.
            if (this.allowanceMs > timeoutMs)
                break;
            // This token covers all that the other server has. With an earlier one, sessions would return in the
            // middle of the catch-up.
            const tokens = response?.headers["chinwag-session"];
            if (tokens && isSuccess(response.status))
                this.#overdue = { ...probe, tokens };
        }
        this.#pendingLagCheck = undefined;
    }
    async #checkCatchUp(probe) {
        // A refusal counts too, because a server that knows that it cannot get the updates delays nobody.
        if (await this.#sendProbe(probe, PING_TIMEOUT_MS))
            this.#overdue = undefined;
        this.#pendingLagCheck = undefined;
    }
    async #checkAlternative(slow) {
        // A ping is not enough. If a session wrote both at the slow server and at one that is cut off from it,
        // neither could serve that session.
        const probe = { query: EMPTY_READ, tokens: slow.#lastToken };
        const response = await this.#sendProbe(probe, PING_TIMEOUT_MS + slow.allowanceMs);
        // Only the store knows this query, so for another service we learn only that the server is up.
        this.#isAlternative = response?.status === 200 || response?.status === 400;
        this.#pendingAlternativeCheck = undefined;
    }
    #sendProbe({ query, tokens }, timeoutMs) {
        const headers = { "Chinwag-Session": tokens };
        return this.#sendInBackground({ method: "POST", path: "/v1/query", headers, body: query }, timeoutMs);
    }
    /** Sends a request that should not keep a finished program running. Returns nothing after a failure. */
    async #sendInBackground(request, timeoutMs) {
        const scope = new Scope().closeAfter(timeoutMs);
        const closeIfIdle = () => {
            // Only a ping may have the time to find that a distant server is no longer down.
            if (!this.#isClientBusy() && !this.#isDown)
                scope.close();
            else
                idleCheck = startTimer(2 * STALL_TIMEOUT_MS, closeIfIdle);
        };
        let idleCheck = startTimer(2 * STALL_TIMEOUT_MS, closeIfIdle);
        const response = await this.send(request, scope).catch(() => undefined);
        idleCheck.cancel();
        scope.close();
        return response;
    }
}
