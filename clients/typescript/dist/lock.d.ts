import type { Session } from "./session.js";
import type { Lock } from "./types.js";
import type { Writer } from "./writer.js";
export declare class Lease implements Lock {
    #private;
    readonly holder: string;
    fence: number;
    constructor(writer: Writer, session: Session, key: string, ttlMs: number);
    get signal(): AbortSignal;
    get lost(): boolean;
    check(): void;
    put: Lock["put"];
    delete: Lock["delete"];
    batch: Lock["batch"];
    release(): Promise<void>;
    /** Returns when this object holds the lock, and renews the lease from then on. */
    acquire(deadline: number, signal?: AbortSignal): Promise<void>;
}
