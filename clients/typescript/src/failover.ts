// Tries a request at the servers in turn, until one completes it or further retries are pointless. attempt.ts
// handles a single server, and session.ts explains how a session can be lost.

import { Attempt } from "./attempt.js";
import { ChinwagError } from "./errors.js";
import { Failures } from "./failures.js";
import type { Purpose } from "./pool.js";
import { errorOf, hasCode, isConnectionFailure, maySucceedElsewhere, type Problem } from "./problems.js";
import { CHECK_TIMEOUT_MS, type Server, STALL_TIMEOUT_MS } from "./server.js";
import type { Session } from "./session.js";
import { now, sleep, startTimer } from "./time.js";

/** The first pause before a retry. */
export const RETRY_PAUSE_MS = 100;

/** The longest pause between two rounds over all servers. */
const ROUND_PAUSE_MS_MAX = 300;

/**
 * How long a call waits for a sign of life, if all servers were down when it began. It also allows for the
 * round trips of a new connection with TLS.
 */
const RETURN_MS = 2 * STALL_TIMEOUT_MS;
const RETURN_ROUND_TRIPS = 4;

/**
 * The maximum number of consecutive tries at one server after broken connections. Pooled connections can be
 * stale, so a broken one does not mean that the server is down.
 */
const STALE_CONNECTIONS_MAX = 16;

const NOT_SENT: Problem = { code: "no_answer", message: "the time ran out before the request could be sent" };

export interface CallOptions {
  purpose: Purpose;
  /** The default is the timeout of the session. */
  timeoutMs?: number;
  /** The time from which the timeout counts. The default is now. */
  began?: number;
  signal?: AbortSignal;
  /** The first server to try. The default is that of the session. */
  server?: Server;
  /** Gives each server the whole timeout instead of a share, because other calls try the other servers. */
  isPatient?: boolean;
  /**
   * Keeps this call from declaring the session lost. Set it if you would swallow `SessionLostError`, so that
   * the next request reports the loss.
   */
  keepsSession?: boolean;
  /** The query that the call sends, with which it can also check whether its server lags. */
  query?: string;
  /** The server for whose first try the call has waited since `began`. That counts towards its first attempt. */
  firstTryAt?: Server;
}

type Request<T> = (attempt: Attempt) => Promise<T>;

export function withFailover<T>(session: Session, options: CallOptions, request: Request<T>): Promise<T> {
  return new Call(session, options).run(request);
}

/**
 * Ends the session if `witness` also refuses a request that carries only the session's own tokens.
 *
 * A refused watch or update does not prove that the session is lost, because the watch's cursor or the
 * update's token can depend on updates that the session has never seen.
 */
export async function endSessionIfRefused(
  session: Session,
  witness: Server,
  limits: { deadline?: number; signal?: AbortSignal },
): Promise<void> {
  if (session.isNamed) return;

  const attempt = new Attempt(session, witness, { timeoutMs: CHECK_TIMEOUT_MS, ...limits });
  const ask = async () => attempt.get("/v1/session", await session.tokensFor(attempt));
  try {
    await runAttempt(attempt, { purpose: "causal requests" }, CHECK_TIMEOUT_MS, ask);
  } catch (error) {
    if (hasCode(error, "dependency_unreachable", "session_lost")) session.end(witness, error);
  }
}

/** The state that one request keeps between its attempts. */
class Call {
  readonly #session: Session;
  readonly #options: CallOptions;
  readonly #first: Server;
  /** The server of the session when the call began. */
  readonly #home: Server;
  readonly #began: number;
  readonly #deadline: number;
  /** Each attempt's share of the timeout, so that a server that hangs leaves time for the others. */
  readonly #shareMs: number;
  readonly #failures: Failures;
  /** The time at which the call gives up, unless a server has come back by then. */
  readonly #returnBy: number = Infinity;
  #mayTakeEffect = false;
  #rounds = 0;

  constructor(session: Session, options: CallOptions) {
    const { timeoutMs = session.timeoutMs, began = now(), server = session.chooseServer() } = options;
    const { servers } = session.cluster;

    this.#session = session;
    this.#options = options;
    this.#first = server;
    this.#home = session.server;
    this.#began = began;
    this.#deadline = began + timeoutMs;
    this.#shareMs = Math.max(options.isPatient ? timeoutMs : timeoutMs / servers.length, RETRY_PAUSE_MS);
    this.#failures = new Failures(servers);

    if (session.cluster.isDown) {
      const roundTripMs = Math.max(...servers.map((one) => one.roundTripMs));
      this.#returnBy = now() + RETURN_MS + RETURN_ROUND_TRIPS * roundTripMs;
    }
  }

