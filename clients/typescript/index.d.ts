/**
 * A value of the store. It has one property, which names its type.
 * @typedef {{ text?: string, bytes?: Uint8Array, counter?: string, too_large?: string, set?: string[], map?: Record<string, string>, list?: [string, string][] }} Value
 */
/**
 * A key of the store. `version` changes with every write. `ttlMs` is the written time to live, not the remaining time.
 * @typedef {{ key: string, values: Value[], version: string, ttlMs: number | null }} Item
 */
/**
 * The acknowledgement of an update. An ordered update has its `position` among all ordered ones.
 * @typedef {{ id: string, position?: bigint, outcome?: any }} Receipt
 */
/**
 * A held lock. Its lease is renewed until `release`.
 * @typedef {object} Lock
 * @property {string} holder The text of the key while this object holds the lock.
 * @property {bigint} fence The fencing number. It is greater than that of every earlier holder.
 * @property {boolean} lost Whether a renewal was declined, or `ttlMs` has passed since the last successful one was sent.
 * @property {AbortSignal} signal Aborts when the lease is lost, with an error that has the code `lock_lost`.
 * @property {() => Promise<void>} release Frees the lock, and rejects with `lock_lost` if its lease was lost. Without a majority, the lease expires later.
 */
/**
 * A replica. `has_session` tells whether it has everything that the session has seen.
 * @typedef {{ replica: number, answers: boolean, has_session: boolean }} Replica
 */
/**
 * A change, or the first answer. `docs/http.md` of chinwag describes it.
 * @typedef {{ kind: string, updates: { id: string, op: any }[], answer: any, more?: boolean, position: string }} Notification
 */
