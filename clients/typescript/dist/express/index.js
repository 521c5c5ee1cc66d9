// A store for express-session that works with any one replica.
import { beforeHeaders } from "./before-headers.js";
import { Visit } from "./visit.js";
export function sessions(session, client, options) {
    if (typeof session?.Store !== "function" || typeof client?.withSession !== "function") {
        throw new TypeError("`sessions` takes the module express-session, a Client, and the options");
    }
    if (!hasSecret(options) || "store" in options) {
        throw new TypeError("the options of `sessions` need a `secret`, and must have no `store`");
    }
    return (request, response, next) => {
        if (request.session)
            return next();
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
function hasSecret(options) {
    return Boolean(options?.secret);
}
/** Returns the methods that express-session calls. `fail` gets the errors that no callback handles. */
function storeMethods(visit, fail) {
    const run = (work, done) => {
        const result = visit.inTurn(work);
        result.then((value) => done?.(null, value), done).catch(fail);
    };
    return {
        get: (id, done) => run(() => visit.get(id), done),
        set: (id, data, done) => run(() => visit.set(id, data), done),
        touch: (id, data, done) => run(() => visit.touch(id, data), done),
        destroy: (id, done) => run(() => visit.destroy(id), done),
    };
}
