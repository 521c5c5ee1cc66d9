import type { Change, Condition, ExpiryOptions, Item, Part, PutOptions, Value } from "./types.js";
/** Returns how many elements one batch can remove from a key, which each removal repeats. */
export declare function removalsMax(key: string): number;
/** A value in the JSON of the API. */
export type RawValue = Omit<Value, "bytes"> & {
    bytes?: string;
};
/** The answer to the query `get`. */
export type GetAnswer = {
    value: RawValue | null;
};
/** An item in the JSON of the API. */
export type RawItem = {
    key: string;
    values: RawValue[];
    version: string;
    ttl_ms: string | null;
};
/** A part in the JSON of the API. */
export type RawPart = {
    key: string;
    value: RawValue;
    ttl_ms: string | null;
    expires_ms: string | null;
};
/** A change that replaces or deletes one whole key. */
export type PlainChange = Extract<Change, {
    put: unknown;
} | {
    write: unknown;
} | {
    delete: unknown;
}>;
/** A part of a key that an operation changes. */
export interface Target {
    key: string;
    /** An element or a field. Null is the whole key. */
    part: unknown;
}
/** The properties of an operation that decide when and how it is sent. */
export interface Summary {
    targets: Target[];
    deletedPrefixes: string[];
    /** Whether the operation is known to need no quorum. */
    isCausal: boolean;
    /**
     * Whether it can be a checked update (see update.ts): it has no time to live, condition, lock or context.
     */
    isCheckable: boolean;
}
/** Summarises an operation. Accepts any JSON, because only the server decides what is valid. */
export declare function summarise(operation: unknown): Summary;
export declare function putOf(key: string, value: string | Uint8Array, options: ExpiryOptions): PlainChange;
export declare function withExpiry<Fields extends object>(fields: Fields, { ttlMs }: ExpiryOptions): Fields;
export declare function blobOf(value: string | Uint8Array): {
    text: string;
} | {
    bytes: Uint8Array;
};
export declare function conditionsOf(key: string, { ifAbsent, ifVersion }: PutOptions): Condition[];
/** Returns a removal for each element in the values of a page, in the store's order. */
export declare function removalsOf(key: string, values: RawValue[]): Change[];
export declare function decodeItem({ key, values, version, ttl_ms }: RawItem): Item;
export declare function decodePart({ key, value, ttl_ms, expires_ms }: RawPart): Part;
export declare function decodeGet({ value }: GetAnswer): Value | undefined;
export declare function decodeValue(value: RawValue): Value;
/** Returns a value that shares nothing with the original. `structuredClone` costs ten times as much. */
export declare function copyValue(value: Value): Value;
/**
 * Returns whether two items of a key are equal. The version does not tell, because it stays the same if a
 * renewal reorders the values, or if a placeholder gives way to the value that it stood for.
 */
export declare function isSameItem(one: Item, other: Item): boolean;
