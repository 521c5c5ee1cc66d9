// The transport for Node.js, where undici's own interface needs far less processor time than `fetch`.
//
// This module imports only types from Node.js, so that browsers can load it too, and their bundles contain
// no undici.
import { connectToAny } from "./addresses.js";
import { isImmediateFaked } from "./time.js";
import { isSuccess, NotSentError, StaleConnectionError, } from "./transport.js";
/** An idle connection closes after this time, before most servers, proxies and NATs would drop it. */
const IDLE_TIMEOUT_MS = 4_000;
/** The most idle connections of this process to one server. pool.ts limits the busy ones. */
const IDLE_CONNECTIONS_MAX = 128;
/** A streamed response pauses while this much of its text is unread. */
const UNREAD_LENGTH_MAX = 64 * 1024;
/**
 * The connections to each origin. All clients share them, and idle connections do not keep the program
 * running, so a client needs no `close`.
 */
const origins = new Map();
const undici = loadUndici();
export class NodeTransport {
    knowsAddresses = true;
    #origin;
    #basePath;
    #headers;
    /** Returns the transport, or nothing if this runtime has no undici. */
    static create(url, commonHeaders) {
        if (!undici)
            return undefined;
        const parts = new URL(url);
        const origin = origins.get(parts.origin) ?? new Origin(undici, parts);
        origins.set(parts.origin, origin);
        return new NodeTransport(origin, parts.pathname.replace(/\/$/, ""), commonHeaders);
    }
    constructor(origin, basePath, commonHeaders) {
        this.#origin = origin;
        this.#basePath = basePath;
        this.#headers = commonHeaders;
    }
    async send(request, scope) {
        while (!scope.isClosed) {
            const idle = this.#origin.takeIdle();
            try {
                return await this.#exchange(idle ?? (await this.#origin.connect(scope)), request, scope);
            }
            catch (error) {
                // An idle connection can close just before we write, which says nothing about the server.
                if (!idle)
                    throw error;
                if (!(error instanceof NotSentError))
                    throw new StaleConnectionError(error);
            }
        }
        throw new NotSentError();
    }
    #exchange(connection, request, scope) {
        const { method, path, body, addressHeader, isStreamed, isBinary } = request;
        const headers = Object.assign({}, this.#headers, request.headers);
        if (addressHeader)
            headers[addressHeader] = connection.addresses;
        return new Promise((resolve, reject) => {
            const response = { status: 0, headers: {}, body: "" };
            const chunks = [];
            let stream;
            let isSent = false;
            let isOver = false;
            const fail = (error) => {
                if (isOver)
                    return;
                isOver = true;
                void connection.client.destroy();
                stream?.fail(error);
                reject(isSent ? error : new NotSentError(error));
            };
            const handler = {
                onRequestStart() {
                    isSent = true;
                },
                onResponseStart(controller, status, received) {
                    response.status = status;
                    // Only a repeated header is an array, and a server repeats none that the client reads.
                    response.headers = received;
                    if (!isStreamed || !isSuccess(status))
                        return;
                    stream = new TextStream(controller);
                    resolve({ ...response, stream });
                },
                onResponseData(_, chunk) {
                    (stream ?? chunks).push(chunk);
                },
                onResponseEnd: () => {
                    isOver = true;
                    this.#origin.giveBack(connection);
                    stream?.end();
                    if (isBinary && isSuccess(response.status))
                        response.bytes = bytesOf(chunks);
                    else
                        response.body = (chunks.length === 1 ? chunks[0] : globalThis.Buffer.concat(chunks)).toString();
                    resolve(response);
                },
                onResponseError: (_, error) => fail(error),
            };
            // Without `reset: false`, undici would close the connection after each ping.
            connection.client.dispatch({ method, path: this.#basePath + path, headers, body, reset: false }, handler);
            scope.onClose(() => {
                if (!isOver)
                    fail(new Error("the request was aborted"));
            });
        });
    }
}
/** Opens the connections to one server, and keeps the idle ones. */
class Origin {
    #undici;
    #url;
    #connector;
    /** The most recently used connection is last. */
    #idle = [];
    constructor(library, url) {
        this.#undici = library;
        this.#url = url;
        // A connection carries one request at a time, and an abort closes it, so HTTP/2 would gain nothing.
        this.#connector = library.buildConnector({ timeout: 0, allowH2: false });
    }
    takeIdle() {
        // undici waits for `setImmediate` before it uses a connection again.
        return isImmediateFaked() ? undefined : this.#idle.pop();
    }
    giveBack(connection) {
        if (this.#idle.length < IDLE_CONNECTIONS_MAX && !isImmediateFaked())
            this.#idle.push(connection);
        else
            void connection.client.close();
    }
    /** Opens a connection. Rejects with `NotSentError` if that fails, or if the scope closes first. */
    async connect(scope) {
        const { protocol, host, port } = this.#url;
        const hostname = this.#url.hostname.replace(/^\[(.*)\]$/, "$1");
        // The connector checks the certificate against `host`. It returns its socket, although its declaration does
        // not say so.
        const connect = (address, done) => this.#connector({ protocol, host, hostname: address, port }, (...[error]) => done(error));
        const socket = await connectToAny(hostname, connect, scope).catch((error) => {
            throw new NotSentError(error);
        });
        if (socket.remoteAddress && !scope.isClosed)
            return this.#wrap(socket);
        socket.destroy();
        throw new NotSentError(new Error("the connection was reset"));
    }
    #wrap(socket) {
        const connect = (_, done) => {
            // A test can fake `queueMicrotask`, but not a promise.
            void Promise.resolve().then(() => {
                if (socket.destroyed)
                    done(new Error("the connection has ended"), null);
                else
                    done(null, socket);
            });
        };
        // The caller's scope is the only timeout of a request.
        const client = new this.#undici.Client(this.#url.origin, {
            connect,
            headersTimeout: 0,
            bodyTimeout: 0,
            keepAliveTimeout: IDLE_TIMEOUT_MS,
            keepAliveMaxTimeout: IDLE_TIMEOUT_MS,
        });
        const local = formatAddress(socket.localAddress, socket.localPort);
        const remote = formatAddress(socket.remoteAddress, socket.remotePort);
        const connection = { client, addresses: `${local} ${remote}` };
        socket.once("close", () => {
            this.#idle = this.#idle.filter((other) => other !== connection);
        });
        return connection;
    }
}
/**
 * The text of a response. A `Readable` would report its errors through `process.nextTick`, so if a test has
 * faked that, neither a timeout nor `close` could end a watch.
 */
