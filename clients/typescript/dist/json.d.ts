/**
 * Returns JSON, and refuses everything that `JSON.stringify` would drop or change. A BigInt becomes a number,
 * and a Uint8Array in the property `bytes` becomes Base64.
 */
export declare function toJson(request: unknown): string;
/** Returns the parsed text without checking its type, or null if it is not JSON. */
export declare function parseJson<T>(text: string): T | null;
