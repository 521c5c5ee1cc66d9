// Decides which servers a session may use after a restore.
//
// A timeline is one history of a cluster, and each restore from a backup starts a new one. A client must
// follow when its whole cluster is restored, but must avoid a machine that was restored while the original
// cluster keeps running.

import { CHECK_TIMEOUT_MS, RESTART_MS, type Server } from "./server.js";
import { now, Scope } from "./time.js";
import { parseTimeline } from "./tokens.js";
import { isSuccess } from "./transport.js";

/** The number of a timeline, or null if it is unknown. */
type Timeline = bigint | null;

export class Timelines {
  readonly #servers: readonly Server[];
  /** The timeline in which new sessions begin. */
  #current: Timeline = null;
  /** A newer timeline that was seen while the current one was still served, and so does not replace it. */
  #rival: Timeline = null;
  /** The time since which only servers of other timelines have answered. */
  #missedSince = Infinity;

  constructor(servers: readonly Server[]) {
    this.#servers = servers;
  }

  /** Decides whether a session with the tokens `seen` may use a server that has answered with `token`. */
  async mayUse(
    server: Server,
    token: string | undefined,
    seen: ReadonlySet<string>,
    timeoutMs: number,
  ): Promise<boolean> {
    const found = token ? parseTimeline(token) : await askTimeline(server, timeoutMs);
    const own = this.#ownOf(seen, found);
    if (this.#onFound(found, own)) return true;

    const otherServers = this.#servers.filter((other) => other !== server);
    const others = await Promise.all(otherServers.map((other) => askTimeline(other, timeoutMs / 3)));
    return this.#maySwitch(own, found, others);
  }

  /** Tells whether a server's token has the timeline of a session, so that `mayUse` need not ask anybody. */
  isOwn(token: string, seen: ReadonlySet<string>): boolean {
    const found = parseTimeline(token);
    return this.#onFound(found, this.#ownOf(seen, found));
  }

  /** Returns the timelines of a session. A new one takes any, until the client knows the current one. */
  #ownOf(seen: ReadonlySet<string>, found: Timeline): Timeline[] {
    return seen.size ? [...seen].map(parseTimeline) : [this.#current ?? found];
  }

  /** Notes that a server has this timeline, and returns whether it is one of a session's `own`. */
  #onFound(found: Timeline, own: Timeline[]): boolean {
    if (this.#isCurrent(found)) this.#missedSince = Infinity;
    if (!own.includes(found)) return false;

    this.#current ??= found;
    return true;
  }

  /** Decides whether a session may leave its `own` timelines, given those of the other servers. */
  #maySwitch(own: Timeline[], found: Timeline, others: Timeline[]): boolean {
    const known = others.filter((timeline) => timeline !== null);
    const stillServed = known.filter((timeline) => own.includes(timeline));
    if (stillServed.length) {
      if (found !== null && stillServed.every((timeline) => found > timeline)) this.#rival = found;
      return false;
    }

    if (others.includes(null) && !this.#isCurrent(found)) {
      // The servers of the session's timeline may only be restarting.
      this.#missedSince = Math.min(this.#missedSince, now());
      const isRival = found === this.#rival && !others.includes(found);
      if (found === null || isRival || now() < this.#missedSince + RESTART_MS) return false;
    }

    if (found !== null && (this.#current === null || own.includes(this.#current))) this.#current = found;
    return true;
  }

  #isCurrent(timeline: Timeline): boolean {
    return timeline !== null && timeline === this.#current;
  }
}

async function askTimeline(server: Server, timeoutMs: number): Promise<Timeline> {
  const scope = new Scope().closeAfter(Math.min(timeoutMs, CHECK_TIMEOUT_MS));
  try {
    const { status, headers } = await server.send({ method: "GET", path: "/v1/session" }, scope);
    const token = headers["chinwag-session"];
    return isSuccess(status) && token ? parseTimeline(token) : null;
  } catch {
    return null;
  } finally {
    scope.close();
  }
}