  async run<T>(request: Request<T>): Promise<T> {
    const { cluster } = this.#session;
    this.#session.probeIfDue();
    cluster.checkHealth(this.#first);

    cluster.activeCalls++;
    this.#session.callsInFlight++;
    try {
      return await this.#tryServers(request);
    } finally {
      cluster.activeCalls--;
      this.#session.callsInFlight--;
    }
  }

  async #tryServers<T>(request: Request<T>): Promise<T> {
    let server = this.#first;

    while (now() < this.#deadline && !this.#session.loss) {
      if (now() >= this.#failures.retryAt(server)) {
        const attempt = this.#beginAttempt(server);
        const stallTimeoutMs = this.#failures.stallTimeoutMs(server);
        try {
          const result = await runAttempt(attempt, this.#options, stallTimeoutMs, request);
          this.#onAnswer(server);
          return result;
        } catch (error) {
          this.#onFailure(attempt, error);
        }
      }
      await this.#throwIfHopeless();

      server = this.#session.cluster.after(server);
      if (server === this.#first) {
        this.#rounds++;
        if (!this.#isWorthAnotherRound()) break;
        await this.#pause();
      }
    }

    throw this.#finalError(this.#failures.mostInformative ?? NOT_SENT);
  }

  #beginAttempt(server: Server): Attempt {
    const isAfterFirstTry = server === this.#options.firstTryAt && !this.#failures.mostInformative;
    const limits = {
      timeoutMs: this.#shareMs,
      // A first try takes at most half of the share. Any further time has passed in another call.
      waitedMs: isAfterFirstTry ? Math.min(now() - this.#began, this.#shareMs / 2) : 0,
      began: this.#began,
      deadline: this.#deadline,
      signal: this.#options.signal,
    };
    const attempt = new Attempt(this.#session, server, limits);
    attempt.mayTakeEffect = this.#mayTakeEffect;

    if (this.#returnBy < Infinity) {
      const timer = startTimer(this.#returnBy - now(), () => {
        if (this.#session.cluster.isDown) attempt.scope.close();
      });
      attempt.scope.onClose(timer.cancel);
    }
    return attempt;
  }

  #onAnswer(server: Server): void {
    // The session now depends on this server, even if the call has begun there, so its watches go there too.
    if (server !== this.#first) this.#session.moveTo(server, this.#failures);
    else this.#session.leave(this.#home, server, { mayRelapse: true });
    // The next call should already have an alternative.
    if (server.isSlow) this.#session.cluster.checkSlowness();
  }

  /** Records the error if another server may succeed, and otherwise throws it. */
  #onFailure(attempt: Attempt, error: unknown): void {
    this.#options.signal?.throwIfAborted();
    if (!(error instanceof ChinwagError)) throw error;
    this.#mayTakeEffect = attempt.mayTakeEffect;

    if (error.code === "declined") this.#onAnswer(attempt.server);
    if (error.code === "session_lost" && !this.#options.keepsSession) {
      this.#session.end(attempt.server, error);
    }
    if (this.#session.loss || !maySucceedElsewhere(error)) throw this.#finalError(error);

    this.#failures.add(attempt, error);
  }

  /** Throws if the failures of all servers together show that none will complete the request. */
  async #throwIfHopeless(): Promise<void> {
    const session = this.#session;

    const witness = this.#failures.witnessOfLoss();
    if (witness && !session.waitsForLostUpdates) {
      const { server, error } = witness;
      session.moveTo(server, this.#failures);
      if (!this.#options.keepsSession) {
        if (this.#mayTakeEffect) await endSessionIfRefused(session, server, { deadline: this.#deadline });
        else session.end(server, error);
      }
      throw this.#finalError(error);
    }

    const refusal = this.#failures.finalRefusal(this.#mayTakeEffect);
    if (refusal) throw this.#finalError(refusal);
  }

  #isWorthAnotherRound(): boolean {
    const { isDown, servers } = this.#session.cluster;

    // A call that was waiting when the servers fell silent keeps waiting, because they may resume.
    const doAllRefuse = servers.every((server) => isConnectionFailure(this.#failures.lastError(server)));
    const areAllGone = isDown && (this.#returnBy < Infinity || (doAllRefuse && this.#rounds > 1));
    if (areAllGone && !this.#mayTakeEffect) return false;

    return servers.some((server) => this.#failures.retryAt(server) < this.#deadline);
  }

  #pause(): Promise<void> {
    const pauseMs = Math.min(RETRY_PAUSE_MS * this.#rounds, ROUND_PAUSE_MS_MAX, this.#deadline - now());
    return sleep(pauseMs, this.#options.signal);
  }

  #finalError(problem: Problem): ChinwagError {
    return errorOf(this.#session.loss ?? problem, this.#mayTakeEffect);
  }
}

/** Runs a request at one server, and retries it at once after errors that say nothing about this server. */
async function runAttempt<T>(
  attempt: Attempt,
  { purpose, query }: CallOptions,
  stallTimeoutMs: number,
  request: Request<T>,
): Promise<T> {
  const { session, server, scope, waitedMs } = attempt;
  try {
    await attempt.reserveConnection(purpose);
    session.cluster.closeOnSilence(server, stallTimeoutMs, scope, waitedMs);
    session.cluster.closeOnLag(server, stallTimeoutMs - waitedMs, scope, () => session.probe(query));

    for (let tries = 1; ; tries++) {
      try {
        return await request(attempt);
      } catch (error) {
        if (!(error instanceof ChinwagError) || tries === STALE_CONNECTIONS_MAX) throw error;

        const needsNewToken = error.code === "token_expired" && !attempt.mayTakeEffect;
        // If a new connection breaks, the server may be shedding load.
        const mayBeStale = isConnectionFailure(error) && attempt.mayBeStale;
        if (!needsNewToken && !mayBeStale) throw error;
      }
    }
  } finally {
    scope.close();
  }
}
