import { type IncomingMessage, ServerResponse } from "node:http";
export interface Saves {
    /** Begins to save the session as it is now. */
    commit(): void;
    /** The calls of the store that are in progress. */
    readonly pending: ReadonlySet<Promise<unknown>>;
}
/**
 * Commits the session when the response begins and when it ends, and holds the output back meanwhile.
 * @param fail Handles a failed save. The held output is then dropped.
 */
export declare function holdWhileSaving(request: IncomingMessage, response: ServerResponse, saves: Saves, fail: (error: unknown) => void): void;
