// A store for express-session that works with any one replica.

import type { Client } from "../client.js";
import { beforeHeaders } from "./before-headers.js";
import type { Callback, Middleware, Options, SessionData, SessionModule } from "./types.js";
import { Visit } from "./visit.js";

/**
 * Returns the middleware of express-session with a store in the cluster of `client`:
 * `app.use(sessions(session, client, { secret, resave: false, saveUninitialized: false }))`.
 * A session whose cookie has no `maxAge` lives for a day after its last request.
 * @param session The default export of express-session.
 * @param options The options of express-session.
 */
export function sessions<S extends ((options: never) => unknown) & { Store: unknown }>(
  session: S,
  client: Client,
  options: Omit<NonNullable<Parameters<S>[0]>, "store">,
): ReturnType<S>;
export function sessions(session: SessionModule, client: Client, options: object): Middleware {
  if (typeof session?.Store !== "function" || typeof client?.withSession !== "function") {
    throw new TypeError("`sessions` takes the module express-session, a Client, and the options");
  }
  if (!hasSecret(options) || "store" in options) {
    throw new TypeError("the options of `sessions` need a `secret`, and must have no `store`");
  }

  return (request, response, next) => {
    if (request.session) return next();

    // Each request has its own store, because express-session tells a store nothing about the request.
    const visit = new Visit(client, options, request, response);
    const store = Object.assign(new session.Store(), storeMethods(visit, next));

    session({ ...options, store })(request, response, (error) => {
      if (!error) {
        visit.begin();
        beforeHeaders(response, () => visit.inTurn(() => visit.commit()), next);
      }
      next(error);
    });
  };
}

function hasSecret(options: Partial<Options> | undefined): options is Options {
  return Boolean(options?.secret);
}

/** Returns the methods that express-session calls. `fail` gets the errors that no callback handles. */
function storeMethods(visit: Visit, fail: Callback) {
  const run = (work: () => Promise<unknown>, done?: Callback) => {
    const result = visit.inTurn(work);
    result.then((value) => done?.(null, value), done).catch(fail);
  };

  return {
    get: (id: string, done?: Callback) => run(() => visit.get(id), done),
    set: (id: string, data: SessionData, done?: Callback) => run(() => visit.set(id, data), done),
    touch: (id: string, data: SessionData, done?: Callback) => run(() => visit.touch(id, data), done),
    destroy: (id: string, done?: Callback) => run(() => visit.destroy(id), done),
  };
}
