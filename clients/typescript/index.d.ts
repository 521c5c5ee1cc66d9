/**
 * A value of the store. It has one property, which names its type.
 * @typedef {{ text?: string, counter?: string, too_large?: string, set?: string[], map?: Record<string, string>, list?: [string, string][] }} Value
 */
/**
 * A replica. `has_session` tells whether it has everything that the session has seen.
 * @typedef {{ replica: number, answers: boolean, has_session: boolean }} Replica
 */
/**
 * A change, or the first answer. `docs/http.md` of chinwag describes it.
 * @typedef {{ kind: string, updates: { id: string, op: any }[], answer: any, position: string }} Notification
 */
/** A request failed. */
export class ChinwagError extends Error {
    /**
     * @param {number} status The HTTP status, or 0 if no server answered.
     * @param {string} code The kind of the error, such as `outcome_unknown`.
     * @param {string} message
     * @param {boolean} mayTakeEffect Can the update of this request be in effect, now or later?
     */
    constructor(status: number, code: string, message: string, mayTakeEffect: boolean);
    status: number;
    code: string;
    mayTakeEffect: boolean;
}
/**
 * A session: at every replica, it reads its own writes and never goes back in time.
 *
 * The cluster can have any service: `update` and `query` send its operations as JSON. The other methods are for
 * the store `kv`.
 */
export class Client {
    /**
     * @param {string | string[]} urls Servers of the API. The client uses the first one that answers.
     * @param {object} [options]
     * @param {string} [options.token] The secret of this client, if the server wants one.
     * @param {string} [options.session] Continues another session: the property `session` of that one.
     * @param {number} [options.timeout] After so many milliseconds, a request fails. The default is 30,000.
     */
    constructor(urls: string | string[], { token, session, timeout }?: {
        token?: string | undefined;
        session?: string | undefined;
        timeout?: number | undefined;
    });
    /** Stands for everything that this session has seen. */
    get session(): string;
    /**
     * Sends an update, and returns its identifier when it is on disk.
     * @param {unknown} operation
     * @returns {Promise<string>}
     */
    update(operation: unknown): Promise<string>;
    /**
     * Returns the answer to a query. Integers of 64 bits and more are text.
     * @param {unknown} query
     * @returns {Promise<any>}
     */
    query(query: unknown): Promise<any>;
    /**
     * Writes a text under this key.
     * @param {string} key
     * @param {string} text
     */
    put(key: string, text: string): Promise<string>;
    /**
     * Deletes this key.
     * @param {string} key
     */
    delete(key: string): Promise<string>;
    /**
     * Returns the values of this key: none, one, or several after concurrent writes.
     * @param {string} key
     * @returns {Promise<Value[]>}
     */
    get(key: string): Promise<Value[]>;
    /**
     * Yields all keys that begin with `prefix`, with their values.
     * @param {string} [prefix]
     * @returns {AsyncGenerator<[string, Value[]]>}
     */
    entries(prefix?: string): AsyncGenerator<[string, Value[]]>;
    /**
     * Yields the set, map or list of this key in pages, also if `get` returns `too_large`.
     * @param {string} key
     * @returns {AsyncGenerator<Value>}
     */
    elements(key: string): AsyncGenerator<Value>;
    /**
     * Yields a notification for the answer now, and one for each later change. If the connection ends, the client
     * continues at the next server, without gaps.
     * @param {{ query: unknown } | { key: string } | { prefix: string }} what
     * @param {string} [since] The `position` of the last notification that another client got.
     * @returns {AsyncGenerator<Notification>}
     */
    watch(what: {
        query: unknown;
    } | {
        key: string;
    } | {
        prefix: string;
    }, since?: string): AsyncGenerator<Notification>;
    /**
     * Tells which replicas have everything that this session has seen.
     * @returns {Promise<Replica[]>}
     */
    replicas(): Promise<Replica[]>;
    #private;
}
/**
 * A value of the store. It has one property, which names its type.
 */
export type Value = {
    text?: string;
    counter?: string;
    too_large?: string;
    set?: string[];
    map?: Record<string, string>;
    list?: [string, string][];
};
/**
 * A replica. `has_session` tells whether it has everything that the session has seen.
 */
export type Replica = {
    replica: number;
    answers: boolean;
    has_session: boolean;
};
/**
 * A change, or the first answer. `docs/http.md` of chinwag describes it.
 */
export type Notification = {
    kind: string;
    updates: {
        id: string;
        op: any;
    }[];
    answer: any;
    position: string;
};
