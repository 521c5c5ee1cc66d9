// Client of a chinwag cluster, over its HTTP API. It runs in Node.js, Deno, Bun and browsers.
// `index.d.ts` is generated from these comments: clients/test.sh shows how.

/** Errors that another replica, or the same one later, may not have. */
const PASSING = ["no_answer", "no_cluster", "no_address", "outcome_unknown", "overloaded", "timeout"];

/** Milliseconds between two attempts. */
const PAUSE = 100;

/** Milliseconds after which a watcher leaves a silent server. A server sends something every 15 seconds. */
const SILENCE = 40_000;

/** Milliseconds without a response after which the session token may be too old for an update. */
const TOKEN_TRUSTED = 30_000;

/** The greatest number in an idempotency key. */
const KEY_NUMBER_MAX = 2 ** 30 - 1;

/** Milliseconds for which a watcher stays at an isolated server after it has found no better one. */
const ISOLATED_STAY = 10_000;

/** The longest pause between two reads of a lock that another client holds, in milliseconds. */
const LOCK_POLL = 250;

/** Milliseconds after which a client tries a lock again although its replica, which can be isolated, shows a holder. */
const LOCK_RETRY = 5_000;

/** The longest delay of `setTimeout`, in milliseconds. */
const DELAY_MAX = 2 ** 31 - 1;

/** The only path whose requests are not safe to repeat. */
const IMPORT = "/v1/import";

/** An import collects lines for one request up to this number of characters. */
const PART_SIZE = 128 << 10;

/** Marks a line that adds to the earlier lines of its key. Inside a text, the quotes would have escapes. */
const CONTINUED = /"continued"\s*:\s*true/;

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
  constructor(status, code, message, mayTakeEffect, line = 0) {
    super(message);
    this.name = "ChinwagError";
    this.status = status;
    this.code = code;
    this.mayTakeEffect = mayTakeEffect;
    this.line = line;
  }
}

/** An import stopped at a line. All earlier lines are stored. */
export class ImportError extends ChinwagError {
  /**
   * @param {ChinwagError} cause
   * @param {number} line The number of the line, counted from 1.
   * @param {number} resumeLine The `startLine` that continues the import without adding elements twice.
   */
  constructor(cause, line, resumeLine) {
    let message = `line ${line}: ${cause.message}. Continue with startLine: ${resumeLine}`;
    if (cause.mayTakeEffect && ["no_answer", "outcome_unknown"].includes(cause.code)) {
      message += " when all replicas answer, because otherwise a key can get its content twice";
    }
    super(cause.status, cause.code, message, cause.mayTakeEffect, line);
    this.name = "ImportError";
    this.resumeLine = resumeLine;
  }
}

/**
 * A session: at every replica, it reads its own writes and never goes back in time.
 *
 * The cluster can have any service: `update` and `query` send its operations as JSON. The other methods are for
 * the store `kv`.
 */
export class Client {
  /** @type {string[]} */ #urls;
  /** @type {Record<string, string>} */ #headers;
  /** @type {number} */ #timeout;
  /** Requests that run at the same time get different tokens. @type {Set<string>} */ #seen;
  /** Updates run one after the other, and are numbered, so that a repeated one has no effect. */
  #last = Promise.resolve();
  #name = randomName();
  #number = 0;
  #answeredAt = 0;

  /**
   * @param {string | string[]} urls Servers of the API. The client uses the first one that answers.
   * @param {object} [options]
   * @param {string} [options.token] The secret of this client, if the server wants one.
   * @param {string} [options.session] Continues another session: the property `session` of that one.
   * @param {number} [options.timeout] After so many milliseconds, a request fails. The default is 30,000.
   */
  constructor(urls, { token, session = "", timeout = 30_000 } = {}) {
    this.#urls = [urls].flat().map((url) => url.replace(/(\/v1)?\/*$/, ""));
    this.#headers = token ? { Authorization: `Bearer ${token}` } : {};
    this.#timeout = timeout;
    this.#seen = new Set(session.split(",").filter(Boolean));
  }

