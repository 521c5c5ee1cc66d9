// Sends the requests that change nothing, and so can be retried freely.

import { type Attempt, sessionHeaders } from "./attempt.js";
import { type CallOptions, withFailover } from "./failover.js";
import { readRaw } from "./large-read.js";
import type { Session } from "./session.js";
import { decodeGet, type GetAnswer } from "./store.js";
import { now } from "./time.js";
import type { ReadOptions, ReplicaState, Value } from "./types.js";

export interface QueryResult<Answer> {
  answer: Answer;
  context: string;
  /** Only for a page of the store's keys: the `after` of the next page, or null on the last one. */
  next?: string | null;
}

/** The queries of the store whose response has `next`, for which a first try has no place. */
const PAGE_OF_KEYS = /^\{"(?:backward":\{")?(?:entries|keys|scan)"/;

/** Sends the JSON of a query that needs no quorum. It can share a request with concurrent ones. */
export async function shareQuery<Answer>(session: Session, body: string): Promise<QueryResult<Answer>> {
  const { cluster, server } = session;
  const firstTries = cluster.firstTriesAt(server);
  const purpose = "causal requests";
  if ((cluster.isStore && PAGE_OF_KEYS.test(body)) || !firstTries.suits(session)) {
    return await sendQuery(session, body, { purpose });
  }

  const began = now();
  const result = (await firstTries.ask(session, body)) as QueryResult<Answer> | undefined;
  return result ?? (await sendQuery(session, body, { purpose, began, firstTryAt: server }));
}

/** Makes the ordinary call for the JSON of a query. */
export function sendQuery<Answer>(
  session: Session,
  body: string,
  options: CallOptions & ReadOptions,
): Promise<QueryResult<Answer>> {
  return withFailover(session, { ...options, query: body }, (attempt) => post(attempt, body, options.fresh));
}

/** Returns the value of a key that was large before, which `path` can have without JSON. */
export function getLarge(session: Session, body: string, path: string): Promise<Value | undefined> {
  return withFailover(session, { purpose: "causal requests", query: body }, async (attempt) => {
    return (await readRaw(attempt, path)) ?? decodeGet((await post<GetAnswer>(attempt, body)).answer);
  });
}

export function askReplicas(session: Session): Promise<ReplicaState[]> {
  return withFailover(session, { purpose: "ordered requests" }, async (attempt) => {
    const tokens = await session.tokensFor(attempt);
    const reply = await attempt.get("/v1/replicas", tokens);
    return attempt.accept<{ replicas: ReplicaState[] }>(reply, tokens).replicas;
  });
}

async function post<Answer>(attempt: Attempt, body: string, fresh?: boolean): Promise<QueryResult<Answer>> {
  const { session } = attempt;
  const tokens = await session.tokensFor(attempt);
  const headers = sessionHeaders(tokens);
  if (fresh) headers["Chinwag-Fresh"] = "true";

  const reply = await attempt.send({ method: "POST", path: "/v1/query", headers, body });
  const result = attempt.accept<QueryResult<Answer>>(reply, tokens);
  if (reply.token) session.onSuccess(attempt.server);
  return result;
}
