/**
 * A value of the store. It has one property, which names its type.
 * @typedef {object} Value
 * @property {string} [text]
 * @property {Uint8Array} [bytes]
 * @property {string} [counter] The sum, as text because it can exceed 2^53.
 * @property {string[]} [set]
 * @property {Record<string, string>} [map]
 * @property {[place: string, value: string][]} [list]
 * @property {string} [too_large] The bytes of a collection, or of earlier values, that exceed one answer.
 */
/**
 * A key of the store. `ttlMs` is the written time to live, not the remaining time.
 * @typedef {{ key: string, values: Value[], version: string, ttlMs: number | null }} Item
 */
/**
 * A key with the context of its read. An absent key has no values and no version.
 * @typedef {Omit<Item, "version"> & { version: string | null, context: string }} Entry
 */
/**
 * The acknowledgement of an update. An ordered update has its `position` among all ordered ones.
 * @typedef {{ id: string, position?: number, outcome?: unknown }} Receipt
 */
/**
 * A change in a batch.
 * @typedef {{ put: { key: string, value: string } }
 *   | { write: { key: string, value: { text: string } | { bytes: Uint8Array }, ttl_ms?: number } }
 *   | { delete: string }
 *   | { delete_prefix: string }
 *   | { add: { key: string, amount: number | bigint, ttl_ms?: number } }
 *   | { insert: { key: string, element: string, ttl_ms?: number } }
 *   | { remove: { key: string, element: string } }
 *   | { set_field: { key: string, field: string, value: string, ttl_ms?: number } }
 *   | { delete_field: { key: string, field: string } }
 *   | { push: { key: string, value: string, ttl_ms?: number } }
 *   | { push_between: { key: string, value: string, after: string | null, before: string | null,
 *       ttl_ms?: number } }
 *   | { pull: { key: string, place: string } }} Change
 */
/**
 * A condition of a batch.
 * @typedef {{ absent: string }
 *   | { present: string }
 *   | { equals: { key: string, value: string } }
 *   | { version: { key: string, any_of: string[] } }
 *   | { not_version: { key: string, any_of: string[] } }
 *   | { holder: { key: string, holder: string } }} Condition
 */
/**
 * A write replaces all values that the answering replica has. With the `context` of a read, it replaces only
 * the values that this read has seen.
 * @typedef {{ context?: string }} WriteOptions
 */
/**
 * A `fresh` read reflects all updates of the reachable replicas, and every ordered update that was
 * acknowledged before. It needs a majority.
 * @typedef {{ fresh?: boolean }} ReadOptions
 */
/**
 * A value expires after `ttlMs`. A write with `ifVersion` or `ifAbsent` is ordered, and needs a majority.
 * @typedef {{ ttlMs?: number, ifVersion?: string, ifAbsent?: boolean }} PutOptions
 */
/**
 * A lock expires `ttlMs` after a crash, by default 10,000. `waitMs` and `signal` end the wait for it.
 * @typedef {{ ttlMs?: number, waitMs?: number, signal?: AbortSignal }} LockOptions
 */
/**
 * A held lock. Its lease is renewed until `release`. The guarded writes `put`, `delete` and `batch` take
 * effect only while this object holds the lock, and otherwise reject with `LockLostError`.
 * @typedef {object} Lock
 * @property {string} holder The first value of the lock's key while this object holds the lock.
 * @property {number} fence The fencing number. It is greater than that of every earlier holder.
 * @property {boolean} lost Whether this object holds the lock no more, after a loss or a release.
 * @property {AbortSignal} signal Aborts when this object holds the lock no more.
 * @property {() => void} check Throws `LockLostError` unless this object holds the lock.
 * @property {(key: string, value: string | Uint8Array, options?: PutOptions) => Promise<Receipt>} put
 * @property {(key: string, options?: { ifVersion?: string }) => Promise<Receipt>} delete
 * @property {(changes: Change[], options?: { conditions?: Condition[] }) => Promise<Receipt>} batch
 * @property {() => Promise<void>} release Rejects with `LockLostError` or `ReleaseUnconfirmedError`, unless
 * the next holder is sure to see the session's writes.
 */
