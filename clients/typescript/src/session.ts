// The state of a session: its tokens and its current server. query.ts and update.ts send its requests.
//
// A session token is a signed timestamp of the updates that the session has seen. Each request carries the
// session's tokens, so that no replica answers with older data. If no reachable replica can get those updates
// any more, the session is lost, and a new one replaces it. The exception is a named session, which the
// caller has started from a token: it is never replaced.

import { Attempt, sessionHeaders } from "./attempt.js";
import type { Cluster } from "./cluster.js";
import { type ChinwagError, SessionLostError } from "./errors.js";
import type { Failures } from "./failures.js";
import { errorOf, hasCode } from "./problems.js";
import { EMPTY_READ, type Probe, type Server } from "./server.js";
import { now } from "./time.js";

/** The most session tokens in one request. Proxies allow about 8 KiB in a header. */
const TOKENS_MAX = 32;

/** The timeout of a probe of the preferred server, and the shortest pause between two probes. */
const PROBE_MS = 1_000;

/** The pause between two probes doubles up to this time, if the preferred server hangs again and again. */
const PROBE_PAUSE_MS_MAX = 60_000;

interface Settings {
  timeoutMs: number;
  /** Makes the session a named one, which never ends. */
  token?: string;
  failFast?: boolean;
  server?: Server;
}

/** A session never forgets a token. If it is lost, it fails for good, and a successor takes its place. */
export class Session {
  readonly cluster: Cluster;
  readonly timeoutMs: number;
  readonly isNamed: boolean;
  /** Whether a request waits until its timeout for updates that no reachable server can get. */
  readonly waitsForLostUpdates: boolean;

  /**
   * The session's tokens. Each response replaces the tokens that its request carried, so concurrent requests
   * leave several.
   */
  readonly #seen: Set<string>;
  readonly #merges = new Map<Server, Promise<void>>();
  #lastSuccess: { server: Server; at: number } | undefined;

  #loss: ChinwagError | undefined;
  #successor: Session | undefined;
  readonly #lossListeners = new Set<() => void>();

  /** The server at which a request begins. Only a success elsewhere changes it, never a failure. */
  #server: Server;
  #probePauseMs = PROBE_MS;
  #probeAt = now() + PROBE_MS;
  #returnedAt = -Infinity;

  constructor(cluster: Cluster, { timeoutMs, token, failFast, server }: Settings) {
    this.cluster = cluster;
    this.timeoutMs = timeoutMs;
    this.isNamed = token !== undefined;
    this.waitsForLostUpdates = this.isNamed && !failFast;
    this.#seen = new Set(token?.split(",").filter(Boolean));
    this.#server = server ?? cluster.firstResponsive();
  }

  get seen(): ReadonlySet<string> {
    return this.#seen;
  }

