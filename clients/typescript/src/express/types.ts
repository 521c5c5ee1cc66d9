// The parts of express-session that the store uses, so that this package depends on no other.

import type { IncomingMessage, ServerResponse } from "node:http";

export type Callback = (error?: unknown, result?: unknown) => void;

export type Middleware = (request: SessionRequest, response: ServerResponse, next: Callback) => void;

export interface SessionModule {
  (options: Options & { store: object }): Middleware;
  Store: new () => object;
}

export interface Options {
  secret: string | string[];
  name?: string;
  key?: string;
  saveUninitialized?: boolean;
  unset?: "destroy" | "keep";
}

export interface SessionRequest extends IncomingMessage {
  session?: WebSession;
  sessionID: string;
}

/** The data of a session. The application adds its own properties. */
export interface SessionData {
  cookie?: { expires?: Date | string | null };
}

export interface WebSession extends SessionData {
  id: string;
  touch(): this;
}
