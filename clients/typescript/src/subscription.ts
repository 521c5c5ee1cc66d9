// Keeps a subscription to `/v1/watch` connected, and fails over between servers without missing a change.
//
// A message carries a cursor, from which another server can resume. A server is isolated if it has no
// contact with a quorum, so its data may be stale. watch.ts interprets the messages.

import { Attempt } from "./attempt.js";
import { ChinwagError, UnavailableError } from "./errors.js";
import { eventsOf, type ServerEvent } from "./event-stream.js";
import { endSessionIfRefused, RETRY_PAUSE_MS } from "./failover.js";
import { Failures } from "./failures.js";
import type { Purpose } from "./pool.js";
import { errorOf, maySucceedElsewhere, type Problem } from "./problems.js";
import { IDLE_TIMEOUT_MS, type Server } from "./server.js";
import type { Session } from "./session.js";
import { now, Scope, sleep } from "./time.js";
import type { Contact, Events } from "./types.js";

/** After this much silence, a watch pings its server, if it has another one to fail over to. */
const WATCH_STALL_TIMEOUT_MS = 2_000;

/** The longest pause between two connections. */
const RECONNECT_PAUSE_MS_MAX = 2_000;

/** A watch stays at an isolated server for this time, after it has found no better one. */
const ISOLATED_STAY_MS = 10_000;

/** The parameters of `/v1/watch`. */
export type Selection = Record<string, string>;

/** A message from the server. If a load takes several pages, only the last one has a cursor. */
export interface Message {
  cursor: string | null;
}

/** Yields the messages of a selection, and `connected` and `disconnected`, until the signal aborts. */
export function follow<M extends Message>(
  session: Session,
  selection: Selection,
  purpose: Purpose,
  signal: AbortSignal,
): AsyncIterable<M | Contact> {
  return new Subscription<M>(session, selection, purpose, signal).run();
}

/** Returns events with a method `close`, which also ends a wait for the next event. */
export function closable<T>(
  start: (closed: AbortSignal) => AsyncIterable<T>,
  signal?: AbortSignal,
): Events<T> {
  const controller = new AbortController();
  const scope = new Scope(signal);
  scope.onClose(() => controller.abort());

  async function* events() {
    try {
      for await (const event of start(controller.signal)) {
        if (scope.isClosed) return;
        yield event;
      }
    } finally {
      scope.close();
    }
  }
  return Object.assign(events(), { close: scope.close });
}

class Subscription<M extends Message> {
  readonly #session: Session;
  readonly #selection: Selection;
  readonly #purpose: Purpose;
  readonly #signal: AbortSignal;
  /** The time in which a server must respond, and then send its first message. */
  readonly #timeoutMs: number;
  /** The servers that the subscription has left because they were isolated. */
  readonly #isolated = new Set<Server>();
  #cursor: string | null;
  /** The token in the last cursor, which the next one replaces in the session. */
  #token = "";
  /** The connection state that was last reported to the consumer. */
  #isConnected = true;
  /** The failures since the last message. */
  #failures: Failures;
  /** The number of failovers since the last message. */
  #moves = 0;

  constructor(session: Session, { since, ...selection }: Selection, purpose: Purpose, signal: AbortSignal) {
    this.#session = session;
    this.#selection = selection;
    this.#purpose = purpose;
    this.#signal = signal;
    this.#timeoutMs = Math.min(session.timeoutPerServerMs, IDLE_TIMEOUT_MS);
    this.#cursor = since ?? null;
    this.#failures = new Failures(session.cluster.servers);
  }

