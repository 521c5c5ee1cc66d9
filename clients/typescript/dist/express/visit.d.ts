import type { ServerResponse } from "node:http";
import type { Client } from "../client.js";
import type { Saves } from "./hold.js";
import type { Callback, Options, SessionRequest, Store, StoreOptions } from "./types.js";
export interface Settings extends Required<StoreOptions> {
    client: Client;
    /** The name of the cookie. */
    name: string;
    rolling: boolean;
    saveUninitialized: boolean;
    unset: Options["unset"];
}
/** The sessions as one request sees them. */
export declare class Visit implements Saves {
    #private;
    readonly pending: Set<Promise<unknown>>;
    /**
     * Adds the methods that express-session and the application call to `store`.
     * @param fail Gets the errors that no callback handles.
     */
    constructor(settings: Settings, request: SessionRequest, store: Store, fail: Callback);
    get isSuspended(): boolean;
    /** Whether the request has come with a session, and the application has looked at it. */
    get wasRead(): boolean;
    /** Notes the session with which the application begins. */
    begin(): void;
    commit(): void;
    /** Returns the value for the cookie of the response, or nothing if the browser should keep its cookie. */
    cookieValue(): string | undefined;
    /** Removes the cookie of a destroyed session, which a site would accept until it hears of the logout. */
    removeCookieAfterLogout(response: ServerResponse): void;
    /**
     * Returns whether a response belongs to one user even if the application has not read the session so far.
     *
     * A stream can still read it after the head, so only the application's own `Cache-Control` rules this out.
     */
    isPersonal(response: ServerResponse): boolean;
}
