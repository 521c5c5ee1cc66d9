import type { Purpose } from "./pool.js";
import type { Session } from "./session.js";
import type { Contact, Events } from "./types.js";
/** The parameters of `/v1/watch`. */
export type Selection = Record<string, string>;
/** A message from the server. If a load takes several pages, only the last one has a cursor. */
export interface Message {
    cursor: string | null;
}
/** Yields the messages of a selection, and `connected` and `disconnected`, until the signal aborts. */
export declare function follow<M extends Message>(session: Session, selection: Selection, purpose: Purpose, signal: AbortSignal): AsyncIterable<M | Contact>;
/** Returns events with a method `close`. Each way to end them also ends a wait for the next event. */
export declare function closable<T>(start: (closed: AbortSignal) => AsyncIterable<T>, signal?: AbortSignal): Events<T>;
