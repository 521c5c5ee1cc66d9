// Client of a chinwag cluster, over its HTTP API. It runs in Node.js and in browsers.
// `index.d.ts` is generated from these comments: clients/test.sh shows how. All times are milliseconds.

/** Errors of a server that may only need more time. */
const BUSY = ["outcome_unknown", "overloaded", "timeout"];

/** Errors that another server, or the same one later, may not have. */
const PASSING = [
  ...["dependency_unavailable", "dependency_unreachable", "no_address", "no_answer", "no_cluster"],
  ...["no_majority", "other_timeline", "read_only", ...BUSY],
];

/** Errors that another server may not have, but that this one has until an operator acts. */
const LOCAL = ["damaged", "dependency_failed", "disk_full", "other_version"];

/** After this time without any response, a server gets a ping. It has the same time to answer that. */
const PATIENCE = 400;

/** After this time without any response, a watch with several servers pings its own. */
const WATCH_PATIENCE = 2_000;

/** A ping is given up after this time. */
const PING_TIMEOUT = 4_000;

/** A server must be unreachable for this time before a session gives up the updates that only it has. */
const GONE_AFTER = 3_000;

/** The pause between two attempts. */
const PAUSE = 100;

/** If all servers refuse connections for this time, a request fails before its timeout. */
const RESTART_TIME = 5_000;

/** A server gets this many tries in a row after broken connections, because each can be a stale one. */
const STALE_MAX = 16;

/** The time for a probe of the first server, and the shortest pause between two probes. */
const PROBE_TIME = 1_000;

/** The pause between two probes doubles up to this time, if the first server hangs again and again. */
const PROBE_PAUSE_MAX = 60_000;

/** A watch leaves a server that is silent for this time. A server sends something every 15 seconds. */
const SILENCE = 25_000;

/** The longest pause of a watch between two connections. */
const WATCH_PAUSE_MAX = 2_000;

/** A watch stays at an isolated server for this time, after it has found no better one. */
const ISOLATED_STAY = 10_000;

/** A running server gets this time for a vote, also if the wait for a lock or its lease ends earlier. */
const VOTE_TIME = 2_000;

/** The longest time to live of a place in a lock's queue, because a dead waiter blocks all behind it. */
const WAITER_TTL_MAX = 10_000;

/** The time in which a server must show that it can serve the session, or its timeline. */
const CHECK_TIME = 2_000;

/** The most session tokens in one request. Proxies allow about 8 KiB in a header. */
const TOKENS_MAX = 32;

/** The greatest number in an idempotency key. */
const KEY_NUMBER_MAX = 2 ** 30 - 1;

/** The longest delay of `setTimeout`. */
const DELAY_MAX = 2 ** 31 - 1;

/** A query that a server answers only when it has everything that the session has seen. */
const EMPTY_READ = '{"read":[]}';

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
  constructor(code, message, { status = 0, mayTakeEffect = false } = {}) {
    super(message);
    this.name = new.target.name;
    this.code = code;
    /** The HTTP status, or 0 if the error is not the response of a server. */
    this.status = status;
    /** Whether the update of this request can be in effect, now or later. */
    this.mayTakeEffect = mayTakeEffect;
  }
}

/** A condition was false, so the update has no effect. */
export class DeclinedError extends ChinwagError {}

/** No server could complete the request, and the request has no effect. */
export class UnavailableError extends ChinwagError {}

/** The update may or may not take effect. */
export class OutcomeUnknownError extends ChinwagError {}

/**
 * The session depends on updates that are lost, or that no reachable replica can get. The next request begins
 * a new session, which can read older data. A named session never begins again.
 */
export class SessionLostError extends ChinwagError {
  /**
   * Includes the `OutcomeUnknownError` of an update during which the session has ended.
   * @param {unknown} error
   */
  static [Symbol.hasInstance](error) {
    return error instanceof ChinwagError && error.code === "session_lost";
  }
}

/** Another client still held the lock at the end of the wait. */
export class LockHeldError extends ChinwagError {}

/** The object holds its lock no more, so another client can hold it. */
export class LockLostError extends ChinwagError {}

/** No majority confirmed the release of a lock, so the next holder can miss writes without a guard. */
export class ReleaseUnconfirmedError extends ChinwagError {}

/**
 * A session: at every replica, it reads its own writes and never goes back in time.
 *
 * Requests run concurrently, except that writes of the same key take effect in the order of their calls.
 * `update`, `query` and `subscribe` work with any service. The other methods are for the store `kv`.
 */
export class Client {
  #lastSession;
  #order = new WriteOrder();

  /**
   * @param {string | string[]} urls Servers of the API, the preferred one first.
   * @param {object} [options]
   * @param {string} [options.token] The secret of this client, if the server wants one.
   * @param {string} [options.session] Continues another session, as `withSession` does.
   * @param {number} [options.timeoutMs] The time after which a request fails. The default is 30,000.
   * @param {number} [options.serviceVersion] The `Service::VERSION` for which this program was written.
   * Every service but the store needs it.
   */
  constructor(urls, options = {}) {
    only(options, "token", "session", "timeoutMs", "serviceVersion");
    // The version never comes from a server, because an upgraded one would give requests a new meaning.
    const { token, session, timeoutMs = 30_000, serviceVersion = "kv" } = options;
    const authorization = token && { Authorization: `Bearer ${token}` };
    const headers = { "Chinwag-Service-Version": String(serviceVersion), ...authorization };
    const bases = [urls].flat().map(baseUrl);
    expect(bases.length > 0, "urls", "at least one URL", urls);
    this.#lastSession = new Session(new Servers(bases, headers), session, timeoutMs);
  }

  /** The present session. A call of several requests keeps it, and checks it between them. */
  get #session() {
    return (this.#lastSession = this.#lastSession.latest());
  }

