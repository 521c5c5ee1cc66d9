// Sends the queries that begin in one turn of the event loop in one request, even those of different sessions.
//
// Such a first try gets its answer at once, or nothing. It never waits for updates, so no session delays
// another one. It has no retries, no failover and no errors: after nothing, query.ts makes the ordinary call.

import type { Cluster } from "./cluster.js";
import { parseJson } from "./json.js";
import { type QueryResult, sendQuery } from "./query.js";
import { EMPTY_READ, type Server, STALL_TIMEOUT_MS } from "./server.js";
import { type Session, TOKENS_MAX } from "./session.js";
import { endOfTurn, now, Scope, startTimer } from "./time.js";
import type { HttpResponse } from "./transport.js";

/** The most characters of tokens and queries in a request. At three bytes each, every server takes that. */
const LENGTH_MAX = 10_000;

/** The most queries in a request. A server stops after a megabyte of answers, which leaves 4 KiB for each. */
const QUERIES_MAX = 256;

/** The characters of JSON around the tokens and the queries of a session. */
const FRAME_LENGTH = "[,[]],".length;

/** A first try ends when an ordinary call would begin to check its server, so that no failover is later. */
const PATIENCE_MS = STALL_TIMEOUT_MS;

/** The least share of the timeout that a server needs, because a first try may take only half of it. */
const SHARE_MS_MIN = 2.5 * PATIENCE_MS;

/** For this time after a failed request, all calls are ordinary ones. */
const PAUSE_MS = 1_000;

/** The pause for a server without first tries, such as a gateway. It ends because servers get upgraded. */
const UNSUPPORTED_PAUSE_MS = 600_000;

/** The statuses with which a server or a proxy refuses the path itself. */
const UNSUPPORTED_STATUSES = [403, 404, 405, 501];

type Result = QueryResult<unknown> | undefined;

interface Query {
  body: string;
  settle(result: Result): void;
  reject(error: unknown): void;
}

/** A session with the tokens that it sends. Those of different sessions are never merged. */
interface Asker {
  session: Session;
  tokens: string[];
  /** The tokens as they appear in a request. */
  json: string;
}

/** The queries of one session in a request. */
interface Share {
  asker: Asker;
  queries: Query[];
}

/** The part of a response for one session. An answer is null if its query needs an ordinary call. */
type Answers = [token: string, context: string, answers: unknown[]] | null;

export class FirstTries {
  readonly #cluster: Cluster;
  readonly #server: Server;
  /** The queries of this turn. */
  #waiting = new Map<Session, Query[]>();
  #pausedUntil: number | undefined;
  /** The time of the last response with answers. */
  #answeredAt = -Infinity;

  constructor(cluster: Cluster, server: Server) {
    this.#cluster = cluster;
    this.#server = server;
  }

  get #isPaused(): boolean {
    // Each query asks this, and reading the clock would be a tenth of its cost.
    if (this.#pausedUntil !== undefined && now() >= this.#pausedUntil) this.#pausedUntil = undefined;
    return this.#pausedUntil !== undefined;
  }

  /** Tells whether a session's call needs no more than one request here, as far as the client knows. */
  suits(session: Session): boolean {
    const server = this.#server;
    if (session.server !== server || session.loss || this.#isPaused) return false;

    const hasTime = session.timeoutPerServerMs >= SHARE_MS_MIN && server.roundTripMs < PATIENCE_MS / 2;
    return hasTime && !server.isSlow && !server.isLagging && !server.isSilent && !server.isDown;
  }

  /** Resolves to the answer, or to nothing if the query needs an ordinary call. */
  ask(session: Session, body: string): Promise<Result> {
    if (!this.#waiting.size) {
      const began = now();
      void endOfTurn().then(() => this.#flush(began));
    }

    const queries = this.#waiting.get(session) ?? [];
    if (!queries.length) this.#waiting.set(session, queries);
    return new Promise((settle, reject) => queries.push({ body, settle, reject }));
  }

  #flush(began: number): void {
    const waiting = this.#waiting;
    this.#waiting = new Map();

    const [first] = waiting.values();
    if (waiting.size === 1 && !this.#isWorthARequest(first.length)) {
      giveUp(first);
      return;
    }

    for (const [session, queries] of waiting) {
      // A further round trip is worth its time only if it saves many requests.
      if (hasUsableTokens(session) || queries.length < QUERIES_MAX || !session.cluster.isStore) continue;

      waiting.delete(session);
      void this.#sendWithNewToken(session, queries, began);
    }
    this.#send(waiting, began);
  }

  /**
   * Begins with an ordinary call, whose token covers all that these queries must see. It waits and fails over
   * as each of theirs would, so its error is theirs too.
   */
  async #sendWithNewToken(session: Session, queries: Query[], began: number): Promise<void> {
    try {
      await sendQuery(session, EMPTY_READ, { purpose: "causal requests", began });
    } catch (error) {
      for (const { reject } of queries) reject(error);
      return;
    }
    this.#cluster.firstTriesAt(session.server).#send(new Map([[session, queries]]), began);
  }

  #send(waiting: Map<Session, Query[]>, began: number): void {
    const requests = [new SharedRequest()];

    for (const [session, queries] of waiting) {
      session.chooseServer();
      if (!this.suits(session) || !hasUsableTokens(session)) {
        giveUp(queries);
        continue;
      }

      // The tokens are read only now, because a query must see a write that has ended earlier in this turn.
      const tokens = [...session.seen];
      const asker = { session, tokens, json: JSON.stringify(tokens.join()) };
      for (const query of queries) {
        if (requests[requests.length - 1].tryAdd(asker, query)) continue;

        const next = new SharedRequest();
        if (next.tryAdd(asker, query)) requests.push(next);
        else query.settle(undefined);
      }
    }

