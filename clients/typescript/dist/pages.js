// Reads keys, elements and parts in pages. client.ts sends the queries.
import { checkOptions } from "./arguments.js";
import { decodeItem, decodePart, decodeValue } from "./store.js";
/** The greatest `limit` that a server takes. No page is that long, so a greater one means the same. */
const PAGE_LIMIT_MAX = 2 ** 32 - 1;
/** Validates and returns the options of a read in pages. */
export function checkPageOptions(options) {
    return checkOptions(options, "limit", "after", "backward", "fresh");
}
export function toQuery({ kind, selection, limit, after = null, backward }) {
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
export class PageReader {
    #currentSession;
    #ask;
    /** The query for the next page. */
    #query;
    /** The session of the first request. Its successor could continue in older data. */
    #session;
    /** The request that concurrent calls of `next` share. */
    #pending;
    #values = [].values();
    #hasLastPage = false;
    #hasEnded = false;
    constructor(currentSession, first, ask) {
        this.#currentSession = currentSession;
        this.#query = { ...first };
        this.#ask = ask;
    }
    get after() {
        if (!this.#hasEnded)
            throw new Error("after is known only when the loop has ended: end it with limit");
        return this.#query.after;
    }
    async next() {
        while (true) {
            const result = this.#values.next();
            if (!result.done)
                return result;
            if (this.#hasLastPage)
                break;
            this.#pending ??= this.#read().finally(() => {
                this.#pending = undefined;
            });
            await this.#pending;
        }
        this.#hasEnded = true;
        return { done: true, value: undefined };
    }
    /** Ends a loop, but not the read, which holds no connection. */
    async return() {
        return { done: true, value: undefined };
    }
    async throw(error) {
        throw error;
    }
    [Symbol.asyncIterator]() {
        return this;
    }
    async [Symbol.asyncDispose]() { }
    async #read() {
        const query = this.#query;
        this.#session ??= this.#currentSession();
        this.#session.throwIfLost();
        const page = await this.#ask(toQuery(query));
        this.#values = page.values.values();
        query.after = page.next;
        if (query.limit !== undefined)
            query.limit -= page.count;
        this.#hasLastPage = query.after === null || query.limit === 0;
    }
}
/** Yields the page of each notification that differs from the one before. */
export async function* changesOfPage(messages) {
    let previous = "";
    for await (const message of messages) {
        if (!("cursor" in message)) {
            yield message;
            continue;
        }
        if (message.answer === null)
            continue;
        const answer = message.answer;
        const { total, next } = answer.elements;
        const { values } = pageOfElements({ answer });
        const event = { kind: "changed", values, length: Number(total), after: next };
        const text = JSON.stringify(event);
        if (text !== previous)
            yield event;
        previous = text;
    }
}
export function pageOfKeys({ answer, next = null }) {
    return { values: answer.keys, count: answer.keys.length, next };
}
export function pageOfItems({ answer, next = null }) {
    return { values: answer.items.map(decodeItem), count: answer.items.length, next };
}
export function pageOfEntries(result) {
    const page = pageOfItems(result);
    return { ...page, values: page.values.map(({ key, values }) => [key, values]) };
}
export function pageOfElements({ answer }) {
    const values = answer.elements.values.map(decodeValue);
    let count = 0;
    for (const { set, map, list } of values) {
        count += map ? Object.keys(map).length : ((set ?? list)?.length ?? 1);
    }
    return { values, count, next: answer.elements.next };
}
export function pageOfParts(result) {
    const { parts, next } = result.answer.parts;
    return { values: parts.map(decodePart), count: parts.length, next };
}
