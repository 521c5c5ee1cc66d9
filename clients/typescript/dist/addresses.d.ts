import type { Socket } from "node:net";
import { type Scope } from "./time.js";
/** Begins to connect to an IP address. Calls `done` later, after a failure or a complete handshake. */
export type Connect = (address: string, done: (error: Error | null) => void) => Socket;
/** Returns a socket that is ready for requests. Rejects if all addresses fail, or if the scope closes first. */
export declare function connectToAny(hostname: string, connect: Connect, scope: Scope): Promise<Socket>;
