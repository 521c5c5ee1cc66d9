import type { Client } from "../client.js";
/**
 * Returns the middleware of express-session with a store in the cluster of `client`:
 * `app.use(sessions(session, client, { secret, resave: false, saveUninitialized: false }))`.
 * A session whose cookie has no `maxAge` lives for a day after its last request.
 * @param session The default export of express-session.
 * @param options The options of express-session, and the `prefix` of this application's keys. Its default is
 * `express/NAME/`, with the name of the cookie.
 * @throws TypeError if an option is wrong.
 */
export declare function sessions<S extends ((options: never) => unknown) & {
    Store: unknown;
}>(session: S, client: Client, options: Omit<NonNullable<Parameters<S>[0]>, "store"> & {
    prefix?: string;
}): ReturnType<S>;
