import type { Server } from "./server.js";
import type { Session } from "./session.js";
import { type PlainChange } from "./store.js";
import type { Receipt } from "./types.js";
export declare class Writer {
    #private;
    /** Sends an operation after the earlier ones that change the same key, element or field. */
    write(session: Session, operation: unknown, server?: Server): Promise<Receipt>;
    /** Writes or deletes a whole key like `write`, but can share an update with concurrent calls. */
    writePlain(session: Session, change: PlainChange): Promise<Receipt>;
}
