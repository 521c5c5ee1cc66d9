// The transport for Node.js, where `node:http` needs far less processor time than `fetch`.
//
// This module imports only types from Node.js, so that browsers and bundlers can load it too.

import type { Agent, ClientRequest, IncomingMessage, RequestOptions } from "node:http";
import type { Socket } from "node:net";
import type { Scope } from "./time.js";
import { type HttpRequest, type HttpResponse, isSuccess, NotSentError, type Transport } from "./transport.js";

/** An idle connection closes after this time, before most servers, proxies and NATs would drop it. */
const IDLE_TIMEOUT_MS = 4_000;

/** The most idle connections of this process to one server. pool.ts limits the busy ones. */
const IDLE_CONNECTIONS_MAX = 128;

/**
 * The connection pools for HTTP and HTTPS. All clients share them, and idle connections do not keep the
 * program running, so a client needs no `close`.
 */
const agents: Record<string, Agent> = {};

export class NodeTransport implements Transport {
  readonly knowsAddresses = true;
  readonly #request: (options: RequestOptions) => ClientRequest;
  readonly #agent: Agent;
  readonly #host: string;
  readonly #port: string;
  readonly #basePath: string;
  readonly #headers: Record<string, string>;
  readonly #connectEvent: string;

  static isAvailable(): boolean {
    const runtime = globalThis.process;
    // Bun and Deno only emulate the sockets of `node:http`.
    return typeof runtime?.getBuiltinModule === "function" && !runtime.versions.bun && !runtime.versions.deno;
  }

  constructor(url: string, commonHeaders: Record<string, string>) {
    const { protocol, hostname, port, pathname } = new URL(url);
    const isSecure = protocol === "https:";
    const http = globalThis.process.getBuiltinModule(isSecure ? "https" : "http");
    agents[protocol] ??= new http.Agent({
      keepAlive: true,
      timeout: IDLE_TIMEOUT_MS,
      maxFreeSockets: IDLE_CONNECTIONS_MAX,
    });

    this.#request = http.request;
    this.#agent = agents[protocol];
    this.#host = hostname.replace(/^\[(.*)\]$/, "$1");
    this.#port = port;
    this.#basePath = pathname.replace(/\/$/, "");
    this.#headers = commonHeaders;
    this.#connectEvent = isSecure ? "secureConnect" : "connect";
  }

  send(request: HttpRequest, scope: Scope): Promise<HttpResponse> {
    if (scope.isClosed) return Promise.reject(new NotSentError());

    return new Promise((resolve, reject) => {
      const outgoing = this.#open(request);
      const fail = (error: unknown) => reject(outgoing.headersSent ? error : new NotSentError(error));

      outgoing.on("socket", (socket) => {
        if (socket.connecting) socket.once(this.#connectEvent, () => write(request, outgoing, socket));
        else write(request, outgoing, socket);
      });
      outgoing.on("response", (incoming) => {
        incoming.on("error", fail);
        read(request, incoming, resolve);
      });
      outgoing.on("error", fail);

      scope.onClose(() => {
        // A request also counts as destroyed when it is complete, and its socket is free for the next one.
        if (outgoing.destroyed) return;
        outgoing.destroy();
        fail(new Error("the request was aborted"));
      });
    });
  }

  /** Takes an idle connection or begins a new one, and sends nothing yet. */
  #open({ method, path, headers }: HttpRequest): ClientRequest {
    return this.#request({
      agent: this.#agent,
      host: this.#host,
      port: this.#port,
      method,
      path: this.#basePath + path,
      headers: Object.assign({}, this.#headers, headers),
    });
  }
}

function write(request: HttpRequest, outgoing: ClientRequest, socket: Socket): void {
  if (outgoing.destroyed) return;

  if (request.addressHeader) {
    const local = formatAddress(socket.localAddress, socket.localPort);
    const remote = formatAddress(socket.remoteAddress, socket.remotePort);
    if (!local || !remote) {
      outgoing.destroy(new Error("the connection was reset"));
      return;
    }
    outgoing.setHeader(request.addressHeader, `${local} ${remote}`);
  }

  outgoing.end(request.body);
}

function read(
  request: HttpRequest,
  incoming: IncomingMessage,
  resolve: (response: HttpResponse) => void,
): void {
  const status = incoming.statusCode ?? 0;
  // Only `Set-Cookie` is an array, and the client does not read it.
  const headers = incoming.headers as HttpResponse["headers"];

  if (request.isStreamed && isSuccess(status)) {
    resolve({ status, headers, body: "", stream: incoming.setEncoding("utf8") });
    return;
  }

  const chunks: Buffer[] = [];
  incoming.on("data", (chunk) => chunks.push(chunk));
  incoming.on("end", () => resolve({ status, headers, body: globalThis.Buffer.concat(chunks).toString() }));
}

/** Returns an address such as `127.0.0.1:8080` or `[::1]:8080`, without a zone. A closed socket has none. */
function formatAddress(ip: string | undefined, port: number | undefined): string | undefined {
  if (!ip) return undefined;
  return ip.includes(":") ? `[${ip.replace(/%.*/, "")}]:${port}` : `${ip}:${port}`;
}
