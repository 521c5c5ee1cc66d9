// Reads the server-sent events of one connection. subscription.ts continues them at other servers.
import { IDLE_TIMEOUT_MS } from "./server.js";
export async function* eventsOf(response, attempt) {
    let name = "message";
    for await (const line of linesOf(response, attempt)) {
        if (line.startsWith(":")) {
            yield { name: "comment" };
        }
        else if (line.startsWith("event: ")) {
            name = line.slice("event: ".length);
        }
        else if (line.startsWith("data: ")) {
            yield { name, data: JSON.parse(line.slice("data: ".length)) };
            name = "message";
        }
    }
}
/** Yields the complete lines of a response. Fails if the attempt ends, or if the server stays silent. */
async function* linesOf(response, attempt) {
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
    }
    catch (error) {
        throw attempt.connectionError(error);
    }
    if (scope.isClosed)
        throw attempt.timeoutError();
}
