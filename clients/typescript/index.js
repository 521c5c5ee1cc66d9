// Client of a chinwag cluster, over its HTTP API. It runs in Node.js and in browsers.
// `index.d.ts` is generated from these comments: clients/test.sh shows how. All times are milliseconds.

/** Errors that another server, or the same one later, may not have. */
const PASSING =
  "dependency_unavailable no_address no_answer no_cluster outcome_unknown overloaded timeout".split(" ");

/** The pause between two attempts. */
const PAUSE = 100;

/** If all servers refuse connections for this time, a request fails before its timeout. */
const RESTART_TIME = 5_000;

/** A server gets this many tries in a row after broken connections, because each can be a stale one. */
const STALE_MAX = 16;

/** The time for a probe of the first server, and the shortest pause between two probes. */
const PROBE_TIME = 1_000;

/** The pause between two probes doubles up to this time, if the first server fails again and again. */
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

/** The time in which a server must show that it still serves the timeline of the session. */
const TIMELINE_WAIT = 2_000;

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
 * A `fresh` read reflects every ordered update that was acknowledged before, and needs a majority.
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

/** The cluster did not serve the request in time, and the request has no effect. */
export class UnavailableError extends ChinwagError {}

/** The update may or may not take effect. */
export class OutcomeUnknownError extends ChinwagError {}

