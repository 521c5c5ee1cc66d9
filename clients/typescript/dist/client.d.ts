import type { Change, ClientOptions, Condition, Contact, ElementsEvent, Entry, Events, ExpiryOptions, Item, Lock, LockOptions, Notification, PageOptions, Pages, Part, PutOptions, ReadOptions, Receipt, ReplicaState, SessionOptions, Value, Watch, WatchSelection, WriteOptions } from "./types.js";
/**
 * A session: at every replica, it reads its own writes and never goes back in time.
 *
 * Requests run concurrently, except that writes of the same key take effect in the order of their calls.
 * `update`, `query` and `subscribe` work with any service. The other methods are for the store `kv`.
 */
export declare class Client {
    #private;
    /** @param urls Servers of the API, the preferred one first. */
    constructor(urls: string | string[], options?: ClientOptions);
    /**
     * The session token, which covers everything that this session has seen.
     *
     * Pass it to another client to continue the session there.
     */
    get session(): string;
    /**
     * Returns a client that continues another session, and never gives it up. It is cheap, because it shares
     * the connections of this client, and its knowledge of which server works.
     * @param token The property `session` of a client, or "" for a session that has seen nothing.
     */
    withSession(token: string, options?: SessionOptions): Client;
    /** Sends an update in its JSON form, and returns when it is on disk. */
    update(operation: object | string, options?: Record<string, never>): Promise<Receipt>;
    /**
     * Returns the answer to a query in its JSON form. Integers of 64 bits and more are text.
     *
     * A page of the store's keys also has `next`: the `after` of the next page, or null on the last one.
     */
    query(query: object | string, options?: ReadOptions): Promise<unknown>;
    /** Returns the value of a key, if it has one. Of concurrent values, all replicas choose the same one. */
    get(key: string, options?: ReadOptions): Promise<Value | undefined>;
    /** Returns all values of a key with its version and the context of this read, even if the key is absent. */
    lookup(key: string, options?: ReadOptions): Promise<Entry>;
    /**
     * Returns several keys from one state of a replica. Absent keys are left out.
     *
     * If they exceed one answer, `too_large` replaces large collections and concurrent values. If that is not
     * enough, this fails with `answer_too_large`.
     */
    read(keys: string[], options?: ReadOptions): Promise<Map<string, Item>>;
    /** Returns whether the set of a key has this element. */
    contains(key: string, element: string, options?: ReadOptions): Promise<boolean>;
    /** Returns one field of the map of a key, if it has that field. */
    getField(key: string, field: string, options?: ReadOptions): Promise<string | undefined>;
    /** Returns the number of elements of the set, map or list of a key. */
    length(key: string, options?: ReadOptions): Promise<number>;
    /**
     * Removes all but the last `keep` elements of a set, map or list, and returns how many it has removed.
     *
     * Concurrent calls need no quorum, and leave fewer than `keep` only if later elements are deleted or expire
     * meanwhile. Concurrent writes, or the end of a partition, can leave more until the next call. After an
     * error, some elements may be gone.
     */
    trim(key: string, keep: number): Promise<number>;
    /** Yields the keys that begin with `prefix`, which can be empty, without reading their values. */
    keys(prefix: string, options?: PageOptions): Pages<string>;
    /** Yields the keys that begin with `prefix`, which can be empty, with their values and versions. */
    scan(prefix: string, options?: PageOptions): Pages<Item>;
    /** Yields the key and the values of each item of `scan`. */
    entries(prefix: string, options?: PageOptions): Pages<[string, Value[]]>;
    /**
     * Yields the set, map or list of a key in pieces. With `backward`, the last element comes first, and each
     * field of a map is a piece of its own.
     */
    elements(key: string, options?: PageOptions): Pages<Value>;
    /** Yields all data under `prefix` with their deadlines, as an export needs them. Locks are left out. */
    parts(prefix: string, options?: ReadOptions): Pages<Part>;
    /** Writes a text or bytes. Concurrent calls without a condition or a context can share one update. */
    put(key: string, value: string | Uint8Array, options?: PutOptions & WriteOptions): Promise<Receipt>;
    /** Deletes a key. Concurrent calls without a condition or a context can share one update. */
    delete(key: string, options?: {
        ifVersion?: string;
    } & WriteOptions): Promise<Receipt>;
    /** Deletes the keys that begin with `prefix`, which must not be empty. */
    deletePrefix(prefix: string, options?: WriteOptions): Promise<Receipt>;
    /** Deletes all keys of the store. */
    deleteAll(...none: never[]): Promise<Receipt>;
    /** Applies all of these changes, or none. With conditions, the batch is ordered and needs a quorum. */
    batch(changes: Change[], options?: {
        conditions?: Condition[];
    } & WriteOptions): Promise<Receipt>;
    /**
     * Writes `value` if the key has only the text `expected`, and otherwise returns null. Null as an argument
     * stands for an absent key. The update is ordered, so it needs a quorum.
     */
    compareAndSet(key: string, expected: string | null, value: string | null, options?: Record<string, never>): Promise<Receipt | null>;
    /**
     * Returns the value of a key, if it has one. Concurrent values are first replaced by `merge(values)`, with
     * the time to live of the last one. Values that arrive in the meantime are kept. This needs no quorum.
     */
    resolve(key: string, merge: (values: Value[]) => string | Uint8Array | Promise<string | Uint8Array>): Promise<Value | undefined>;
    /**
     * Writes and returns `change(values)`. If the key has changed since it was read, this retries until the
     * timeout. Without `ttlMs`, the key keeps its time to live, which restarts. This needs a quorum.
     */
    modify<T extends string | Uint8Array>(key: string, change: (values: Value[]) => T | Promise<T>, options?: ExpiryOptions): Promise<T>;
    /** Adds an integer to a counter. */
    add(key: string, amount: number | bigint, options?: ExpiryOptions & WriteOptions): Promise<Receipt>;
    /** Returns the sum of a counter, or 0 for an absent key. */
    getCounter(key: string, options?: ReadOptions): Promise<number>;
    /** Adds an element to a set. */
    insert(key: string, element: string, options?: ExpiryOptions & WriteOptions): Promise<Receipt>;
    /** Removes an element from a set. */
    remove(key: string, element: string, options?: WriteOptions): Promise<Receipt>;
    /** Returns the elements of a set, in ascending order. */
    getSet(key: string, options?: ReadOptions): Promise<Set<string>>;
    /** Writes a field of a map. Of concurrent writes of one field, only one remains. */
    setField(key: string, field: string, value: string, options?: ExpiryOptions & WriteOptions): Promise<Receipt>;
    /** Deletes a field of a map. */
    deleteField(key: string, field: string, options?: WriteOptions): Promise<Receipt>;
    /** Returns the fields of a map. */
    getMap(key: string, options?: ReadOptions): Promise<Map<string, string>>;
    /** Adds a text at the end of a list. */
    push(key: string, value: string, options?: ExpiryOptions & WriteOptions): Promise<Receipt>;
    /** Removes the element at a place of a list, as `getList` returns it. */
    pull(key: string, place: string, options?: WriteOptions): Promise<Receipt>;
    /** Returns the elements of a list, each with its place. */
    getList(key: string, options?: ReadOptions): Promise<[place: string, value: string][]>;
    /** Waits in the queue of a lock, and returns when this client holds it. A lock is not reentrant. */
    lock(key: string, options?: LockOptions): Promise<Lock>;
    /** Runs `work` while it holds a lock, and then releases the lock. Rejects if `work` or `release` does. */
    withLock<T>(key: string, options: LockOptions, work: (lock: Lock) => T | Promise<T>): Promise<T>;
    /**
     * Keeps a local copy of some keys in `items` while you iterate over the events, and yields each change. A
     * batch or a load is applied to the copy as a whole, before the first of its events is yielded.
     */
    watch(what: WatchSelection, options?: {
        signal?: AbortSignal;
    }): Watch;
    /**
     * Follows the first `limit` elements of a set, map or list, or the last ones with `backward`. An event has
     * one page, which ends early at about 32 KiB.
     */
    watchElements(key: string, options?: Pick<PageOptions, "limit" | "backward"> & {
        signal?: AbortSignal;
    }): Events<ElementsEvent>;
    /** Yields the answer to a query now, and after each change. `since` continues after a `cursor`. */
    subscribe(query: object | string, options?: {
        since?: string;
        signal?: AbortSignal;
    }): Events<Notification | Contact>;
    /** Tells which replicas have everything that this session has seen. */
    replicas(): Promise<ReplicaState[]>;
}
