// Reads keys, elements and parts in pages. client.ts sends the queries.
import { checkOptions } from "./arguments.js";
import { decodeItem, decodePart, decodeValue } from "./store.js";
/** Validates and returns the options of a read in pages. */
export function checkPageOptions(options) {
    return checkOptions(options, "limit", "after", "backward", "fresh");
}
export function toQuery({ kind, selection, limit, after = null, backward }) {
    const query = { [kind]: { ...selection, after, ...(limit === undefined ? {} : { limit }) } };
    return backward ? { backward: query } : query;
}
/** Yields the values of one page after the other, up to the end or the limit. */
export function readPages(currentSession, first, ask) {
    let end;
    async function* values() {
        const session = currentSession();
        const query = { ...first };
        do {
            session.throwIfLost();
            const page = await ask(toQuery(query));
            yield* page.values;
            query.after = page.next;
            if (query.limit !== undefined)
                query.limit -= page.count;
        } while (query.after !== null && query.limit !== 0);
        end = query.after;
    }
    function after() {
        if (end === undefined)
            throw new Error("after is known only when the loop has ended: end it with limit");
        return end;
    }
    return Object.defineProperty(values(), "after", { get: after });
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