class TextStream {
    #controller;
    #decoder = new TextDecoder();
    #unread = "";
    #isEnded = false;
    #error;
    #wakeReader;
    constructor(controller) {
        this.#controller = controller;
    }
    push(chunk) {
        this.#unread += this.#decoder.decode(chunk, { stream: true });
        if (this.#unread.length >= UNREAD_LENGTH_MAX)
            this.#controller.pause();
        this.#wakeReader?.();
    }
    end() {
        this.#isEnded = true;
        this.#wakeReader?.();
    }
    fail(error) {
        this.#error = error;
        this.#wakeReader?.();
    }
    async *[Symbol.asyncIterator]() {
        while (!this.#error) {
            if (this.#unread) {
                const text = this.#unread;
                this.#unread = "";
                if (!this.#isEnded)
                    this.#controller.resume();
                yield text;
            }
            else if (this.#isEnded) {
                return;
            }
            else {
                await new Promise((resolve) => {
                    this.#wakeReader = resolve;
                });
            }
        }
        throw this.#error;
    }
}
/** Returns an array with a buffer of its own, which a `Buffer` can share with other data. */
function bytesOf(chunks) {
    const bytes = new Uint8Array(chunks.reduce((length, chunk) => length + chunk.length, 0));
    let offset = 0;
    for (const chunk of chunks) {
        bytes.set(chunk, offset);
        offset += chunk.length;
    }
    return bytes;
}
/** Returns an address such as `127.0.0.1:8080` or `[::1]:8080`, without a zone. */
function formatAddress(ip = "", port = 0) {
    return ip.includes(":") ? `[${ip.replace(/%.*/, "")}]:${port}` : `${ip}:${port}`;
}
/**
 * Returns the version of undici that package.json names. A program lacks it if it is bundled, or imports the
 * client by its path.
 */
function loadUndici() {
    const runtime = globalThis.process;
    // Bun and Deno only emulate the sockets of Node.js.
    if (typeof runtime?.getBuiltinModule !== "function" || runtime.versions.bun || runtime.versions.deno) {
        return undefined;
    }
    try {
        const load = runtime.getBuiltinModule("module").createRequire(import.meta.url);
        return load("undici/package.json").version.startsWith("8.") ? load("undici") : undefined;
    }
    catch {
        return undefined;
    }
}