/**
 * After `disconnected`, the data can be out of date, because the server is gone or has no contact with a
 * majority. The client connects again by itself.
 * @typedef {{ kind: "disconnected", reason: string } | { kind: "connected" }} Contact
 */
/**
 * An event of `watch`. `complete` follows the events of the first load of all keys, and of each later one.
 * @typedef {({ kind: "changed" } & Item) | { kind: "absent", key: string } | { kind: "complete" } | Contact}
 *   WatchEvent
 */
/**
 * The answer to a query, with the updates that have changed it.
 * @typedef {{ kind: "started" | "changed" | "too_old" | "progress", updates: { id: string, op: unknown }[],
 *   answer: unknown, position: string }} Notification
 */
/**
 * A stream of events. It runs while it is read, until `close` or the end of a loop over it.
 * @template T
 * @typedef {AsyncGenerator<T, void> & { close(): void }} Events
 */
/** A request failed. An invalid argument is a `TypeError` instead, and nothing is sent. */
export class ChinwagError extends Error {
    /**
     * @param {string} code The kind of the error, such as `forbidden`.
     * @param {string} message
     * @param {{ status?: number, mayTakeEffect?: boolean }} [details]
     */
    constructor(code: string, message: string, { status, mayTakeEffect }?: {
        status?: number;
        mayTakeEffect?: boolean;
    });
    code: string;
    /** The HTTP status, or 0 if the error is not the response of a server. */
    status: number;
    /** Whether the update of this request can be in effect, now or later. */
    mayTakeEffect: boolean;
}
/** A condition was false, so the update has no effect. */
export class DeclinedError extends ChinwagError {
}
/** No server could complete the request, and the request has no effect. */
export class UnavailableError extends ChinwagError {
}
/** The update may or may not take effect. */
export class OutcomeUnknownError extends ChinwagError {
}
/**
 * The session depends on updates that are lost, or that no reachable replica can get. The next request begins
 * a new session, which can read older data. A named session never begins again.
 */
export class SessionLostError extends ChinwagError {
    /**
     * Includes the `OutcomeUnknownError` of an update during which the session has ended.
     * @param {unknown} error
     */
    static [Symbol.hasInstance](error: unknown): boolean;
}
/** Another client still held the lock at the end of the wait. */
export class LockHeldError extends ChinwagError {
}
/** The object holds its lock no more, so another client can hold it. */
export class LockLostError extends ChinwagError {
}
/** No majority confirmed the release of a lock, so the next holder can miss writes without a guard. */
export class ReleaseUnconfirmedError extends ChinwagError {
}
/**
 * A session: at every replica, it reads its own writes and never goes back in time.
 *
 * Requests run concurrently, except that writes of the same key take effect in the order of their calls.
 * `update`, `query` and `subscribe` work with any service. The other methods are for the store `kv`.
 */