/** A request failed. */
export class ChinwagError extends Error {
    /**
     * @param {number} status The HTTP status, or 0 if the error is not the response of a server.
     * @param {string} code The kind of the error, such as `outcome_unknown`.
     * @param {string} message
     * @param {boolean} mayTakeEffect Can the update of this request be in effect, now or later?
     * @param {number} [line] The line at which an import stopped, counted from 1. Other errors have 0.
     */
    constructor(status: number, code: string, message: string, mayTakeEffect: boolean, line?: number);
    status: number;
    code: string;
    mayTakeEffect: boolean;
    line: number;
}
/** An import stopped at a line. All earlier lines are stored. */
export class ImportError extends ChinwagError {
    /**
     * @param {ChinwagError} cause
     * @param {number} line The number of the line, counted from 1.
     * @param {number} resumeLine The `startLine` that continues the import without adding elements twice.
     */
    constructor(cause: ChinwagError, line: number, resumeLine: number);
    resumeLine: number;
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
     * Sends an update, and returns when it is on disk. A `Uint8Array` in the operation becomes base64.
     *
     * An update replaces only the values that this session has seen. With `replaceAll`, it replaces all values that the
     * reachable replicas have now, which costs one more request.
     * @param {unknown} operation
     * @param {{ replaceAll?: boolean }} [options]
     * @returns {Promise<Receipt>}
     */
    update(operation: unknown, options?: {
        replaceAll?: boolean;
    }): Promise<Receipt>;
    /**
     * Returns the answer to a query. Integers of 64 bits and more are text.
     *
     * A `fresh` answer reflects every ordered update that was acknowledged before, and needs a majority.
     * @param {unknown} query
     * @param {{ fresh?: boolean }} [options]
     * @returns {Promise<any>}
     */
    query(query: unknown, options?: {
        fresh?: boolean;
    }): Promise<any>;
    /**
     * Writes a text or bytes under this key. With `ttlMs`, the value expires after so many milliseconds.
     *
     * `ifVersion` and `ifAbsent` are conditions, as in `batch`. `update` describes `replaceAll`.
     * @param {string} key
     * @param {string | Uint8Array} value
     * @param {{ ttlMs?: number, ifVersion?: string, ifAbsent?: boolean, replaceAll?: boolean }} [options]
     */
    put(key: string, value: string | Uint8Array, options?: {
        ttlMs?: number;
        ifVersion?: string;
        ifAbsent?: boolean;
        replaceAll?: boolean;
    }): Promise<Receipt>;
    /**
     * Deletes the values of this key that the session has seen. The options are those of `put`.
     * @param {string} key
     * @param {{ ifVersion?: string, replaceAll?: boolean }} [options]
     */
    delete(key: string, options?: {
        ifVersion?: string;
        replaceAll?: boolean;
    }): Promise<Receipt>;
    /**
     * Deletes all keys that begin with `prefix`, in one update. `update` describes `replaceAll`.
     * @param {string} prefix
     * @param {{ replaceAll?: boolean }} [options]
     */
    deletePrefix(prefix: string, options?: {
        replaceAll?: boolean;
    }): Promise<Receipt>;
    /**
     * Writes `value` if the key has only the text `expected`, and otherwise returns null.
     *
     * Null as an argument stands for an absent key. The update is ordered, so it needs a majority.
     * @param {string} key
     * @param {string | null} expected
     * @param {string | null} value
     */
    compareAndSet(key: string, expected: string | null, value: string | null): Promise<Receipt | null>;
    /**
     * Applies all of these operations of the store, or none.
     *
     * With conditions such as `{ absent: key }`, the batch is ordered and needs a majority. A false condition rejects
     * with the code `declined`.
     * @param {unknown[]} changes
     * @param {{ conditions?: unknown[], replaceAll?: boolean }} [options]
     */
    batch(changes: unknown[], options?: {
        conditions?: unknown[];
        replaceAll?: boolean;
    }): Promise<Receipt>;
    /**
     * Waits for the lock `key`, and renews its lease until its release. It expires `ttlMs` after a crash, by default
     * 10,000. If another client still holds it after `waitMs`, this rejects with the code `lock_held`.
     * @param {string} key
     * @param {{ ttlMs?: number, waitMs?: number }} [options]
     * @returns {Promise<Lock>}
     */
    lock(key: string, options?: {
        ttlMs?: number;
        waitMs?: number;
    }): Promise<Lock>;
    /**
     * Runs `work` while it holds a lock, and then releases the lock. Rejects with `lock_lost` if the lease was lost.
     * @template T
     * @param {string} key
     * @param {{ ttlMs?: number, waitMs?: number }} options The options of `lock`.
     * @param {(lock: Lock) => T | Promise<T>} work
     * @returns {Promise<T>}
     */
    withLock<T>(key: string, options: {
        ttlMs?: number;
        waitMs?: number;
    }, work: (lock: Lock) => T | Promise<T>): Promise<T>;
    /**
     * Returns the values of this key: none, one, or several after concurrent writes.
     * @param {string} key
     * @param {{ fresh?: boolean }} [options]
     * @returns {Promise<Value[]>}
     */
    get(key: string, options?: {
        fresh?: boolean;
    }): Promise<Value[]>;
    /**
     * Returns these keys with their versions, all from one state of a replica. Absent keys are left out.
     * @param {string[]} keys
     * @param {{ fresh?: boolean }} [options]
     * @returns {Promise<Map<string, Item>>}
     */
    read(keys: string[], options?: {
        fresh?: boolean;
    }): Promise<Map<string, Item>>;
    /**
     * Yields all keys that begin with `prefix`, with their versions. Each page can come from a later state.
     * @param {string} [prefix]
     * @returns {AsyncGenerator<Item>}
     */
    scan(prefix?: string): AsyncGenerator<Item>;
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
     * Yields the keys that begin with `prefix` as lines of JSON. `progress` gets the number of keys so far.
     * @param {string} [prefix]
     * @param {{ progress?: (keys: number) => void }} [options]
     * @returns {AsyncGenerator<string>}
     */
    exportLines(prefix?: string, options?: {
        progress?: (keys: number) => void;
    }): AsyncGenerator<string>;
    /**
     * Replaces the keys in the lines of an export, from `startLine` on, and returns the number of keys.
     *
     * `progress` gets the number of the last stored line. An `ImportError` names a bad line and where to continue.
     * @param {Iterable<string> | AsyncIterable<string>} lines
     * @param {{ startLine?: number, progress?: (line: number) => void }} [options]
     * @returns {Promise<number>}
     */
    importLines(lines: Iterable<string> | AsyncIterable<string>, options?: {
        startLine?: number;
        progress?: (line: number) => void;
    }): Promise<number>;
    /**
     * Yields a notification for the answer now, and one for each later change. `changes` is a prefix, as `prefix` is,
     * but its notifications have only the updates.
     *
     * If the connection ends or the server loses contact with a majority, the client continues at the next server,
     * without gaps.
     * @param {{ query: unknown } | { key: string } | { keys: string[] } | { prefix: string } | { changes: string }} what
     * @param {object} [options]
     * @param {string} [options.since] The `position` of the last notification that another client got.
     * @param {AbortSignal} [options.signal] Ends the watch.
     * @param {(isIsolated: boolean) => void} [options.onIsolated] Gets true for a server without a majority, and false
     * when it has contact again or the client has reached the next one.
     * @returns {AsyncGenerator<Notification>}
     */
    watch(what: {
        query: unknown;
    } | {
        key: string;
    } | {
        keys: string[];
    } | {
        prefix: string;
    } | {
        changes: string;
    }, options?: {
        since?: string | undefined;
        signal?: AbortSignal | undefined;
        onIsolated?: ((isIsolated: boolean) => void) | undefined;
    }): AsyncGenerator<Notification>;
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
    bytes?: Uint8Array;
    counter?: string;
    too_large?: string;
    set?: string[];
    map?: Record<string, string>;
    list?: [string, string][];
};
/**
 * A key of the store. `version` changes with every write. `ttlMs` is the written time to live, not the remaining time.
 */
export type Item = {
    key: string;
    values: Value[];
    version: string;
    ttlMs: number | null;
};
/**
 * The acknowledgement of an update. An ordered update has its `position` among all ordered ones.
 */
export type Receipt = {
    id: string;
    position?: bigint;
    outcome?: any;
};
/**
 * A held lock. Its lease is renewed until `release`.
 */
export type Lock = {
    /**
     * The text of the key while this object holds the lock.
     */
    holder: string;
    /**
     * The fencing number. It is greater than that of every earlier holder.
     */
    fence: bigint;
    /**
     * Whether a renewal was declined, or `ttlMs` has passed since the last successful one was sent.
     */
    lost: boolean;
    /**
     * Aborts when the lease is lost, with an error that has the code `lock_lost`.
     */
    signal: AbortSignal;
    /**
     * Frees the lock, and rejects with `lock_lost` if its lease was lost. Without a majority, the lease expires later.
     */
    release: () => Promise<void>;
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
    more?: boolean;
    position: string;
};
