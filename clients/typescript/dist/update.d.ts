import { type CallOptions } from "./failover.js";
import type { LargeWrite } from "./large-write.js";
import type { Session } from "./session.js";
import type { Receipt } from "./types.js";
export interface UpdateOptions extends CallOptions {
    /** Whether the operation may be sent as a checked update. */
    isCheckable?: boolean;
    /** Whether it does no harm if several attempts take effect. */
    isIdempotent?: boolean;
    /** Called each time before the update is sent. */
    onSend?: () => void;
}
/** The JSON of an operation, or a write that makes it only if necessary. */
type Body = string | LargeWrite;
export declare function sendUpdate(session: Session, body: Body, options: UpdateOptions): Promise<Receipt>;
export {};
