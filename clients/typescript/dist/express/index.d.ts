import type { Client } from "../client.js";
import type { StoreOptions } from "./types.js";
/**
 * Returns the middleware of express-session with a store in the cluster of `client`:
 * `app.use(sessions(session, client, { secret, resave: false, saveUninitialized: false }))`.
 * @param session The default export of express-session.
 * @param options The options of express-session, and `prefix`, `ttl` and `disableTouch` as in connect-redis.
 * @throws TypeError if an option is wrong.
 */
export declare function sessions<S extends ((options: never) => unknown) & {
    Store: unknown;
}>(session: S, client: Client, options: Omit<NonNullable<Parameters<S>[0]>, "store"> & StoreOptions): ReturnType<S>;
