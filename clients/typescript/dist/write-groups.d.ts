import type { Session } from "./session.js";
import type { Receipt } from "./types.js";
import { type UpdateOptions } from "./update.js";
/**
 * Only writes of one kind share a group. A full disk admits deletions but no other writes, and a time to live
 * costs a second round trip.
 */
export type WriteKind = "deletion" | "lasting" | "expiring";
export declare class WriteGroups {
    #private;
    /** Sends a write like `sendUpdate`. All writes of a kind must have the same options. */
    send(session: Session, body: string, kind: WriteKind, options: UpdateOptions): Promise<Receipt>;
}
