// Reads and writes one session. visit.ts decides when.
//
// The cookie carries chinwag's session token of the last save, so that no site reads an older state.
//
// While no server can get that save, the session is suspended: it looks empty, and what the application stores
// goes into a temporary session, whose name and token join the cookie. After the heal, the saved session
// gets the assignments that the application would have made anyway. A value that it has stored after finding
// none, such as a new basket, replaces nothing.
//
// A logout writes a tombstone under a separate key. Deleting the session's data would not be enough, because
// a concurrent save at another site would survive the deletion.

import { randomBytes } from "node:crypto";
import type { Client } from "../client.js";
import { OutcomeUnknownError } from "../errors.js";
import { hasCode } from "../problems.js";
import type { Change, Value } from "../types.js";
import type { SessionData } from "./types.js";

const DAY_MS = 86_400_000;

// A site that has not heard of a logout can keep saving the session. The tombstone outlives these saves,
// unless that site is cut off for more than 35 days.
const SESSION_TTL_MS_MAX = 365 * DAY_MS;
const TOMBSTONE_TTL_MS = 400 * DAY_MS;

/** The time for each call of the store. */
const TIMEOUT_MS = 10_000;

/** The errors for a token that no server can serve. After a timeout, a server may only be slow. */
const TOKEN_ERRORS = ["dependency_unreachable", "invalid_request", "session_lost"];

/** A session is renewed only if its deadline moves by this share of its lifetime, to save most writes. */
const RENEWAL_GAIN_MIN = 0.01;

interface Revision {
  revision: number;
  deadline: number;
  data: SessionData;
  /** In a temporary session: the properties that replace those of the saved session, even if deleted. */
  assigned?: string[];
}

/** What a replica has of a session that has not ended. */
interface Revisions {
  saved: Revision | undefined;
  temporary: Revision | undefined;
}

export class StoredSession {
  /** Whether this request has destroyed the session. */
  hasEnded = false;
  /** While the session is suspended: the properties that the application has looked for in vain. */
  readonly missed = new Set<string | symbol>();

  readonly #client: Client;
  readonly #prefix: string;
  readonly #dataKey: string;
  readonly #endedKey: string;
  /**
   * The session token of the last save. Reads do not advance it, so that a login depends on as few updates as
   * possible that a crash could lose.
   */
  #token: string;
  #temporary: { name: string; token: string } | undefined;
  #isSuspended = false;
  /** The revision that this request last loaded or saved. */
  #known: Revision | undefined;

  /** @param tokens An earlier value of the property `tokens`. */
  constructor(client: Client, prefix: string, id: string, tokens = "") {
    this.#client = client;
    this.#prefix = prefix;
    this.#dataKey = `${prefix}data/${id}`;
    this.#endedKey = `${prefix}ended/${id}`;

    const [token, name, temporaryToken] = tokens.split("~");
    this.#token = token;
    this.#temporary = name ? { name, token: temporaryToken } : undefined;
  }

