// Collects the failures of one request or watch at all servers, and decides when to give up.
import { BUSY_CODES, isConnectionFailure, LOCAL_CODES } from "./problems.js";
import { IDLE_TIMEOUT_MS, STALL_TIMEOUT_MS } from "./server.js";
import { now } from "./time.js";
/** The pause between retries at a proxy that keeps refusing a call. A busy server asks for the same pause. */
const REFUSAL_PAUSE_MS = 1_000;
export class Failures {
    #servers;
    #last = new Map();
    #mostInformative;
    constructor(servers) {
        this.#servers = servers;
    }
    get mostInformative() {
        return this.#mostInformative;
    }
    add({ server, retryAt = 0 }, error) {
        if (isBusyProxy(error) && isBusyProxy(this.lastError(server))) {
            retryAt = Math.max(retryAt, now() + REFUSAL_PAUSE_MS);
        }
        // The deadline can end an attempt while it connects, which must not hide why the previous one failed.
        const previous = this.lastError(server);
        if (error.code === "timeout" && !error.status && isConnectionFailure(previous)) {
            error.message += `. The previous attempt: ${previous?.message}`;
        }
        // If a silent server turns out to be only slow, a later attempt must get enough time.
        const factor = server.isSilent || server.isLagging ? 2 : 1;
        const stallTimeoutMs = Math.min(this.stallTimeoutMs(server) * factor, IDLE_TIMEOUT_MS);
        this.#last.set(server, { server, error, retryAt, stallTimeoutMs });
        if (!this.#mostInformative || rankOf(error) >= rankOf(this.#mostInformative)) {
            this.#mostInformative = error;
        }
        server.onFailedCall();
        if (error.code === "no_answer" || server.isSilent)
            server.onFailure();
    }
    forget(server) {
        this.#last.delete(server);
    }
    lastError(server) {
        return this.#last.get(server)?.error;
    }
    stallTimeoutMs(server) {
        return this.#last.get(server)?.stallTimeoutMs ?? STALL_TIMEOUT_MS;
    }
    retryAt(server) {
        return this.#last.get(server)?.retryAt ?? 0;
    }
    /** Returns the failure of a server that cannot get the request's dependencies, if no other one can help. */
    witnessOfLoss() {
        return this.#unanimous(["dependency_unreachable"]);
    }
    /** Returns an error if all servers were tried, and waiting would only hold up the caller. */
    finalRefusal(isInDoubt = false) {
        const failures = this.#lastPerServer();
        // Keep trying while a server is merely busy, because it may have a quorum. If the update is in doubt,
        // also wait for a silent server until it counts as gone, to learn the outcome if we can.
        const present = failures.filter(({ server }) => (isInDoubt ? !server.isGone : !server.isSilent));
        if (present.some(({ error }) => BUSY_CODES.includes(error.code)))
            return undefined;
        const lasting = failures.find(({ error }) => ["no_quorum", "overdue"].includes(error.code));
        return (lasting ?? this.#unanimous(LOCAL_CODES))?.error;
    }
    /** Returns the failure of the first reachable server, if all of them have answered with such a code. */
    #unanimous(codes) {
        const usable = this.#lastPerServer().filter(({ server, error }) => !server.isGone && error.code !== "other_timeline");
        return usable.every(({ error }) => codes.includes(error.code)) ? usable.at(0) : undefined;
    }
    /** Returns the last failure of each server in the order of preference, or none until all have failed. */
    #lastPerServer() {
        if (this.#last.size < this.#servers.length)
            return [];
        return this.#servers.flatMap((server) => this.#last.get(server) ?? []);
    }
}
function isBusyProxy(error) {
    return error?.code === "no_answer" && (error.status === 429 || error.status === 503);
}
/**
 * Ranks an error by how much it tells the caller.
 *
 * A server's own error ranks highest, followed by a proxy's error, a timeout, and a failed connection.
 */
function rankOf({ code, status }) {
    if (code === "dependency_unreachable")
        return 4;
    if (status)
        return code === "no_answer" ? 2 : 3;
    return code === "no_answer" ? 0 : 1;
}
