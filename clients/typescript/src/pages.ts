// Reads keys, elements and parts in pages. client.ts sends the queries.

import { checkOptions } from "./arguments.js";
import type { QueryResult } from "./query.js";
import type { Session } from "./session.js";
import { decodeItem, decodePart, decodeValue, type RawItem, type RawPart, type RawValue } from "./store.js";
import type { Contact, ElementsEvent, Item, Notification, PageOptions, Pages, Part, Value } from "./types.js";

/** The greatest `limit` that a server takes. No page is that long, so a greater one means the same. */
const PAGE_LIMIT_MAX = 2 ** 32 - 1;

/** A query of the store whose answer can continue on further pages. */
export interface PagedQuery {
  kind: "keys" | "scan" | "elements" | "parts";
  selection: { prefix: string } | { key: string };
  limit?: number;
  after?: unknown;
  backward?: boolean;
}

/** The decoded answer to one query. */
export interface Page<T> {
  values: T[];
  /** How much of the limit this page has used. */
  count: number;
  /** The `after` of the next page, or null if this is the last one. */
  next: unknown;
}

export type ElementsAnswer = { elements: { values: RawValue[]; total: string; next: string | null } };

/** Validates and returns the options of a read in pages. */
export function checkPageOptions(options: PageOptions): PageOptions {
  return checkOptions(options, "limit", "after", "backward", "fresh");
}

export function toQuery({ kind, selection, limit, after = null, backward }: PagedQuery): object {
  const query = {
    [kind]: {
      ...selection,
      after,
      ...(limit === undefined ? {} : { limit: Math.min(limit, PAGE_LIMIT_MAX) }),
    },
  };
  return backward ? { backward: query } : query;
}

/**
 * Yields the values of one page after the other, up to the end or the limit.
 *
 * This is no generator, because an error in it or in the body of a loop would finish one, and the rest would
 * look like the end.
 */
export class PageReader<T> implements Pages<T> {
  readonly #currentSession: () => Session;
  readonly #ask: (query: object) => Promise<Page<T>>;
  /** The query for the next page. */
  readonly #query: PagedQuery;
  /** The session of the first request. Its successor could continue in older data. */
  #session: Session | undefined;
  /** The request that concurrent calls of `next` share. */
  #pending: Promise<void> | undefined;
  #values: Iterator<T> = [].values();
  #hasLastPage = false;
  #hasEnded = false;

  constructor(currentSession: () => Session, first: PagedQuery, ask: (query: object) => Promise<Page<T>>) {
    this.#currentSession = currentSession;
    this.#query = { ...first };
    this.#ask = ask;
  }

  get after(): string | null {
    if (!this.#hasEnded) throw new Error("after is known only when the loop has ended: end it with limit");
    return this.#query.after as string | null;
  }

  async next(): Promise<IteratorResult<T, void>> {
    while (true) {
      const result = this.#values.next();
      if (!result.done) return result;
      if (this.#hasLastPage) break;

      this.#pending ??= this.#read().finally(() => {
        this.#pending = undefined;
      });
      await this.#pending;
    }

    this.#hasEnded = true;
    return { done: true, value: undefined };
  }

  /** Ends a loop, but not the read, which holds no connection. */
  async return(): Promise<IteratorResult<T, void>> {
    return { done: true, value: undefined };
  }

  async throw(error: unknown): Promise<IteratorResult<T, void>> {
    throw error;
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async [Symbol.asyncDispose](): Promise<void> {}

  async #read(): Promise<void> {
    const query = this.#query;
    this.#session ??= this.#currentSession();
    this.#session.throwIfLost();
    const page = await this.#ask(toQuery(query));

    this.#values = page.values.values();
    query.after = page.next;
    if (query.limit !== undefined) query.limit -= page.count;
    this.#hasLastPage = query.after === null || query.limit === 0;
  }
}

/** Yields the page of each notification that differs from the one before. */
export async function* changesOfPage(
  messages: AsyncIterable<Notification | Contact>,
): AsyncGenerator<ElementsEvent, void> {
  let previous = "";

  for await (const message of messages) {
    if (!("cursor" in message)) {
      yield message;
      continue;
    }
    if (message.answer === null) continue;

    const answer = message.answer as ElementsAnswer;
    const { total, next } = answer.elements;
    const { values } = pageOfElements({ answer });
    const event = { kind: "changed", values, length: Number(total), after: next } as const;
    const text = JSON.stringify(event);
    if (text !== previous) yield event;
    previous = text;
  }
}

export function pageOfKeys({ answer, next = null }: QueryResult<{ keys: string[] }>): Page<string> {
  return { values: answer.keys, count: answer.keys.length, next };
}

export function pageOfItems({ answer, next = null }: QueryResult<{ items: RawItem[] }>): Page<Item> {
  return { values: answer.items.map(decodeItem), count: answer.items.length, next };
}

export function pageOfEntries(result: QueryResult<{ items: RawItem[] }>): Page<[string, Value[]]> {
  const page = pageOfItems(result);
  return { ...page, values: page.values.map(({ key, values }) => [key, values]) };
}

export function pageOfElements({ answer }: { answer: ElementsAnswer }): Page<Value> {
  const values = answer.elements.values.map(decodeValue);
  let count = 0;
  for (const { set, map, list } of values) {
    count += map ? Object.keys(map).length : ((set ?? list)?.length ?? 1);
  }
  return { values, count, next: answer.elements.next };
}

export function pageOfParts(result: QueryResult<{ parts: { parts: RawPart[]; next: unknown } }>): Page<Part> {
  const { parts, next } = result.answer.parts;
  return { values: parts.map(decodePart), count: parts.length, next };
}
