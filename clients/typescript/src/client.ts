// The public methods. They check their arguments, and translate them into queries and operations.

import { baseUrl, checkArray, checkOptions, checkText, checkTexts, invalid } from "./arguments.js";
import { Cluster } from "./cluster.js";
import { ChinwagError, DeclinedError } from "./errors.js";
import { toJson } from "./json.js";
import { Lease } from "./lock.js";
import type { MembersClock } from "./members-clock.js";
import {
  changesOfPage,
  checkPageOptions,
  type ElementsAnswer,
  type Page,
  type PagedQuery,
  PageReader,
  pageOfElements,
  pageOfEntries,
  pageOfItems,
  pageOfKeys,
  pageOfParts,
  toQuery,
} from "./pages.js";
import { hasCode, nullIfDeclined } from "./problems.js";
import { askReplicas, getLarge, type QueryResult, sendQuery, shareQuery } from "./query.js";
import { Session } from "./session.js";
import {
  blobOf,
  conditionsOf,
  decodeGet,
  decodeItem,
  decodeValue,
  type GetAnswer,
  type PlainChange,
  putOf,
  type RawItem,
  type RawValue,
  removalsMax,
  removalsOf,
  withExpiry,
} from "./store.js";
import { closable, follow } from "./subscription.js";
import { now, sleep } from "./time.js";
import type {
  Change,
  ClientOptions,
  Condition,
  Contact,
  ElementsEvent,
  Entry,
  Events,
  ExpiryOptions,
  Item,
  Lock,
  LockOptions,
  Notification,
  PageOptions,
  Pages,
  Part,
  PutOptions,
  ReadOptions,
  Receipt,
  ReplicaState,
  SessionOptions,
  Value,
  Watch,
  WatchSelection,
  WriteOptions,
} from "./types.js";
import { startWatch } from "./watch.js";
import { Writer } from "./writer.js";

const DEFAULT_TIMEOUT_MS = 30_000;
const DEFAULT_LOCK_TTL_MS = 10_000;

/** The bounds of the exponential backoff of `modify` after a conflict. */
const CONFLICT_PAUSE_MS_MIN = 10;
const CONFLICT_PAUSE_MS_MAX = 1_000;

type ItemsAnswer = { items: RawItem[] };

/**
 * A session: at every replica, it reads its own writes and never goes back in time.
 *
 * Requests run concurrently, except that writes of the same key take effect in the order of their calls.
 * `update`, `query` and `subscribe` work with any service. The other methods are for the store `kv`.
 */
export class Client {
  #lastSession: Session;
  readonly #writer = new Writer();

  /** @param urls Servers of the API, the preferred one first. */
  constructor(urls: string | string[], options?: ClientOptions);
  /** @internal */
  constructor(session: Session);
  constructor(target: string | string[] | Session, options: ClientOptions = {}) {
    this.#lastSession = target instanceof Session ? target : firstSession(target, options);
  }

  /**
   * The session token, which covers everything that this session has seen.
   *
   * Pass it to another client to continue the session there.
   */
  get session(): string {
    return this.#session.token;
  }

  /** @internal */
  get clock(): MembersClock {
    return this.#session.cluster.clock;
  }

