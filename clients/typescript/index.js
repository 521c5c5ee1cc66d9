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
  constructor(status, code, message, mayTakeEffect) {
    super(message);
    this.name = "ChinwagError";
    this.status = status;
    this.code = code;
    this.mayTakeEffect = mayTakeEffect;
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
  #name = Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(16)).join("-");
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
    this.#urls = [urls].flat().map((url) => url.replace(/\/+$/, ""));
    this.#headers = token ? { Authorization: `Bearer ${token}` } : {};
    this.#timeout = timeout;
    this.#seen = new Set(session.split(",").filter(Boolean));
  }

  /** Stands for everything that this session has seen. */
  get session() {
    return [...this.#seen].join(",");
  }

  /**
   * Sends an update, and returns its identifier when it is on disk.
   * @param {unknown} operation
   * @returns {Promise<string>}
   */
  update(operation) {
    return this.#change("POST", "/v1/update", json(operation));
  }

  /**
   * Returns the answer to a query. Integers of 64 bits and more are text.
   * @param {unknown} query
   * @returns {Promise<any>}
   */
  async query(query) {
    return (await this.#send("POST", "/v1/query", json(query))).answer;
  }

  /**
   * Writes a text under this key.
   * @param {string} key
   * @param {string} text
   */
  async put(key, text) {
    if (typeof text !== "string") throw new TypeError("a value is a text: use JSON.stringify for other data");
    return this.#change("PUT", `/v1/kv/${encodeURIComponent(key)}`, text);
  }

  /**
   * Deletes this key.
   * @param {string} key
   */
  delete(key) {
    return this.#change("DELETE", `/v1/kv/${encodeURIComponent(key)}`);
  }

  /**
   * Returns the values of this key: none, one, or several after concurrent writes.
   * @param {string} key
   * @returns {Promise<Value[]>}
   */
  async get(key) {
    try {
      return (await this.#send("GET", `/v1/kv/${encodeURIComponent(key)}`)).values;
    } catch (error) {
      if (error instanceof ChinwagError && error.code === "no_value") return [];
      throw error;
    }
  }

  /**
   * Yields all keys that begin with `prefix`, with their values.
   * @param {string} [prefix]
   * @returns {AsyncGenerator<[string, Value[]]>}
   */
  async *entries(prefix = "") {
    /** @type {{ prefix: string, after?: string }} */
    const selection = { prefix };
    for (;;) {
      const { entries } = await this.query({ entries: selection });
      if (!entries.length) return;
      yield* entries;
      selection.after = entries.at(-1)[0];
    }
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
   * Yields a notification for the answer now, and one for each later change. If the connection ends, the client
   * continues at the next server, without gaps.
   * @param {{ query: unknown } | { key: string } | { prefix: string }} what
   * @param {string} [since] The `position` of the last notification that another client got.
   * @returns {AsyncGenerator<Notification>}
   */
  async *watch(what, since) {
    const selection = new URLSearchParams("query" in what ? { query: json(what.query) } : what);
    if (since) selection.set("since", since);
    let token = "";
    for (;;) {
      const url = this.#urls[0];
      const end = new AbortController();
      /** @type {<T>(awaited: Promise<T>) => Promise<T>} */
      const inTime = (awaited) => {
        const timer = setTimeout(() => end.abort(), SILENCE);
        return awaited.finally(() => clearTimeout(timer));
      };
      try {
        // A position takes the place of the session.
        const sent = selection.has("since") ? [] : [...this.#seen];
        const headers = { ...this.#headers, "Chinwag-Session": sent.join(",") };
        const response = await inTime(fetch(`${url}/v1/watch?${selection}`, { headers, signal: end.signal }));
        if (!response.ok) throw await inTime(this.#failure(response, sent, false));
        const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
        const decoder = new TextDecoder();
        let hasFailed = false;
        for (let text = "", part; !(part = await inTime(reader.read())).done; ) {
          const lines = (text + decoder.decode(part.value, { stream: true })).split("\n");
          text = /** @type {string} */ (lines.pop());
          for (const line of lines) {
            hasFailed ||= line.startsWith("event: failed");
            if (!line.startsWith("data: ")) continue;
            const notification = JSON.parse(line.slice(6));
            if (hasFailed) throw new ChinwagError(notification.status, notification.code, notification.message, false);
            selection.set("since", notification.position);
            this.#seen.delete(token);
            this.#seen.add((token = notification.position.split("-")[0]));
            yield notification;
          }
        }
      } catch (error) {
        if (error instanceof ChinwagError && !PASSING.includes(error.code)) throw error;
      } finally {
        end.abort();
      }
      await this.#turnFrom(url);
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
   * @param {string} method
   * @param {string} path
   * @param {string} [body]
   * @returns {Promise<string>}
   */
  #change(method, path, body) {
    const run = async () => {
      if (this.#seen.size && Date.now() > this.#answeredAt + TOKEN_TRUSTED) await this.#send("GET", "/v1/session");
      this.#number += 1;
      const series = Math.floor(this.#number / KEY_NUMBER_MAX);
      const key = {
        "Idempotency-Key": `${this.#name}-${series};n=${this.#number % KEY_NUMBER_MAX}`,
        "Chinwag-Time": String(Date.now()),
      };
      return (await this.#send(method, path, body, key)).id;
    };
    const done = this.#last.then(run);
    this.#last = done.then(() => {}, () => {});
    return done;
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {string} [body]
   * @param {Record<string, string>} [key] Only for updates.
   * @returns {Promise<any>}
   */
  async #send(method, path, body, key) {
    const end = Date.now() + this.#timeout;
    let mayTakeEffect = false;
    // With other tokens, a repetition would be a second update. Queries and watchers add tokens at any time.
    let sent = [...this.#seen];
    for (;;) {
      const url = this.#urls[0];
      let error;
      try {
        return await this.#exchange(url + path, method, body, key, sent, end);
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
          mayTakeEffect ||= key !== undefined && sent.length > 0;
          error = new ChinwagError(0, "no_answer", `${url} does not answer: ${problem}`, mayTakeEffect);
        }
      }
      if (Date.now() + PAUSE >= end) throw error;
      await this.#turnFrom(url);
    }
  }

  /**
   * Continues with the next server after a pause.
   * @param {string} url
   */
  async #turnFrom(url) {
    if (this.#urls[0] === url) this.#urls.push(...this.#urls.splice(0, 1));
    await new Promise((resume) => setTimeout(resume, PAUSE));
  }

  /**
   * @param {string} url
   * @param {string} method
   * @param {string | undefined} body
   * @param {Record<string, string> | undefined} key
   * @param {string[]} sent The session tokens.
   * @param {number} end
   */
  async #exchange(url, method, body, key, sent, end) {
    const headers = { ...this.#headers, ...key, "Chinwag-Session": sent.join(",") };
    // A server that hangs must leave time for the others.
    const share = Math.ceil(this.#timeout / this.#urls.length);
    const signal = AbortSignal.timeout(Math.max(Math.min(end - Date.now(), share), PAUSE));
    const response = await fetch(url, { method, body, headers, signal });
    const token = response.headers.get("Chinwag-Session");
    if (token) {
      sent.forEach((old) => this.#seen.delete(old));
      this.#seen.add(token);
      this.#answeredAt = Date.now();
    }
    if (response.ok) return await response.json();
    throw await this.#failure(response, sent, key !== undefined && sent.length > 0);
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
      const { code, message, may_take_effect } = JSON.parse(text);
      if (code === "session_lost") sent.forEach((old) => this.#seen.delete(old));
      if (typeof may_take_effect === "boolean") return new ChinwagError(status, code, message, may_take_effect);
    } catch {
      // The page of a proxy is not JSON.
    }
    const message = `${url} answers with status ${status}, which is not an error of chinwag`;
    if (status >= 500 || [408, 429].includes(status)) return new ChinwagError(status, "no_answer", message, mayTakeEffect);
    return new ChinwagError(status, status === 413 ? "request_too_large" : "unexpected_response", message, false);
  }
}

/** @param {unknown} value */
function json(value) {
  return JSON.stringify(value, (_, part) => (typeof part === "bigint" ? part.toString() : part));
}