export class Client {
    /**
     * @param {string | string[]} urls Servers of the API, the preferred one first.
     * @param {object} [options]
     * @param {string} [options.token] The secret of this client, if the server wants one.
     * @param {string} [options.session] Continues another session, as `withSession` does.
     * @param {number} [options.timeoutMs] The time after which a request fails. The default is 30,000.
     * @param {number} [options.serviceVersion] The `Service::VERSION` for which this program was written.
     * Every service but the store needs it.
     */
    constructor(urls: string | string[], options?: {
        token?: string | undefined;
        session?: string | undefined;
        timeoutMs?: number | undefined;
        serviceVersion?: number | undefined;
    });
    /** Stands for everything that this session has seen. */
    get session(): string;
    /**
     * Returns a client that continues another session, and never gives it up. It is cheap, because it shares
     * the connections of this client, and its knowledge of which server works.
     * @param {string} token The property `session` of a client, or "" for a session that has seen nothing.
     * @param {{ timeoutMs?: number, failFast?: boolean }} [options] With `failFast`, a read or write fails as
     *   soon as no reachable server can get the updates of the session, with the code `dependency_unreachable`.
     */
    withSession(token: string, options?: {
        timeoutMs?: number;
        failFast?: boolean;
    }): Client;
    /**
     * Sends an update in its JSON form, and returns when it is on disk.
     * @param {object | string} operation
     * @param {Record<string, never>} [options]
     * @returns {Promise<Receipt>}
     */
    update(operation: object | string, options?: Record<string, never>): Promise<Receipt>;
    /**
     * Returns the answer to a query in its JSON form. Integers of 64 bits and more are text.
     * @param {object | string} query
     * @param {ReadOptions} [options]
     * @returns {Promise<unknown>}
     */
    query(query: object | string, options?: ReadOptions): Promise<unknown>;
    /**
     * Returns the value of a key, if it has one. Of concurrent values, all replicas choose the same one.
     * @param {string} key
     * @param {ReadOptions} [options]
     * @returns {Promise<Value | undefined>}
     */
    get(key: string, options?: ReadOptions): Promise<Value | undefined>;
    /**
     * Returns all values of a key with its version and the context of this read, also if the key is absent.
     * @param {string} key
     * @param {ReadOptions} [options]
     * @returns {Promise<Entry>}
     */
    lookup(key: string, options?: ReadOptions): Promise<Entry>;
    /**
     * Returns several keys from one state of a replica. Absent keys are left out.
     * @param {string[]} keys
     * @param {ReadOptions} [options]
     * @returns {Promise<Map<string, Item>>}
     */
    read(keys: string[], options?: ReadOptions): Promise<Map<string, Item>>;
    /**
     * Yields the keys that begin with `prefix`, which can be empty. Each page can come from a later state.
     * @param {string} prefix
     * @param {ReadOptions} [options]
     * @returns {AsyncGenerator<Item, void>}
     */
    scan(prefix: string, options?: ReadOptions): AsyncGenerator<Item, void>;
    /**
     * Yields the key and the values of each item of `scan`.
     * @param {string} prefix
     * @param {ReadOptions} [options]
     * @returns {AsyncGenerator<[string, Value[]], void>}
     */
    entries(prefix: string, options?: ReadOptions): AsyncGenerator<[string, Value[]], void>;
    /**
     * Yields the set, map or list of a key in pages. Each page can come from a later state.
     * @param {string} key
     * @param {ReadOptions} [options]
     * @returns {AsyncGenerator<Value, void>}
     */
    elements(key: string, options?: ReadOptions): AsyncGenerator<Value, void>;
    /**
     * Writes a text or bytes.
     * @param {string} key
     * @param {string | Uint8Array} value
     * @param {PutOptions & WriteOptions} [options]
     */
    put(key: string, value: string | Uint8Array, options?: PutOptions & WriteOptions): Promise<Receipt>;
    /**
     * Deletes a key.
     * @param {string} key
     * @param {{ ifVersion?: string } & WriteOptions} [options]
     */
    delete(key: string, options?: {
        ifVersion?: string;
    } & WriteOptions): Promise<Receipt>;
    /**
     * Deletes the keys that begin with `prefix`, which must not be empty.
     * @param {string} prefix
     * @param {WriteOptions} [options]
     */
    deletePrefix(prefix: string, options?: WriteOptions): Promise<Receipt>;
    /**
     * Deletes all keys of the store.
     * @param {never[]} none
     */
    deleteAll(...none: never[]): Promise<Receipt>;
    /**
     * Applies all of these changes, or none. With conditions, the batch is ordered and needs a majority.
     * @param {Change[]} changes
     * @param {{ conditions?: Condition[] } & WriteOptions} [options]
     */
    batch(changes: Change[], options?: {
        conditions?: Condition[];
    } & WriteOptions): Promise<Receipt>;
    /**
     * Writes `value` if the key has only the text `expected`, and otherwise returns null. Null as an argument
     * stands for an absent key. The update is ordered, so it needs a majority.
     * @param {string} key
     * @param {string | null} expected
     * @param {string | null} value
     * @param {Record<string, never>} [options]
     */
    compareAndSet(key: string, expected: string | null, value: string | null, options?: Record<string, never>): Promise<Receipt | null>;
    /**
     * Returns the value of a key, if it has one. If it has several, `merge` makes one of them, and this value
     * replaces only the merged ones. It keeps the time to live of the last one. One replica is enough.
     * @param {string} key
     * @param {(values: Value[]) => string | Uint8Array | Promise<string | Uint8Array>} merge
     * @returns {Promise<Value | undefined>}
     */
    resolve(key: string, merge: (values: Value[]) => string | Uint8Array | Promise<string | Uint8Array>): Promise<Value | undefined>;
    /**
     * Writes `change(values)` if the key is unchanged since the read, and otherwise begins again until the
     * timeout. Returns the written value. This needs a majority.
     * @template {string | Uint8Array} T
     * @param {string} key
     * @param {(values: Value[]) => T | Promise<T>} change
     * @param {{ ttlMs?: number }} [options]
     * @returns {Promise<T>}
     */
    modify<T extends string | Uint8Array>(key: string, change: (values: Value[]) => T | Promise<T>, options?: {
        ttlMs?: number;
    }): Promise<T>;
    /**
     * Adds an integer to a counter.
     * @param {string} key
     * @param {number | bigint} amount
     * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
     */
    add(key: string, amount: number | bigint, options?: {
        ttlMs?: number;
    } & WriteOptions): Promise<Receipt>;
    /**
     * Returns the sum of a counter, or 0 for an absent key.
     * @param {string} key
     * @param {ReadOptions} [options]
     */
    getCounter(key: string, options?: ReadOptions): Promise<number>;
    /**
     * Adds an element to a set.
     * @param {string} key
     * @param {string} element
     * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
     */
    insert(key: string, element: string, options?: {
        ttlMs?: number;
    } & WriteOptions): Promise<Receipt>;
    /**
     * Removes an element from a set.
     * @param {string} key
     * @param {string} element
     * @param {WriteOptions} [options]
     */
    remove(key: string, element: string, options?: WriteOptions): Promise<Receipt>;
    /**
     * Returns the elements of a set, in ascending order.
     * @param {string} key
     * @param {ReadOptions} [options]
     */
    getSet(key: string, options?: ReadOptions): Promise<Set<string>>;
    /**
     * Writes a field of a map. Of concurrent writes of one field, only one remains.
     * @param {string} key
     * @param {string} field
     * @param {string} value
     * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
     */
    setField(key: string, field: string, value: string, options?: {
        ttlMs?: number;
    } & WriteOptions): Promise<Receipt>;
    /**
     * Deletes a field of a map.
     * @param {string} key
     * @param {string} field
     * @param {WriteOptions} [options]
     */
    deleteField(key: string, field: string, options?: WriteOptions): Promise<Receipt>;
    /**
     * Returns the fields of a map.
     * @param {string} key
     * @param {ReadOptions} [options]
     */
    getMap(key: string, options?: ReadOptions): Promise<Map<string, string>>;
    /**
     * Adds a text at the end of a list.
     * @param {string} key
     * @param {string} value
     * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
     */
    push(key: string, value: string, options?: {
        ttlMs?: number;
    } & WriteOptions): Promise<Receipt>;
    /**
     * Removes the element at a place of a list.
     * @param {string} key
     * @param {string} place As `getList` returns it.
     * @param {WriteOptions} [options]
     */
    pull(key: string, place: string, options?: WriteOptions): Promise<Receipt>;
    /**
     * Returns the elements of a list, each with its place.
     * @param {string} key
     * @param {ReadOptions} [options]
     */
    getList(key: string, options?: ReadOptions): Promise<[place: string, value: string][]>;
    /**
     * Waits in the queue of a lock, and returns when this client holds it. A lock is not reentrant.
     * @param {string} key
     * @param {LockOptions} [options]
     * @returns {Promise<Lock>}
     */
    lock(key: string, options?: LockOptions): Promise<Lock>;
    /**
     * Runs `work` while it holds a lock, and then releases the lock. Rejects if `work` or `release` does.
     * @template T
     * @param {string} key
     * @param {LockOptions} options
     * @param {(lock: Lock) => T | Promise<T>} work
     * @returns {Promise<T>}
     */
    withLock<T>(key: string, options: LockOptions, work: (lock: Lock) => T | Promise<T>): Promise<T>;
    /**
     * Keeps a copy of some keys in `items` while a loop reads the events, and yields each difference. The copy
     * takes in all keys of a batch or a load before the first of their events.
     * @param {{ prefix: string } | { key: string } | { keys: string[] }} what
     * @param {{ signal?: AbortSignal }} [options]
     * @returns {Events<WatchEvent> & { items: ReadonlyMap<string, Item> }}
     */
    watch(what: {
        prefix: string;
    } | {
        key: string;
    } | {
        keys: string[];
    }, options?: {
        signal?: AbortSignal;
    }): Events<WatchEvent> & {
        items: ReadonlyMap<string, Item>;
    };
    /**
     * Yields the answer to a query now, and after each change. `since` continues after an earlier `position`.
     * @param {object | string} query
     * @param {{ since?: string, signal?: AbortSignal }} [options]
     * @returns {Events<Notification | Contact>}
     */
    subscribe(query: object | string, options?: {
        since?: string;
        signal?: AbortSignal;
    }): Events<Notification | Contact>;
    /**
     * Tells which replicas have everything that this session has seen.
     * @returns {Promise<{ replica: number, answers: boolean, has_session: boolean }[]>}
     */
    replicas(): Promise<{
        replica: number;
        answers: boolean;
        has_session: boolean;
    }[]>;
    #private;
}
/**
 * A value of the store. It has one property, which names its type.
 */
