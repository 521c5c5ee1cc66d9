// Holds back a response while its session is saved, so that the cookie can carry the token of this save.
//
// The application must not notice. So the response behaves as if its head had been sent.

import { type IncomingMessage, ServerResponse } from "node:http";
import { SHARED_CACHE_HEADER } from "./caching.js";

/** The headers that belong to one response, and would be wrong on the error page that replaces it. */
const OWN_HEADERS = /^(cache-control|content-(?!security).*|etag|expires|last-modified|location|set-cookie)$/;

/**
 * A held response asks its writer to pause after so many bytes. Fewer would not fill the buffer of a middleware
 * such as compression, which takes over the event `drain`, and would then never send it.
 */
const HELD_BYTES_MAX = 256 << 10;

/** The connections whose `destroy` is postponed. */
const keptOpen = new WeakSet<object>();

export interface Saves {
  /** Begins to save the session as it is now. */
  commit(): void;
  /** The calls of the store that are in progress. */
  readonly pending: ReadonlySet<Promise<unknown>>;
}

/**
 * Commits the session when the response begins and when it ends, and holds the output back meanwhile.
 * @param fail Handles a failed save. The held output is then dropped.
 */
export function holdWhileSaving(
  request: IncomingMessage,
  response: ServerResponse,
  saves: Saves,
  fail: (error: unknown) => void,
): void {
  let held: (() => void)[] | undefined;
  let hasBegun = false;
  let hasEnded = false;
  let mayCommit = true;
  let heldBytes = 0;

  async function hold() {
    const calls: (() => void)[] = [];
    const thaw = freezeHead(response);
    const allowDestroy = postponeDestroy(request);
    held = calls;

    try {
      while (saves.pending.size) await Promise.all(saves.pending);
    } finally {
      held = undefined;
      Reflect.deleteProperty(response, "writableEnded");
      thaw();
      allowDestroy();
    }

    for (const call of calls) call();
    if (heldBytes >= HELD_BYTES_MAX && !response.writableNeedDrain) response.emit("drain");
    heldBytes = 0;
  }

  function onFailure(error: unknown) {
    if (!response.headersSent) {
      // Later middleware, such as compression, has seen the end of the response and would ignore another.
      Object.assign(response, methods, { statusCode: 500 });
      mayCommit = false;
      hasEnded = false;
      for (const name of response.getHeaderNames?.() ?? []) {
        if (OWN_HEADERS.test(name) || SHARED_CACHE_HEADER.test(name)) response.removeHeader(name);
      }
    }
    fail(error);
  }

  /** Throws if the session is no JSON. The error page then must not try again. */
  function commit() {
    mayCommit = false;
    saves.commit();
    mayCommit = true;
  }

  function intercept(name: "writeHead" | "flushHeaders" | "write" | "flush" | "end") {
    const original = Reflect.get(response, name);

    return (...args: unknown[]) => {
      // Node.js refuses a second head with its usual error, and express-session ignores a second end.
      if (held && name === "writeHead") {
        return Reflect.apply(ServerResponse.prototype.writeHead, response, args);
      }
      if (hasEnded && name === "end") return response;
      if (name === "writeHead" && !hasBegun) response.statusCode = args[0] as number;

      const mustCommit = (!hasBegun || name === "end") && mayCommit;
      hasBegun = true;
      if (mustCommit) {
        commit();
        if (saves.pending.size && !held) hold().catch(onFailure);
      }
      hasEnded ||= name === "end";
      if (!held) return Reflect.apply(original, response, args);

      held.push(() => Reflect.apply(original, response, args));
      if (hasEnded) Object.defineProperty(response, "writableEnded", { value: true, configurable: true });
      if (name !== "write") return response;

      heldBytes += (args[0] as string | Uint8Array).length;
      return heldBytes < HELD_BYTES_MAX;
    };
  }

  const methods = {
    writeHead: intercept("writeHead"),
    flushHeaders: intercept("flushHeaders"),
    write: intercept("write"),
    end: intercept("end"),
    // compression adds this method.
    ...("flush" in response && { flush: intercept("flush") }),
  };
  Object.assign(response, methods);
}

/** Makes the head of a response count as sent, and returns a function that undoes this. */
function freezeHead(response: ServerResponse & { _header?: string | null }): () => void {
  const { _header, statusCode, statusMessage } = response;
  // This property decides `headersSent` and whether `setHeader` throws. Middleware reads it too.
  response._header ||= "held";
  return () => Object.assign(response, { _header, statusCode, statusMessage });
}

/**
 * Keeps the connection of a request open, and returns a function that ends this.
 *
 * Express destroys the connection after an error that follows the response, and the held output would be lost.
 */
function postponeDestroy({ socket }: IncomingMessage): () => void {
  // An earlier request of this connection may be held too.
  if (!socket || keptOpen.has(socket)) return () => {};

  let wasDestroyed = false;
  const { destroy } = socket;
  keptOpen.add(socket);
  socket.destroy = (error) => {
    wasDestroyed = true;
    return error ? destroy.call(socket, error) : socket;
  };

  return () => {
    keptOpen.delete(socket);
    socket.destroy = destroy;
    if (wasDestroyed) setImmediate(() => socket.destroy());
  };
}
