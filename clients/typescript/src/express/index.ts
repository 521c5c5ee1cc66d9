// A store for express-session that works with any one replica.
//
// express-session reads and writes the cookie, and makes `request.session`. But it saves a session only after
// the head of the response, too late for the cookie to carry a token. So visit.ts decides when to save.

import type { ServerResponse } from "node:http";
import { invalid } from "../arguments.js";
import type { Client } from "../client.js";
import { makePrivate } from "./caching.js";
import { holdWhileSaving } from "./hold.js";
import type {
  Middleware,
  Options,
  SessionModule,
  SessionRequest,
  StoreOptions,
  WebSession,
} from "./types.js";
import { Visit } from "./visit.js";

/** With these options, express-session sends the cookie in every response for which it has a value. */
const ALWAYS_SEND = { resave: true, rolling: true, saveUninitialized: true };

const DAY_SECONDS = 86_400;

/** The remedy for each option of express-session and connect-redis that this store cannot obey. */
const REMEDIES = {
  store: "it brings its own. Pass that store's `prefix`, `ttl` and `disableTouch` as options",
  client: "pass chinwag's client as the second argument",
  disableTTL: "set `ttl` instead, to at most 365 days",
  scanCount: "remove it, because this store lists no sessions",
  serializer: "sessions are stored as JSON, so encode or encrypt their values in the application",
};

/**
 * Returns the middleware of express-session with a store in the cluster of `client`:
 * `app.use(sessions(session, client, { secret, resave: false, saveUninitialized: false }))`.
 * @param session The default export of express-session.
 * @param options The options of express-session, and `prefix`, `ttl` and `disableTouch` as in connect-redis.
 * @throws TypeError if an option is wrong.
 */
export function sessions<S extends ((options: never) => unknown) & { Store: unknown }>(
  session: S,
  client: Client,
  options: Omit<NonNullable<Parameters<S>[0]>, "store"> & StoreOptions,
): ReturnType<S>;
export function sessions(session: SessionModule, client: Client, options: Options = {}): Middleware {
  if (typeof session?.Store !== "function" || typeof client?.withSession !== "function") {
    throw new TypeError("`sessions` takes the module express-session, a Client, and the options");
  }
  if (typeof options !== "object" || !options) throw invalid("the options", options, "an object");
  for (const [option, remedy] of Object.entries(REMEDIES)) {
    if (Reflect.get(options, option))
      throw new TypeError(`\`sessions\` has no option \`${option}\`: ${remedy}`);
  }

  const name = options.name || options.key || "connect.sid";
  const { prefix = `express/${name}/`, rolling = false, saveUninitialized = true, unset } = options;
  const { ttl = DAY_SECONDS, resave = true } = options;
  // A renewal takes the place of the save that `resave` asks for.
  const disableTouch = Boolean(options.disableTouch) && !resave;
  if (typeof prefix !== "string") throw invalid("prefix", prefix, "a text");
  if (typeof ttl !== "function" && !(typeof ttl === "number" && ttl > 0)) {
    throw invalid("ttl", ttl, "a positive number of seconds, or a function");
  }
  const settings = { client, name, prefix, ttl, disableTouch, rolling, saveUninitialized, unset };

  // express-session checks the other options.
  session({ ...options, store: new session.Store() });

  return (request, response, next) => {
    if (request.session) return next();

    // Each request has its own store, because express-session tells a store nothing about the request.
    const store = new session.Store();
    const visit = new Visit(settings, request, store, next);
    const sendCookieOf = replaceIdInCookie(request, response, client);
    const { end } = response;

    session({ ...options, ...ALWAYS_SEND, store })(request, response, (error) => {
      // express-session has wrapped this method to save the session.
      response.end = end;

      if (request.session) {
        visit.begin();
        sendCookieOf(visit);
        holdWhileSaving(request, response, visit, next);
      }
      next(error);
    });
  };
}

/**
 * Makes express-session sign a visit's value for the cookie in the place of `request.sessionID`. It does so in
 * its wrapper of `writeHead`, which gets a wrapper of ours on each side, so that nobody else sees that value.
 *
 * Call this function before express-session, and the returned one afterwards.
 */
function replaceIdInCookie(
  request: SessionRequest,
  response: ServerResponse,
  client: Client,
): (visit: Visit) => void {
  let restoreId = () => {};

  const inner = response.writeHead;
  let beforeHead = () => {};
  response.writeHead = (...args: unknown[]) => {
    restoreId();
    if (!response.headersSent) beforeHead();
    return Reflect.apply(inner, response, args);
  };

  return (visit) => {
    const outer = response.writeHead;
    response.writeHead = (...args: unknown[]) => {
      // From here on, this function and express-session read the session, which says nothing about the page.
      const { wasRead } = visit;
      beforeHead = () => {
        visit.removeCookieAfterLogout(response);
        if (wasRead || visit.isPersonal(response)) makePrivate(response);
      };

      const { sessionID, session } = request;
      restoreId = () => Object.assign(request, { sessionID }, session && { session });
      request.sessionID = visit.cookieValue();
      if (session && request.sessionID) {
        const cookie = withMaxAge(session.cookie, client);
        // The lifetime of the suspended session is unknown, so the cookie ends with the browser.
        if (visit.isSuspended) cookie.expires = null;
        request.session = Object.assign(Object.create(session), { cookie });
      }
      try {
        return Reflect.apply(outer, response, args);
      } finally {
        restoreId();
      }
    };
  };
}

/**
 * Returns a view of a cookie whose end does not depend on this machine's clock. express-session sends only
 * `Expires`, so a browser would drop the cookie of a worker that is behind.
 */
function withMaxAge(cookie: WebSession["cookie"], client: Client): WebSession["cookie"] {
  const attributes = () => {
    const data = Reflect.get(cookie, "data", view);
    const leftMs = view.maxAge;
    if (typeof leftMs !== "number") return data;
    return { ...data, expires: new Date(client.clock.now() + leftMs), maxAge: Math.ceil(leftMs / 1000) };
  };

  const view = Object.create(cookie, { data: { get: attributes } });
  return view;
}
