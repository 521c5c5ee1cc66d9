import type { QueryResult } from "./query.js";
import type { Session } from "./session.js";
import { type RawItem, type RawPart, type RawValue } from "./store.js";
import type { Contact, ElementsEvent, Item, Notification, PageOptions, Pages, Part, Value } from "./types.js";
/** A query of the store whose answer can continue on further pages. */
export interface PagedQuery {
    kind: "keys" | "scan" | "elements" | "parts";
    selection: {
        prefix: string;
    } | {
        key: string;
    };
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
export type ElementsAnswer = {
    elements: {
        values: RawValue[];
        total: string;
        next: string | null;
    };
};
/** Validates and returns the options of a read in pages. */
export declare function checkPageOptions(options: PageOptions): PageOptions;
export declare function toQuery({ kind, selection, limit, after, backward }: PagedQuery): object;
/**
 * Yields the values of one page after the other, up to the end or the limit.
 *
 * This is no generator, because an error in it or in the body of a loop would finish one, and the rest would
 * look like the end.
 */
export declare class PageReader<T> implements Pages<T> {
    #private;
    constructor(currentSession: () => Session, first: PagedQuery, ask: (query: object) => Promise<Page<T>>);
    get after(): string | null;
    next(): Promise<IteratorResult<T, void>>;
    /** Ends a loop, but not the read, which holds no connection. */
    return(): Promise<IteratorResult<T, void>>;
    throw(error: unknown): Promise<IteratorResult<T, void>>;
    [Symbol.asyncIterator](): this;
    [Symbol.asyncDispose](): Promise<void>;
}
/** Yields the page of each notification that differs from the one before. */
export declare function changesOfPage(messages: AsyncIterable<Notification | Contact>): AsyncGenerator<ElementsEvent, void>;
export declare function pageOfKeys({ answer, next }: QueryResult<{
    keys: string[];
}>): Page<string>;
export declare function pageOfItems({ answer, next }: QueryResult<{
    items: RawItem[];
}>): Page<Item>;
export declare function pageOfEntries(result: QueryResult<{
    items: RawItem[];
}>): Page<[string, Value[]]>;
export declare function pageOfElements({ answer }: {
    answer: ElementsAnswer;
}): Page<Value>;
export declare function pageOfParts(result: QueryResult<{
    parts: {
        parts: RawPart[];
        next: unknown;
    };
}>): Page<Part>;