  async *run(): AsyncGenerator<M | Contact> {
    const signal = this.#signal;
    let server = this.#session.chooseServer();

    while (!signal.aborted) {
      const attempt = new Attempt(this.#session, server, { timeoutMs: this.#timeoutMs, signal });
      try {
        yield* this.#readUntilIsolated(attempt);
        this.#isolated.add(server);
      } catch (error) {
        if (signal.aborted) return;
        if (!(error instanceof ChinwagError)) throw error;

        await this.#onFailure(attempt, error);
        yield* this.#report({ kind: "disconnected", reason: error.message });
      }

      server = await this.#nextServer(server);
    }
  }

  async *#readUntilIsolated(attempt: Attempt): AsyncGenerator<M | Contact> {
    const { server } = attempt;
    const stayMs = this.#isolated.has(server) ? ISOLATED_STAY_MS : 0;
    const mayLeaveAt = this.#session.cluster.servers.length === 1 ? Infinity : now() + stayMs;

    for await (const { name, data } of this.#connect(attempt)) {
      this.#session.throwIfLost();
      this.#failures.forget(server);

      if (name === "message") {
        yield await this.#onMessage(attempt, data as M);
      } else if (name === "connected") {
        yield* this.#report({ kind: "connected" });
      } else if (name === "isolated") {
        yield* this.#report({ kind: "disconnected", reason: `${server.url} has no contact with a quorum` });
      } else if (name === "failed") {
        const problem = data as Problem;
        if (problem.code === "session_lost" && !problem.not_issued) await attempt.checkTimeline(undefined);
        throw errorOf(problem, false);
      }

      if (!this.#isConnected && now() >= mayLeaveAt) return;
    }
  }

  /** Yields `connected` and then the events of one connection, and throws when that ends. */
  async *#connect(attempt: Attempt): AsyncGenerator<ServerEvent> {
    const { server, scope } = attempt;
    const { cluster } = this.#session;
    const since = this.#cursor;

    // The consumer of a closed watch may never resume this generator, so the scope does all cleaning up.
    cluster.activeCalls++;
    scope.onClose(() => cluster.activeCalls--);

    try {
      await attempt.reserveConnection(this.#purpose);
      const stopMonitoring = cluster.closeOnSilence(server, this.#failures.stallTimeoutMs(server), scope);

      // When a watch resumes, its cursor already says what it has seen, so it sends no tokens.
      const tokens = since ? [] : await this.#session.tokensFor(attempt);
      const parameters = new URLSearchParams(since ? { ...this.#selection, since } : this.#selection);
      const { response } = await attempt.get(`/v1/watch?${parameters}`, tokens, { isStreamed: true });

      scope.closeAfter(Infinity);
      stopMonitoring();
      cluster.closeOnSilence(server, WATCH_STALL_TIMEOUT_MS, scope);
      yield { name: "connected" };

      // A replica that lacks updates of the session sends only heartbeats, so the first message has a
      // deadline.
      let firstMessageBy = since ? Infinity : now() + this.#timeoutMs;
      for await (const event of eventsOf(response, attempt)) {
        if (event.name === "comment" && now() > firstMessageBy) break;
        if (event.name === "message") firstMessageBy = Infinity;
        yield event;
      }
      throw new UnavailableError("no_answer", `${server.url} does not serve the watch any more`);
    } finally {
      scope.close();
    }
  }

  async #onMessage(attempt: Attempt, message: M): Promise<M> {
    const { cursor } = message;
    if (cursor) await attempt.checkTimeline(cursor);

    // Move the session to this server too, because it will depend on the updates in this message, which the
    // previous server may never get.
    if (this.#moves > 0) this.#session.moveTo(attempt.server, this.#failures);
    this.#moves = 0;
    this.#failures = new Failures(this.#session.cluster.servers);

    this.#cursor = cursor;
    if (cursor) {
      const [token] = cursor.split("-");
      this.#session.adopt(token, [this.#token]);
      this.#token = token;
    }
    return message;
  }

  /** Records an error, and throws if no server can continue the subscription. */
  async #onFailure(attempt: Attempt, error: ChinwagError): Promise<void> {
    this.#failures.add(attempt, error);

    const witness = error.code === "session_lost" ? attempt.server : this.#failures.witnessOfLoss()?.server;
    if (witness) await endSessionIfRefused(this.#session, witness, { signal: this.#signal });
    this.#session.throwIfLost();

    const refusal = maySucceedElsewhere(error) ? this.#failures.finalRefusal() : error;
    if (refusal) throw refusal;
  }

  /** Yields the connection state if it has changed. */
  *#report(contact: Contact): Generator<Contact> {
    const wasConnected = this.#isConnected;
    this.#isConnected = contact.kind === "connected";
    if (this.#isConnected !== wasConnected) yield contact;
  }

  /** Pauses, and returns the next server that has not asked for a longer pause. */
  async #nextServer(last: Server): Promise<Server> {
    const { cluster } = this.#session;
    let server = last;

    do {
      const rounds = this.#moves / cluster.servers.length;
      const pauseMs = Math.min(RETRY_PAUSE_MS * (1 + rounds), RECONNECT_PAUSE_MS_MAX);
      await sleep(pauseMs * (0.5 + Math.random() / 2), this.#signal).catch(() => {});

      server = cluster.after(server);
      this.#moves++;
    } while (now() < this.#failures.retryAt(server) && !this.#signal.aborted && !this.#session.loss);
    return server;
  }
}