  /** The text for the cookie, with which a later request reads no older state. */
  get tokens(): string {
    return this.#temporary
      ? [this.#token, this.#temporary.name, this.#temporary.token].join("~")
      : this.#token;
  }

  /** Whether this request has found or saved data that a cookie can lead to. */
  get exists(): boolean {
    return this.#known !== undefined && this.#token !== "" && !this.hasEnded;
  }

  get isSuspended(): boolean {
    return this.#isSuspended;
  }

  /** Whether `load` has merged a temporary session, which the next save removes. */
  get mustBeSaved(): boolean {
    return this.#temporary !== undefined && !this.#isSuspended;
  }

  /**
   * Returns the data, or nothing if the session has ended.
   * @param blank Makes the data with which a suspended session begins.
   */
  async load(blank: () => SessionData): Promise<SessionData | undefined> {
    this.#isSuspended = false;
    const found = await this.#read().catch((error) => this.#suspend(error));

    this.#known = found?.saved ?? found?.temporary;
    if (!found) return undefined;
    if (this.#isSuspended) return found.temporary ? { ...found.temporary.data } : blank();
    return found.temporary ? merge(found.saved?.data ?? {}, found.temporary) : found.saved?.data;
  }

  /** Saves the session, unless it has ended. */
  async save(data: SessionData): Promise<void> {
    const ttlMs = lifetimeOf(data);
    const next: Revision = { revision: 0, deadline: Date.now() + ttlMs, data };

    // A random identifier is unique without a condition, which would need a quorum.
    if (this.#known) {
      const found = await this.#read();
      const last = found?.saved ?? found?.temporary;
      if (!last) return;
      next.revision = last.revision + 1;
    }

    if (this.#isSuspended) {
      const names = Object.keys(data).filter((name) => name !== "cookie");
      const isAssigned = (name: string) =>
        !this.missed.has(name) && !Object.hasOwn(this.#known?.data ?? {}, name);
      next.assigned = [...new Set([...(this.#known?.assigned ?? []), ...names.filter(isAssigned)])];
      if (!this.#known && !next.assigned.length && names.every((name) => isEmpty(data[name]))) return;

      const name = this.#temporary?.name ?? randomBytes(16).toString("hex");
      const token = await this.#write([writeOf(this.#temporaryKey(name), next, ttlMs)]);
      this.#temporary = { name, token };
    } else {
      this.#token = await this.#write([writeOf(this.#dataKey, next, ttlMs), ...this.#deleteTemporary()]);
      this.#temporary = undefined;
    }

    this.#known = next;
  }

  needsRenewal(data: SessionData): boolean {
    if (!this.#known) return false;

    const ttlMs = lifetimeOf(data);
    return Math.abs(Date.now() + ttlMs - this.#known.deadline) >= RENEWAL_GAIN_MIN * ttlMs;
  }

  /**
   * Renews the session. This keeps the stored data and revision, so that every concurrent save wins.
   * @param isRolling Whether the cookie is renewed too. It must then cover this renewal, or a site that lacks it
   * would take the session for expired.
   */
  async renew(data: SessionData, isRolling: boolean): Promise<void> {
    const key = this.#isSuspended
      ? this.#temporary && this.#temporaryKey(this.#temporary.name)
      : this.#dataKey;
    if (!key) return;

    const ttlMs = lifetimeOf(data);
    const deadline = Date.now() + ttlMs;
    if (this.#known) this.#known.deadline = deadline;

    await this.#call(this.#neededTokens(), async (client) => {
      const { values, context } = await client.lookup(key);
      const last = latest(values);
      if (!last) return;

      const renewed = { ...last, deadline, data: { ...last.data, cookie: data.cookie } };
      await client.batch([writeOf(key, renewed, ttlMs)], { context });
      if (isRolling && !this.#temporary) this.#token = client.session;
    });
  }

  async destroy(): Promise<void> {
    const tombstone = { key: this.#endedKey, value: { text: "" }, ttl_ms: TOMBSTONE_TTL_MS };
    const changes = [{ write: tombstone }, { delete: this.#dataKey }, ...this.#deleteTemporary()];

    // The tombstone hides the data whether or not it has seen them, so a logout needs no token.
    await this.#call("", (client) => client.batch(changes));
    this.hasEnded = true;
  }

  /** Handles a failed read. If it has failed because of the token, returns only the temporary session. */
  async #suspend(error: unknown): Promise<Revisions | undefined> {
    if (!this.#token || !hasCode(error, ...TOKEN_ERRORS)) throw error;
    this.#isSuspended = true;

    try {
      const found = this.#temporary && (await this.#read());
      const hasEnded = this.#temporary && !found;
      if (hasEnded || found?.temporary) return found;
    } catch (error) {
      if (!hasCode(error, ...TOKEN_ERRORS)) throw error;
    }

    this.#temporary = undefined;
    return { saved: undefined, temporary: undefined };
  }

  /** Returns nothing after a logout. */
  async #read(): Promise<Revisions | undefined> {
    const temporaryKey = this.#temporary && this.#temporaryKey(this.#temporary.name);
    const keys = [this.#dataKey, this.#endedKey, ...(temporaryKey ? [temporaryKey] : [])];
    const items = await this.#call(this.#neededTokens(), (client) => client.read(keys));
    if (items.has(this.#endedKey)) return undefined;

    // The data of a suspended session are older than the cookie.
    const saved = this.#isSuspended ? undefined : latest(items.get(this.#dataKey)?.values);
    return { saved, temporary: temporaryKey ? latest(items.get(temporaryKey)?.values) : undefined };
  }

  /** Returns the token that covers this write. */
  #write(changes: Change[]): Promise<string> {
    return this.#call(this.#neededTokens(), async (client) => {
      await client.batch(changes);
      return client.session;
    });
  }

  #neededTokens(): string {
    return [this.#isSuspended ? "" : this.#token, this.#temporary?.token].filter(Boolean).join(",");
  }

  #temporaryKey(name: string): string {
    return `${this.#prefix}temporary/${name}`;
  }

  #deleteTemporary(): Change[] {
    return this.#temporary ? [{ delete: this.#temporaryKey(this.#temporary.name) }] : [];
  }

  /** Retries a write that a crash has interrupted. It does no harm if both attempts take effect. */
  async #call<T>(token: string, call: (client: Client) => Promise<T>): Promise<T> {
    const attempt = () => call(this.#client.withSession(token, { timeoutMs: TIMEOUT_MS, failFast: true }));
    try {
      return await attempt();
    } catch (error) {
      if (!(error instanceof OutcomeUnknownError)) throw error;
      return attempt();
    }
  }
}

function writeOf(key: string, revision: Revision, ttlMs: number): Change {
  return { write: { key, value: { text: JSON.stringify(revision) }, ttl_ms: ttlMs } };
}

/** Returns the winner among concurrent values, the highest revision, unless it has expired. */
function latest(values: Value[] = []): Revision | undefined {
  const revisions: Revision[] = values.flatMap(({ text }) => (text ? [JSON.parse(text)] : []));
  const [winner] = revisions.sort((a, b) => b.revision - a.revision || b.deadline - a.deadline);
  return winner?.deadline > Date.now() ? winner : undefined;
}

/** Returns the saved data with the changes that were made while the session was suspended. */
function merge(saved: SessionData, { data, assigned = [] }: Revision): SessionData {
  const kept = Object.entries(saved).filter(([name]) => !assigned.includes(name));
  return { ...data, ...Object.fromEntries(kept) };
}

/** Tells whether a value holds nothing that is worth a temporary session, as after `basket ??= []`. */
function isEmpty(value: unknown): boolean {
  if (typeof value === "object" && value !== null) return Object.values(value).every(isEmpty);
  return !value;
}

function lifetimeOf({ cookie }: SessionData): number {
  const left = cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : DAY_MS;
  return Math.max(1, Math.min(left, SESSION_TTL_MS_MAX));
}
