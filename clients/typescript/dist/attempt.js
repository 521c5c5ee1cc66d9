// One try of a call at one server. An attempt can take several HTTP requests, and tracks whether its update
// may have taken effect. failover.ts picks the server, session.ts explains tokens, and timelines.ts explains
// timelines.
import { parseJson } from "./json.js";
import { errorOf, foreignProblem } from "./problems.js";
import { now, Scope } from "./time.js";
import { isSuccess, NotSentError, StaleConnectionError, } from "./transport.js";
/** A running server gets this time for a consensus round, even if its share of the timeout is less. */
export const CONSENSUS_TIMEOUT_MS = 2_000;
/** The first bytes with which a server of TLS refuses plain HTTP. */
const TLS_ALERT = "\x15\x03";
export class Attempt {
    session;
    server;
    /** Closes at the timeout, and when the session is lost. The creator of the attempt closes it at the end. */
    scope;
    /** The deadline of the whole call. */
    deadline;
    /** The time for which the call had waited for this server before the attempt began. */
    waitedMs;
    /** Whether the update of this attempt, or of an earlier one of the same call, can be in effect. */
    mayTakeEffect = false;
    /** Whether the last request has failed on a connection that may have ended unnoticed while it was idle. */
    mayBeStale = false;
    /** The earliest time for a retry, from the server's header `Retry-After`. */
    retryAt;
    #timeoutMs;
    #began;
    /** The pool in whose queue this attempt has spent some of its time. */
    #fullPool;
    constructor(session, server, limits) {
        const { timeoutMs, waitedMs = 0, began = now(), deadline = Infinity, signal } = limits;
        this.session = session;
        this.server = server;
        this.scope = new Scope(signal);
        this.#timeoutMs = timeoutMs;
        this.#began = began;
        this.deadline = deadline;
        this.waitedMs = waitedMs;
        this.restartTimeout(timeoutMs - waitedMs);
        this.scope.onClose(session.onLoss(this.scope.close));
    }
    /** Reserves a connection for the whole attempt, so that no token grows old in the queue. */
    async reserveConnection(purpose) {
        const pool = this.server.pool(purpose);
        if (pool.tryReserve(this.scope))
            return;
        this.#fullPool = pool;
        // Stay in the queue while the server completes other calls. All replicas apply each update, so more
        // connections at the next one would only make every call slower.
        this.#closeAfter(this.#timeoutMs, () => this.server.completedAt + this.#timeoutMs);
        const queuedAt = now();
        await pool.wait(this.scope, { began: this.#began, deadline: this.deadline });
        if (this.scope.isClosed)
            throw this.timeoutError();
        // A server that hangs must not get a second share of the timeout.
        if (this.server.completedAt >= queuedAt)
            this.restartTimeout();
    }
    /** Begins the timeout again, after a step that has shown that the server does not hang. */
    restartTimeout(ms = this.#timeoutMs) {
        const end = now() + ms;
        this.#closeAfter(ms, () => end + this.server.allowanceMs);
    }
    /** Extends the timeout, after the server has shown that it runs. */
    allowTimeForConsensus() {
        this.restartTimeout(Math.max(this.#timeoutMs, CONSENSUS_TIMEOUT_MS));
    }
    /** Sends a GET request with these tokens. If it succeeds, the session does not adopt the reply's token. */
    async get(path, tokens, options) {
        const headers = sessionHeaders(tokens);
        const reply = await this.send({ method: "GET", path, headers, isStreamed: options?.isStreamed });
        this.#throwIfFailed(reply, tokens);
        return reply;
    }
    /** Sends a request once. Rejects if there is no response, or if it comes from another timeline. */
    async send(request) {
        const isUpdate = request.path === "/v1/update" || request.method === "PUT";
        const wasInDoubt = this.mayTakeEffect;
        this.mayTakeEffect ||= isUpdate;
        const sentAt = now();
        let response;
        try {
            response = await this.server.send(request, this.scope);
        }
        catch (error) {
            this.mayBeStale = error instanceof StaleConnectionError;
            if (error instanceof NotSentError)
                this.mayTakeEffect = wasInDoubt;
            throw this.connectionError(error);
        }
        const arrivedAt = now();
        const { status, headers } = response;
        if (isSuccess(status))
            this.server.onCompletion(sentAt);
        const token = headers["chinwag-session"];
        const mayBeRestored = status === 410 && !parseJson(response.body)?.not_issued;
        if (token || mayBeRestored)
            await this.checkTimeline(token);
        const hadTokens = Boolean(request.headers?.["Chinwag-Session"]);
        if (token)
            this.session.cluster.clock.onToken(token, sentAt, arrivedAt, hadTokens);
        if (isSuccess(status))
            return { response, token };
        const delay = headers["retry-after"] ?? "";
        if (/^\d+$/.test(delay))
            this.retryAt = now() + 1000 * Number(delay);
        let problem = parseJson(response.body);
        if (typeof problem?.may_take_effect !== "boolean") {
            problem = { ...foreignProblem(this.server.url, status), may_take_effect: isUpdate && status >= 500 };
        }
        // All attempts of an ordered update share one outcome. So if this one was declined, the earlier ones have
        // no effect either.
        this.mayTakeEffect = problem.may_take_effect || (wasInDoubt && problem.code !== "declined");
        return { response, token, error: errorOf({ ...problem, status }, this.mayTakeEffect) };
    }
    /** Returns the JSON of a reply or throws its error. Its token replaces the session's tokens `sent`. */
    accept(reply, sent) {
        this.#throwIfFailed(reply, sent);
        const result = parseJson(reply.response.body);
        if (!result)
            throw this.foreignResponseError(reply.response);
        this.session.adopt(reply.token, sent);
        return result;
    }
    /**
     * Throws `other_timeline` if the session must not use this server's timeline. `token` is one that the
     * server has issued. Without it, the server is asked for its timeline.
     */
    async checkTimeline(token) {
        const { cluster, seen, timeoutPerServerMs } = this.session;
        if (cluster.servers.length === 1)
            return;
        if (await cluster.timelines.mayUse(this.server, token, seen, timeoutPerServerMs))
            return;
        const remedy = "run `chinwag doctor`, and make a new client if the restore was intended";
        throw this.#error("other_timeline", `serves another timeline than this session: ${remedy}`, 503);
    }
    /** Explains an error of the transport. */
    connectionError(error) {
        if (this.scope.isClosed)
            return this.timeoutError();
        const cause = error.cause ?? error;
        const { message, code = "", data } = cause;
        // undici's parser quotes the bytes that are no HTTP.
        if (typeof data === "string" && data.startsWith(TLS_ALERT)) {
            return this.#error("no_answer", "answers with TLS: use https in its URL");
        }
        const remedy = /CERT|UNABLE_TO_VERIFY/.test(code)
            ? "for a private CA, name its file in the environment variable NODE_EXTRA_CA_CERTS"
            : "check the URL, that the server runs, and for a web page that the server allows its origin";
        return this.#error("no_answer", `does not answer (${message || code}): ${remedy}`);
    }
    foreignResponseError({ status }) {
        return errorOf(foreignProblem(this.server.url, status), this.mayTakeEffect);
    }
    timeoutError() {
        const late = "has not completed the request in time";
        if (this.#fullPool) {
            const cause = `this client's ${this.#fullPool.description} were all busy`;
            return this.#error("overloaded", `${late}, and ${cause}: start fewer at once`);
        }
        return this.#error("timeout", `${late}: it may hang, or lack a quorum or the updates of this session`);
    }
    #error(code, complaint, status = 0) {
        return errorOf({ code, message: `${this.server.url} ${complaint}`, status }, this.mayTakeEffect);
    }
    #throwIfFailed({ error, token }, sent) {
        if (!error)
            return;
        // An error can reveal updates too, such as the one that has made a condition false.
        this.session.adopt(token, sent);
        throw error;
    }
    /** Sets the timeout. If the call has a deadline and time is left, it lasts until `extendedEnd()`. */
    #closeAfter(ms, extendedEnd) {
        const remainingMs = this.deadline - now();
        if (ms < remainingMs && remainingMs < Infinity) {
            this.scope.closeAfter(ms, () => Math.min(extendedEnd(), this.deadline) - now());
        }
        else {
            this.scope.closeAfter(Math.min(ms, remainingMs));
        }
    }
}
export function sessionHeaders(tokens) {
    return { "Chinwag-Session": tokens.join(",") };
}
