// One server of the HTTP API, with its connection pools and what the client knows about its health.
import { Pool } from "./pool.js";
import { now, Scope } from "./time.js";
import { FetchTransport } from "./transport-fetch.js";
import { NodeTransport } from "./transport-node.js";
/** After this time without any response, a server gets a ping. It has the same time to answer that. */
export const STALL_TIMEOUT_MS = 400;
/** The longest silence of a working server, which sends a heartbeat on each watch every 15 seconds. */
export const IDLE_TIMEOUT_MS = 25_000;
/** A server that refuses connections for less than this time may only be restarting. */
export const RESTART_MS = 5_000;
/** The timeout for asking a server whether it can serve a session, or for its timeline (timelines.ts). */
export const CHECK_TIMEOUT_MS = 2_000;
const PING_TIMEOUT_MS = 4_000;
/** A server must be unreachable for this time before a session gives up the updates that only it has. */
const GONE_AFTER_MS = 3_000;
export class Server {
    url;
    /**
     * Whether to try checked updates (see update.ts). False if the transport does not know the addresses of its
     * socket, or if the server is behind a proxy or a NAT.
     */
    acceptsCheckedUpdates;
    #transport;
    #pools = {};
    #isClientBusy;
    #heardAt = -Infinity;
    #failedAt = -Infinity;
    /** The time of the first failure since the last response. */
    #failingSince = Infinity;
    /** The time of the first ping since the last response. */
    #pingedSince = Infinity;
    #pendingPing;
    constructor(url, commonHeaders, isClientBusy) {
        this.url = url;
        this.#transport = NodeTransport.isAvailable()
            ? new NodeTransport(url, commonHeaders)
            : new FetchTransport(url, commonHeaders);
        this.acceptsCheckedUpdates = this.#transport.knowsAddresses;
        this.#isClientBusy = isClientBusy;
    }
    /** The time of the last response. */
    get heardAt() {
        return this.#heardAt;
    }
    get hasJustAnswered() {
        return this.#heardAt > now() - 2 * STALL_TIMEOUT_MS;
    }
    /**
     * Whether a ping has gone unanswered, so that a request would probably hang too.
     *
     * A server that refuses connections is not silent, because trying it costs no time.
     */
    get isSilent() {
        return now() >= this.#pingedSince + STALL_TIMEOUT_MS;
    }
    /** Whether the server has been unreachable for longer than a short pause or restart. */
    get isGone() {
        const until = this.#pendingPing ? now() : this.#failedAt;
        return until >= Math.min(this.#failingSince, this.#pingedSince) + GONE_AFTER_MS;
    }
    pool(purpose) {
        this.#pools[purpose] ??= new Pool(purpose);
        return this.#pools[purpose];
    }
    /** Ends the attempts that wait for a connection, so that their calls go to the next server. */
    clearQueues() {
        for (const pool of Object.values(this.#pools))
            pool.clearQueue();
    }
    async send(request, scope) {
        const response = await this.#transport.send(request, scope);
        // A proxy's error page does not show that the server behind it is alive.
        if (response.status < 500 || "chinwag-service-version" in response.headers) {
            this.#heardAt = now();
            this.#failingSince = Infinity;
            this.#pingedSince = Infinity;
        }
        return response;
    }
    onFailure() {
        this.#failedAt = now();
        this.#failingSince = Math.min(this.#failingSince, this.#pingedSince, this.#failedAt);
    }
    /** Sends a request that waits for no replica, to tell a silent server from a slow request. */
    ping() {
        this.#pendingPing ??= this.#ping();
        return this.#pendingPing;
    }
    async #ping() {
        const began = now();
        this.#pingedSince = Math.min(this.#pingedSince, began);
        const scope = new Scope().closeAfter(PING_TIMEOUT_MS);
        // A ping must not keep a finished program running.
        const idleCheck = setInterval(() => {
            if (!this.#isClientBusy())
                scope.close();
        }, 2 * STALL_TIMEOUT_MS);
        await this.send({ method: "HEAD", path: "/v1/openapi.json" }, scope).catch(() => { });
        clearInterval(idleCheck);
        scope.close();
        this.#pendingPing = undefined;
        if (this.#heardAt < began)
            this.onFailure();
        if (now() < began + STALL_TIMEOUT_MS)
            this.#pingedSince = Infinity;
    }
}
