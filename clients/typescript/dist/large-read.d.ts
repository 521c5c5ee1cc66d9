import { type Attempt } from "./attempt.js";
import type { Value } from "./types.js";
export declare class LargeKeys {
    #private;
    pathOf(key: string): string | undefined;
    /** Notes the result of a `get`. */
    onValue(key: string, value: Value | undefined): void;
}
/** Returns the value at a path, or nothing if only the query `get` can tell it. */
export declare function readRaw(attempt: Attempt, path: string): Promise<Value | undefined>;
