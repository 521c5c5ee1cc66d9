// Collects the failures of one request or watch at all servers, and decides when to give up.
import { BUSY_CODES, LOCAL_CODES } from "./problems.js";
import { PATIENCE_MS, SILENCE_MS_MAX } from "./server.js";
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
        // If a silent server turns out to be only slow, a later attempt must get enough time.
        const patienceMs = Math.min(this.patienceMs(server) * (server.isSilent ? 2 : 1), SILENCE_MS_MAX);
        this.#last.set(server, { server, error, retryAt, patienceMs });
        if (!this.#mostInformative || rankOf(error) >= rankOf(this.#mostInformative)) {
            this.#mostInformative = error;
        }
        if (error.code === "no_answer" || server.isSilent)
            server.onFailure();
    }
    forget(server) {
        this.#last.delete(server);
    }
    lastError(server) {
        return this.#last.get(server)?.error;
    }
    patienceMs(server) {
        return this.#last.get(server)?.patienceMs ?? PATIENCE_MS;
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
        const failures = this.#ofAllServers();
        // A busy server may have a majority. An unknown outcome is worth a longer wait than a refusal.
        const present = failures.filter(({ server }) => (isInDoubt ? !server.isGone : !server.isSilent));
        if (present.some(({ error }) => BUSY_CODES.includes(error.code)))
            return undefined;
        const refusal = failures.find(({ error }) => error.code === "no_majority") ?? this.#unanimous(LOCAL_CODES);
        return refusal?.error;
    }
    /** Returns the failure of the first reachable server, if all of them have answered with such a code. */
    #unanimous(codes) {
        const usable = this.#ofAllServers().filter(({ server, error }) => !server.isGone && error.code !== "other_timeline");
        return usable.every(({ error }) => codes.includes(error.code)) ? usable.at(0) : undefined;
    }
    /** Returns the last failure of each server in the order of preference, or none until all have failed. */
    #ofAllServers() {
        if (this.#last.size < this.#servers.length)
            return [];
        return this.#servers.flatMap((server) => this.#last.get(server) ?? []);
    }
}
/** The words of a server tell more than those of a proxy, a timeout, and at last a broken connection. */
function rankOf({ code, status }) {
    if (code === "dependency_unreachable")
        return 4;
    if (status)
        return code === "no_answer" ? 2 : 3;
    return code === "no_answer" ? 0 : 1;
}
