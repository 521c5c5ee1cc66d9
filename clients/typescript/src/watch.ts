// Keeps a copy of some keys of the store, from the messages of a subscription.

import { checkArray, checkText, invalid, isPlainObject } from "./arguments.js";
import { toJson } from "./json.js";
import type { Session } from "./session.js";
import { copyValue, decodeItem, isSameItem, type RawItem } from "./store.js";
import { closable, follow, type Message, type Selection } from "./subscription.js";
import { now } from "./time.js";
import type { Contact, Item, Watch, WatchEvent, WatchSelection } from "./types.js";

/**
 * The time between the events `reloading` of one load. Constant writes can keep a load from ending, and the
 * silence would look like "no change".
 */
const REPORT_INTERVAL_MS = 5_000;

interface Page {
  /** Prefixes whose keys are gone, unless this page or a later one has them again. */
  cleared: string[];
  absent: string[];
  items?: RawItem[];
}

/**
 * A watch of a prefix gets pages of changes. A watch of single keys gets all of them in each answer, or no
 * answer if only the cursor advances.
 */
type WatchMessage = Message & (Page | { answer: { items: RawItem[] } | null });

export function startWatch(session: Session, what: WatchSelection, signal?: AbortSignal): Watch {
  const selection = selectionOf(what);
  const copy = new Copy(selection.prefix);

  const events = closable((closed) => copy.track(follow(session, selection, "watches", closed)), signal);
  return Object.assign(events, { items: copy.items });
}

function selectionOf(what: WatchSelection): Selection {
  if (isPlainObject(what) && Object.keys(what).length === 1) {
    if ("prefix" in what) return { prefix: checkText(what.prefix, "prefix") };
    if ("key" in what) return { query: toJson({ read: [checkText(what.key, "key")] }) };
    if ("keys" in what) {
      const keys = checkArray(what.keys, "keys").map((key) => checkText(key, "keys"));
      return { query: toJson({ read: keys }) };
    }
  }
  throw invalid("the selection", what, "one of { prefix }, { key } and { keys }");
}

/** Collects pages until the state is complete, so that a reload reports only the differences. */
class Copy {
  readonly items = new Map<string, Item>();
  readonly #prefix: string | undefined;
  /** The next state of each key that may differ. Null is an absent key. */
  readonly #staged = new Map<string, Item | null>();
  #isLoading = true;
  /** The time from which a further page causes `reloading`. Undefined before the first page. */
  #reportAt: number | undefined;

  constructor(prefix: string | undefined) {
    this.#prefix = prefix;
  }

  async *track(messages: AsyncIterable<WatchMessage | Contact>): AsyncGenerator<WatchEvent> {
    for await (const message of messages) {
      if (!("cursor" in message)) {
        yield message;
        continue;
      }

      const page =
        "cleared" in message ? message : { cleared: [""], absent: [], items: message.answer?.items };
      if (!page.items) continue;

      if (page.cleared.some((prefix) => this.#prefix?.startsWith(prefix))) this.#beginLoad();
      this.#stage(page);

      // Only the last page has a cursor. It may never come, so the consumer must not rely on the old copy.
      if (message.cursor) {
        yield* this.#commit();
      } else if (this.#reportAt !== undefined && now() >= this.#reportAt) {
        this.#reportAt = now() + REPORT_INTERVAL_MS;
        yield { kind: "reloading" };
      }
    }
  }

  #beginLoad(): void {
    this.#isLoading = true;
    this.#reportAt = this.#reportAt === undefined ? now() + REPORT_INTERVAL_MS : -Infinity;
  }

  #stage({ cleared, absent, items = [] }: Page): void {
    for (const prefix of cleared) {
      for (const key of [...this.items.keys(), ...this.#staged.keys()]) {
        if (key.startsWith(prefix)) this.#stageRemoval(key);
      }
    }

    for (const key of absent) this.#stageRemoval(key);
    for (const item of items) this.#staged.set(item.key, decodeItem(item));
  }

  #stageRemoval(key: string): void {
    // A load that never ends must not collect all keys that have ever existed.
    if (this.items.has(key)) this.#staged.set(key, null);
    else this.#staged.delete(key);
  }

  #commit(): WatchEvent[] {
    const events: WatchEvent[] = [];

    for (const [key, item] of this.#staged) {
      const old = this.items.get(key);
      if (item && old ? isSameItem(item, old) : !item && !old) continue;

      if (item) {
        this.items.set(key, item);
        // The event has its own values, so that a consumer who sorts them does not change the copy.
        events.push({ kind: "changed", ...item, values: item.values.map(copyValue) });
      } else {
        this.items.delete(key);
        events.push({ kind: "absent", key });
      }
    }
    this.#staged.clear();

    if (this.#isLoading) events.push({ kind: "complete" });
    this.#isLoading = false;
    return events;
  }
}
