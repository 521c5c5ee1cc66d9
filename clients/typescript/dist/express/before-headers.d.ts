import type { ServerResponse } from "node:http";
/**
 * Holds back the output of a response until `work` is done, so that `work` can add headers.
 * @param fail Sends another response in place of the held one.
 */
export declare function beforeHeaders(response: ServerResponse, work: () => Promise<unknown>, fail: (error: unknown) => void): void;
