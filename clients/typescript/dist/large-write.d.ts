import type { PlainChange } from "./store.js";
import type { HttpRequest } from "./transport.js";
/** From this number of bytes or characters, a value counts as large. */
export declare const LENGTH_MIN: number;
export declare const BYTES_TYPE = "application/octet-stream";
/** Returns the path of a key in the API, unless the key does not suit one. */
export declare function pathOf(key: string): string | undefined;
/** The server makes the same update of both forms, so an attempt in one form can be retried in the other. */
export declare class LargeWrite {
    #private;
    /** Returns nothing unless a change has a large value, no time to live, and a key that suits a path. */
    static of(change: PlainChange): LargeWrite | undefined;
    private constructor();
    get json(): string;
    rawRequest(headers: Record<string, string>): HttpRequest;
}