  /** All tokens as one text. */
  get token(): string {
    return [...this.#seen].join(",");
  }

  /** The reason for which the session has ended, if it has. */
  get loss(): ChinwagError | undefined {
    return this.#loss;
  }

  get timeoutPerServerMs(): number {
    return this.timeoutMs / this.cluster.servers.length;
  }

  /** Returns a named session that continues from here on its own. */
  fork(): Session {
    return new Session(this.cluster, { timeoutMs: this.timeoutMs, token: this.token, server: this.#server });
  }

  /** Returns the tokens for a request. If they are too many, the server first merges them. */
  async tokensFor(attempt: Attempt): Promise<string[]> {
    const { server, scope } = attempt;

    while (this.#seen.size > TOKENS_MAX) {
      if (!this.#merges.has(server)) this.#merges.set(server, this.#mergeTokens(server));
      await Promise.race([this.#merges.get(server), scope.closed()]);
      if (scope.isClosed) throw attempt.timeoutError();
      attempt.restartTimeout();
    }
    return [...this.#seen];
  }

  /**
   * Returns a probe that waits for what this session has seen, unless that is nothing.
   * @param query A query of the service. The store needs none.
   */
  probe(query: string | undefined): Probe | undefined {
    const tokens = [...this.#seen].slice(0, TOKENS_MAX).join(",");
    const cheapest = this.cluster.isStore ? EMPTY_READ : query;
    return tokens && cheapest ? { query: cheapest, tokens } : undefined;
  }

  /** Adds a token, if there is one, in place of those that it covers. */
  adopt(token: string | undefined, covered: string[]): void {
    if (!token) return;

    for (const old of covered) this.#seen.delete(old);
    this.#seen.add(token);
  }

  /** Notes that the session has just adopted the token of a successful query or update. */
  onSuccess(server: Server): void {
    this.#lastSuccess = { server, at: now() };
  }

  /** Returns the time since the last successful query or update, or infinity if another server had it. */
  tokenAgeMs(server: Server): number {
    return this.#lastSuccess?.server === server ? now() - this.#lastSuccess.at : Infinity;
  }

  /** Returns this session, or the one that has replaced it. */
  latest(): Session {
    return this.#successor?.latest() ?? this;
  }

  throwIfLost(): void {
    if (this.#loss) throw errorOf(this.#loss, false);
  }

  /** Calls `listener` when the session ends, or at once if it has. Returns a function that removes it. */
  onLoss(listener: () => void): () => void {
    if (this.#loss) listener();
    else this.#lossListeners.add(listener);

    return () => this.#lossListeners.delete(listener);
  }

  /**
   * Marks the session as lost and notifies its listeners, unless it is a named session.
   *
   * Its successor starts at `witness`, the server that reported the loss.
   */
  end(witness: Server, { message, status }: ChinwagError): void {
    if (this.isNamed || this.#loss) return;

    const news = "the session has ended, and the next request begins a new one";
    this.#loss = new SessionLostError("session_lost", `${news}. ${witness.url} says: ${message}`, { status });
    this.#successor = new Session(this.cluster, { timeoutMs: this.timeoutMs, server: witness });
    for (const listener of [...this.#lossListeners]) listener();
  }

  /**
   * Returns the server at which the next call or watch begins, which leaves a slow one if it can.
   *
   * Calls in progress stay where they are, because a retry would add load and a second record.
   */
  chooseServer(): Server {
    this.cluster.checkSlowness();
    this.#server = this.cluster.insteadOf(this.#server);
    return this.#server;
  }

  /** Makes later requests begin at another server, after these failures. */
  moveTo(server: Server, failures: Failures): void {
    const old = this.#server;
    this.#server = server;
    if (old !== this.cluster.preferred || old === server) return;

    // Back off if the server keeps answering probes while its requests hang, because each return to it then
    // costs a timeout.
    const hasHung = hasCode(failures.lastError(old), "timeout", "outcome_unknown") && !old.isSilent;
    const hasRelapsed = hasHung && now() < this.#returnedAt + PROBE_PAUSE_MS_MAX;
    this.#probePauseMs = hasRelapsed ? Math.min(2 * this.#probePauseMs, PROBE_PAUSE_MS_MAX) : PROBE_MS;
    this.#probeAt = now() + this.#probePauseMs;
  }

  /** Tries in the background to return to the preferred server. An idle client sends no probes. */
  probeIfDue(): void {
    // Only `chooseServer` leaves a slow server, because it knows which others fail calls.
    if (this.#server === this.cluster.preferred || this.#server.isSlow || now() < this.#probeAt) return;

    this.#probeAt = now() + this.#probePauseMs;
    void this.#tryToReturn(this.cluster.preferred);
  }

  async #tryToReturn(server: Server): Promise<void> {
    // The probes of many sessions must not displace the calls at a busy server.
    if (server.pool("causal requests").isFull) return;

    const copy = this.fork();
    const attempt = new Attempt(copy, server, { timeoutMs: PROBE_MS });
    try {
      await attempt.reserveConnection("causal requests");
      const tokens = await copy.tokensFor(attempt);
      const headers = sessionHeaders(tokens);
      const reply = await attempt.send({ method: "POST", path: "/v1/query", headers, body: EMPTY_READ });
      attempt.accept(reply, tokens);
    } catch (error) {
      // Only the store knows this query, but the refusal of another service shows that its server runs.
      if (!hasCode(error, "invalid_request")) return;
    } finally {
      attempt.scope.close();
    }

    // The response to the probe can be the first one that says so.
    if (server.isSlow) return;

    this.#server = server;
    this.#returnedAt = now();
  }

  /**
   * Asks the server to merge the session's tokens into fewer. This bypasses the pools, because the attempts
   * that wait for the merge may hold all their connections.
   */
  async #mergeTokens(server: Server): Promise<void> {
    const limits = { timeoutMs: this.timeoutPerServerMs, deadline: now() + this.timeoutMs };
    const attempt = new Attempt(this, server, limits);
    const merge = async (tokens: string[]) =>
      attempt.accept(await attempt.get("/v1/session", tokens), tokens);

    const remaining = [...this.#seen];
    const merges = [];
    while (remaining.length) merges.push(merge(remaining.splice(0, TOKENS_MAX)));

    try {
      await Promise.all(merges);
    } finally {
      attempt.scope.close();
      this.#merges.delete(server);
    }
  }
}
