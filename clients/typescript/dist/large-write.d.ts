import type { PlainChange } from "./store.js";
import type { HttpRequest } from "./transport.js";
/** The server makes the same update of both forms, so an attempt in one form can be retried in the other. */
export declare class LargeWrite {
    #private;
    /** Returns nothing unless a change has a large value, no time to live, and a key that suits a path. */
    static of(change: PlainChange): LargeWrite | undefined;
    private constructor();
    get json(): string;
    rawRequest(headers: Record<string, string>): HttpRequest;
}