export type Value = {
    text?: string | undefined;
    bytes?: Uint8Array<ArrayBufferLike> | undefined;
    /**
     * The sum, as text because it can exceed 2^53.
     */
    counter?: string | undefined;
    set?: string[] | undefined;
    map?: Record<string, string> | undefined;
    list?: [place: string, value: string][] | undefined;
    /**
     * The bytes of a collection, or of earlier values, that exceed one answer.
     */
    too_large?: string | undefined;
};
/**
 * A key of the store. `ttlMs` is the written time to live, not the remaining time.
 */
export type Item = {
    key: string;
    values: Value[];
    version: string;
    ttlMs: number | null;
};
/**
 * A key with the context of its read. An absent key has no values and no version.
 */
export type Entry = Omit<Item, "version"> & {
    version: string | null;
    context: string;
};
/**
 * The acknowledgement of an update. An ordered update has its `position` among all ordered ones.
 */
export type Receipt = {
    id: string;
    position?: number;
    outcome?: unknown;
};
/**
 * A change in a batch.
 */
export type Change = {
    put: {
        key: string;
        value: string;
    };
} | {
    write: {
        key: string;
        value: {
            text: string;
        } | {
            bytes: Uint8Array;
        };
        ttl_ms?: number;
    };
} | {
    delete: string;
} | {
    delete_prefix: string;
} | {
    add: {
        key: string;
        amount: number | bigint;
        ttl_ms?: number;
    };
} | {
    insert: {
        key: string;
        element: string;
        ttl_ms?: number;
    };
} | {
    remove: {
        key: string;
        element: string;
    };
} | {
    set_field: {
        key: string;
        field: string;
        value: string;
        ttl_ms?: number;
    };
} | {
    delete_field: {
        key: string;
        field: string;
    };
} | {
    push: {
        key: string;
        value: string;
        ttl_ms?: number;
    };
} | {
    push_between: {
        key: string;
        value: string;
        after: string | null;
        before: string | null;
        ttl_ms?: number;
    };
} | {
    pull: {
        key: string;
        place: string;
    };
};
/**
 * A condition of a batch.
 */
