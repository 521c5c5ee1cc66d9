export type ClientOptions = {
    /** The access token, if the server requires one. */
    token?: string;
    /** Continues another session, as `withSession` does. */
    session?: string;
    /** The time after which a request fails. The default is 30,000. */
    timeoutMs?: number;
    /** The `Service::VERSION` for which this program was written. Every service but the store needs it. */
    serviceVersion?: number;
};
export type SessionOptions = {
    /** The time after which a request fails. The default is that of the parent client. */
    timeoutMs?: number;
    /**
     * Makes a read or write fail as soon as no reachable server can get the updates of the session, with the
     * code `dependency_unreachable`.
     */
    failFast?: boolean;
};
/** A value of the store. It has one property, which names its type. */
export type Value = {
    text?: string;
    bytes?: Uint8Array;
    /** The sum, as text because it can exceed 2^53. */
    counter?: string;
    set?: string[];
    map?: Record<string, string>;
    list?: [place: string, value: string][];
    /** The size in bytes of a collection, or of older concurrent values, that did not fit into the answer. */
    too_large?: string;
};
/** A key of the store. `ttlMs` is the written time to live, not the remaining time. */
export type Item = {
    key: string;
    values: Value[];
    version: string;
    ttlMs: number | null;
};
/** A key with the context of its read. An absent key has no values and no version. */
export type Entry = Omit<Item, "version"> & {
    version: string | null;
    context: string;
};
/**
 * A text, bytes, an addition to a counter, or adjacent elements of a key that expire together. `ttlMs` is the
 * written time to live, and `expiresMs` the deadline in milliseconds since 1970.
 */
export type Part = {
    key: string;
    value: Value;
    ttlMs: number | null;
    expiresMs: number | null;
};
/**
 * An iterator that asks for one page after the other. Each page can come from a later state. It ends only
 * with the data or at the limit: after an error or a `break`, another loop continues where that one stopped.
 */
export type Pages<T> = AsyncGenerator<T, void> & {
    /**
     * The option `after` with which another call continues where `limit` has ended this one, or null if nothing
     * follows. Throws unless the iteration has ended.
     */
    readonly after: string | null;
};
/**
 * The acknowledgement of an update. An ordered update has its `position` among all ordered ones. Calls that
 * have shared an update have the same `id`.
 */
export type Receipt = {
    id: string;
    position?: number;
    outcome?: unknown;
};
/** Tells whether a replica answers, and whether it has everything that a session has seen. */
export type ReplicaState = {
    replica: number;
    answers: boolean;
    has_session: boolean;
};
/** A change in a batch. */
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
    /**
     * Inserts between the places `after` and `before`, which must be adjacent. So `after` is null only if
     * `before` is the first element, and `before` is null only if `after` is the last one.
     */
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
/** A condition of a batch. */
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
export type ReadOptions = {
    /**
     * Makes the read reflect all updates of the reachable replicas, and every ordered update that was
     * acknowledged before. This needs a quorum.
     */
    fresh?: boolean;
};
export type PageOptions = ReadOptions & {
    /** The greatest number of keys or elements, on all pages together. */
    limit?: number;
    /** Continues after this key, or after the property `after` of an earlier result. Null is the beginning. */
    after?: string | null;
    /** Reads in descending order, from the end or from below `after`. */
    backward?: boolean;
};
export type WriteOptions = {
    /**
     * With the context of a read, a write replaces only the values that this read has seen. Without one, it
     * replaces all values that the answering replica has.
     */
    context?: string;
};
export type ExpiryOptions = {
    /** The time after which this write expires. */
    ttlMs?: number;
};
/** A write with `ifVersion` or `ifAbsent` is ordered, and needs a quorum. */
export type PutOptions = ExpiryOptions & {
    ifVersion?: string;
    ifAbsent?: boolean;
};
export type LockOptions = {
    /** The time after a crash of the holder at which the lock expires. The default is 10,000. */
    ttlMs?: number;
    /**
     * The longest time in the queue. By default, there is no limit. Each request has the client's timeout, so 0
     * takes a free lock even from slow servers.
     */
    waitMs?: number;
    /** Ends the wait for the lock. */
    signal?: AbortSignal;
};
/**
 * A held lock. Its lease is renewed until `release`. The guarded writes `put`, `delete` and `batch` take
 * effect only while this object holds the lock, and otherwise reject with `LockLostError`.
 */
export type Lock = {
    /** The first value of the lock's key while this object holds the lock. */
    readonly holder: string;
    /** The fencing token. It is greater than that of every earlier holder. */
    readonly fence: number;
    /** Whether this object no longer holds the lock, after a loss or a release. */
    readonly lost: boolean;
    /** Aborts when this object no longer holds the lock. */
    readonly signal: AbortSignal;
    /** Throws `LockLostError` unless this object holds the lock. */
    check(): void;
    put(key: string, value: string | Uint8Array, options?: PutOptions): Promise<Receipt>;
    delete(key: string, options?: {
        ifVersion?: string;
    }): Promise<Receipt>;
    batch(changes: Change[], options?: {
        conditions?: Condition[];
    }): Promise<Receipt>;
    /**
     * Frees the lock. Rejects with `LockLostError` or `ReleaseUnconfirmedError`, unless the next holder is sure
     * to see the session's writes.
     */
    release(): Promise<void>;
};
/**
 * After `disconnected`, the data can be out of date, because the server is gone or has no contact with a
 * quorum. The client connects again by itself.
 */
export type Contact = {
    kind: "disconnected";
    reason: string;
} | {
    kind: "connected";
};
/** The keys that a watch follows. */
export type WatchSelection = {
    prefix: string;
} | {
    key: string;
} | {
    keys: string[];
};
/**
 * An event of `watch`. `complete` follows the events of the first load of all keys, and of each reload. From
 * `reloading` until then, the copy is out of date: a reload has begun, or a load has taken another 5 s.
 */
export type WatchEvent = ({
    kind: "changed";
} & Item) | {
    kind: "absent";
    key: string;
} | {
    kind: "complete";
} | {
    kind: "reloading";
} | Contact;
/** The events of a watch, and its copy of the keys. */
export type Watch = Events<WatchEvent> & {
    items: ReadonlyMap<string, Item>;
};
/**
 * An event of `watchElements`. `values` are those that `elements` would yield for its first page, `length`
 * counts all elements of the key, and `after` lets `elements` read the remaining ones, if there are any.
 */
export type ElementsEvent = {
    kind: "changed";
    values: Value[];
    length: number;
    after: string | null;
} | Contact;
/** The answer to a query, with the updates that have changed it. With `progress`, the answer is null. */
export type Notification = {
    kind: "started" | "changed" | "too_old" | "progress";
    updates: {
        id: string;
        op: unknown;
    }[];
    answer: unknown;
    cursor: string;
};
/**
 * A stream of events. It runs while it is read, until `close`, `return`, `throw`, its disposal, or the end of
 * a loop over it. After an error, each further read throws that error again.
 */
export type Events<T> = AsyncGenerator<T, void> & {
    close(): void;
};