  /**
   * Returns a client that continues another session, and never gives it up. It is cheap, because it shares
   * the connections of this client, and its knowledge of which server works.
   * @param token The property `session` of a client, or "" for a session that has seen nothing.
   */
  withSession(token: string, options: SessionOptions = {}): Client {
    const { timeoutMs = this.#session.timeoutMs, failFast } = checkOptions(options, "timeoutMs", "failFast");
    checkOptions({ session: token }, "session");
    return new Client(new Session(this.#session.cluster, { token, timeoutMs, failFast }));
  }

  /** Sends an update in its JSON form, and returns when it is on disk. */
  async update(operation: object | string, options: Record<string, never> = {}): Promise<Receipt> {
    checkOptions(options);
    return this.#writer.write(this.#session, operation);
  }

  /**
   * Returns the answer to a query in its JSON form. Integers of 64 bits and more are text.
   *
   * A page of the store's keys also has `next`: the `after` of the next page, or null on the last one.
   */
  async query(query: object | string, options?: ReadOptions): Promise<unknown> {
    const { answer, next } = await this.#ask<object>(query, options);
    return next === undefined ? answer : { ...answer, next };
  }

  /** Returns the value of a key, if it has one. Of concurrent values, all replicas choose the same one. */
  async get(key: string, options?: ReadOptions): Promise<Value | undefined> {
    const query = { get: checkText(key, "key") };
    const session = this.#session;
    const { largeKeys } = session.cluster;

    const path = largeKeys.pathOf(key);
    const value =
      path && !isFresh(options)
        ? await getLarge(session, toJson(query), path)
        : decodeGet((await this.#ask<GetAnswer>(query, options)).answer);
    largeKeys.onValue(key, value);
    return value;
  }

  /** Returns all values of a key with its version and the context of this read, even if the key is absent. */
  async lookup(key: string, options?: ReadOptions): Promise<Entry> {
    const { answer, context } = await this.#ask<ItemsAnswer>({ read: [checkText(key, "key")] }, options);
    const item = answer.items.at(0);
    return item ? { ...decodeItem(item), context } : { key, values: [], version: null, ttlMs: null, context };
  }

  /**
   * Returns several keys from one state of a replica. Absent keys are left out.
   *
   * If they exceed one answer, `too_large` replaces large collections and concurrent values. If that is not
   * enough, this fails with `answer_too_large`.
   */
  async read(keys: string[], options?: ReadOptions): Promise<Map<string, Item>> {
    const read = checkArray(keys, "keys").map((key) => checkText(key, "key"));
    const { answer } = await this.#ask<ItemsAnswer>({ read }, options);
    return new Map(answer.items.map((item) => [item.key, decodeItem(item)]));
  }

  /** Returns whether the set of a key has this element. */
  async contains(key: string, element: string, options?: ReadOptions): Promise<boolean> {
    const values = await this.#element(key, checkText(element, "element"), "set", options);
    return values.length > 0;
  }

  /** Returns one field of the map of a key, if it has that field. */
  async getField(key: string, field: string, options?: ReadOptions): Promise<string | undefined> {
    const values = await this.#element(key, checkText(field, "field"), "map", options);
    return values.find((value) => value.map)?.map?.[field];
  }

  /** Returns the number of elements of the set, map or list of a key. */
  async length(key: string, options?: ReadOptions): Promise<number> {
    const { answer } = await this.#ask<{ length: string }>({ length: checkText(key, "key") }, options);
    return Number(answer.length);
  }

  /**
   * Removes all but the last `keep` elements of a set, map or list, and returns how many it has removed.
   *
   * Concurrent calls need no quorum, and leave fewer than `keep` only if later elements are deleted or expire
   * meanwhile. Concurrent writes, or the end of a partition, can leave more until the next call. After an
   * error, some elements may be gone.
   */
  async trim(key: string, keep: number): Promise<number> {
    if (!Number.isSafeInteger(keep) || keep < 0) throw invalid("keep", keep, "an integer of at least 0");

    const session = this.#session;
    const surplus = (await this.length(key)) - keep;
    let removed = 0;
    while (removed < surplus) {
      const limit = Math.min(surplus - removed, removalsMax(key));
      const { elements } = (await this.#ask<ElementsAnswer>({ elements: { key, limit } })).answer;

      // Another client may have trimmed since `length`. Only the page's own total tells which of its
      // elements have `keep` later ones.
      const removals = removalsOf(key, elements.values).slice(0, Math.max(0, Number(elements.total) - keep));
      if (!removals.length) break;

      session.throwIfLost();
      await this.batch(removals);
      removed += removals.length;
    }
    return removed;
  }

  /** Yields the keys that begin with `prefix`, which can be empty, without reading their values. */
  keys(prefix: string, options: PageOptions = {}): Pages<string> {
    return this.#pages("keys", checkTexts({ prefix }), checkPageOptions(options), pageOfKeys);
  }

  /** Yields the keys that begin with `prefix`, which can be empty, with their values and versions. */
  scan(prefix: string, options: PageOptions = {}): Pages<Item> {
    return this.#pages("scan", checkTexts({ prefix }), checkPageOptions(options), pageOfItems);
  }

  /** Yields the key and the values of each item of `scan`. */
  entries(prefix: string, options: PageOptions = {}): Pages<[string, Value[]]> {
    return this.#pages("scan", checkTexts({ prefix }), checkPageOptions(options), pageOfEntries);
  }

  /**
   * Yields the set, map or list of a key in pieces. With `backward`, the last element comes first, and each
   * field of a map is a piece of its own.
   */
  elements(key: string, options: PageOptions = {}): Pages<Value> {
    return this.#pages("elements", checkTexts({ key }), checkPageOptions(options), pageOfElements);
  }

  /** Yields all data under `prefix` with their deadlines, as an export needs them. Locks are left out. */
  parts(prefix: string, options: ReadOptions = {}): Pages<Part> {
    return this.#pages("parts", checkTexts({ prefix }), checkOptions(options, "fresh"), pageOfParts);
  }

  /** Writes a text or bytes. Concurrent calls without a condition or a context can share one update. */
  async put(
    key: string,
    value: string | Uint8Array,
    options: PutOptions & WriteOptions = {},
  ): Promise<Receipt> {
    checkOptions(options, "ttlMs", "ifVersion", "ifAbsent", "context");
    return this.#replace(putOf(key, value, options), options, conditionsOf(key, options));
  }

  /** Deletes a key. Concurrent calls without a condition or a context can share one update. */
  async delete(key: string, options: { ifVersion?: string } & WriteOptions = {}): Promise<Receipt> {
    checkOptions(options, "ifVersion", "context");
    return this.#replace({ delete: checkText(key, "key") }, options, conditionsOf(key, options));
  }

  /** Deletes the keys that begin with `prefix`, which must not be empty. */
  async deletePrefix(prefix: string, options: WriteOptions = {}): Promise<Receipt> {
    checkOptions(options, "context");
    if (prefix === "") throw invalid("prefix", prefix, "at least one character, or use deleteAll()");
    return this.#change({ delete_prefix: checkText(prefix, "prefix") }, options);
  }

  /** Deletes all keys of the store. */
  async deleteAll(...none: never[]): Promise<Receipt> {
    if (none.length) throw invalid("the argument of deleteAll", none[0], "left out, or use deletePrefix");
    return this.update("delete_all");
  }

  /** Applies all of these changes, or none. With conditions, the batch is ordered and needs a quorum. */
  async batch(
    changes: Change[],
    options: { conditions?: Condition[] } & WriteOptions = {},
  ): Promise<Receipt> {
    const { conditions = [], context } = checkOptions(options, "conditions", "context");
    return this.update(batchOf(checkArray(changes, "changes"), conditions, context));
  }

  /**
   * Writes `value` if the key has only the text `expected`, and otherwise returns null. Null as an argument
   * stands for an absent key. The update is ordered, so it needs a quorum.
   */
  async compareAndSet(
    key: string,
    expected: string | null,
    value: string | null,
    options?: Record<string, never>,
  ): Promise<Receipt | null> {
    checkText(key, "key");
    if (expected !== null) checkText(expected, "an expected value other than null");
    if (value !== null) checkText(value, "a value other than null");

    return this.update({ compare_and_set: { key, expected, value } }, options).catch(nullIfDeclined);
  }

  /**
   * Returns the value of a key, if it has one. Concurrent values are first replaced by `merge(values)`, with
   * the time to live of the last one. Values that arrive in the meantime are kept. This needs no quorum.
   */
  async resolve(
    key: string,
    merge: (values: Value[]) => string | Uint8Array | Promise<string | Uint8Array>,
  ): Promise<Value | undefined> {
    if (typeof merge !== "function") throw invalid("merge", merge, "a function");

    const session = this.#session;
    const { values, ttlMs, context } = await this.#lookupWhole(key);
    if (values.length < 2) return values[0];

    const merged = await merge(values);
    session.throwIfLost();
    await this.put(key, merged, ttlMs ? { context, ttlMs } : { context });
    return blobOf(merged);
  }

  /**
   * Writes and returns `change(values)`. If the key has changed since it was read, this retries until the
   * timeout. Without `ttlMs`, the key keeps its time to live, which restarts. This needs a quorum.
   */
  async modify<T extends string | Uint8Array>(
    key: string,
    change: (values: Value[]) => T | Promise<T>,
    options: ExpiryOptions = {},
  ): Promise<T> {
    checkOptions(options, "ttlMs");
    const session = this.#session;
    const deadline = now() + session.timeoutMs;
    let pauseMs = CONFLICT_PAUSE_MS_MIN;

    while (true) {
      const { values, version, ttlMs } = await this.#lookupWhole(key);
      const value = await change(values);
      session.throwIfLost();

      const condition = version === null ? { ifAbsent: true } : { ifVersion: version };
      const isLastTry = now() >= deadline;
      try {
        await this.put(key, value, { ...condition, ...(ttlMs ? { ttlMs } : {}), ...options });
        return value;
      } catch (error) {
        if (isLastTry || !(error instanceof DeclinedError)) throw error;
      }

      await sleep(pauseMs * Math.random());
      pauseMs = Math.min(2 * pauseMs, CONFLICT_PAUSE_MS_MAX);
    }
  }

  /** Adds an integer to a counter. */
  async add(
    key: string,
    amount: number | bigint,
    options: ExpiryOptions & WriteOptions = {},
  ): Promise<Receipt> {
    checkOptions(options, "ttlMs", "context");
    if (!Number.isSafeInteger(amount) && typeof amount !== "bigint") {
      throw invalid("amount", amount, "a safe integer or a BigInt");
    }

    return this.#change({ add: withExpiry({ key: checkText(key, "key"), amount }, options) }, options);
  }

  /** Returns the sum of a counter, or 0 for an absent key. */
  async getCounter(key: string, options?: ReadOptions): Promise<number> {
    const [sum = "0"] = await this.#valuesOfType(key, "counter", options);
    if (Number.isSafeInteger(Number(sum))) return Number(sum);

    throw new RangeError(
      `the counter ${toJson(key)} is ${sum}, which a number would round: read it with get`,
    );
  }

  /** Adds an element to a set. */
  async insert(key: string, element: string, options: ExpiryOptions & WriteOptions = {}): Promise<Receipt> {
    checkOptions(options, "ttlMs", "context");
    return this.#change({ insert: withExpiry(checkTexts({ key, element }), options) }, options);
  }

  /** Removes an element from a set. */
  async remove(key: string, element: string, options: WriteOptions = {}): Promise<Receipt> {
    checkOptions(options, "context");
    return this.#change({ remove: checkTexts({ key, element }) }, options);
  }

  /** Returns the elements of a set, in ascending order. */
  async getSet(key: string, options?: ReadOptions): Promise<Set<string>> {
    const pages = await this.#valuesOfType(key, "set", options);
    return new Set(pages.flat());
  }

  /** Writes a field of a map. Of concurrent writes of one field, only one remains. */
  async setField(
    key: string,
    field: string,
    value: string,
    options: ExpiryOptions & WriteOptions = {},
  ): Promise<Receipt> {
    checkOptions(options, "ttlMs", "context");
    return this.#change({ set_field: withExpiry(checkTexts({ key, field, value }), options) }, options);
  }

  /** Deletes a field of a map. */
  async deleteField(key: string, field: string, options: WriteOptions = {}): Promise<Receipt> {
    checkOptions(options, "context");
    return this.#change({ delete_field: checkTexts({ key, field }) }, options);
  }

  /** Returns the fields of a map. */
  async getMap(key: string, options?: ReadOptions): Promise<Map<string, string>> {
    const pages = await this.#valuesOfType(key, "map", options);
    const fields = new Map<string, string>();
    for (const page of pages) {
      for (const field of Object.keys(page)) fields.set(field, page[field]);
    }
    return fields;
  }

  /** Adds a text at the end of a list. */
  async push(key: string, value: string, options: ExpiryOptions & WriteOptions = {}): Promise<Receipt> {
    checkOptions(options, "ttlMs", "context");
    return this.#change({ push: withExpiry(checkTexts({ key, value }), options) }, options);
  }

  /** Removes the element at a place of a list, as `getList` returns it. */
  async pull(key: string, place: string, options: WriteOptions = {}): Promise<Receipt> {
    checkOptions(options, "context");
    return this.#change({ pull: checkTexts({ key, place }) }, options);
  }

  /** Returns the elements of a list, each with its place. */
  async getList(key: string, options?: ReadOptions): Promise<[place: string, value: string][]> {
    const pages = await this.#valuesOfType(key, "list", options);
    return pages.flat();
  }

  /** Waits in the queue of a lock, and returns when this client holds it. A lock is not reentrant. */
  async lock(key: string, options: LockOptions = {}): Promise<Lock> {
    checkOptions(options, "ttlMs", "waitMs", "signal");
    const { ttlMs = DEFAULT_LOCK_TTL_MS, waitMs = Infinity, signal } = options;

    const lease = new Lease(this.#writer, this.#session, checkText(key, "key"), ttlMs);
    await lease.acquire(now() + waitMs, signal);
    return lease;
  }

  /** Runs `work` while it holds a lock, and then releases the lock. Rejects if `work` or `release` does. */
  async withLock<T>(key: string, options: LockOptions, work: (lock: Lock) => T | Promise<T>): Promise<T> {
    if (typeof work !== "function") throw invalid("the third argument", work, "a function");
    const lock = await this.lock(key, options);

    let result: T;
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
   * Keeps a local copy of some keys in `items` while you iterate over the events, and yields each change. A
   * batch or a load is applied to the copy as a whole, before the first of its events is yielded.
   */
  watch(what: WatchSelection, options: { signal?: AbortSignal } = {}): Watch {
    const { signal } = checkOptions(options, "signal");
    return startWatch(this.#session, what, signal);
  }

  /**
   * Follows the first `limit` elements of a set, map or list, or the last ones with `backward`. An event has
   * one page, which ends early at about 32 KiB.
   */
  watchElements(
    key: string,
    options: Pick<PageOptions, "limit" | "backward"> & { signal?: AbortSignal } = {},
  ): Events<ElementsEvent> {
    const { signal, ...bounds } = checkOptions(options, "limit", "backward", "signal");
    const query = toJson(toQuery({ kind: "elements", selection: checkTexts({ key }), ...bounds }));
    const session = this.#session;
    return closable((closed) => changesOfPage(follow(session, { query }, "watches", closed)), signal);
  }

  /** Yields the answer to a query now, and after each change. `since` continues after a `cursor`. */
  subscribe(
    query: object | string,
    options: { since?: string; signal?: AbortSignal } = {},
  ): Events<Notification | Contact> {
    const { signal, ...start } = checkOptions(options, "since", "signal");
    const selection = { query: toJson(query), ...start };
    const session = this.#session;
    return closable((closed) => follow<Notification>(session, selection, "watches", closed), signal);
  }

  /** Tells which replicas have everything that this session has seen. */
  async replicas(): Promise<ReplicaState[]> {
    return askReplicas(this.#session);
  }

  /**
   * The current session, which changes after a loss.
   *
   * A method that sends several requests holds on to one session, and checks between them that it is not
   * lost.
   */
  get #session(): Session {
    this.#lastSession = this.#lastSession.latest();
    return this.#lastSession;
  }

  #ask<Answer>(query: unknown, options?: ReadOptions): Promise<QueryResult<Answer>> {
    const fresh = isFresh(options);
    const body = toJson(query);
    if (fresh) return sendQuery(this.#session, body, { purpose: "ordered requests", fresh });
    return shareQuery(this.#session, body);
  }

  #pages<Answer, T>(
    kind: PagedQuery["kind"],
    selection: PagedQuery["selection"],
    { fresh = false, ...bounds }: PageOptions,
    decode: (result: QueryResult<Answer>) => Page<T>,
  ): Pages<T> {
    const ask = async (query: object) => decode(await this.#ask<Answer>(query, { fresh }));
    return new PageReader(() => this.#session, { kind, selection, ...bounds }, ask);
  }

  /** Returns the set and the map of a key that have this name, each with nothing else in it. */
  async #element(key: string, name: string, type: "set" | "map", options?: ReadOptions): Promise<RawValue[]> {
    const query = { element: checkTexts({ key, name }) };
    const { answer } = await this.#ask<{ values: RawValue[] }>(query, options);
    if (answer.values.length && !answer.values.some((value) => value[type])) throw wrongType(key, type);
    return answer.values;
  }

  #change(change: Change, { context }: WriteOptions): Promise<Receipt> {
    return this.#writer.write(this.#session, context === undefined ? change : batchOf([change], [], context));
  }

  #replace(change: PlainChange, { context }: WriteOptions, conditions: Condition[]): Promise<Receipt> {
    if (!conditions.length && context === undefined) return this.#writer.writePlain(this.#session, change);
    return this.#writer.write(this.#session, batchOf([change], conditions, context));
  }

  /**
   * Looks up a key whose values the caller is about to replace.
   *
   * Fails if they do not fit into one answer, because the write would discard values that nobody has read.
   */
  async #lookupWhole(key: string): Promise<Entry> {
    const entry = await this.lookup(key);
    if (!entry.values.some((value) => value.too_large)) return entry;

    const remedy = "read the key with get or elements, and replace its values with put";
    throw new ChinwagError("answer_too_large", `the values of ${toJson(key)} exceed one answer: ${remedy}`);
  }

  /** Returns the values of one type, in pages if they are large. */
  async #valuesOfType<Type extends "counter" | "set" | "map" | "list">(
    key: string,
    type: Type,
    options?: ReadOptions,
  ): Promise<NonNullable<Value[Type]>[]> {
    const { answer } = await this.#ask<{ values: RawValue[] }>({ lookup: checkText(key, "key") }, options);
    let values = answer.values.map(decodeValue);

    // A key has at most one collection of each type, so one that is in the answer is complete.
    const isMissing = type !== "counter" && !values.some((value) => value[type]);
    if (isMissing && values.some((value) => value.too_large)) {
      // The other values stay, because a key that has only texts is not an empty collection.
      values = values.filter((value) => !value.too_large);
      try {
        for await (const page of this.elements(key)) values.push(page);
      } catch (error) {
        if (!hasCode(error, "invalid_operation") || !values.length) throw error;
      }
    }

    const matching = values.flatMap((value) => (value[type] ? [value[type]] : []));
    if (matching.length || !values.length) return matching;
    throw wrongType(key, type);
  }
}

function isFresh(options: ReadOptions | undefined): boolean {
  return options !== undefined && checkOptions(options, "fresh").fresh === true;
}

function wrongType(key: string, type: string): ChinwagError {
  return new ChinwagError("wrong_type", `the value of ${toJson(key)} is no ${type}: read it with get`);
}

function firstSession(urls: string | string[], options: ClientOptions): Session {
  checkOptions(options, "token", "session", "timeoutMs", "serviceVersion");
  const bases = [urls].flat().map(baseUrl);
  if (!bases.length) throw invalid("urls", urls, "at least one URL");

  const cluster = new Cluster(bases, options.token, options.serviceVersion);
  return new Session(cluster, { token: options.session, timeoutMs: options.timeoutMs ?? DEFAULT_TIMEOUT_MS });
}

function batchOf(changes: Change[], conditions: Condition[], context: string | undefined): object {
  if (context === undefined) return { batch: { conditions, changes } };
  if (conditions.length) throw invalid("context", context, "left out in a write with a condition");
  return { with_context: { context, changes } };
}
