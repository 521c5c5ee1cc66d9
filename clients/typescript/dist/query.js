// Sends the requests that change nothing, and so can be retried freely.
import { sessionHeaders } from "./attempt.js";
import { withFailover } from "./failover.js";
import { readRaw } from "./large-read.js";
import { decodeGet } from "./store.js";
import { now } from "./time.js";
/** The queries of the store whose response has `next`, for which a first try has no place. */
const PAGE_OF_KEYS = /^\{"(?:backward":\{")?(?:entries|keys|scan)"/;
/** Sends the JSON of a query that needs no quorum. It can share a request with concurrent ones. */
export async function shareQuery(session, body) {
    const { cluster, server } = session;
    const firstTries = cluster.firstTriesAt(server);
    const purpose = "causal requests";
    if ((cluster.isStore && PAGE_OF_KEYS.test(body)) || !firstTries.suits(session)) {
        return await sendQuery(session, body, { purpose });
    }
    const began = now();
    const result = (await firstTries.ask(session, body));
    return result ?? (await sendQuery(session, body, { purpose, began, firstTryAt: server }));
}
/** Makes the ordinary call for the JSON of a query. */
export function sendQuery(session, body, options) {
    return withFailover(session, { ...options, query: body }, (attempt) => post(attempt, body, options.fresh));
}
/** Returns the value of a key that was large before, which `path` can have without JSON. */
export function getLarge(session, body, path) {
    return withFailover(session, { purpose: "causal requests", query: body }, async (attempt) => {
        return (await readRaw(attempt, path)) ?? decodeGet((await post(attempt, body)).answer);
    });
}
export function askReplicas(session) {
    return withFailover(session, { purpose: "ordered requests" }, async (attempt) => {
        const tokens = await session.tokensFor(attempt);
        const reply = await attempt.get("/v1/replicas", tokens);
        return attempt.accept(reply, tokens).replicas;
    });
}
async function post(attempt, body, fresh) {
    const { session } = attempt;
    const tokens = await session.tokensFor(attempt);
    const headers = sessionHeaders(tokens);
    if (fresh)
        headers["Chinwag-Fresh"] = "true";
    const reply = await attempt.send({ method: "POST", path: "/v1/query", headers, body });
    const result = attempt.accept(reply, tokens);
    if (reply.token)
        session.onSuccess(attempt.server);
    return result;
}
