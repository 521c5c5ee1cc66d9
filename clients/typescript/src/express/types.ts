// The parts of express-session that the store uses, so that this package does not depend on it.

import type { IncomingMessage, ServerResponse } from "node:http";

export type Callback = (error?: unknown, result?: unknown) => void;

export type Middleware = (request: SessionRequest, response: ServerResponse, next: Callback) => void;

export interface SessionModule {
  (options: Options): Middleware;
  Store: new () => Store;
}

export interface Store {
  /** Gives a request a new session with the application's options. express-session adds this method. */
  generate(request: SessionRequest): void;
  /** Gives a request a session with these data. */
  createSession(request: SessionRequest, data: SessionData): WebSession;
}

export interface Options {
  store?: object;
  prefix?: string;
  name?: string;
  key?: string;
  rolling?: boolean;
  saveUninitialized?: boolean;
  unset?: "destroy" | "keep";
}

export interface SessionRequest extends IncomingMessage {
  session?: WebSession | null;
  sessionID?: string;
}

/** The data of a session. The application adds its own properties. */
export interface SessionData {
  cookie?: { expires?: Date | string | null };
  [name: string]: unknown;
}

export interface WebSession extends SessionData {
  id: string;
  cookie: {
    expires?: Date | null;
    originalMaxAge?: number | null;
    serialize(name: string, value: string): string;
  };
  touch(): this;
}
