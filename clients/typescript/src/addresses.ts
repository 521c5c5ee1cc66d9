// Opens a socket to the first address of a host that accepts one. transport-node.ts speaks HTTP over it.
//
// Node.js can try several addresses too, but it aborts each attempt when it begins the next, after 250 or 500 ms.
// So it never reaches a more distant server whose last address is unreachable.

import type { LookupAddress } from "node:dns";
import type { Socket } from "node:net";
import { type Scope, startTimer, type Timer } from "./time.js";

/** The head start of an address before the next one is tried beside it, as RFC 8305 recommends. */
const NEXT_ADDRESS_DELAY_MS = 250;

/** Begins to connect to an IP address. Calls `done` later, after a failure or a complete handshake. */
export type Connect = (address: string, done: (error: Error | null) => void) => Socket;

/** Returns a socket that is ready for requests. Rejects if all addresses fail, or if the scope closes first. */
export function connectToAny(hostname: string, connect: Connect, scope: Scope): Promise<Socket> {
  return new Promise((resolve, reject) => {
    const pending = new Set<Socket>();
    let untried: string[] = [];
    let timer: Timer | undefined;

    function abandonAllBut(winner?: Socket) {
      timer?.cancel();
      untried = [];
      for (const socket of pending) {
        if (socket === winner) continue;
        pending.delete(socket);
        socket.destroy();
      }
    }

    function tryNext() {
      timer?.cancel();
      const address = untried.shift();
      if (!address) return;

      const socket = connect(address, (error) => {
        if (!pending.delete(socket)) return;
        if (!error) return resolve(socket);

        tryNext();
        if (!pending.size) reject(error);
      });
      pending.add(socket);
      // The race ends before the TLS handshake, so that a server does only one for each connection.
      socket.once("connect", () => abandonAllBut(socket));
      if (untried.length) timer = startTimer(NEXT_ADDRESS_DELAY_MS, tryNext);
    }

    scope.onClose(() => {
      abandonAllBut();
      reject(new Error("the request was aborted"));
    });

    const dns = globalThis.process.getBuiltinModule("dns");
    // These are the hints of `net.connect`.
    const hints = globalThis.process.platform === "win32" ? 0 : dns.ADDRCONFIG;
    dns.lookup(hostname, { all: true, hints }, (error, found) => {
      if (error || !found.length) return reject(error ?? new Error(`${hostname} has no address`));
      if (scope.isClosed) return;

      untried = alternateFamilies(found);
      tryNext();
    });
  });
}

/** Alternates between IPv6 and IPv4, because all addresses of one family tend to fail together. */
function alternateFamilies(found: LookupAddress[]): string[] {
  const preferred = found.filter(({ family }) => family === found[0].family);
  const others = found.filter(({ family }) => family !== found[0].family);
  return found.flatMap((_, rank) => [preferred[rank], others[rank]]).flatMap((one) => one?.address ?? []);
}
