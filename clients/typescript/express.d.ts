/**
 * Returns the middleware of express-session with a store in the cluster of `client`:
 * `app.use(sessions(session, client, { secret, resave: false, saveUninitialized: false }))`.
 * A session whose cookie has no `maxAge` lives for a day after its last request.
 * @template {((options: any) => any) & { Store: any }} S
 * @param {S} session The default export of express-session.
 * @param {Client} client
 * @param {Omit<NonNullable<Parameters<S>[0]>, "store">} options The options of express-session.
 * @returns {ReturnType<S>}
 */
export function sessions<S extends ((options: any) => any) & {
    Store: any;
}>(session: S, client: Client, options: Omit<NonNullable<Parameters<S>[0]>, "store">): ReturnType<S>;
import type { Client } from "./index.js";
