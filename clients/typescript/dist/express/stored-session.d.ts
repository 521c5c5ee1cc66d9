import type { Client } from "../client.js";
import type { SessionData } from "./types.js";
export declare class StoredSession {
    #private;
    /** Whether this request has destroyed the session. */
    hasEnded: boolean;
    /** While the session is suspended: the properties that the application has looked for in vain. */
    readonly missed: Set<string | symbol>;
    /** @param tokens An earlier value of the property `tokens`. */
    constructor(client: Client, prefix: string, id: string, tokens?: string);
    /** The text for the cookie, with which a later request reads no older state. */
    get tokens(): string;
    /** Whether this request has found or saved data that a cookie can lead to. */
    get exists(): boolean;
    get isSuspended(): boolean;
    /** Whether `load` has merged a temporary session, which the next save removes. */
    get mustBeSaved(): boolean;
    /**
     * Returns the data, or nothing if the session has ended.
     * @param blank Makes the data with which a suspended session begins.
     */
    load(blank: () => SessionData): Promise<SessionData | undefined>;
    /** Saves the session, unless it has ended. */
    save(data: SessionData): Promise<void>;
    needsRenewal(data: SessionData): boolean;
    /**
     * Renews the session. This keeps the stored data and revision, so that every concurrent save wins.
     * @param isRolling Whether the cookie is renewed too. It must then cover this renewal, or a site that lacks it
     * would take the session for expired.
     */
    renew(data: SessionData, isRolling: boolean): Promise<void>;
    destroy(): Promise<void>;
}