  /** Stands for everything that this session has seen. */
  get session() {
    return [...this.#seen].join(",");
  }

  /**
   * Sends an update, and returns when it is on disk. A `Uint8Array` in the operation becomes base64.
   *
   * An update replaces only the values that this session has seen. With `replaceAll`, it replaces all values that the
   * reachable replicas have now, which costs one more request.
   * @param {unknown} operation
   * @param {{ replaceAll?: boolean }} [options]
   * @returns {Promise<Receipt>}
   */
  async update(operation, options = {}) {
    return this.#change(operation, only(options, "replaceAll").replaceAll);
  }

  /**
   * Returns the answer to a query. Integers of 64 bits and more are text.
   *
   * A `fresh` answer reflects every ordered update that was acknowledged before, and needs a majority.
   * @param {unknown} query
   * @param {{ fresh?: boolean }} [options]
   * @returns {Promise<any>}
   */
  async query(query, options = {}) {
    const headers = only(options, "fresh").fresh ? { "Chinwag-Fresh": "true" } : undefined;
    return (await this.#send("POST", "/v1/query", { body: json(query), headers })).answer;
  }

  /**
   * Writes a text or bytes under this key. With `ttlMs`, the value expires after so many milliseconds.
   *
   * `ifVersion` and `ifAbsent` are conditions, as in `batch`. `update` describes `replaceAll`.
   * @param {string} key
   * @param {string | Uint8Array} value
   * @param {{ ttlMs?: number, ifVersion?: string, ifAbsent?: boolean, replaceAll?: boolean }} [options]
   */
  async put(key, value, options = {}) {
    const { ttlMs, replaceAll } = only(options, "ttlMs", "ifVersion", "ifAbsent", "replaceAll");
    const isText = typeof value === "string";
    if (!isText && !(value instanceof Uint8Array)) {
      throw new TypeError("a value is a text or a Uint8Array: use JSON.stringify for other data");
    }
    const change = isText && ttlMs === undefined ? { put: { key, value } } : write(key, value, ttlMs);
    return this.#change(conditional(change, key, options), replaceAll);
  }

  /**
   * Deletes the values of this key that the session has seen. The options are those of `put`.
   * @param {string} key
   * @param {{ ifVersion?: string, replaceAll?: boolean }} [options]
   */
  async delete(key, options = {}) {
    const { replaceAll } = only(options, "ifVersion", "replaceAll");
    return this.#change(conditional({ delete: key }, key, options), replaceAll);
  }

  /**
   * Deletes all keys that begin with `prefix`, in one update. `update` describes `replaceAll`.
   * @param {string} prefix
   * @param {{ replaceAll?: boolean }} [options]
   */
  deletePrefix(prefix, options) {
    if (typeof prefix !== "string") throw new TypeError("the prefix is a text");
    return this.update({ delete_prefix: prefix }, options);
  }

  /**
   * Writes `value` if the key has only the text `expected`, and otherwise returns null.
   *
   * Null as an argument stands for an absent key. The update is ordered, so it needs a majority.
   * @param {string} key
   * @param {string | null} expected
   * @param {string | null} value
   */
  async compareAndSet(key, expected, value) {
    try {
      return await this.update({ compare_and_set: { key, expected, value } });
    } catch (error) {
      if (failure(error).code === "declined") return null;
      throw error;
    }
  }

  /**
   * Applies all of these operations of the store, or none.
   *
   * With conditions such as `{ absent: key }`, the batch is ordered and needs a majority. A false condition rejects
   * with the code `declined`.
   * @param {unknown[]} changes
   * @param {{ conditions?: unknown[], replaceAll?: boolean }} [options]
   */
  async batch(changes, options = {}) {
    const { conditions = [], replaceAll } = only(options, "conditions", "replaceAll");
    return this.#change({ batch: { conditions, changes } }, replaceAll);
  }

  /**
   * Waits for the lock `key`, and renews its lease until its release. It expires `ttlMs` after a crash, by default
   * 10,000. If another client still holds it after `waitMs`, this rejects with the code `lock_held`.
   * @param {string} key
   * @param {{ ttlMs?: number, waitMs?: number }} [options]
   * @returns {Promise<Lock>}
   */
  async lock(key, options = {}) {
    const { ttlMs = 10_000, waitMs = Infinity } = only(options, "ttlMs", "waitMs");
    const lease = new Lease(this, key, ttlMs, (client, batch, timeout) => client.#change({ batch }, false, timeout));
    await lease.acquire(performance.now() + waitMs);
    // With its own client, a renewal does not wait behind the updates of the holder.
    const sibling = new Client(this.#urls, { session: this.session, timeout: this.#timeout });
    sibling.#headers = this.#headers;
    sibling.#answeredAt = this.#answeredAt;
    lease.renew(sibling);
    return lease;
  }

  /**
   * Runs `work` while it holds a lock, and then releases the lock. Rejects with `lock_lost` if the lease was lost.
   * @template T
   * @param {string} key
   * @param {{ ttlMs?: number, waitMs?: number }} options The options of `lock`.
   * @param {(lock: Lock) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async withLock(key, options, work) {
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
   * Returns the values of this key: none, one, or several after concurrent writes.
   * @param {string} key
   * @param {{ fresh?: boolean }} [options]
   * @returns {Promise<Value[]>}
   */
  async get(key, options) {
    return (await this.query({ get: key }, options)).values.map(decoded);
  }

  /**
   * Returns these keys with their versions, all from one state of a replica. Absent keys are left out.
   * @param {string[]} keys
   * @param {{ fresh?: boolean }} [options]
   * @returns {Promise<Map<string, Item>>}
   */
  async read(keys, options) {
    /** @type {{ items: any[] }} */
    const { items } = await this.query({ read: keys }, options);
    return new Map(items.map((item) => [item.key, itemOf(item)]));
  }

  /**
   * Yields all keys that begin with `prefix`, with their versions. Each page can come from a later state.
   * @param {string} [prefix]
   * @returns {AsyncGenerator<Item>}
   */
  async *scan(prefix = "") {
    /** @type {{ prefix: string, after?: string }} */
    const selection = { prefix };
    for (;;) {
      const { items } = await this.query({ scan: selection });
      if (!items.length) return;
      yield* items.map(itemOf);
      selection.after = items.at(-1).key;
    }
  }

  /**
   * Yields all keys that begin with `prefix`, with their values.
   * @param {string} [prefix]
   * @returns {AsyncGenerator<[string, Value[]]>}
   */
  async *entries(prefix = "") {
    for await (const { key, values } of this.scan(prefix)) yield [key, values];
  }

  /**
   * Yields the set, map or list of this key in pages, also if `get` returns `too_large`.
   * @param {string} key
   * @returns {AsyncGenerator<Value>}
   */
  async *elements(key) {
    /** @type {{ key: string, after?: string }} */
    const selection = { key };
    do {
      const { elements } = await this.query({ elements: selection });
      yield* elements.values;
      selection.after = elements.next;
    } while (selection.after);
  }

  /**
   * Yields the keys that begin with `prefix` as lines of JSON. `progress` gets the number of keys so far.
   * @param {string} [prefix]
   * @param {{ progress?: (keys: number) => void }} [options]
   * @returns {AsyncGenerator<string>}
   */
  async *exportLines(prefix = "", options = {}) {
    const { progress } = only(options, "progress");
    let count = 0;
    // Unlike `/v1/export`, queries can pause, change the server, and advance the session.
    for await (const { key, values, ttlMs } of this.scan(prefix)) {
      let continued;
      for await (const part of values.some((value) => value.too_large) ? partsOf(this, key) : [values]) {
        const plain = part.map((value) => (value.list ? { list: value.list.map(([, text]) => text) } : value));
        const expires = ttlMs !== null && part.some((value) => "text" in value || "bytes" in value);
        yield `${json({ key, values: plain, ttl_ms: expires ? String(ttlMs) : undefined, continued })}\n`;
        continued = true;
      }
      progress?.(++count);
    }
  }

  /**
   * Replaces the keys in the lines of an export, from `startLine` on, and returns the number of keys.
   *
   * `progress` gets the number of the last stored line. An `ImportError` names a bad line and where to continue.
   * @param {Iterable<string> | AsyncIterable<string>} lines
   * @param {{ startLine?: number, progress?: (line: number) => void }} [options]
   * @returns {Promise<number>}
   */
  async importLines(lines, options = {}) {
    const { startLine = 1, progress } = only(options, "startLine", "progress");
    if (typeof lines === "string") throw new TypeError('expected several lines: use text.split("\\n")');
    let keys = 0;
    let number = Math.max(startLine, 1);
    for await (const { body, keyLines } of requestsOf(lines, startLine)) {
      try {
        await this.#last;
        // The query finds a server that answers, because an import without a response cannot be repeated.
        await this.read([]);
        const timeout = this.#timeout * Math.max(body.length / PART_SIZE, 1);
        keys += Number((await this.#send("POST", IMPORT, { body, timeout })).keys);
      } catch (problem) {
        const error = failure(problem);
        const index = Math.min(error.line || 1, keyLines.length) - 1;
        throw new ImportError(error, number + index, keyLines[index]);
      }
      number += keyLines.length;
      progress?.(number - 1);
    }
    return keys;
  }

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
  async *watch(what, options = {}) {
    const { since, signal, onIsolated } = only(options, "since", "signal", "onIsolated");
    if (Object.keys(what).length !== 1) throw new TypeError("watch takes one of query, key, keys, prefix and changes");
    if ("keys" in what) what = { query: { read: what.keys } };
    if ("changes" in what) what = { query: what };
    const selection = new URLSearchParams("query" in what ? { query: json(what.query) } : what);
    if (since) selection.set("since", since);
    let token = "";
    let isIsolated = false;
    /** @type {Map<string, number>} */
    const leftAt = new Map();
    while (!signal?.aborted) {
      const url = this.#urls[0];
      for await (const [event, data] of this.#events(url, selection, signal)) {
        if (event === "failed") throw new ChinwagError(data.status, data.code, data.message, false);
        if (event === (isIsolated ? "connected" : "isolated")) {
          isIsolated = !isIsolated;
          onIsolated?.(isIsolated);
        }
        if (event === "message") {
          selection.set("since", data.position);
          this.#seen.delete(token);
          this.#seen.add((token = data.position.split("-")[0]));
          yield data;
        }
        const mayLeave = this.#urls.length > 1 && performance.now() > (leftAt.get(url) ?? -Infinity) + ISOLATED_STAY;
        if (isIsolated && mayLeave) {
          leftAt.set(url, performance.now());
          break;
        }
      }
      if (!signal?.aborted) await this.#turnFrom(url);
    }
  }

  /**
   * Tells which replicas have everything that this session has seen.
   * @returns {Promise<Replica[]>}
   */
  async replicas() {
    return (await this.#send("GET", "/v1/replicas")).replicas;
  }

  /**
   * Yields `connected`, and then the name and data of each event of one connection. A comment has no name.
   * @param {string} url
   * @param {URLSearchParams} selection
   * @param {AbortSignal} [signal]
   * @returns {AsyncGenerator<[string, any?]>}
   */
  async *#events(url, selection, signal) {
    const end = new AbortController();
    const abort = () => end.abort();
    signal?.addEventListener("abort", abort);
    /** @type {<T>(awaited: Promise<T>) => Promise<T>} */
    const inTime = (awaited) => {
      const timer = setTimeout(abort, SILENCE);
      return awaited.finally(() => clearTimeout(timer));
    };
    try {
      // A position takes the place of the session.
      const sent = selection.has("since") ? [] : [...this.#seen];
      const headers = { ...this.#headers, "Chinwag-Session": sent.join(",") };
      // With a cache, a browser lets the second watch of an address wait for the end of the first.
      const request = fetch(`${url}/v1/watch?${selection}`, { headers, signal: end.signal, cache: "no-store" });
      const response = await inTime(request);
      if (!response.ok) throw await inTime(this.#failure(response, sent, false));
      yield ["connected"];
      const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
      const decoder = new TextDecoder();
      let event = "message";
      for (let text = "", part; !(part = await inTime(reader.read())).done; ) {
        const lines = (text + decoder.decode(part.value, { stream: true })).split("\n");
        text = /** @type {string} */ (lines.pop());
        for (const line of lines) {
          if (line.startsWith("event: ")) event = line.slice(7).trim();
          if (line.startsWith(":")) yield [""];
          if (!line.startsWith("data: ")) continue;
          yield [event, JSON.parse(line.slice(6))];
          event = "message";
        }
      }
    } catch (error) {
      if (error instanceof ChinwagError && !PASSING.includes(error.code)) throw error;
    } finally {
      signal?.removeEventListener("abort", abort);
      abort();
    }
  }

  /**
   * @param {unknown} operation
   * @returns {Promise<Receipt>}
   */
  #change(operation, replaceAll = false, timeout = Infinity) {
    const body = json(operation);
    timeout = Math.min(timeout, this.#timeout);
    const run = async () => {
      const mayBeOld = this.#seen.size && Date.now() > this.#answeredAt + TOKEN_TRUSTED;
      if (mayBeOld) await this.#send("GET", "/v1/session", { timeout });
      this.#number += 1;
      const series = Math.floor(this.#number / KEY_NUMBER_MAX);
      const headers = {
        "Idempotency-Key": `${this.#name}-${series};n=${this.#number % KEY_NUMBER_MAX}`,
        "Chinwag-Time": String(Date.now()),
      };
      // Without a token, the update has no effect, and the server returns a token for all current values.
      const sent = replaceAll ? [] : undefined;
      const reply = await this.#send("POST", "/v1/update", { body, headers, sent, timeout });
      return reply.position === undefined ? reply : { ...reply, position: BigInt(reply.position) };
    };
    const done = this.#last.then(run);
    this.#last = done.then(() => {}, () => {});
    return done;
  }

  /**
   * Repeats a request with the same session tokens, because with other ones it would be a second update.
   * @param {string} method
   * @param {string} path
   * @param {{ body?: string, headers?: Record<string, string>, sent?: string[], timeout?: number }} [request]
   * @returns {Promise<any>}
   */
  async #send(method, path, { body, headers = {}, sent = [...this.#seen], timeout = this.#timeout } = {}) {
    const end = Date.now() + timeout;
    let mayTakeEffect = false;
    for (;;) {
      const url = this.#urls[0];
      let error;
      try {
        // A server that hangs must leave time for the others.
        const share = path === IMPORT ? timeout : timeout / this.#urls.length;
        const wait = Math.ceil(Math.max(Math.min(end - Date.now(), share, DELAY_MAX), PAUSE));
        return await this.#exchange(url + path, method, body, headers, sent, wait);
      } catch (problem) {
        if (problem instanceof ChinwagError) {
          if (problem.code === "session_required" && !sent.length && this.#seen.size) {
            sent = [...this.#seen];
            continue;
          }
          // With the new token, the request is another update. So no earlier attempt may be in effect.
          if (problem.code === "token_expired" && !mayTakeEffect && Date.now() < end) {
            sent = [...this.#seen];
            continue;
          }
          mayTakeEffect ||= problem.mayTakeEffect;
          problem.mayTakeEffect = mayTakeEffect;
          if (!PASSING.includes(problem.code)) throw problem;
          error = problem;
        } else {
          mayTakeEffect ||= canChange(path, headers, sent);
          error = new ChinwagError(0, "no_answer", `${url} does not answer: ${problem}`, mayTakeEffect);
        }
      }
      if (Date.now() + PAUSE >= end || (path === IMPORT && mayTakeEffect)) throw error;
      await this.#turnFrom(url);
    }
  }

  /**
   * Continues with the next server after a pause.
   * @param {string} url
   */
  async #turnFrom(url) {
    if (this.#urls[0] === url) this.#urls.push(...this.#urls.splice(0, 1));
    await sleep(PAUSE);
  }

  /**
   * @param {string} url
   * @param {string} method
   * @param {string | undefined} body
   * @param {Record<string, string>} own The headers of this request.
   * @param {string[]} sent The session tokens.
   * @param {number} wait
   */
  async #exchange(url, method, body, own, sent, wait) {
    const headers = { ...this.#headers, ...own, "Chinwag-Session": sent.join(",") };
    const response = await fetch(url, { method, body, headers, signal: AbortSignal.timeout(wait) });
    const token = response.headers.get("Chinwag-Session");
    if (token) {
      sent.forEach((old) => this.#seen.delete(old));
      this.#seen.add(token);
      this.#answeredAt = Date.now();
    }
    if (response.ok) return await response.json();
    throw await this.#failure(response, sent, canChange(url, own, sent));
  }

  /**
   * Returns the error in a response of the API, or of a proxy before it.
   * @param {Response} response
   * @param {string[]} sent The session tokens. If they are lost, the next request begins a new session.
   * @param {boolean} mayTakeEffect Whether the request is an update that a server would accept.
   */
  async #failure(response, sent, mayTakeEffect) {
    const { status, url } = response;
    const text = await response.text();
    try {
      const { code, message, may_take_effect, line = 0 } = JSON.parse(text);
      if (code === "session_lost") sent.forEach((old) => this.#seen.delete(old));
      if (typeof may_take_effect === "boolean") return new ChinwagError(status, code, message, may_take_effect, +line);
    } catch {
      // The page of a proxy is not JSON.
    }
    const message = `${url} answers with status ${status}, which is not an error of chinwag`;
    if (status >= 500 || [408, 429].includes(status)) return new ChinwagError(status, "no_answer", message, mayTakeEffect);
    return new ChinwagError(status, status === 413 ? "request_too_large" : "unexpected_response", message, false);
  }
}

/** The lease of a lock, made of conditional batches. */
class Lease {
  holder = randomName();
  fence = 0n;
  #client;
  #key;
  #ttlMs;
  #sendBatch;
  #isOurs;
  /** The cluster starts the lease after this time, so the lease lasts at least `ttlMs` from here. */
  #sentAt = 0;
  #loss = new AbortController();
  #release = new AbortController();

  /**
   * @param {Client} client
   * @param {string} key
   * @param {number} ttlMs
   * @param {(client: Client, batch: unknown, timeout: number) => Promise<Receipt>} sendBatch
   */
  constructor(client, key, ttlMs, sendBatch) {
    this.#client = client;
    this.#key = key;
    this.#ttlMs = ttlMs;
    this.#sendBatch = sendBatch;
    this.#isOurs = { equals: { key, value: this.holder } };
  }

  get signal() {
    return this.#loss.signal;
  }

  get lost() {
    if (!this.#release.signal.aborted && this.#remaining() <= 0) this.#lose();
    return this.signal.aborted;
  }

  /** @param {number} end */
  async acquire(end) {
    for (let isOurs = false; ; ) {
      this.#sentAt = performance.now();
      try {
        const condition = isOurs ? this.#isOurs : { absent: this.#key };
        this.fence = /** @type {bigint} */ ((await this.#write(this.#client, condition, Infinity)).position);
        if (isOurs || this.#remaining() > this.#ttlMs / 2) return;
        // The reply was slow and has used up much of the lease.
        isOurs = true;
      } catch (error) {
        const { code, mayTakeEffect } = failure(error);
        if (code !== "declined" && !(mayTakeEffect && performance.now() < end)) throw error;
        // An attempt with an unknown outcome can have made this object the holder.
        isOurs = await this.#waitForTurn(end);
      }
    }
  }

  /** @param {Client} client */
  async renew(client) {
    const released = this.#release.signal;
    for (let pause = this.#remaining() - (this.#ttlMs * 2) / 3; ; ) {
      await sleep(pause, released);
      if (released.aborted || this.lost) return;
      const sentAt = performance.now();
      try {
        await this.#write(client, this.#isOurs, this.#remaining());
        if (!this.lost) this.#sentAt = sentAt;
        pause = this.#remaining() - (this.#ttlMs * 2) / 3;
      } catch (error) {
        if (failure(error).code === "declined" && !released.aborted) return this.#lose();
        pause = Math.min(LOCK_POLL, this.#remaining());
      }
    }
  }

  async release() {
    if (this.#release.signal.aborted) return;
    const wasLost = this.lost;
    this.#release.abort();
    try {
      // In the holder's session, so that the next holder sees the writes of this one.
      const batch = { conditions: [this.#isOurs], changes: [{ delete: this.#key }] };
      await this.#sendBatch(this.#client, batch, this.#ttlMs);
    } catch (error) {
      const { code } = failure(error);
      if (code === "declined") this.#lose();
      else if (!PASSING.includes(code) && !wasLost) throw error;
    }
    this.signal.throwIfAborted();
  }

  /**
   * Waits until another attempt is worthwhile, and returns whether the key names this holder.
   * @param {number} end
   */
  async #waitForTurn(end) {
    const retryAt = performance.now() + LOCK_RETRY;
    for (;;) {
      const values = await this.#client.get(this.#key);
      if (values.length === 1 && values[0].text === this.holder) return true;
      if (performance.now() >= end) {
        throw new ChinwagError(0, "lock_held", `another client holds the lock ${json(this.#key)}: wait longer`, false);
      }
      if (!values.length || performance.now() >= retryAt) return false;
      await sleep(Math.min((LOCK_POLL * (1 + Math.random())) / 2, end - performance.now()));
    }
  }

  /**
   * @param {Client} client
   * @param {unknown} condition
   * @param {number} timeout
   */
  #write(client, condition, timeout) {
    const changes = [write(this.#key, this.holder, this.#ttlMs)];
    return this.#sendBatch(client, { conditions: [condition], changes }, timeout);
  }

  #remaining() {
    return this.#sentAt + this.#ttlMs - performance.now();
  }

  #lose() {
    const message = `the lease of the lock ${json(this.#key)} is lost, and another client can hold it: acquire it again`;
    this.#loss.abort(new ChinwagError(0, "lock_lost", message, false));
  }
}

/**
 * Returns whether a server would change data for a request.
 * @param {string} path
 * @param {Record<string, string>} headers
 * @param {string[]} sent The session tokens.
 */
function canChange(path, headers, sent) {
  return path.endsWith(IMPORT) || ("Idempotency-Key" in headers && sent.length > 0);
}

/**
 * Yields the body of each request of an import, and for each of its lines the number of the line that begins its key.
 * @param {Iterable<string> | AsyncIterable<string>} lines
 * @param {number} startLine
 */
async function* requestsOf(lines, startLine) {
  let body = "";
  /** @type {number[]} */
  let keyLines = [];
  let keyLine = 1;
  let number = 0;
  for await (const line of lines) {
    number += 1;
    const text = line.trimEnd();
    if (text && !CONTINUED.test(text)) keyLine = number;
    if (number < startLine) continue;
    if (body && body.length + text.length > PART_SIZE) {
      yield { body, keyLines };
      body = "";
      keyLines = [];
    }
    // JSON treats both characters alike, and the server counts only the first as the end of a line.
    body += `${text.replaceAll("\n", "\r")}\n`;
    keyLines.push(keyLine);
  }
  if (body) yield { body, keyLines };
}

/**
 * Yields the values of a key that exceed one answer.
 * @param {Client} client
 * @param {string} key
 */
async function* partsOf(client, key) {
  for await (const page of client.elements(key)) yield [page];
  const others = (await client.get(key)).filter((value) => !(value.set || value.map || value.list || value.too_large));
  if (others.length) yield others;
}

/**
 * @param {string} key
 * @param {string | Uint8Array} value
 * @param {number} [ttlMs]
 */
function write(key, value, ttlMs) {
  // JSON would turn NaN into null, and the value would never expire.
  if (ttlMs !== undefined && !Number.isFinite(ttlMs)) throw new TypeError(`ttlMs is ${ttlMs}, and must be a number`);
  const content = typeof value === "string" ? { text: value } : { bytes: value };
  return { write: { key, value: content, ttl_ms: ttlMs === undefined ? null : Math.ceil(ttlMs) } };
}

/**
 * @param {unknown} change
 * @param {string} key
 * @param {{ ifVersion?: string, ifAbsent?: boolean }} options
 */
function conditional(change, key, options) {
  /** @type {unknown[]} */
  const conditions = options.ifAbsent ? [{ absent: key }] : [];
  if ("ifVersion" in options) {
    // `items.get(key)?.version` of an absent key must not make the write unconditional.
    if (typeof options.ifVersion !== "string") throw new TypeError("ifVersion is a text: use ifAbsent for a new key");
    conditions.push({ version: { key, any_of: [options.ifVersion] } });
  }
  return conditions.length ? { batch: { conditions, changes: [change] } } : change;
}

/**
 * Returns the options, and refuses other names than these, because a misspelt condition would be ignored.
 * @template {object} T
 * @param {T} options
 * @param {string[]} names
 */
function only(options, ...names) {
  const unknown = Object.keys(options).find((name) => !names.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option ${unknown}: this method takes ${names.join(", ")}`);
  return options;
}

/**
 * Returns the error of a request, and throws any other error again.
 * @param {unknown} error
 */
function failure(error) {
  if (error instanceof ChinwagError) return error;
  throw error;
}

/**
 * @param {any} item
 * @returns {Item}
 */
function itemOf({ key, values, version, ttl_ms }) {
  return { key, values: values.map(decoded), version, ttlMs: ttl_ms === null ? null : Number(ttl_ms) };
}

/**
 * @param {any} value
 * @returns {Value}
 */
function decoded(value) {
  return "bytes" in value ? { bytes: Uint8Array.from(atob(value.bytes), (char) => char.charCodeAt(0)) } : value;
}

/** @param {unknown} value */
function json(value) {
  return JSON.stringify(value, function (name, part) {
    // `part` is the result of `toJSON`, which a Buffer of Node.js has.
    const original = this[name];
    if (original instanceof Uint8Array) return btoa(Array.from(original, (byte) => String.fromCharCode(byte)).join(""));
    return typeof part === "bigint" ? part.toString() : part;
  });
}

function randomName() {
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(16)).join("-");
}

/**
 * Waits for this time, or until the signal aborts.
 * @param {number} ms
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
function sleep(ms, signal) {
  return new Promise((resume) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resume();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : Math.min(Math.max(ms, 0), DELAY_MAX));
    signal?.addEventListener("abort", end);
  });
}