export type Condition = {
    absent: string;
} | {
    present: string;
} | {
    equals: {
        key: string;
        value: string;
    };
} | {
    version: {
        key: string;
        any_of: string[];
    };
} | {
    not_version: {
        key: string;
        any_of: string[];
    };
} | {
    holder: {
        key: string;
        holder: string;
    };
};
/**
 * A write replaces all values that the answering replica has. With the `context` of a read, it replaces only
 * the values that this read has seen.
 */
export type WriteOptions = {
    context?: string;
};
/**
 * A `fresh` read reflects all updates of the reachable replicas, and every ordered update that was
 * acknowledged before. It needs a majority.
 */
export type ReadOptions = {
    fresh?: boolean;
};
/**
 * A value expires after `ttlMs`. A write with `ifVersion` or `ifAbsent` is ordered, and needs a majority.
 */
export type PutOptions = {
    ttlMs?: number;
    ifVersion?: string;
    ifAbsent?: boolean;
};
/**
 * A lock expires `ttlMs` after a crash, by default 10,000. `waitMs` and `signal` end the wait for it.
 */
export type LockOptions = {
    ttlMs?: number;
    waitMs?: number;
    signal?: AbortSignal;
};
/**
 * A held lock. Its lease is renewed until `release`. The guarded writes `put`, `delete` and `batch` take
 * effect only while this object holds the lock, and otherwise reject with `LockLostError`.
 */
