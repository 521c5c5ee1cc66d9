import type { Client } from "../client.js";
import type { SessionData, StoreOptions } from "./types.js";
export declare class StoredSession {
    #private;
    /** Whether this request has destroyed the session. */
    hasEnded: boolean;
    /** Whether the last read has found a tombstone. */
    hasTombstone: boolean;
    /**
     * The session token of the last save. Reads do not advance it, so that a login depends on as few updates as
     * possible that a crash could lose.
     */
    token: string;
    constructor(client: Client, prefix: string, id: string, token?: string);
    /** Whether this request has found or saved data that a cookie can lead to. */
    get exists(): boolean;
    /** The session as a cookie names it. */
    get reference(): string;
    /** Returns the data, or nothing if the session has ended. */
    load(): Promise<SessionData | undefined>;
    /** Saves the session, unless it has ended. */
    save(data: SessionData, ttlMs: number): Promise<void>;
    needsRenewal(ttlMs: number): boolean;
    /**
     * Renews the session. This keeps the stored data and revision, so that every concurrent save wins.
     * @param isRolling Whether the cookie is renewed too. It must then cover this renewal, or a site that lacks it
     * would take the session for expired.
     */
    renew(data: SessionData, ttlMs: number, isRolling: boolean): Promise<void>;
    destroy(): Promise<void>;
}
/** Returns how long a session lives from now on, in milliseconds. */
export declare function lifetimeOf(session: SessionData, ttl: NonNullable<StoreOptions["ttl"]>): number;
