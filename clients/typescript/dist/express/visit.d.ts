import type { ServerResponse } from "node:http";
import type { Client } from "../client.js";
import type { Options, SessionData, SessionRequest } from "./types.js";
/** The sessions as one request sees them. */
export declare class Visit {
    #private;
    constructor(client: Client, options: Options, request: SessionRequest, response: ServerResponse);
    /** Runs `work` after the earlier calls, because an application need not wait for `save` or `destroy`. */
    inTurn(work: () => Promise<unknown>): Promise<unknown>;
    /** Notes the session with which the application begins. */
    begin(): void;
    /** Saves a changed session. express-session does so only after the headers, too late for the token. */
    commit(): Promise<void>;
    get(id: string): Promise<SessionData | null>;
    /** Saves a session, unless it has ended. */
    set(id: string, data: SessionData): Promise<void>;
    /** Renews a session. This keeps the stored data and revision, so that every concurrent save wins. */
    touch(id: string, data: SessionData): Promise<void>;
    destroy(id: string): Promise<void>;
}