    for (const request of requests) {
      if (this.#isWorthARequest(request.count)) void this.#try(request, began);
      else request.giveUp();
    }
  }

  /**
   * The ordinary call of a single query costs about as much, and never needs a second request. But it would
   * wait if other calls have all connections.
   */
  #isWorthARequest(queryCount: number): boolean {
    return queryCount > (this.#server.pool("causal requests").isFull ? 0 : 1);
  }

  async #try(request: SharedRequest, began: number): Promise<void> {
    const cluster = this.#cluster;
    let shareMs = Infinity;
    for (const { asker } of request.shares) {
      asker.session.probeIfDue();
      shareMs = Math.min(shareMs, asker.session.timeoutPerServerMs);
    }
    cluster.checkHealth(this.#server);

    // The queue moves as long as the server answers, and leaving it would only multiply the requests.
    const deadline = began + shareMs / 2;
    const scope = new Scope().closeAfter(deadline - now());
    cluster.activeCalls++;

    try {
      const pool = this.#server.pool("first tries");
      if (!pool.tryReserve(scope)) await pool.wait(scope, { began, deadline });
      if (scope.isClosed || now() >= deadline || this.#isPaused) return;

      this.#closeIfUnanswered(scope);
      await this.#exchange(request, scope);
    } catch {
      // The ordinary calls find out what is wrong with the server, and report it.
      if (!scope.isClosed) this.#pause(PAUSE_MS);
    } finally {
      scope.close();
      cluster.activeCalls--;
      request.giveUp();
    }
  }

  #closeIfUnanswered(scope: Scope): void {
    const sentAt = now();
    const timer = startTimer(PATIENCE_MS, async () => {
      // If this process was busy, the response may be waiting to be read.
      await endOfTurn();
      if (scope.isClosed) return;

      // Without the pause, the next request in the queue would wait as long again.
      if (this.#answeredAt < sentAt) this.#pause(PAUSE_MS);
      scope.close();
    });
    scope.onClose(timer.cancel);
  }

  async #exchange(request: SharedRequest, scope: Scope): Promise<void> {
    const { shares } = request;
    const sentAt = now();
    const response = await this.#server.sendFirstTries(request.json, scope);
    const arrivedAt = now();

    let newest: string | undefined;
    for (const [index, answers] of this.#answersIn(response, shares.length).entries()) {
      if (answers && this.#accept(shares[index], answers)) [newest] = answers;
    }
    if (!newest) return;

    this.#answeredAt = arrivedAt;
    this.#cluster.clock.onToken(newest, sentAt, arrivedAt, true);
    this.#server.onFirstAnswers(response, sentAt, newest);
    // The next call should already have an alternative.
    if (this.#server.isSlow) this.#cluster.checkSlowness();
  }

  /** Returns the part of a response for each session, or pauses and returns none. */
  #answersIn({ status, body }: HttpResponse, sessionCount: number): Answers[] {
    const parts = status === 200 ? parseJson<Answers[]>(body) : null;
    if (Array.isArray(parts) && parts.length === sessionCount) return parts;

    this.#pause(status === 200 || UNSUPPORTED_STATUSES.includes(status) ? UNSUPPORTED_PAUSE_MS : PAUSE_MS);
    return [];
  }

  /** Passes answers to their callers, and the token to their session, if that may still use them. */
  #accept({ asker, queries }: Share, [token, context, answers]: NonNullable<Answers>): boolean {
    const { session, tokens } = asker;
    // A session that has moved meanwhile must not come to depend on both sides of a cut.
    if (session.server !== this.#server || session.loss) return false;
    if (!session.cluster.timelines.isOwn(token, session.seen)) return false;

    session.adopt(token, tokens);
    session.onSuccess(this.#server);
    queries.forEach((query, index) => {
      const answer = answers[index] ?? null;
      query.settle(answer === null ? undefined : { answer, context });
    });
    // Settling a promise again is slow.
    queries.length = 0;
    return true;
  }

  #pause(ms: number): void {
    this.#pausedUntil = Math.max(this.#pausedUntil ?? 0, now() + ms);
  }
}

/** The queries for one request to `/v1/queries`. */
class SharedRequest {
  readonly shares: Share[] = [];
  count = 0;
  #length = 0;

  get json(): string {
    const parts = this.shares.map(
      ({ asker, queries }) => `[${asker.json},[${queries.map(({ body }) => body).join()}]]`,
    );
    return `[${parts.join()}]`;
  }

  /** Adds a query, unless the request would become too large. */
  tryAdd(asker: Asker, query: Query): boolean {
    const last = this.shares.at(-1);
    const length = query.body.length + 1 + (last?.asker === asker ? 0 : asker.json.length + FRAME_LENGTH);
    if (this.count === QUERIES_MAX || this.#length + length > LENGTH_MAX) return false;

    if (last?.asker === asker) last.queries.push(query);
    else this.shares.push({ asker, queries: [query] });
    this.count++;
    this.#length += length;
    return true;
  }

  giveUp(): void {
    for (const { queries } of this.shares) giveUp(queries);
  }
}

/** Without a token, a server must first catch up with its site. Too many tokens must first be merged. */
function hasUsableTokens({ seen }: Session): boolean {
  return seen.size > 0 && seen.size <= TOKENS_MAX;
}

/** Leaves the queries that have no answer yet to their ordinary calls. */
function giveUp(queries: Query[]): void {
  for (const { settle } of queries) settle(undefined);
}
