// Reads the server-sent events of one connection. subscription.ts continues them at other servers.

import type { Attempt } from "./attempt.js";
import { IDLE_TIMEOUT_MS } from "./server.js";
import type { HttpResponse } from "./transport.js";

export interface ServerEvent {
  /** The name that the server has given, `message` by default, or `comment` for a heartbeat. */
  name: string;
  data?: unknown;
}

export async function* eventsOf(response: HttpResponse, attempt: Attempt): AsyncGenerator<ServerEvent> {
  let name = "message";

  for await (const line of linesOf(response, attempt)) {
    if (line.startsWith(":")) {
      yield { name: "comment" };
    } else if (line.startsWith("event: ")) {
      name = line.slice("event: ".length);
    } else if (line.startsWith("data: ")) {
      yield { name, data: JSON.parse(line.slice("data: ".length)) };
      name = "message";
    }
  }
}

/** Yields the complete lines of a response. Fails if the attempt ends, or if the server stays silent. */
async function* linesOf(response: HttpResponse, attempt: Attempt): AsyncGenerator<string> {
  const { scope } = attempt;
  let unfinished = "";

  try {
    scope.closeAfter(IDLE_TIMEOUT_MS);
    for await (const chunk of response.stream ?? []) {
      const lines = chunk.split("\n");
      lines[0] = unfinished + lines[0];
      unfinished = lines.pop() ?? "";

      // The time that the consumer takes does not count towards the idle timeout.
      scope.closeAfter(Infinity);
      yield* lines;
      scope.closeAfter(IDLE_TIMEOUT_MS);
    }
  } catch (error) {
    throw attempt.connectionError(error);
  }

  if (scope.isClosed) throw attempt.timeoutError();
}