  /** Stands for everything that this session has seen. */
  get session() {
    return [...this.#session.seen].join(",");
  }

  /**
   * Returns a client that continues another session, and never gives it up. It is cheap, because it shares
   * the connections of this client, and its knowledge of which server works.
   * @param {string} token The property `session` of a client, or "" for a session that has seen nothing.
   * @param {{ timeoutMs?: number, failFast?: boolean }} [options] With `failFast`, a read or write fails as
   *   soon as no reachable server can get the updates of the session, with the code `dependency_unreachable`.
   */
  withSession(token, options = {}) {
    const { timeoutMs = this.#session.timeoutMs, failFast } = only(options, "timeoutMs", "failFast");
    const other = new Client(this.#session.server.url, { session: token });
    other.#lastSession = this.#session.sibling(token, timeoutMs);
    other.#lastSession.waits = !failFast;
    return other;
  }

  /**
   * Sends an update in its JSON form, and returns when it is on disk.
   * @param {object | string} operation
   * @param {Record<string, never>} [options]
   * @returns {Promise<Receipt>}
   */
  async update(operation, options = {}) {
    only(options);
    const body = json(operation);
    const session = this.#session;
    return this.#order.run(operation, (began) => session.update(body, { began }));
  }

  /**
   * Returns the answer to a query in its JSON form. Integers of 64 bits and more are text.
   * @param {object | string} query
   * @param {ReadOptions} [options]
   * @returns {Promise<unknown>}
   */
  async query(query, options) {
    return (await this.#ask(query, options)).answer;
  }

  /**
   * Returns the value of a key, if it has one. Of concurrent values, all replicas choose the same one.
   * @param {string} key
   * @param {ReadOptions} [options]
   * @returns {Promise<Value | undefined>}
   */
  async get(key, options) {
    const { value } = (await this.#ask({ get: text(key, "key") }, options)).answer;
    return value === null ? undefined : decoded(value);
  }

  /**
   * Returns all values of a key with its version and the context of this read, also if the key is absent.
   * @param {string} key
   * @param {ReadOptions} [options]
   * @returns {Promise<Entry>}
   */
  async lookup(key, options) {
    const { answer, context } = await this.#ask({ read: [text(key, "key")] }, options);
    return { key, values: [], version: null, ttlMs: null, ...answer.items.map(itemOf)[0], context };
  }

  /**
   * Returns several keys from one state of a replica. Absent keys are left out.
   * @param {string[]} keys
   * @param {ReadOptions} [options]
   * @returns {Promise<Map<string, Item>>}
   */
  async read(keys, options) {
    const read = array(keys, "keys").map((key) => text(key, "key"));
    /** @type {Item[]} */
    const items = (await this.#ask({ read }, options)).answer.items.map(itemOf);
    return new Map(items.map((item) => [item.key, item]));
  }

  /**
   * Yields the keys that begin with `prefix`, which can be empty. Each page can come from a later state.
   * @param {string} prefix
   * @param {ReadOptions} [options]
   * @returns {AsyncGenerator<Item, void>}
   */
  async *scan(prefix, options) {
    const session = this.#session;
    for (let after = null; ; ) {
      session.check();
      const { answer } = await this.#ask({ scan: { prefix: text(prefix, "prefix"), after } }, options);
      if (!answer.items.length) return;
      yield* answer.items.map(itemOf);
      after = answer.items.at(-1).key;
    }
  }

  /**
   * Yields the key and the values of each item of `scan`.
   * @param {string} prefix
   * @param {ReadOptions} [options]
   * @returns {AsyncGenerator<[string, Value[]], void>}
   */
  async *entries(prefix, options) {
    for await (const { key, values } of this.scan(prefix, options)) yield [key, values];
  }

  /**
   * Yields the set, map or list of a key in pages. Each page can come from a later state.
   * @param {string} key
   * @param {ReadOptions} [options]
   * @returns {AsyncGenerator<Value, void>}
   */
  async *elements(key, options) {
    const session = this.#session;
    let after = null;
    do {
      session.check();
      const { answer } = await this.#ask({ elements: { key: text(key, "key"), after } }, options);
      yield* answer.elements.values;
      after = answer.elements.next;
    } while (after);
  }

  /**
   * Writes a text or bytes.
   * @param {string} key
   * @param {string | Uint8Array} value
   * @param {PutOptions & WriteOptions} [options]
   */
  async put(key, value, options = {}) {
    only(options, "ttlMs", "ifVersion", "ifAbsent", "context");
    return this.#write([putOf(key, value, options)], conditionsOf(key, options), options);
  }

  /**
   * Deletes a key.
   * @param {string} key
   * @param {{ ifVersion?: string } & WriteOptions} [options]
   */
  async delete(key, options = {}) {
    only(options, "ifVersion", "context");
    return this.#write([{ delete: text(key, "key") }], conditionsOf(key, options), options);
  }

  /**
   * Deletes the keys that begin with `prefix`, which must not be empty.
   * @param {string} prefix
   * @param {WriteOptions} [options]
   */
  async deletePrefix(prefix, options) {
    expect(text(prefix, "prefix") !== "", "prefix", "at least one character, or use deleteAll()", prefix);
    return this.#change({ delete_prefix: prefix }, options);
  }

  /**
   * Deletes all keys of the store.
   * @param {never[]} none
   */
  async deleteAll(...none) {
    expect(!none.length, "the argument of deleteAll", "left out, or use deletePrefix", none[0]);
    return this.update("delete_all");
  }

  /**
   * Applies all of these changes, or none. With conditions, the batch is ordered and needs a majority.
   * @param {Change[]} changes
   * @param {{ conditions?: Condition[] } & WriteOptions} [options]
   */
  async batch(changes, options = {}) {
    const { conditions = [] } = only(options, "conditions", "context");
    return this.#write(array(changes, "changes"), conditions, options, true);
  }

  /**
   * Writes `value` if the key has only the text `expected`, and otherwise returns null. Null as an argument
   * stands for an absent key. The update is ordered, so it needs a majority.
   * @param {string} key
   * @param {string | null} expected
   * @param {string | null} value
   * @param {Record<string, never>} [options]
   */
  async compareAndSet(key, expected, value, options) {
    for (const part of [expected, value]) if (part !== null) text(part, "a value other than null");
    const operation = { compare_and_set: { key: text(key, "key"), expected, value } };
    return this.update(operation, options).catch(nullIfDeclined);
  }

  /**
   * Returns the value of a key, if it has one. If it has several, `merge` makes one of them, and this value
   * replaces only the merged ones. It keeps the time to live of the last one. One replica is enough.
   * @param {string} key
   * @param {(values: Value[]) => string | Uint8Array | Promise<string | Uint8Array>} merge
   * @returns {Promise<Value | undefined>}
   */
  async resolve(key, merge) {
    expect(typeof merge === "function", "merge", "a function", merge);
    const session = this.#session;
    const { values, ttlMs, context } = await this.#whole(key);
    if (values.length < 2) return values[0];
    const merged = await merge(values);
    session.check();
    await this.put(key, merged, { context, ...(ttlMs && { ttlMs }) });
    return blobOf(merged);
  }

  /**
   * Writes `change(values)` if the key is unchanged since the read, and otherwise begins again until the
   * timeout. Returns the written value. This needs a majority.
   * @template {string | Uint8Array} T
   * @param {string} key
   * @param {(values: Value[]) => T | Promise<T>} change
   * @param {{ ttlMs?: number }} [options]
   * @returns {Promise<T>}
   */
  async modify(key, change, options = {}) {
    only(options, "ttlMs");
    const session = this.#session;
    const end = now() + session.timeoutMs;
    for (let pause = 10; ; pause = Math.min(2 * pause, 10 * PAUSE)) {
      const { values, version } = await this.#whole(key);
      const value = await change(values);
      session.check();
      const condition = version === null ? { ifAbsent: true } : { ifVersion: version };
      const written = this.put(key, value, { ...condition, ...options });
      if (await (now() < end ? written.catch(nullIfDeclined) : written)) return value;
      await sleep(pause * Math.random());
    }
  }

  /**
   * Adds an integer to a counter.
   * @param {string} key
   * @param {number | bigint} amount
   * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
   */
  async add(key, amount, options) {
    const isInteger = Number.isSafeInteger(amount) || typeof amount === "bigint";
    expect(isInteger, "amount", "a safe integer or a BigInt", amount);
    return this.#expiring("add", { key: text(key, "key"), amount }, options);
  }

  /**
   * Returns the sum of a counter, or 0 for an absent key.
   * @param {string} key
   * @param {ReadOptions} [options]
   */
  async getCounter(key, options) {
    const [sum = "0"] = await this.#parts(key, "counter", options);
    if (Number.isSafeInteger(Number(sum))) return Number(sum);
    throw new RangeError(`the counter ${json(key)} is ${sum}, which a number would round: read it with get`);
  }

  /**
   * Adds an element to a set.
   * @param {string} key
   * @param {string} element
   * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
   */
  async insert(key, element, options) {
    return this.#expiring("insert", texts({ key, element }), options);
  }

  /**
   * Removes an element from a set.
   * @param {string} key
   * @param {string} element
   * @param {WriteOptions} [options]
   */
  async remove(key, element, options) {
    return this.#change({ remove: texts({ key, element }) }, options);
  }

  /**
   * Returns the elements of a set, in ascending order.
   * @param {string} key
   * @param {ReadOptions} [options]
   */
  async getSet(key, options) {
    return new Set((await this.#parts(key, "set", options)).flat());
  }

  /**
   * Writes a field of a map. Of concurrent writes of one field, only one remains.
   * @param {string} key
   * @param {string} field
   * @param {string} value
   * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
   */
  async setField(key, field, value, options) {
    return this.#expiring("set_field", texts({ key, field, value }), options);
  }

  /**
   * Deletes a field of a map.
   * @param {string} key
   * @param {string} field
   * @param {WriteOptions} [options]
   */
  async deleteField(key, field, options) {
    return this.#change({ delete_field: texts({ key, field }) }, options);
  }

  /**
   * Returns the fields of a map.
   * @param {string} key
   * @param {ReadOptions} [options]
   */
  async getMap(key, options) {
    return new Map((await this.#parts(key, "map", options)).flatMap((part) => Object.entries(part)));
  }

  /**
   * Adds a text at the end of a list.
   * @param {string} key
   * @param {string} value
   * @param {{ ttlMs?: number } & WriteOptions} [options] This write expires after `ttlMs`.
   */
  async push(key, value, options) {
    return this.#expiring("push", texts({ key, value }), options);
  }

  /**
   * Removes the element at a place of a list.
   * @param {string} key
   * @param {string} place As `getList` returns it.
   * @param {WriteOptions} [options]
   */
  async pull(key, place, options) {
    return this.#change({ pull: texts({ key, place }) }, options);
  }

  /**
   * Returns the elements of a list, each with its place.
   * @param {string} key
   * @param {ReadOptions} [options]
   */
  async getList(key, options) {
    return (await this.#parts(key, "list", options)).flat();
  }

  /**
   * Waits in the queue of a lock, and returns when this client holds it. A lock is not reentrant.
   * @param {string} key
   * @param {LockOptions} [options]
   * @returns {Promise<Lock>}
   */
  async lock(key, options = {}) {
    const { ttlMs = 10_000, waitMs = Infinity, signal } = only(options, "ttlMs", "waitMs", "signal");
    const lease = new Lease(this.#order, this.#session, text(key, "key"), ttlMs);
    await lease.acquire(now() + waitMs, signal);
    return lease;
  }

  /**
   * Runs `work` while it holds a lock, and then releases the lock. Rejects if `work` or `release` does.
   * @template T
   * @param {string} key
   * @param {LockOptions} options
   * @param {(lock: Lock) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async withLock(key, options, work) {
    expect(typeof work === "function", "the third argument", "a function", work);
    const lock = await this.lock(key, options);
    let result;
    try {
      result = await work(lock);
    } catch (error) {
      await lock.release().catch(() => {});
      throw error;
    }
    await lock.release();
    return result;
  }

  /**
   * Keeps a copy of some keys in `items` while a loop reads the events, and yields each difference. The copy
   * takes in all keys of a batch or a load before the first of their events.
   * @param {{ prefix: string } | { key: string } | { keys: string[] }} what
   * @param {{ signal?: AbortSignal }} [options]
   * @returns {Events<WatchEvent> & { items: ReadonlyMap<string, Item> }}
   */
  watch(what, options = {}) {
    const [name, ...others] = isPlain(what) ? Object.keys(what) : [];
    const isOne = ["prefix", "key", "keys"].includes(name) && !others.length;
    expect(isOne, "the selection", "one of { prefix }, { key } and { keys }", what);
    const keys = "keys" in what ? array(what.keys, "keys") : Object.values(what);
    for (const key of keys) text(key, name);
    /** @type {Record<string, string>} */
    const selection = "prefix" in what ? { ...what } : { query: json({ read: keys }) };
    const items = new Map();
    const session = this.#session;
    const start = (/** @type {AbortSignal} */ end) =>
      mirror(session.follow(selection, end), selection.prefix, items);
    return Object.assign(closable(start, only(options, "signal").signal), { items });
  }

  /**
   * Yields the answer to a query now, and after each change. `since` continues after an earlier `position`.
   * @param {object | string} query
   * @param {{ since?: string, signal?: AbortSignal }} [options]
   * @returns {Events<Notification | Contact>}
   */
  subscribe(query, options = {}) {
    const { signal, ...start } = only(options, "since", "signal");
    const selection = { query: json(query), ...start };
    const session = this.#session;
    return closable((end) => session.follow(selection, end), signal);
  }

  /**
   * Tells which replicas have everything that this session has seen.
   * @returns {Promise<{ replica: number, answers: boolean, has_session: boolean }[]>}
   */
  async replicas() {
    const session = this.#session;
    const ask = async (/** @type {Attempt} */ attempt) =>
      session.send(attempt, "/v1/replicas", await session.tokens(attempt));
    return (await session.repeat(ask)).replicas;
  }

  /** @param {unknown} query @param {ReadOptions} [options] */
  #ask(query, options = {}) {
    return this.#session.query(json(query), only(options, "fresh"));
  }

  /**
   * Looks up a key for a write that replaces its values, which must not discard unread ones.
   * @param {string} key
   */
  async #whole(key) {
    const entry = await this.lookup(key);
    if (!entry.values.some((value) => value.too_large)) return entry;
    const remedy = "read the key with get or elements, and replace its values with put";
    throw new ChinwagError("answer_too_large", `the values of ${json(key)} exceed one answer: ${remedy}`);
  }

  /**
   * Returns the values of one type, in pages if they are large.
   * @template {keyof Value} Type
   * @param {string} key @param {Type} type @param {ReadOptions} [options]
   * @returns {Promise<Required<Value>[Type][]>}
   */
  async #parts(key, type, options) {
    /** @type {any[]} */
    const values = (await this.#ask({ lookup: text(key, "key") }, options)).answer.values;
    if (values.some((value) => value.too_large)) values.push(...(await collected(this.elements(key))));
    const parts = values.filter((value) => type in value).map((value) => value[type]);
    if (parts.length || !values.length) return parts;
    throw new ChinwagError("wrong_type", `the value of ${json(key)} is no ${type}: read it with get`);
  }

  /** @param {Change} change @param {WriteOptions} [options] */
  #change(change, options = {}) {
    return this.#write([change], [], only(options, "context"));
  }

  /** @param {string} kind @param {object} fields @param {{ ttlMs?: number } & WriteOptions} options */
  #expiring(kind, fields, options = {}) {
    const { ttlMs } = only(options, "ttlMs", "context");
    const change = { [kind]: { ...fields, ...(ttlMs && { ttl_ms: ttlMs }) } };
    return this.#write([/** @type {Change} */ (change)], [], options);
  }

  /** @param {Change[]} changes @param {Condition[]} conditions @param {WriteOptions} options */
  #write(changes, conditions, { context }, isBatch = conditions.length > 0) {
    if (context === undefined) return this.update(isBatch ? { batch: { conditions, changes } } : changes[0]);
    expect(!conditions.length, "context", "left out in a write with a condition", context);
    return this.update({ with_context: { context, changes } });
  }
}

/**
 * One try of a request at one server. `mayTakeEffect` stays true after a try with an unknown outcome.
 * @typedef {{ url: string, signal?: AbortSignal, mayTakeEffect: boolean, wasRefused?: boolean,
 *   retryAt?: number, onAlive?: () => void }} Attempt
 */

/**
 * A caller that would not pass on `SessionLostError` clears `mayEnd`, so that the next request reports it.
 * @typedef {{ timeoutMs?: number, began?: number, signal?: AbortSignal, url?: string, mayEnd?: boolean }}
 *   Patience
 */

/** One URL of the API, with its signs of life. */
class Server {
  #headers;
  #isNeeded;
  heardAt = -Infinity;
  #failedAt = -Infinity;
  /** The first failure since the last response. */
  #failingSince = Infinity;
  /** The first ping since the last response. */
  #pingedSince = Infinity;
  /** @type {Promise<void> | undefined} */
  #pendingPing;

  /**
   * @param {string} url @param {Record<string, string>} headers The headers of every request.
   * @param {() => boolean} isNeeded Tells whether a request or a watch is in progress.
   */
  constructor(url, headers, isNeeded) {
    this.url = url;
    this.#headers = headers;
    this.#isNeeded = isNeeded;
  }

  /** Whether a request would probably wait in vain. A refused connection costs no time. */
  get isSilent() {
    return now() >= this.#pingedSince + PATIENCE;
  }

  /** Whether the server has been unreachable for longer than a short pause or restart. */
  get isGone() {
    const until = this.#pendingPing ? now() : this.#failedAt;
    return until >= Math.min(this.#failingSince, this.#pingedSince) + GONE_AFTER;
  }

  onFailure() {
    this.#failedAt = now();
    this.#failingSince = Math.min(this.#failingSince, this.#pingedSince, this.#failedAt);
  }

  /** @param {string} path @param {RequestInit} request */
  async fetch(path, request) {
    const response = await fetch(this.url + path, {
      ...request,
      headers: { ...this.#headers, ...request.headers },
      // With a cache, a browser lets the second request for an address wait for the end of the first.
      cache: "no-store",
      redirect: "manual",
    });

    // The error page of a proxy is no sign of the server behind it.
    if (response.status < 500 || response.headers.has("Chinwag-Service-Version")) {
      this.heardAt = now();
      this.#failingSince = this.#pingedSince = Infinity;
    }
    return response;
  }

  /** Sends a request that waits for no replica, to tell a silent server from a slow request. */
  ping() {
    return (this.#pendingPing ??= this.#ping());
  }

  /**
   * Asks for the timeline that the server has now.
   * @param {number} timeoutMs
   */
  async timeline(timeoutMs) {
    const limit = new Limit().after(timeoutMs);
    const response = await this.fetch("/v1/session", { signal: limit.signal }).catch(() => null);
    limit.abort();
    const token = response?.ok && response.headers.get("Chinwag-Session");
    return token ? timelineOf(token) : null;
  }

  async #ping() {
    const began = now();
    this.#pingedSince = Math.min(this.#pingedSince, began);
    const limit = new Limit().after(PING_TIMEOUT);
    // A ping must not keep a finished program running.
    const idleCheck = setInterval(() => this.#isNeeded() || limit.abort(), 2 * PATIENCE);
    await this.fetch("/v1/openapi.json", { method: "HEAD", signal: limit.signal }).catch(() => {});
    clearInterval(idleCheck);
    limit.clear();

    this.#pendingPing = undefined;
    if (this.heardAt < began) this.onFailure();
    if (now() < began + PATIENCE) this.#pingedSince = Infinity;
  }
}

/** The servers in the order of preference, and all else that the sessions of one client share. */
class Servers {
  /** Idempotency keys that no update uses now. A number acknowledges the lower ones of its name. */
  idleSeries = /** @type {{ name: string, number: number }[]} */ ([]);
  /** The number of requests and watches in progress. */
  users = 0;
  /** The timeline in which new sessions begin. @type {bigint | null} */
  #timeline = null;
  /** A later timeline that has run beside that one, and so is not its replacement. @type {bigint | null} */
  #rival = null;
  /** Since when only servers of other timelines answer. */
  #missedSince = Infinity;

  /** @param {string[]} urls @param {Record<string, string>} headers */
  constructor(urls, headers) {
    this.all = [...new Set(urls)].map((url) => new Server(url, headers, () => this.users > 0));
  }

  /** Returns the server at which a new session begins. */
  first() {
    return this.all.find((server) => !server.isSilent) ?? this.all[0];
  }

  /** @param {string} url */
  at(url) {
    return /** @type {Server} */ (this.all.find((server) => server.url === url));
  }

  /** @param {Server} server */
  before(server) {
    return this.all.slice(0, this.all.indexOf(server));
  }

  /** @param {Server} server */
  after(server) {
    return this.all[(this.all.indexOf(server) + 1) % this.all.length];
  }

  /**
   * Calls `leave` when a server answers nothing although another one does. Otherwise, the cause can be the
   * client's own machine or network, and leaving would gain nothing. Returns a function that ends this.
   * @param {Server} server @param {number} patience @param {() => void} leave
   */
  onSilence(server, patience, leave) {
    const others = this.all.filter((other) => other !== server);
    let began = now();
    let isOver = false;
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;

    const pingIfQuiet = () => {
      const rest = server.isSilent ? 0 : Math.max(began, server.heardAt) + patience - now();
      if (rest > 0) {
        timer = setTimeout(pingIfQuiet, rest);
        return;
      }
      // A timer can fire a little early.
      timer = setTimeout(judge, 5 + (server.isSilent ? PATIENCE : patience));
      began = now();
      server.ping();
    };

    const answers = (/** @type {Server} */ other) => other.heardAt > now() - 2 * PATIENCE;
    const judge = async () => {
      if (server.heardAt < began && !others.some(answers)) {
        const pings = others.map((other) => other.ping().then(() => answers(other) || Promise.reject()));
        await Promise.any(pings).catch(() => {});
      }
      if (isOver) return;
      if (server.heardAt < began && others.some(answers)) leave();
      else pingIfQuiet();
    };

    if (others.length) pingIfQuiet();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }

  /**
   * Decides whether a session with the tokens `seen` may use a server with the timeline `found`. It follows a
   * restore of the cluster, but not a machine that was restored beside the cluster.
   * @param {Server} server @param {bigint | null} found @param {Set<string>} seen @param {number} timeoutMs
   */
  async mayUse(server, found, seen, timeoutMs) {
    if (found !== null && found === this.#timeline) this.#missedSince = Infinity;
    const own = seen.size ? [...seen].map(timelineOf) : [this.#timeline ?? found];
    if (own.includes(found)) {
      this.#timeline ??= found;
      return true;
    }

    const asked = this.all.filter((other) => other !== server).map((other) => other.timeline(timeoutMs));
    const others = await Promise.all(asked);
    const served = others.filter((timeline) => timeline !== null).filter((one) => own.includes(one));
    if (served.length) {
      if (found !== null && served.every((timeline) => found > timeline)) this.#rival = found;
      return false;
    }

    if (others.includes(null) && (found === null || found !== this.#timeline)) {
      // The servers of the session's timeline may only be restarting.
      this.#missedSince = Math.min(this.#missedSince, now());
      const isRival = found === this.#rival && !others.includes(found);
      if (found === null || isRival || now() < this.#missedSince + RESTART_TIME) return false;
    }
    if (found !== null && [null, ...own].includes(this.#timeline)) this.#timeline = found;
    return true;
  }
}

/** The failures of one request or watch, and the conclusions from them. */
class Failures {
  #servers;
  last = /** @type {Map<Server, { error: ChinwagError, retryAt: number, patience: number }>} */ (new Map());
  /** The error that tells the caller most. @type {ChinwagError | undefined} */
  reported;

  /** @param {Servers} servers */
  constructor(servers) {
    this.#servers = servers.all;
  }

  /** @param {Server} server @param {ChinwagError} error @param {Attempt} attempt */
  add(server, error, { retryAt = 0 }) {
    // If a silent server turns out to be only slow, a later try must get enough time.
    const patience = Math.min(this.patience(server) * (server.isSilent ? 2 : 1), SILENCE);
    this.last.set(server, { error, retryAt, patience });
    if (!this.reported || weightOf(error) >= weightOf(this.reported)) this.reported = error;
    if (error.code === "no_answer" || server.isSilent) server.onFailure();
  }

  /** @param {Server} server */
  patience(server) {
    return this.last.get(server)?.patience ?? PATIENCE;
  }

  /** @param {Server} server */
  retryAt(server) {
    return this.last.get(server)?.retryAt ?? 0;
  }

  /** Returns a server that cannot get the dependencies of the request, if no other one can help. */
  witnessOfLoss() {
    return this.#unanimous(["dependency_unreachable"]);
  }

  /** Returns an error if all servers were tried, and waiting would only hold up the caller. */
  finalRefusal(isInDoubt = false) {
    // A busy server may have a majority. An unknown outcome is worth a longer wait than a refusal.
    const present = this.#ofAll().filter(({ server }) => !(isInDoubt ? server.isGone : server.isSilent));
    if (present.some(({ error }) => BUSY.includes(error.code))) return undefined;
    return (this.#ofAll().find(({ error }) => error.code === "no_majority") ?? this.#unanimous(LOCAL))?.error;
  }

  /**
   * Returns the first reachable server, if all of them have answered with one of these codes.
   * @param {string[]} codes
   */
  #unanimous(codes) {
    const usable = this.#ofAll().filter((one) => !one.server.isGone && one.error.code !== "other_timeline");
    return usable.every(({ error }) => codes.includes(error.code)) ? usable.at(0) : undefined;
  }

  /** Returns the last error of each server in the order of preference, or nothing until all have failed. */
  #ofAll() {
    if (this.last.size < this.#servers.length) return [];
    const all = [...this.last].map(([server, { error }]) => ({ server, error }));
    return all.sort((a, b) => this.#servers.indexOf(a.server) - this.#servers.indexOf(b.server));
  }
}

/**
 * The tokens of a session, the choice of its server, and the repetition of its requests. A session never
 * forgets a token. If it is lost, it fails for good, and a successor takes its place.
 */
class Session {
  #servers;
  #isNamed;
  /** The reason for which the session has ended. @type {ChinwagError | undefined} */
  #loss;
  /** @type {Session | undefined} */
  #successor;
  /** Functions that are called when the session ends. */
  onLoss = /** @type {Set<() => void>} */ (new Set());
  #merges = /** @type {Map<string, Promise<unknown>>} */ (new Map());
  #probePause = PROBE_TIME;
  #probeAt = now() + PROBE_TIME;
  #returnedAt = -Infinity;

  /** @param {Servers} servers @param {string | undefined} token @param {number} timeoutMs */
  constructor(servers, token, timeoutMs) {
    this.#servers = servers;
    this.#isNamed = token !== undefined;
    /** Whether a request waits until its timeout for updates that no reachable server can get. */
    this.waits = this.#isNamed;
    this.timeoutMs = timeoutMs;
    /** Concurrent requests get different tokens. Each response replaces the tokens of its request. */
    this.seen = new Set(token?.split(",").filter(Boolean));
    /** The server at which a request begins. Only a success elsewhere changes it, never a failure. */
    this.server = servers.first();
  }

  /**
   * Returns another session with the same servers. With a token, it is a named one.
   * @param {string} [token]
   */
  sibling(token, timeoutMs = this.timeoutMs) {
    return new Session(this.#servers, token, timeoutMs);
  }

  /** Returns a named session that continues from here on its own. */
  fork() {
    return Object.assign(this.sibling([...this.seen].join(",")), { server: this.server });
  }

  /** Returns this session, or the one that has replaced it. @returns {Session} */
  latest() {
    return this.#successor?.latest() ?? this;
  }

  /** Throws `SessionLostError` if the session has ended. */
  check() {
    if (this.#loss) throw classified(this.#loss, false);
  }

  /** @param {string} body @param {ReadOptions & Patience} options */
  query(body, { fresh, ...patience }) {
    const request = { body, headers: fresh && { "Chinwag-Fresh": "true" } };
    const ask = async (/** @type {Attempt} */ attempt) =>
      this.send(attempt, "/v1/query", await this.tokens(attempt), request);
    return this.repeat(ask, patience);
  }

  /**
   * Sends an update that takes effect at most once, unless `isIdempotent` allows more.
   * @param {string} body @param {Patience & { isIdempotent?: boolean, onSend?: () => void }} options
   * @returns {Promise<Receipt>}
   */
  async update(body, { isIdempotent, onSend, ...patience }) {
    const series = this.#servers.idleSeries.pop() ?? { name: randomName(), number: 0 };
    let sent = /** @type {string[]} */ ([]);
    let headers = {};
    const receipt = await this.repeat(async (attempt) => {
      // With other headers, a repetition is a second update. So they change only if the first has no effect.
      if (!attempt.mayTakeEffect || isIdempotent) {
        sent = await this.tokens(attempt);
        // This token stays out of the session, which would otherwise depend on each server that was tried.
        const response = await this.open(attempt, "/v1/session", sent);
        await textOf(response, attempt);
        attempt.onAlive?.();
        headers = {
          "Chinwag-Session": response.headers.get("Chinwag-Session"),
          "Idempotency-Key": `${series.name};n=${++series.number}`,
        };
      } else {
        // The update must not reach a server of another timeline.
        await textOf(await this.open(attempt, "/v1/session", sent), attempt);
      }
      onSend?.();
      return this.send(attempt, "/v1/update", sent, { body, headers, isUpdate: true, isIdempotent });
    }, patience).catch((error) => {
      if (error instanceof DeclinedError) this.#reuse(series);
      throw error;
    });
    this.#reuse(series);
    return "position" in receipt ? { ...receipt, position: Number(receipt.position) } : receipt;
  }

  /**
   * Tries the servers in turn, until one completes the request or waiting is of no use.
   * @template T
   * @param {(attempt: Attempt) => Promise<T>} request @param {Patience} [patience] @returns {Promise<T>}
   */
  async repeat(request, { timeoutMs = this.timeoutMs, began = now(), signal, url, mayEnd = true } = {}) {
    const servers = this.#servers;
    const first = url ? servers.at(url) : this.server;
    const end = began + timeoutMs;
    const failures = new Failures(servers);
    let mayTakeEffect = false;
    let reachedAt = now();

    this.#probe();
    for (const preferred of servers.before(first)) if (preferred.isSilent) preferred.ping();

    servers.users++;
    try {
      for (let server = first, rounds = 0; now() < end && !this.#loss; ) {
        /** @type {Attempt} */
        const attempt = { url: server.url, mayTakeEffect };
        try {
          if (now() >= failures.retryAt(server)) {
            // A server that hangs must leave time for the others.
            const share = Math.max(timeoutMs / servers.all.length, PAUSE);
            const patience = failures.patience(server);
            const result = await this.#try(request, attempt, { share, end, patience, signal });
            if (server !== first) this.#use(server, failures);
            return result;
          }
        } catch (error) {
          signal?.throwIfAborted();
          if (!(error instanceof ChinwagError)) throw error;
          mayTakeEffect = attempt.mayTakeEffect;
          if (error.code === "declined" && server !== first) this.#use(server, failures);
          if (error.code === "session_lost" && mayEnd) this.#end(server, error);
          if (this.#loss || !isOfOneServer(error)) throw classified(this.#loss ?? error, mayTakeEffect);
          if (!isBroken(error)) reachedAt = Math.max(reachedAt, attempt.retryAt ?? now());
          failures.add(server, error, attempt);
        }

        const witness = !this.waits && failures.witnessOfLoss();
        if (witness) {
          this.#use(witness.server, failures);
          if (mayEnd && mayTakeEffect) await this.#endIfRefused(witness.server, end);
          else if (mayEnd) this.#end(witness.server, witness.error);
          throw classified(this.#loss ?? witness.error, mayTakeEffect);
        }
        const refusal = failures.finalRefusal(mayTakeEffect);
        if (refusal) throw classified(refusal, mayTakeEffect);

        server = servers.after(server);
        if (server !== first) continue;
        const areAllGone = rounds++ > 0 && now() > reachedAt + RESTART_TIME && !mayTakeEffect;
        if (areAllGone || servers.all.every((one) => failures.retryAt(one) >= end)) break;
        await sleep(Math.min(PAUSE * Math.min(rounds, 3), end - now()), signal);
      }
    } finally {
      servers.users--;
    }

    const unsent = new ChinwagError("no_answer", "the time ran out before the request could be sent");
    throw classified(this.#loss ?? failures.reported ?? unsent, mayTakeEffect);
  }

  /**
   * Tries a request at one server, until its time is over, the server is silent, or the session ends.
   * @template T
   * @param {(attempt: Attempt) => Promise<T>} request @param {Attempt} attempt
   * @param {{ share: number, end: number, patience: number, signal?: AbortSignal }} limits
   */
  async #try(request, attempt, { share, end, patience, signal }) {
    const limit = new Limit(signal).after(Math.min(end - now(), share));
    const unguard = this.#guard(attempt, limit, patience);
    attempt.onAlive = () => limit.after(Math.min(end - now(), Math.max(share, VOTE_TIME)));
    try {
      for (let tries = 1; ; tries++) {
        try {
          return await request(attempt);
        } catch (error) {
          if (!(error instanceof ChinwagError) || tries === STALE_MAX) throw error;
          const isRenewable = error.code === "token_expired" && !attempt.mayTakeEffect;
          if (!isRenewable && (!isBroken(error) || attempt.wasRefused)) throw error;
        }
      }
    } finally {
      unguard();
      limit.clear();
    }
  }

  /**
   * Aborts an attempt if its server is silent or the session ends. Returns a function that ends this.
   * @param {Attempt} attempt @param {Limit} limit @param {number} patience
   */
  #guard(attempt, limit, patience) {
    attempt.signal = limit.signal;
    const stop = this.#servers.onSilence(this.#servers.at(attempt.url), patience, limit.abort);
    const unguard = () => {
      stop();
      this.onLoss.delete(limit.abort);
    };

    // The reader of a closed watch may never resume it.
    limit.signal.addEventListener("abort", unguard);
    this.onLoss.add(limit.abort);
    if (this.#loss) limit.abort();
    return unguard;
  }

  /**
   * Ends a session that is not named, and tells all its users. The next one begins at `witness`.
   * @param {Server} witness @param {ChinwagError} cause
   */
  #end(witness, { message, status }) {
    if (this.#isNamed || this.#loss) return;
    const news = "the session has ended, and the next request begins a new one";
    this.#loss = new SessionLostError("session_lost", `${news}. ${witness.url} says: ${message}`, { status });
    this.#successor = Object.assign(this.sibling(), { server: witness });
    for (const tell of [...this.onLoss]) tell();
  }

  /**
   * Ends the session if a server also refuses its tokens. The position of a watch and the token of an update
   * can depend on more than the session does.
   * @param {Server} witness @param {number} end @param {AbortSignal} [signal]
   */
  async #endIfRefused(witness, end, signal) {
    if (this.#isNamed) return;
    const ask = async (/** @type {Attempt} */ attempt) =>
      textOf(await this.open(attempt, "/v1/session", await this.tokens(attempt)), attempt);
    const limits = { share: CHECK_TIME, end, patience: CHECK_TIME, signal };
    await this.#try(ask, { url: witness.url, mayTakeEffect: false }, limits).catch((error) => {
      if (["dependency_unreachable", "session_lost"].includes(error.code)) this.#end(witness, error);
    });
  }

  /**
   * Returns the tokens for a request. If they are too many, the server first merges them.
   * @param {Attempt} attempt
   */
  async tokens(attempt) {
    const { url } = attempt;
    while (this.seen.size > TOKENS_MAX) {
      const merge = this.#merges.get(url) ?? this.#merge(url).finally(() => this.#merges.delete(url));
      this.#merges.set(url, merge);
      await Promise.race([merge, aborted(attempt.signal)]);
      if (attempt.signal?.aborted) throw noAnswer(attempt, null);
    }
    return [...this.seen];
  }

  /**
   * Sends a request once, and returns the JSON of its response, whose token replaces the tokens `sent`.
   * @param {Attempt} attempt @param {string} path @param {string[]} sent @param {any} [request]
   */
  async send(attempt, path, sent, request) {
    const response = await this.open(attempt, path, sent, request);
    const result = parsed(await textOf(response, attempt));
    if (!result) throw errorOf(foreignProblem(response, attempt.mayTakeEffect));
    this.#replace(sent, response.headers.get("Chinwag-Session"));
    return result;
  }

  /**
   * Sends a request once, and returns a successful response before its body.
   * @param {Attempt} attempt @param {string} path @param {string[]} sent
   * @param {any} [request] The options of `fetch`, and `isUpdate` and `isIdempotent`.
   */
  async open(attempt, path, sent, { isUpdate = false, isIdempotent = false, headers, ...request } = {}) {
    const wasInDoubt = attempt.mayTakeEffect;
    attempt.mayTakeEffect ||= isUpdate;
    const response = await this.#servers.at(attempt.url).fetch(path, {
      method: request.body ? "POST" : "GET",
      headers: { "Chinwag-Session": sent.join(","), ...headers },
      signal: attempt.signal,
      ...request,
    }).catch((error) => {
      attempt.wasRefused = wasNeverSent(error);
      if (attempt.wasRefused) attempt.mayTakeEffect = wasInDoubt;
      throw noAnswer(attempt, error);
    });
    const token = response.headers.get("Chinwag-Session");
    try {
      if (token || response.status === 410) await this.#keepTimeline(attempt, token);
    } catch (error) {
      response.body?.cancel().catch(() => {});
      throw error;
    }
    if (response.ok) return response;
    let problem = parsed(await textOf(response, attempt));
    if (typeof problem?.may_take_effect !== "boolean") {
      problem = foreignProblem(response, isUpdate && response.status >= 500);
    }
    const delay = response.headers.get("Retry-After") ?? "";
    if (/^\d+$/.test(delay)) attempt.retryAt = now() + 1000 * Number(delay);
    // The next try must not depend on this server, which may be cut off.
    if (!isIdempotent) this.#replace(sent, token);
    // All tries of an ordered update have one outcome, so a refusal also decides the earlier ones.
    attempt.mayTakeEffect = problem.may_take_effect || (wasInDoubt && problem.code !== "declined");
    throw errorOf({ ...problem, status: response.status, may_take_effect: attempt.mayTakeEffect });
  }

  /**
   * Yields the events of a watch, from one server after the other, until the signal aborts.
   * @param {Record<string, string>} selection @param {AbortSignal} signal
   * @returns {AsyncGenerator<any, void>}
   */
  async *follow({ since, ...selection }, signal) {
    const left = new Set();
    let isConnected = true;
    let token = "";
    let failures = new Failures(this.#servers);
    for (let { server } = this, moves = 0, hasMoved = false; !signal.aborted; hasMoved = true) {
      const { url } = server;
      const attempt = { url, mayTakeEffect: false };
      const stay = left.has(url) ? ISOLATED_STAY : 0;
      const leaveAt = this.#servers.all.length === 1 ? Infinity : now() + stay;
      try {
        const parameters = since ? { ...selection, since } : selection;
        const patience = failures.patience(server);
        for await (const [name, data] of this.#events(attempt, parameters, patience, signal)) {
          this.check();
          failures.last.delete(server);
          if (data?.position || data?.code === "session_lost") {
            await this.#keepTimeline(attempt, data.position);
          }
          if (name === "failed") throw errorOf(data);
          if (name === (isConnected ? "isolated" : "connected")) {
            isConnected = !isConnected;
            const reason = `${url} has no contact with a majority`;
            yield isConnected ? { kind: "connected" } : { kind: "disconnected", reason };
          }
          if (name === "message") {
            // The session will depend on this event, which the previous server may never get.
            if (hasMoved) this.#use(server, failures);
            hasMoved = false;
            moves = 0;
            failures = new Failures(this.#servers);
            since = data.position;
            if (since) this.#replace([token], (token = since.split("-")[0]));
            yield data;
          }
          if (!isConnected && now() >= leaveAt) break;
        }
        left.add(url);
      } catch (error) {
        if (signal.aborted) return;
        if (!(error instanceof ChinwagError)) throw error;
        failures.add(server, error, attempt);
        const witness = error.code === "session_lost" ? server : failures.witnessOfLoss()?.server;
        if (witness) await this.#endIfRefused(witness, Infinity, signal);
        this.check();
        const final = isOfOneServer(error) ? failures.finalRefusal() : error;
        if (final) throw final;
        if (isConnected) yield { kind: "disconnected", reason: error.message };
        isConnected = false;
      }

      do {
        server = this.#servers.after(server);
        const pause = Math.min(PAUSE * (1 + moves++ / this.#servers.all.length), WATCH_PAUSE_MAX);
        await sleep(pause * (0.5 + Math.random() / 2), signal).catch(() => {});
      } while (now() < failures.retryAt(server) && !signal.aborted && !this.#loss);
    }
  }

  /**
   * Yields `connected`, and then the name and data of each event of one connection. A comment has no name.
   * @param {Attempt} attempt @param {Record<string, string>} selection @param {number} patience
   * @param {AbortSignal} signal @returns {AsyncGenerator<[string, any?]>}
   */
  async *#events(attempt, selection, patience, signal) {
    const share = Math.min(this.timeoutMs / this.#servers.all.length, SILENCE);
    const limit = new Limit(signal).after(share);
    let unguard = this.#guard(attempt, limit, patience);
    this.#servers.users++;
    aborted(limit.signal).then(() => this.#servers.users--);
    try {
      const path = `/v1/watch?${new URLSearchParams(selection)}`;
      // A position takes the place of the session.
      const response = await this.open(attempt, path, selection.since ? [] : await this.tokens(attempt));
      limit.after(Infinity);
      unguard();
      unguard = this.#guard(attempt, limit, WATCH_PATIENCE);
      yield ["connected"];
      // A replica that lacks updates of the session sends only comments, and never the first event.
      let firstEventBy = selection.since ? Infinity : now() + share;
      let name = "message";
      for await (const line of linesOf(response, limit)) {
        if (line.startsWith("event: ")) name = line.slice(7);
        if (line.startsWith(":") && now() > firstEventBy) break;
        if (line.startsWith(":")) yield [""];
        if (!line.startsWith("data: ")) continue;
        if (name === "message") firstEventBy = Infinity;
        yield [name, JSON.parse(line.slice(6))];
        name = "message";
      }
      throw new UnavailableError("no_answer", `${attempt.url} does not serve the watch any more`);
    } finally {
      unguard();
      limit.abort();
    }
  }

  /**
   * Refuses a server that runs beside the cluster of the session.
   * @param {Attempt} attempt @param {string | null} [token] A token of that server.
   */
  async #keepTimeline({ url, mayTakeEffect }, token) {
    const servers = this.#servers;
    if (servers.all.length === 1) return;
    const share = this.timeoutMs / servers.all.length;
    const found = token ? timelineOf(token) : await servers.at(url).timeline(Math.min(CHECK_TIME, share));
    if (await servers.mayUse(servers.at(url), found, this.seen, Math.min(CHECK_TIME, share / 3))) return;

    const remedy = "run `chinwag doctor`, and make a new client if the restore was intended";
    const message = `${url} serves another timeline than this session: ${remedy}`;
    throw errorOf({ code: "other_timeline", message, status: 503, may_take_effect: mayTakeEffect });
  }

  /** @param {string} url */
  async #merge(url) {
    const limit = new Limit().after(this.timeoutMs / this.#servers.all.length);
    const attempt = { url, signal: limit.signal, mayTakeEffect: false };
    const merges = [];
    for (const tokens = [...this.seen]; tokens.length; ) {
      merges.push(this.send(attempt, "/v1/session", tokens.splice(0, TOKENS_MAX)));
    }
    await Promise.all(merges).finally(() => limit.abort());
  }

  /**
   * @param {string[]} tokens
   * @param {string | null} newer A token that covers them.
   */
  #replace(tokens, newer) {
    if (!newer) return;
    for (const token of tokens) this.seen.delete(token);
    this.seen.add(newer);
  }

  /** @param {{ name: string, number: number }} series */
  #reuse(series) {
    if (series.number < KEY_NUMBER_MAX / 2) this.#servers.idleSeries.push(series);
  }

  /** @param {Server} server @param {Failures} failures */
  #use(server, failures) {
    const old = this.server;
    if (old === this.#servers.all[0] && server !== old) {
      // An early return is costly only if the server answers probes, but lets requests wait.
      const code = failures.last.get(old)?.error.code;
      const hasHung = (code === "timeout" || code === "outcome_unknown") && !old.isSilent;
      const hasRelapsed = hasHung && now() < this.#returnedAt + PROBE_PAUSE_MAX;
      this.#probePause = hasRelapsed ? Math.min(2 * this.#probePause, PROBE_PAUSE_MAX) : PROBE_TIME;
      this.#probeAt = now() + this.#probePause;
    }
    this.server = server;
  }

  /** Returns to the first server if it serves the session. An idle client starts no probe. */
  async #probe() {
    const [first] = this.#servers.all;
    if (this.server === first || now() < this.#probeAt) return;
    this.#probeAt = now() + this.#probePause;
    const limit = new Limit().after(PROBE_TIME);
    const attempt = { url: first.url, signal: limit.signal, mayTakeEffect: false };
    const copy = this.fork();
    try {
      await copy.send(attempt, "/v1/query", await copy.tokens(attempt), { body: EMPTY_READ });
    } catch (error) {
      // Another service than the store does not know this query, but its server is running.
      if (!(error instanceof ChinwagError && error.code === "invalid_request")) return;
    } finally {
      limit.abort();
    }
    this.server = first;
    this.#returnedAt = now();
  }
}

/** Makes a write wait for the earlier calls that change the same key, element or field, and for no others. */
class WriteOrder {
  /** The last unfinished write of each part of each key. The part `null` is the whole key. */
  #keys = /** @type {Map<string, Map<unknown, Promise<boolean>>>} */ (new Map());
  /** The unfinished deletions by prefix. */
  #prefixes = /** @type {Map<Promise<boolean>, string>} */ (new Map());

  /** @param {any} operation @param {(began: number) => Promise<Receipt>} send */
  run(operation, send) {
    const changes = [(operation?.batch ?? operation?.with_context)?.changes ?? operation].flat();
    const prefixes = changes
      .map((change) => (change === "delete_all" ? "" : change?.delete_prefix))
      .filter((prefix) => typeof prefix === "string");
    const parts = changes.flatMap((change) => {
      const { key = change?.delete, element, field } = Object(Object.values(change ?? {})[0]);
      // Additions commute, so each one is a part of its own.
      return typeof key === "string" ? [{ key, part: change.add ? {} : (element ?? field ?? null) }] : [];
    });

    const earlier = new Set();
    for (const { key, part } of parts) {
      const writes = this.#keys.get(key) ?? new Map();
      for (const name of part === null ? writes.keys() : [part, null]) earlier.add(writes.get(name));
      for (const [write, prefix] of this.#prefixes) if (key.startsWith(prefix)) earlier.add(write);
    }
    for (const prefix of prefixes) {
      for (const [key, writes] of this.#keys) {
        if (key.startsWith(prefix)) for (const write of writes.values()) earlier.add(write);
      }
    }

    // The wait counts towards the timeout only behind a failure. So a long queue ends soon in an outage.
    const called = now();
    const result = Promise.all(earlier).then((failures) => send(failures.includes(true) ? called : now()));
    const done = result.then(() => false, isPassing);
    for (const { key, part } of parts) {
      const writes = (part !== null && this.#keys.get(key)) || new Map();
      this.#keys.set(key, writes.set(part, done));
    }
    if (prefixes.length) this.#prefixes.set(done, prefixes.length === 1 ? prefixes[0] : "");
    done.then(() => {
      this.#prefixes.delete(done);
      for (const { key, part } of parts) {
        const writes = this.#keys.get(key);
        if (writes?.get(part) === done && writes.delete(part) && !writes.size) this.#keys.delete(key);
      }
    });
    return result;
  }
}

/** A place in the queue of a lock, and then its lease. */
class Lease {
  holder = `${globalThis.location?.host ?? `pid ${Object(globalThis).process?.pid}`} ${randomName()}`;
  fence = 0;
  #order;
  #session;
  /** The session of the renewals. The holder's updates begin at its server, which had a majority last. */
  #renewer;
  #key;
  #holderTtlMs;
  /** The time to live in the last confirmed update of the lock. The holder's first renewal raises it. */
  #ttlMs;
  /** When the last confirmed update of the lock was sent. The lease lasts at least `ttlMs` from here. */
  #sentAt = -Infinity;
  /** How often an update to join or renew was sent. */
  #requests = 0;
  #isFenceCertain = false;
  #end = new AbortController();
  /** @type {Promise<void> | undefined} */
  #release;

  /** @param {WriteOrder} order @param {Session} session @param {string} key @param {number} ttlMs */
  constructor(order, session, key, ttlMs) {
    this.#order = order;
    this.#session = this.#renewer = session;
    this.#key = key;
    this.#holderTtlMs = ttlMs;
    this.#ttlMs = Math.min(ttlMs, WAITER_TTL_MAX);
  }

  get signal() {
    return this.#end.signal;
  }

  get lost() {
    if (this.#remaining() <= 0) this.#lose();
    return this.signal.aborted;
  }

  check() {
    if (this.lost) throw this.signal.reason;
  }

  /** @type {Lock["put"]} */
  put = async (key, value, options = {}) => {
    only(options, "ttlMs", "ifVersion", "ifAbsent");
    return this.batch([putOf(key, value, options)], { conditions: conditionsOf(key, options) });
  };

  /** @type {Lock["delete"]} */
  delete = async (key, options = {}) => {
    only(options, "ifVersion");
    return this.batch([{ delete: text(key, "key") }], { conditions: conditionsOf(key, options) });
  };

  /** @type {Lock["batch"]} */
  batch = async (changes, options = {}) => {
    const { conditions = [] } = only(options, "conditions");
    this.check();
    try {
      const guard = { holder: { key: this.#key, holder: this.holder } };
      const operation = { batch: { conditions: [guard, ...conditions], changes: array(changes, "changes") } };
      const body = json(operation);
      const { url } = this.#renewer.server;
      return await this.#order.run(operation, (began) => this.#session.update(body, { began, url }));
    } catch (error) {
      if (!(error instanceof DeclinedError)) throw error;
      if (conditions.length && (await this.#place({})) === 0) throw error;
      this.#lose();
      throw this.signal.reason;
    }
  };

  release() {
    return (this.#release ??= this.#free());
  }

  /** @param {number} end @param {AbortSignal} [signal] */
  async acquire(end, signal) {
    signal?.throwIfAborted();
    try {
      await this.#wait(end, signal);
      this.#session.check();
    } catch (error) {
      // A place that stays in the queue expires by itself.
      const limit = new Limit().after(5 * PAUSE);
      await Promise.race([this.#unlock(VOTE_TIME).catch(() => {}), aborted(limit.signal)]);
      limit.abort();
      throw error;
    }
    // In their own session, renewals do not depend on writes that only an isolated replica has.
    this.#renewer = this.#session.fork();
    const lose = () => this.#lose();
    this.#session.onLoss.add(lose);
    this.#renew().then(() => this.#session.onLoss.delete(lose));
  }

  /** @param {number} end @param {AbortSignal} [signal] */
  async #wait(end, signal) {
    const patience = () => {
      return { signal, timeoutMs: Math.min(Math.max(end - now(), VOTE_TIME), this.#session.timeoutMs) };
    };
    // The events only wake the waiter, because an event can be older than the last update of the lock.
    const events = closable((stop) => this.#session.follow({ key: this.#key }, stop), signal);
    let event;
    let hasRefreshed = false;
    try {
      for (;;) {
        try {
          if (now() >= this.#renewalTime()) await this.#extend(null, patience());
          const place = await this.#place(patience());
          if (place === 0 && this.#remaining() < this.#ttlMs / 2 && !hasRefreshed) {
            // The confirmation was late, so the lease could end before its first renewal.
            hasRefreshed = true;
            continue;
          }
          const isHolder = place === 0 && (this.#isFenceCertain || (await this.#confirmFence(patience())));
          if (isHolder && this.#remaining() > 0) return;
          if (place <= 0) this.#sentAt = -Infinity;
        } catch (error) {
          if (!isPassing(error) && !(error instanceof DeclinedError)) throw error;
          const { code, message } = /** @type {ChinwagError} */ (error);
          if (code === "no_answer") throw new UnavailableError(code, message);
          if (now() >= end && isPassing(error)) {
            throw new UnavailableError("no_majority", `no majority confirmed ${this.#name()}: ${message}`);
          }
          this.#sentAt = -Infinity;
          await sleep(PAUSE * (1 + Math.random()), signal);
        }
        if (now() >= end) throw new LockHeldError("lock_held", `${this.#name()} is taken: wait longer`);
        const limit = new Limit(signal).after(Math.min(end, this.#renewalTime()) - now());
        event ??= events.next();
        if (await Promise.race([event, aborted(limit.signal)]).finally(limit.abort)) event = undefined;
        signal?.throwIfAborted();
      }
    } finally {
      events.close();
    }
  }

  /**
   * Checks a fencing number that is the position of an update, and leaves the queue if it is wrong.
   *
   * Only the update that has joined has the right position. A server of an older version also omits the
   * outcome of a renewal, whose position exceeds the numbers of the waiters behind this one.
   * @param {Patience & { timeoutMs: number }} patience
   */
  async #confirmFence(patience) {
    const sentAt = now();
    const receipt = await this.#send(String(this.fence), this.#ttlMs, patience).catch(nullIfDeclined);
    if (receipt) this.#sentAt = sentAt;
    else await this.#unlock(patience.timeoutMs).catch(nullIfDeclined);
    return receipt !== null;
  }

  async #renew() {
    const { signal } = this;
    for (let pause = 0; !this.lost; pause = Math.min(PAUSE, this.#ttlMs / 10)) {
      try {
        const dueInMs = this.#ttlMs < this.#holderTtlMs ? 0 : this.#renewalTime() - now();
        await sleep(Math.max(dueInMs, pause), signal);
        const timeoutMs = Math.min(this.#remaining(), this.#session.timeoutMs);
        if (!this.lost) await this.#extend(String(this.fence), { timeoutMs, signal });
      } catch (error) {
        if (error instanceof DeclinedError) this.#lose();
      }
    }
  }

  /**
   * Joins the queue, or renews the place in it.
   * @param {string | null} fence The fencing number of a holder.
   * @param {Patience} patience
   */
  async #extend(fence, patience) {
    const sentAt = now();
    const ttlMs = fence === null ? this.#ttlMs : this.#holderTtlMs;
    const { outcome, position } = await this.#send(fence, ttlMs, patience);
    if (fence === null) {
      this.fence = Number(Object(outcome).lock?.fence ?? position);
      this.#isFenceCertain = Boolean(outcome) || this.#requests === 1;
    }
    if (fence === null || !this.lost) [this.#sentAt, this.#ttlMs] = [sentAt, ttlMs];
  }

  /** @param {string | null} fence @param {number} ttlMs @param {Patience} patience */
  #send(fence, ttlMs, patience) {
    const body = json({ lock: { key: this.#key, holder: this.holder, ttl_ms: ttlMs, fence } });
    return this.#renewer.update(body, { ...patience, isIdempotent: true, onSend: () => this.#requests++ });
  }

  async #free() {
    const wasLost = this.lost;
    this.#end.abort(new LockLostError("lock_lost", `${this.#name()} was released: take it again`));
    const timeoutMs = Math.min(Math.max(this.#remaining(), VOTE_TIME), this.#session.timeoutMs);
    const error = await this.#unlock(timeoutMs).then(() => null, (error) => error);
    if (wasLost || error instanceof DeclinedError) throw this.#loss();
    if (!error) return;
    const message = `the release of ${this.#name()} is not confirmed, so the next holder can miss the writes`;
    const reason = `${message} that were not guarded: ${error.message}`;
    throw new ReleaseUnconfirmedError("release_unconfirmed", reason, { mayTakeEffect: true });
  }

  /**
   * Leaves the queue in the client's session, so that the next holder sees its writes.
   * @param {number} timeoutMs
   */
  #unlock(timeoutMs) {
    const body = json({ unlock: { key: this.#key, holder: this.holder } });
    return this.#session.latest().update(body, { timeoutMs, url: this.#renewer.server.url, mayEnd: false });
  }

  /**
   * Returns the index of this holder in the queue, or -1.
   * @param {Patience} patience @returns {Promise<number>}
   */
  async #place(patience) {
    const { answer } = await this.#session.query(json({ lookup: this.#key }), patience);
    return answer.values.findIndex((/** @type {Value} */ value) => value.text === this.holder);
  }

  #remaining() {
    return this.#sentAt + this.#ttlMs - now();
  }

  #renewalTime() {
    return this.#sentAt + this.#ttlMs / 3;
  }

  #name() {
    return `the lock ${json(this.#key)}`;
  }

  #loss() {
    return new LockLostError("lock_lost", `the lease of ${this.#name()} is lost: take the lock again`);
  }

  #lose() {
    this.#end.abort(this.#loss());
  }
}

/** A signal that aborts with its parent, or after a time. `clear` or `abort` frees its timer. */
class Limit {
  #controller = new AbortController();
  #parent;
  #isCleared = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  signal = this.#controller.signal;

  /** @param {AbortSignal} [parent] */
  constructor(parent) {
    this.#parent = parent;
    parent?.addEventListener("abort", this.abort);
    if (parent?.aborted) this.abort();
  }

  /** @param {number} ms Replaces the earlier time. */
  after(ms) {
    clearTimeout(this.#timer);
    if (ms < Infinity && !this.#isCleared) {
      this.#timer = setTimeout(this.abort, Math.min(Math.max(Math.ceil(ms), 0), DELAY_MAX));
    }
    return this;
  }

  clear() {
    this.#isCleared = true;
    clearTimeout(this.#timer);
    this.#parent?.removeEventListener("abort", this.abort);
  }

  abort = () => {
    this.clear();
    this.#controller.abort();
  };
}

/**
 * Applies the events of a watch to `items`. Pages are collected until the state is complete, so that a
 * reload reports only the differences.
 * @param {AsyncIterable<any>} events @param {string | undefined} prefix @param {Map<string, Item>} items
 * @returns {AsyncGenerator<WatchEvent, void>}
 */
async function* mirror(events, prefix, items) {
  /** The next state of each key that may differ. Null is an absent key. @type {Map<string, Item | null>} */
  const staged = new Map();
  let isLoading = true;
  for await (let event of events) {
    if (!("position" in event)) {
      yield event;
      continue;
    }
    // A watch of single keys gets all of them each time.
    if (prefix === undefined) event = { ...event, cleared: [""], absent: [], items: event.answer?.items };
    if (!event.items) continue;
    for (const cleared of event.cleared) {
      if (prefix?.startsWith(cleared)) isLoading = true;
      for (const key of [...items.keys(), ...staged.keys()]) {
        if (key.startsWith(cleared)) staged.set(key, null);
      }
    }
    for (const key of event.absent) staged.set(key, null);
    for (const item of event.items) staged.set(item.key, itemOf(item));
    if (!event.position) continue;

    /** @type {WatchEvent[]} */
    const differences = [];
    for (const [key, item] of staged) {
      if (item?.version === items.get(key)?.version) continue;
      if (item) items.set(key, item);
      else items.delete(key);
      differences.push(item ? { kind: "changed", ...item } : { kind: "absent", key });
    }
    staged.clear();
    yield* differences;
    if (isLoading) yield { kind: "complete" };
    isLoading = false;
  }
}

/**
 * Returns events with a method `close`, which also ends a wait for the next event.
 * @template T
 * @param {(end: AbortSignal) => AsyncIterable<T>} start @param {AbortSignal} [signal] @returns {Events<T>}
 */
function closable(start, signal) {
  const limit = new Limit(signal);
  async function* events() {
    try {
      for await (const event of start(limit.signal)) {
        if (limit.signal.aborted) return;
        yield event;
      }
    } finally {
      limit.abort();
    }
  }
  return Object.assign(events(), { close: limit.abort });
}

/**
 * Yields the lines of a response. It fails if the limit aborts, or if no data comes for the time `SILENCE`.
 * @param {Response} response @param {Limit} limit
 */
async function* linesOf(response, limit) {
  const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
  aborted(limit.signal).then(() => reader.cancel()).catch(() => {});
  const attempt = { url: response.url.split("/v1/")[0], signal: limit.signal, mayTakeEffect: false };
  const decoder = new TextDecoder();
  for (let rest = ""; ; ) {
    limit.after(SILENCE);
    const { done, value } = await reader.read().catch((error) => Promise.reject(noAnswer(attempt, error)));
    limit.after(Infinity);
    if (limit.signal.aborted || (done && rest)) throw noAnswer(attempt, new Error("incomplete response"));
    if (done) return;
    const lines = decoder.decode(value, { stream: true }).split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    yield* lines;
  }
}

/** @param {Response} response @param {Attempt} attempt */
function textOf(response, attempt) {
  return response.text().catch((error) => Promise.reject(noAnswer(attempt, error)));
}

/** @param {Attempt} attempt @param {any} error The reason for which a connection has failed. */
function noAnswer({ url, signal, mayTakeEffect: may_take_effect }, error) {
  if (signal?.aborted) {
    const causes = "it may hang, or lack a majority or the updates of this session";
    const message = `${url} has not completed the request in time: ${causes}`;
    return errorOf({ code: "timeout", message, may_take_effect });
  }
  const { message, code = "" } = error.cause ?? error;
  const remedy = /CERT|UNABLE_TO_VERIFY/.test(code)
    ? "for a private CA, name its file in the environment variable NODE_EXTRA_CA_CERTS"
    : "check the URL, that the server runs, and for a web page that the server allows its origin";
  const reason = `${url} does not answer (${message || code}): ${remedy}`;
  return errorOf({ code: "no_answer", message: reason, may_take_effect });
}

/**
 * Returns whether `fetch` failed before it had a connection. Browsers do not tell.
 * @param {any} error
 */
function wasNeverSent({ cause }) {
  if (cause?.syscall === "connect") return true;
  return /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/.test(cause?.code);
}

/**
 * Describes a response that does not come from the API, such as the error page of a proxy.
 * @param {Response} response @param {boolean} may_take_effect
 */
function foreignProblem({ url, status }, may_take_effect) {
  let code = status === 413 ? "request_too_large" : "unexpected_response";
  if (status >= 500 || status === 408 || status === 429) code = "no_answer";
  const message = `${url} answers with status ${status}, unlike chinwag: check the URL and the proxy`;
  return { status, code, message, may_take_effect };
}

/** @param {any} problem An error in the JSON of the API. */
function errorOf({ code, message, status, may_take_effect: mayTakeEffect }) {
  let Class = ChinwagError;
  if (PASSING.includes(code)) Class = UnavailableError;
  if (code === "declined") Class = DeclinedError;
  if (code === "session_lost") Class = SessionLostError;
  if (mayTakeEffect) Class = OutcomeUnknownError;
  return new Class(code, message, { status, mayTakeEffect });
}

/**
 * Returns the varint that follows the signature of a token. The first timeline has none.
 * @param {string} token
 */
function timelineOf(token) {
  const digits = /^cw[1357].{65}((?:[89a-f][0-9a-f]){0,18}[0-7][0-9a-f])/.exec(token)?.[1] ?? "";
  const bytes = Array.from(digits.match(/../g) ?? [], (pair) => BigInt(`0x${pair}`));
  return bytes.reduceRight((high, byte) => (high << 7n) | (byte & 0x7fn), 0n);
}

/**
 * Returns the error with the class that tells a caller how to continue.
 * @param {ChinwagError} error @param {boolean} may_take_effect
 */
function classified({ code, message, status }, may_take_effect) {
  if (may_take_effect) {
    // A server that refuses one attempt knows nothing of the others.
    message = message.replace(/, (without effect|and the request has no effect)/, "");
  }
  return errorOf({ code, message, status, may_take_effect });
}

/**
 * The words of a server tell more than those of a proxy, a timeout, and at last a broken connection.
 * @param {ChinwagError} error
 */
function weightOf({ code, status }) {
  if (code === "dependency_unreachable") return 4;
  return (status ? 2 : 0) + (code === "no_answer" ? 0 : 1);
}

/**
 * Returns whether a connection was refused or has ended.
 * @param {ChinwagError} error
 */
function isBroken({ code, status }) {
  return code === "no_answer" && !status;
}

/**
 * Returns whether another server may not have this error.
 * @param {ChinwagError} error
 */
function isOfOneServer(error) {
  return isPassing(error) || LOCAL.includes(error.code);
}

/** @param {unknown} error */
function isPassing(error) {
  return error instanceof ChinwagError && PASSING.includes(error.code);
}

/** @param {unknown} error */
function nullIfDeclined(error) {
  if (error instanceof DeclinedError) return null;
  throw error;
}

/** @param {string} key @param {string | Uint8Array} value @param {PutOptions} options @returns {Change} */
function putOf(key, value, { ttlMs }) {
  const blob = blobOf(value);
  if (typeof value === "string" && !ttlMs) return { put: texts({ key, value }) };
  return { write: { key: text(key, "key"), value: blob, ...(ttlMs && { ttl_ms: ttlMs }) } };
}

/** @param {string | Uint8Array} value */
function blobOf(value) {
  if (value instanceof Uint8Array) return { bytes: value };
  expect(typeof value === "string", "value", "a text or a Uint8Array, such as JSON.stringify(data)", value);
  return { text: value };
}

/** @param {string} key @param {PutOptions} options @returns {Condition[]} */
function conditionsOf(key, { ifAbsent, ifVersion }) {
  if (ifVersion === undefined) return ifAbsent ? [{ absent: key }] : [];
  expect(!ifAbsent, "ifVersion", "left out beside ifAbsent", ifVersion);
  return [{ version: { key, any_of: [ifVersion] } }];
}

/** @param {any} item @returns {Item} */
function itemOf({ key, values, version, ttl_ms }) {
  return { key, values: values.map(decoded), version, ttlMs: ttl_ms ? Number(ttl_ms) : null };
}

/** @param {any} value @returns {Value} */
function decoded(value) {
  if (!("bytes" in value)) return value;
  return { bytes: Uint8Array.from(atob(value.bytes), (char) => char.charCodeAt(0)) };
}

/**
 * Returns JSON, and refuses everything that `JSON.stringify` would drop or change.
 * @param {unknown} request
 */
function json(request) {
  const marked = JSON.stringify(request, function (name) {
    // The second argument has passed `toJSON`, which dates and buffers have.
    const part = this[name];
    const place = text(name, "the name of a property") ? `the property ${name}` : "the request";
    if (typeof part === "string") return text(part, place);
    if (typeof part === "bigint") return `\ud800${part}`;
    if (part instanceof Uint8Array && name === "bytes") {
      return btoa(Array.from(part, (byte) => String.fromCharCode(byte)).join(""));
    }
    const isExact = typeof part === "number" && Math.abs(part) <= Number.MAX_SAFE_INTEGER;
    const isJson = isExact || [null, true, false].includes(part) || Array.isArray(part) || isPlain(part);
    expect(isJson, place, "JSON, a BigInt for a number from 2^53, or { bytes } for a Uint8Array", part);
    return part;
  });
  // A BigInt becomes a number, so that the server does not take it for a text. No text has this mark.
  return marked.replace(/"\\ud800(-?\d+)"/g, "$1");
}

/** @typedef {[expected: string, test: (value: any) => boolean]} Rule */
/** @type {Rule} */
const COUNT = ["an integer from 1", (value) => Number.isSafeInteger(value) && value > 0];
/** @type {Rule} */
const FLAG = ["true or false", (value) => typeof value === "boolean"];
/** @type {Rule} */
const WORD = ["an ASCII text", (value) => typeof value === "string" && /^[ -~]+$/.test(value)];

/** The values of each option. @type {Record<string, Rule>} */
const OPTIONS = {
  conditions: ["an array", Array.isArray],
  context: WORD,
  fresh: FLAG,
  failFast: FLAG,
  ifAbsent: FLAG,
  ifVersion: ["a version. For a new key, use ifAbsent", WORD[1]],
  serviceVersion: COUNT,
  session: ["the property session of a client", (value) => value === "" || WORD[1](value)],
  signal: ["an AbortSignal", (value) => value instanceof AbortSignal],
  since: WORD,
  timeoutMs: COUNT,
  token: WORD,
  ttlMs: COUNT,
  waitMs: ["a number from 0", (value) => typeof value === "number" && value >= 0],
};

/**
 * Returns the options. It refuses other names, and `undefined`, because a condition would be ignored.
 * @template {object} T
 * @param {T} options @param {string[]} names
 */
function only(options, ...names) {
  const allowed = names.length ? `an object with ${names.join(", ")}` : "left out";
  expect(isPlain(options), "the last argument", allowed, options);
  for (const [name, value] of Object.entries(options)) {
    if (!names.includes(name)) throw new TypeError(`unknown option ${name}: the options must be ${allowed}`);
    const [expected, test] = OPTIONS[name];
    // The message must not show a secret.
    expect(test(value), `the option ${name}`, expected, name === "token" && value ? Symbol() : value);
  }
  return options;
}

/** @param {unknown} value @param {string} name */
function text(value, name) {
  expect(typeof value === "string", name, "a text", value);
  expect(!/\p{Surrogate}/u.test(value), name, "Unicode without half of a surrogate pair", value);
  return value;
}

/**
 * @template {Record<string, string>} T
 * @param {T} fields
 */
function texts(fields) {
  for (const [name, value] of Object.entries(fields)) text(value, name);
  return fields;
}

/**
 * @template T
 * @param {T[]} value @param {string} name
 */
function array(value, name) {
  expect(Array.isArray(value), name, "an array", value);
  return value;
}

/** @param {string} url */
function baseUrl(url) {
  const isUrl = /^https?:\/\/[^/?#@\s]+(\/[^?#\s]*)?$/i.test(text(url, "url")) && URL.canParse(url);
  expect(isUrl, "url", "like http://localhost:8080, with a token only in the options", url);
  return url.replace(/(\/v1)?\/*$/, "");
}

/**
 * @param {boolean} holds @param {string} name @param {string} expected @param {unknown} value
 * @returns {asserts holds}
 */
function expect(holds, name, expected, value) {
  if (holds) return;
  let found = typeof value === "string" ? JSON.stringify(value.slice(0, 60)) : "of another kind";
  if (value == null || ["number", "boolean", "bigint"].includes(typeof value)) found = String(value);
  if (value instanceof Object) found = `of the type ${value.constructor.name}`;
  throw new TypeError(`${name} is ${found}, but must be ${expected}`);
}

/** @param {unknown} value */
function isPlain(value) {
  const prototype = typeof value === "object" && value !== null && Object.getPrototypeOf(value);
  return prototype === null || (prototype && Object.getPrototypeOf(prototype) === null);
}

/** @param {string} body */
function parsed(body) {
  try {
    return JSON.parse(body);
  } catch {
    return null;
  }
}

/**
 * @template T
 * @param {AsyncIterable<T>} parts
 */
async function collected(parts) {
  const all = [];
  for await (const part of parts) all.push(part);
  return all;
}

function randomName() {
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(16)).join("-");
}

function now() {
  return performance.now();
}

/** @param {AbortSignal} [signal] @returns {Promise<void>} */
function aborted(signal) {
  return new Promise((resume) => {
    if (signal?.aborted) resume();
    signal?.addEventListener("abort", () => resume(), { once: true });
  });
}

/**
 * Waits for a time, and rejects if the signal aborts before.
 * @param {number} ms @param {AbortSignal} [signal]
 */
async function sleep(ms, signal) {
  await aborted(new Limit(signal).after(ms).signal);
  signal?.throwIfAborted();
}
