/// <reference types="node" preserve="true" />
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

/** The options of the store. They mean the same as in connect-redis. */
export interface StoreOptions {
  /** The prefix of this application's keys. The default is `express/NAME/`, with the name of the cookie. */
  prefix?: string;
  /**
   * The seconds for which a session lives after its last request, if its cookie has no `maxAge`. The default is a
   * day. A function decides for every session, whatever its cookie says.
   */
  // biome-ignore lint/suspicious/noExplicitAny: Only the application knows the type of its sessions.
  ttl?: number | ((session: any) => number);
  /** Whether only a save prolongs a session, instead of every request. */
  disableTouch?: boolean;
}

export interface Options extends StoreOptions {
  store?: object;
  name?: string;
  key?: string;
  resave?: boolean;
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