/** The session has ended. The next request begins a new one, which can read older data. */
export class SessionLostError extends ChinwagError {}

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
  #session;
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
    const { token, session = "", timeoutMs = 30_000, serviceVersion = "kv" } = options;
    const authorization = token && { Authorization: `Bearer ${token}` };
    const headers = { "Chinwag-Service-Version": String(serviceVersion), ...authorization };
    const bases = [urls].flat().map(baseUrl);
    expect(bases.length > 0, "urls", "at least one URL", urls);
    this.#session = new Session(bases, headers, timeoutMs, session.split(",").filter(Boolean));
  }

  /** Stands for everything that this session has seen. */
  get session() {
    return [...this.#session.seen].join(",");
  }

  /**
   * Returns a client that continues another session, and never gives it up. It is cheap, because it shares
   * the connections of this client, and its knowledge of which server works.
   * @param {string} token The property `session` of a client, or "" for a session that has seen nothing.
   * @param {{ timeoutMs?: number }} [options]
   */
  withSession(token, options = {}) {
    const { timeoutMs = this.#session.timeoutMs } = only(options, "timeoutMs");
    const other = new Client(this.#session.url, { session: token });
    other.#session = Object.assign(this.#session.fork(), { seen: other.#session.seen, timeoutMs });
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
    return this.#order.run(operation, (began) => this.#session.update(body, { began }));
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
    for (let after = null; ; ) {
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
    let after = null;
    do {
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
    const { values, ttlMs, context } = await this.#whole(key);
    if (values.length < 2) return values[0];
    const merged = await merge(values);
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
    const end = now() + this.#session.timeoutMs;
    for (let pause = 10; ; pause = Math.min(2 * pause, 10 * PAUSE)) {
      const { values, version } = await this.#whole(key);
      const value = await change(values);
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
    const start = (/** @type {AbortSignal} */ end) =>
      mirror(this.#session.follow(selection, end), selection.prefix, items);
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
    return closable((end) => this.#session.follow(selection, end), signal);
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
 *   onAlive?: () => void }} Attempt
 * @typedef {{ timeoutMs?: number, began?: number, signal?: AbortSignal, url?: string }} Patience
 */

/** The tokens of a session, the choice of its server, and the repetition of its requests. */
class Session {
  #urls;
  /** The headers of every request. */
  #headers;
  /** Idempotency keys that no update uses now. A number acknowledges the lower ones of its name. */
  #series = /** @type {{ name: string, number: number }[]} */ ([]);
  #merges = /** @type {Map<string, Promise<unknown>>} */ (new Map());
  #probePause = PROBE_TIME;
  #probeAt = 0;
  #returnedAt = -Infinity;

  /**
   * @param {string[]} urls @param {Record<string, string>} headers @param {number} timeoutMs
   * @param {Iterable<string>} seen
   */
  constructor(urls, headers, timeoutMs, seen) {
    this.#urls = urls;
    this.#headers = headers;
    this.timeoutMs = timeoutMs;
    /** Concurrent requests get different tokens. Each response replaces the tokens of its request. */
    this.seen = new Set(seen);
    /** The server at which a request begins. Only a success elsewhere changes it, never a failure. */
    this.url = urls[0];
  }

  /** Returns a session that continues from here on its own. */
  fork() {
    const copy = new Session(this.#urls, this.#headers, this.timeoutMs, this.seen);
    return Object.assign(copy, { url: this.url });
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
   * @param {string} body @param {Patience & { isIdempotent?: boolean }} options @returns {Promise<Receipt>}
   */
  async update(body, { isIdempotent, ...patience }) {
    const series = this.#series.pop() ?? { name: randomName(), number: 0 };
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
      }
      return this.send(attempt, "/v1/update", sent, { body, headers, isUpdate: true, isIdempotent });
    }, patience).catch((error) => {
      if (error instanceof DeclinedError) this.#reuse(series);
      throw error;
    });
    this.#reuse(series);
    return "position" in receipt ? { ...receipt, position: Number(receipt.position) } : receipt;
  }

  /**
   * Tries a request at one server after the other. Each try gets a share of the time, in case a server hangs.
   * @template T
   * @param {(attempt: Attempt) => Promise<T>} request @param {Patience} [patience] @returns {Promise<T>}
   */
  async repeat(request, { timeoutMs = this.timeoutMs, began = now(), signal, url = this.url } = {}) {
    this.#probe();
    const end = began + timeoutMs;
    let mayTakeEffect = false;
    let reachedAt = now();
    let problem = new ChinwagError("no_answer", "the time ran out before the request could be sent");
    for (let tries = 1, refusals = 0, broken = 0; now() < end; tries++) {
      const time = Math.min(end - now(), Math.max(timeoutMs / this.#urls.length, PAUSE));
      const limit = new Limit(signal).after(time);
      const onAlive = () => limit.after(Math.min(end - now(), Math.max(time, VOTE_TIME)));
      /** @type {Attempt} */
      const attempt = { url, signal: limit.signal, mayTakeEffect, onAlive };
      try {
        const result = await request(attempt);
        if (tries > 1) this.#use(url);
        return result;
      } catch (error) {
        signal?.throwIfAborted();
        if (!(error instanceof ChinwagError)) throw error;
        if (error instanceof DeclinedError && tries > 1) this.#use(url);
        mayTakeEffect = attempt.mayTakeEffect;
        const isRenewable = error.code === "token_expired" && !mayTakeEffect;
        if (!PASSING.includes(error.code) && !isRenewable) throw error;
        if (error.code !== "no_answer" || problem.code === "no_answer") problem = error;
        refusals = error.code === "no_answer" && !error.status ? refusals + 1 : 0;
        if (!refusals) reachedAt = now();
        if (refusals >= 2 * this.#urls.length && now() > reachedAt + RESTART_TIME && !mayTakeEffect) break;
        if (isRenewable || (refusals && !attempt.wasRefused && ++broken < STALE_MAX)) continue;
      } finally {
        limit.clear();
      }
      url = this.#after(url);
      broken = 0;
      await sleep(PAUSE, signal);
    }
    throw errorOf({ ...problem, message: problem.message, may_take_effect: mayTakeEffect });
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
    const response = await fetch(attempt.url + path, {
      method: request.body ? "POST" : "GET",
      headers: { "Chinwag-Session": sent.join(","), ...this.#headers, ...headers },
      signal: attempt.signal,
      // With a cache, a browser lets the second request for an address wait for the end of the first.
      cache: "no-store",
      redirect: "manual",
      ...request,
    }).catch((error) => {
      attempt.wasRefused = wasNeverSent(error);
      if (attempt.wasRefused) attempt.mayTakeEffect = wasInDoubt;
      throw noAnswer(attempt, error);
    });
    const token = response.headers.get("Chinwag-Session");
    try {
      if (response.status === 410) await this.#keepTimeline(attempt);
      else if (token && sent.length) await this.#keepTimeline(attempt, token);
    } catch (error) {
      response.body?.cancel().catch(() => {});
      throw error;
    }
    if (response.ok) return response;
    let problem = parsed(await textOf(response, attempt));
    if (typeof problem?.may_take_effect !== "boolean") {
      problem = foreignProblem(response, isUpdate && response.status >= 500);
    }
    if (problem.code === "session_lost") for (const token of sent) this.seen.delete(token);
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
    for (let url = this.url, pause = PAUSE, hasMoved = false; !signal.aborted; hasMoved = true) {
      const leaveAt = this.#urls.length === 1 ? Infinity : now() + (left.has(url) ? ISOLATED_STAY : 0);
      try {
        const parameters = since ? { ...selection, since } : selection;
        for await (const [name, data] of this.#events(url, parameters, signal)) {
          if (data?.position || data?.code === "session_lost") {
            await this.#keepTimeline({ url, mayTakeEffect: false }, data.position);
          }
          if (name === "failed") throw errorOf(data);
          if (name === (isConnected ? "isolated" : "connected")) {
            isConnected = !isConnected;
            const reason = `${url} has no contact with a majority`;
            yield isConnected ? { kind: "connected" } : { kind: "disconnected", reason };
          }
          if (name === "message") {
            // The session will depend on this event, which the previous server may never get.
            if (hasMoved) this.#use(url);
            hasMoved = false;
            pause = PAUSE;
            since = data.position;
            if (since) this.#replace([token], (token = since.split("-")[0]));
            yield data;
          }
          if (!isConnected && now() >= leaveAt) break;
        }
        left.add(url);
      } catch (error) {
        if (signal.aborted) return;
        if (!isPassing(error)) throw error;
        if (isConnected) yield { kind: "disconnected", reason: Object(error).message };
        isConnected = false;
      }
      url = this.#after(url);
      await sleep(pause * (0.5 + Math.random() / 2), signal).catch(() => {});
      pause = Math.min(2 * pause, WATCH_PAUSE_MAX);
    }
  }

  /**
   * Yields `connected`, and then the name and data of each event of one connection. A comment has no name.
   * @param {string} url @param {Record<string, string>} selection @param {AbortSignal} signal
   * @returns {AsyncGenerator<[string, any?]>}
   */
  async *#events(url, selection, signal) {
    const share = Math.min(this.timeoutMs / this.#urls.length, SILENCE);
    const limit = new Limit(signal).after(share);
    try {
      const attempt = { url, signal: limit.signal, mayTakeEffect: false };
      const path = `/v1/watch?${new URLSearchParams(selection)}`;
      // A position takes the place of the session.
      const response = await this.open(attempt, path, selection.since ? [] : await this.tokens(attempt));
      limit.after(Infinity);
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
      throw new UnavailableError("no_answer", `${url} does not serve the watch any more`);
    } finally {
      limit.abort();
    }
  }

  /**
   * Refuses a server of another timeline, as long as some server has that of the session.
   * @param {{ url: string, mayTakeEffect: boolean }} attempt @param {string} [token] A token of that server.
   */
  async #keepTimeline({ url, mayTakeEffect }, token) {
    /** @type {Set<string | null>} */
    const own = new Set([...this.seen].map(timelineOf));
    const others = this.#urls.filter((other) => other !== url);
    if (!own.size || !others.length) return;
    if (own.has(token ? timelineOf(token) : await this.#timelineAt(url))) return;
    const timelines = await Promise.all(others.map((other) => this.#timelineAt(other)));
    if (!timelines.some((timeline) => own.has(timeline))) return;
    const message = `${url} serves another timeline than this session: run \`chinwag doctor\``;
    throw errorOf({ code: "no_cluster", message, status: 503, may_take_effect: mayTakeEffect });
  }

  /** @param {string} url */
  async #timelineAt(url) {
    const limit = new Limit().after(Math.min(TIMELINE_WAIT, this.timeoutMs / this.#urls.length / 3));
    /** @type {RequestInit} */
    const request = { headers: this.#headers, signal: limit.signal, cache: "no-store", redirect: "manual" };
    const response = await fetch(`${url}/v1/session`, request).catch(() => null);
    limit.abort();
    const token = response?.ok && response.headers.get("Chinwag-Session");
    return token ? timelineOf(token) : null;
  }

  /** @param {string} url */
  async #merge(url) {
    const limit = new Limit().after(this.timeoutMs / this.#urls.length);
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
    if (series.number < KEY_NUMBER_MAX / 2) this.#series.push(series);
  }

  /** @param {string} url */
  #after(url) {
    return this.#urls[(this.#urls.indexOf(url) + 1) % this.#urls.length];
  }

  /** @param {string} url */
  #use(url) {
    if (this.url === this.#urls[0] && url !== this.url) {
      const failedAgain = now() < this.#returnedAt + PROBE_PAUSE_MAX;
      this.#probePause = failedAgain ? Math.min(2 * this.#probePause, PROBE_PAUSE_MAX) : PROBE_TIME;
      this.#probeAt = now() + this.#probePause;
    }
    this.url = url;
  }

  /** Returns to the first server if it serves the session. An idle client starts no probe. */
  async #probe() {
    const [url] = this.#urls;
    if (this.url === url || now() < this.#probeAt) return;
    this.#probeAt = now() + PROBE_TIME + this.#probePause;
    const limit = new Limit().after(PROBE_TIME);
    const attempt = { url, signal: limit.signal, mayTakeEffect: false };
    const copy = this.fork();
    try {
      await copy.send(attempt, "/v1/query", await copy.tokens(attempt), { body: EMPTY_READ });
    } catch (error) {
      // Another service than the store does not know this query, but its server is running.
      if (!(error instanceof ChinwagError && error.code === "invalid_request")) return;
    } finally {
      limit.abort();
    }
    this.url = url;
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
      const { url } = this.#renewer;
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
    } catch (error) {
      // A place that stays in the queue expires by itself.
      const limit = new Limit().after(5 * PAUSE);
      await Promise.race([this.#unlock(VOTE_TIME).catch(() => {}), aborted(limit.signal)]);
      limit.abort();
      throw error;
    }
    // In their own session, renewals do not depend on writes that only an isolated replica has.
    this.#renewer = this.#session.fork();
    this.#renew();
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
          if (place === 0 && this.#remaining() > 0) return;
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
    const body = json({ lock: { key: this.#key, holder: this.holder, ttl_ms: ttlMs, fence } });
    const { outcome, position } = await this.#renewer.update(body, { ...patience, isIdempotent: true });
    if (fence === null) this.fence = Number(Object(outcome).lock?.fence ?? position);
    if (fence === null || !this.lost) [this.#sentAt, this.#ttlMs] = [sentAt, ttlMs];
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
    return this.#session.update(body, { timeoutMs, url: this.#renewer.url });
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
  return /^cw[1357].{65}((?:[89a-f].)*..)/.exec(token)?.[1] ?? "";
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
