// Sends an update so that it takes effect at most once.
//
// A write replaces the values that its session token covers, so the client normally asks the server for a
// current token first. A checked update saves this round trip: it carries the tokens that the session already
// has, and the server refuses it if they miss a value that it should replace.
//
// A large value is cheaper as the body of a `PUT`. But proxies repeat that method by themselves, and can change
// the key in its path. So only a checked update has this form, because it has no effect behind a proxy.
//
// An update is in doubt if an attempt may have taken effect without a reply saying so. Its retries must then
// carry the same idempotency key, tokens and token age, because these identify the update.
import { sessionHeaders } from "./attempt.js";
import { DeclinedError } from "./errors.js";
import { withFailover } from "./failover.js";
import { now } from "./time.js";
/**
 * The maximum age of a token that a checked update may use. It is short because a retry is not checked, and so
 * does not replace the values that others have written since the token was issued.
 */
const TOKEN_AGE_MS_MAX = 100;
/**
 * The time that a call must have left to try again after a server has lacked the update's dependencies. Such an
 * attempt waits at the server, and a timeout meanwhile would leave its outcome unknown.
 */
const LAST_TRY_MS = 500;
/** The codes with which a server refuses a checked update. The reply has a token for sending it anew. */
const REFUSAL_CODES = ["indirect_connection", "session_required", "token_outdated"];
export async function sendUpdate(session, body, options) {
    const update = new Update(session, body, options);
    try {
        const receipt = await withFailover(session, options, (attempt) => update.send(attempt));
        update.onKnownOutcome();
        return "position" in receipt ? { ...receipt, position: Number(receipt.position) } : receipt;
    }
    catch (error) {
        if (error instanceof DeclinedError)
            update.onKnownOutcome();
        throw error;
    }
}
class Update {
    #session;
    #body;
    #options;
    #series;
    #isFirstAttempt = true;
    /** The tokens of the session that the update depends on. */
    #tokens = [];
    /**
     * The headers that identify the update. With different ones, a retry would be a second update, so they
     * change only if the earlier attempts had no effect or the update is idempotent.
     */
    #identity = {};
    /** The errors of the servers that have lacked the update's dependencies. */
    #shortfalls = new Map();
    constructor(session, body, options) {
        this.#session = session;
        this.#body = body;
        this.#options = options;
    }
    async send(attempt) {
        const { isIdempotent } = this.#options;
        const mustRetry = attempt.mayTakeEffect && !isIdempotent;
        const reply = await (mustRetry ? this.#retry(attempt) : this.#sendNew(attempt));
        if (reply.error?.code === "dependency_unavailable")
            this.#shortfalls.set(attempt.server, reply.error);
        // Throw without adopting the error's token, or the next attempt would depend on a server that may be cut
        // off.
        if (reply.error && isIdempotent)
            throw reply.error;
        const receipt = attempt.accept(reply, this.#tokens);
        if (reply.token)
            this.#session.onSuccess(attempt.server);
        return receipt;
    }
    onKnownOutcome() {
        if (this.#series)
            this.#session.cluster.keys.giveBack(this.#series);
    }
    async #sendNew(attempt) {
        const shortfall = this.#shortfalls.get(attempt.server);
        if (shortfall && attempt.deadline - now() < LAST_TRY_MS + 2 * attempt.server.roundTripMs)
            throw shortfall;
        const { server } = attempt;
        const mayBeChecked = this.#options.isCheckable && this.#isFirstAttempt && server.acceptsCheckedUpdates;
        this.#isFirstAttempt = false;
        this.#tokens = await this.#session.tokensFor(attempt);
        const ageMs = this.#session.tokenAgeMs(server);
        if (mayBeChecked && ageMs < TOKEN_AGE_MS_MAX)
            return await this.#sendChecked(attempt, this.#tokens, ageMs);
        const reply = await attempt.get("/v1/session", this.#tokens);
        if (!mayBeChecked || !reply.token || !this.#rawFormAt(server)) {
            return await this.#sendWithTokenOf(attempt, reply);
        }
        attempt.allowTimeForConsensus();
        return await this.#sendChecked(attempt, [reply.token], 0);
    }
    /**
     * Sends a checked update, and falls back to an ordinary one if the check fails.
     *
     * The request names the addresses of its socket, and the server accepts it only if it sees the same ones.
     * Otherwise a proxy could send two copies, and return the refusal of one although the other took effect.
     */
    async #sendChecked(attempt, tokens, ageMs) {
        const { server } = attempt;
        this.#renewIdentity(tokens);
        this.#identity["Chinwag-Token-Age"] = String(Math.ceil(ageMs));
        const request = this.#rawFormAt(server)?.rawRequest(this.#identity) ?? this.#jsonRequest();
        request.addressHeader = "Chinwag-Checked";
        const reply = await this.#post(attempt, request);
        if (!reply.error)
            server.hasAcceptedCheckedUpdate = true;
        if (!reply.error || attempt.mayTakeEffect)
            return reply;
        const { code } = reply.error;
        if (code !== "token_outdated")
            server.hasAcceptedCheckedUpdate = false;
        if (code === "indirect_connection")
            server.acceptsCheckedUpdates = false;
        return REFUSAL_CODES.includes(code) ? await this.#sendWithTokenOf(attempt, reply) : reply;
    }
    /** Returns the write if it is large, unless the server may refuse its check, so that it would go twice. */
    #rawFormAt(server) {
        return typeof this.#body !== "string" && server.hasAcceptedCheckedUpdate ? this.#body : undefined;
    }
    /**
     * Sends a new update with the token of a reply. The session does not adopt this token, because it would
     * then depend on every server that was tried.
     */
    #sendWithTokenOf(attempt, { token, response }) {
        if (!token)
            throw attempt.foreignResponseError(response);
        attempt.allowTimeForConsensus();
        this.#renewIdentity([token]);
        return this.#post(attempt);
    }
    /** A retry is never checked, because its refusal would say nothing about the earlier attempts. */
    async #retry(attempt) {
        // This fails at a server of another timeline, which the update must not reach.
        await attempt.get("/v1/session", this.#tokens);
        return await this.#post(attempt);
    }
    #renewIdentity(tokens) {
        this.#series ??= this.#session.cluster.keys.take();
        this.#identity = sessionHeaders(tokens);
        this.#identity["Idempotency-Key"] = this.#series.next();
    }
    #jsonRequest() {
        const body = typeof this.#body === "string" ? this.#body : this.#body.json;
        return { method: "POST", path: "/v1/update", headers: this.#identity, body };
    }
    #post(attempt, request = this.#jsonRequest()) {
        this.#options.onSend?.();
        return attempt.send(request);
    }
}
