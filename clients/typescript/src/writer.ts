// Sends the writes of one client, and keeps those of the same key in the order of their calls.

import { UnavailableError } from "./errors.js";
import { toJson } from "./json.js";
import { LargeWrite } from "./large-write.js";
import { hasCode, isTransient } from "./problems.js";
import type { Server } from "./server.js";
import type { Session } from "./session.js";
import { type PlainChange, type Summary, summarise } from "./store.js";
import { now } from "./time.js";
import type { Receipt } from "./types.js";
import { sendUpdate, type UpdateOptions } from "./update.js";
import { WriteGroups } from "./write-groups.js";

/** Resolves when a write has ended, with its error if it has failed. */
type PendingWrite = Promise<unknown>;

type Send = (options: UpdateOptions) => Promise<Receipt>;

export class Writer {
  /** The last unfinished write of each whole key, and the later ones of each of its parts. */
  readonly #keys = new Map<string, PendingWrite>();
  readonly #parts = new Map<string, Map<unknown, PendingWrite>>();
  /** The unfinished deletions by prefix. */
  readonly #deletions = new Map<PendingWrite, string[]>();
  readonly #groups = new WriteGroups();

  /** Sends an operation after the earlier ones that change the same key, element or field. */
  write(session: Session, operation: unknown, server?: Server): Promise<Receipt> {
    const body = toJson(operation);
    const send = (options: UpdateOptions) => sendUpdate(session, body, { ...options, server });
    return this.#inOrder(session, summarise(operation), send);
  }

  /** Writes or deletes a whole key like `write`, but can share an update with concurrent calls. */
  writePlain(session: Session, change: PlainChange): Promise<Receipt> {
    // Another service can have operations of these names, and no batches.
    if (!session.cluster.isStore) return this.write(session, change);

    const summary = summarise(change);
    const large = LargeWrite.of(change);
    if (large) return this.#inOrder(session, summary, (options) => sendUpdate(session, large, options));

    const body = toJson(change);
    const kind = "delete" in change ? "deletion" : summary.isCheckable ? "lasting" : "expiring";

    // A write that has lost time in an outage must not pass its deadline on to a group.
    return this.#inOrder(session, summary, (options) =>
      options.began === undefined
        ? this.#groups.send(session, body, kind, options)
        : sendUpdate(session, body, options),
    );
  }

  #inOrder(session: Session, summary: Summary, send: Send): Promise<Receipt> {
    const options: UpdateOptions = {
      purpose: summary.isCausal ? "causal requests" : "ordered requests",
      isCheckable: summary.isCheckable && session.cluster.isStore,
    };

    const predecessors = this.#predecessors(summary);
    const result = predecessors.length ? sendAfter(predecessors, session, options, send) : send(options);

    const forget = (error?: unknown) => {
      this.#forget(pending, summary);
      return error;
    };
    const pending: PendingWrite = result.then(() => forget(), forget);
    this.#remember(pending, summary);
    return result;
  }

  #predecessors({ targets, deletedPrefixes }: Summary): PendingWrite[] {
    const hasDeletions = deletedPrefixes.length > 0 || this.#deletions.size > 0;
    if (!hasDeletions && !targets.some(({ key }) => this.#keys.has(key) || this.#parts.has(key))) return [];

    const earlier = new Set<PendingWrite>();
    const addWritesOf = (key: string, part: unknown) => {
      const parts = this.#parts.get(key);
      const ofParts = part === null ? (parts?.values() ?? []) : [parts?.get(part)];
      for (const write of [this.#keys.get(key), ...ofParts]) {
        if (write !== undefined) earlier.add(write);
      }
    };

    for (const { key, part } of targets) {
      addWritesOf(key, part);
      for (const [deletion, prefixes] of this.#deletions) {
        if (prefixes.some((prefix) => key.startsWith(prefix))) earlier.add(deletion);
      }
    }

    for (const prefix of deletedPrefixes) {
      for (const key of [...this.#keys.keys(), ...this.#parts.keys()]) {
        if (key.startsWith(prefix)) addWritesOf(key, null);
      }
    }
    return [...earlier];
  }

  #remember(write: PendingWrite, { targets, deletedPrefixes }: Summary): void {
    for (const { key, part } of targets) {
      if (part === null) {
        // A write of the whole key follows those of all parts, so later writes need to wait only for it.
        this.#parts.delete(key);
        this.#keys.set(key, write);
      } else {
        if (!this.#parts.has(key)) this.#parts.set(key, new Map());
        this.#parts.get(key)?.set(part, write);
      }
    }

    if (deletedPrefixes.length) this.#deletions.set(write, deletedPrefixes);
  }

  #forget(write: PendingWrite, { targets }: Summary): void {
    for (const { key, part } of targets) {
      const parts = this.#parts.get(key);
      if (part === null) {
        if (this.#keys.get(key) === write) this.#keys.delete(key);
      } else if (parts?.get(part) === write) {
        parts.delete(part);
        if (!parts.size) this.#parts.delete(key);
      }
    }

    this.#deletions.delete(write);
  }
}

async function sendAfter(
  predecessors: PendingWrite[],
  session: Session,
  options: UpdateOptions,
  send: Send,
): Promise<Receipt> {
  const began = now();
  const errors = await Promise.all(predecessors);

  // Time in the queue counts towards the timeout only if an earlier write failed in an outage. So a long
  // queue does not time out while it makes progress, but fails quickly when the cluster is down.
  if (!errors.some(isTransient)) return send(options);

  if (now() >= began + session.timeoutMs && errors.some((error) => hasCode(error, "overloaded"))) {
    const message = "the time ran out behind earlier writes of the same key: start fewer at once";
    throw new UnavailableError("overloaded", message);
  }
  return send({ ...options, began });
}