export type Lock = {
    /**
     * The first value of the lock's key while this object holds the lock.
     */
    holder: string;
    /**
     * The fencing number. It is greater than that of every earlier holder.
     */
    fence: number;
    /**
     * Whether this object holds the lock no more, after a loss or a release.
     */
    lost: boolean;
    /**
     * Aborts when this object holds the lock no more.
     */
    signal: AbortSignal;
    /**
     * Throws `LockLostError` unless this object holds the lock.
     */
    check: () => void;
    put: (key: string, value: string | Uint8Array, options?: PutOptions) => Promise<Receipt>;
    delete: (key: string, options?: {
        ifVersion?: string;
    }) => Promise<Receipt>;
    batch: (changes: Change[], options?: {
        conditions?: Condition[];
    }) => Promise<Receipt>;
    /**
     * Rejects with `LockLostError` or `ReleaseUnconfirmedError`, unless
     * the next holder is sure to see the session's writes.
     */
    release: () => Promise<void>;
};
/**
 * After `disconnected`, the data can be out of date, because the server is gone or has no contact with a
 * majority. The client connects again by itself.
 */
export type Contact = {
    kind: "disconnected";
    reason: string;
} | {
    kind: "connected";
};
/**
 * An event of `watch`. `complete` follows the events of the first load of all keys, and of each later one.
 */
export type WatchEvent = ({
    kind: "changed";
} & Item) | {
    kind: "absent";
    key: string;
} | {
    kind: "complete";
} | Contact;
/**
 * The answer to a query, with the updates that have changed it.
 */
export type Notification = {
    kind: "started" | "changed" | "too_old" | "progress";
    updates: {
        id: string;
        op: unknown;
    }[];
    answer: unknown;
    position: string;
};
/**
 * A stream of events. It runs while it is read, until `close` or the end of a loop over it.
 */
export type Events<T> = AsyncGenerator<T, void> & {
    close(): void;
};
/**
 * One try of a request at one server. `mayTakeEffect` stays true after a try with an unknown outcome.
 */
export type Attempt = {
    url: string;
    signal?: AbortSignal;
    mayTakeEffect: boolean;
    wasRefused?: boolean;
    retryAt?: number;
    onAlive?: () => void;
};
/**
 * A caller that would not pass on `SessionLostError` clears `mayEnd`, so that the next request reports it.
 */
export type Patience = {
    timeoutMs?: number;
    began?: number;
    signal?: AbortSignal;
    url?: string;
    mayEnd?: boolean;
};
export type Rule = [expected: string, test: (value: any) => boolean];
