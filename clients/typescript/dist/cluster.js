// The state that all sessions of a client share: its servers, their health, and the idempotency keys.
import { FirstTries } from "./first-tries.js";
import { IdempotencyKeys } from "./idempotency.js";
import { LargeKeys } from "./large-read.js";
import { MembersClock } from "./members-clock.js";
import { CHECK_TIMEOUT_MS, Server, STALL_TIMEOUT_MS } from "./server.js";
import { now, startTimer } from "./time.js";
import { Timelines } from "./timelines.js";
/** A timer can fire a little early. */
const TIMER_SLACK_MS = 5;
export class Cluster {
    /** At least one server, in the order of preference. */
    servers;
    isStore;
    timelines;
    largeKeys = new LargeKeys();
    clock = new MembersClock();
    keys = new IdempotencyKeys();
    /** The number of requests and watches in progress. */
    activeCalls = 0;
    #firstTries;
    constructor(urls, secret, serviceVersion) {
        // The caller states the service version. If we took it from a server, an upgrade could silently change
        // the meaning of this program's requests.
        const headers = { "Chinwag-Service-Version": String(serviceVersion ?? "kv") };
        if (secret)
            headers.Authorization = `Bearer ${secret}`;
        this.servers = [...new Set(urls)].map((url) => new Server(url, headers, () => this.activeCalls > 0));
        this.isStore = serviceVersion === undefined;
        this.timelines = new Timelines(this.servers);
        this.#firstTries = this.servers.map((server) => new FirstTries(this, server));
    }
    /** The server to which sessions return. */
    get preferred() {
        return this.servers.find((server) => !server.isSlow) ?? this.servers[0];
    }
    get isDown() {
        return this.servers.every((server) => server.isDown);
    }
    /** Returns the server at which a new session begins. */
    firstResponsive() {
        const responsive = this.servers.filter((server) => !server.isSilent);
        return responsive.find((server) => !server.isLagging) ?? responsive.at(0) ?? this.preferred;
    }
    firstTriesAt(server) {
        return this.#firstTries[this.servers.indexOf(server)];
    }
    after(server) {
        return this.servers[(this.servers.indexOf(server) + 1) % this.servers.length];
    }
    /** Returns the server itself, unless it is slow and has an alternative. */
    insteadOf(server) {
        if (!server.isSlow)
            return server;
        return this.servers.find((other) => other.isAlternative) ?? server;
    }
    /** While a server is slow, looks for alternatives and for its recovery. */
    checkSlowness() {
        const slow = this.servers.find((server) => server.isSlow);
        for (const server of this.servers) {
            if (slow && this.servers.length > 1)
                server.recheck(slow);
            else
                server.forgetAlternative();
        }
    }
    /** Asks the servers that calls avoid whether they have recovered. An idle client asks nobody. */
    checkHealth(current) {
        const { isDown } = this;
        const rank = this.servers.indexOf(current);
        for (const [index, server] of this.servers.entries()) {
            server.checkCatchUp();
            // A disk that hangs can first look like lag. Only pings show since when its server is unreachable.
            const mayHang = server.isLagging && !server.hasJustAnswered;
            if (isDown || mayHang || (server.isSilent && index < rank))
                void server.ping();
        }
    }
    /**
     * Closes the scope if the server goes silent while another one answers, so that the call fails over. If
     * none answers, the cause can be the client's own machine or network, and a failover would gain nothing.
     * Returns a function that stops the monitoring early.
     * @param waitedMs The time for which the call has already waited for this server.
     */
    closeOnSilence(server, stallTimeoutMs, scope, waitedMs = 0) {
        if (this.servers.length === 1)
            return () => { };
        let since = now() - waitedMs;
        let isStopped = false;
        let timer;
        const pingIfQuiet = () => {
            const remainingMs = Math.max(since, server.heardAt) + stallTimeoutMs - now();
            if (remainingMs > 0 && !server.isSilent) {
                timer = startTimer(remainingMs, pingIfQuiet);
                return;
            }
            timer = startTimer((server.isSilent ? STALL_TIMEOUT_MS : stallTimeoutMs) + TIMER_SLACK_MS, closeIfSilent);
            since = now();
            void server.ping();
        };
        const closeIfSilent = async () => {
            const hasAlternative = server.heardAt < since && (await this.#anotherAnswers(server));
            if (isStopped)
                return;
            if (hasAlternative && server.heardAt < since) {
                // Fail the queued attempts over too. They do not monitor the server themselves, because a burst of
                // calls would need too many timers.
                server.clearQueues();
                scope.close();
            }
            else {
                pingIfQuiet();
            }
        };
        const stop = () => {
            isStopped = true;
            timer?.cancel();
        };
        pingIfQuiet();
        scope.onClose(stop);
        return stop;
    }
    /**
     * Closes the scope if the server lags while another one answers, so that the call fails over.
     * @param probeOf Returns the probe for the call's session, if there is one.
     */
    closeOnLag(server, stallTimeoutMs, scope, probeOf) {
        if (this.servers.length === 1)
            return;
        const closeIfLagging = async () => {
            const probe = probeOf();
            if (!probe)
                return;
            await server.checkLag(probe, this.#others(server));
            const hasAlternative = server.isLagging && (await this.#anotherAnswers(server));
            if (scope.isClosed)
                return;
            if (hasAlternative) {
                server.clearQueues();
                scope.close();
            }
            else {
                timer = startTimer(CHECK_TIMEOUT_MS, closeIfLagging);
            }
        };
        // The timer is later than that of the ping, so that a silent server is not mistaken for a lagging one.
        let timer = startTimer(stallTimeoutMs + TIMER_SLACK_MS, closeIfLagging);
        scope.onClose(() => timer.cancel());
    }
    #others(server) {
        return this.servers.filter((other) => other !== server);
    }
    async #anotherAnswers(failing) {
        const others = this.#others(failing);
        if (others.some((server) => server.hasJustAnswered))
            return true;
        const pings = others.map(async (server) => {
            await server.ping();
            if (!server.hasJustAnswered)
                throw new Error(`${server.url} does not answer`);
        });
        await Promise.any(pings).catch(() => { });
        return others.some((server) => server.hasJustAnswered);
    }
}
