// Builds and inspects the operations of the store, and decodes its answers.

import { checkText, checkTexts, invalid, isPlainObject } from "./arguments.js";
import type { Change, Condition, ExpiryOptions, Item, Part, PutOptions, Value } from "./types.js";

/** The most changes that the store takes in one batch. */
const BATCH_CHANGES_MAX = 1_000;

/** The characters of all keys in a batch of removals. They fit any request. */
const BATCH_KEYS_LENGTH_MAX = 128 << 10;

/** Returns how many elements one batch can remove from a key, which each removal repeats. */
export function removalsMax(key: string): number {
  return Math.min(BATCH_CHANGES_MAX, Math.floor(BATCH_KEYS_LENGTH_MAX / (key.length + 1)));
}

/** The changes that one replica can accept alone. */
const CAUSAL_KINDS = new Set([
  "add",
  "delete",
  "delete_all",
  "delete_field",
  "delete_prefix",
  "insert",
  "pull",
  "push",
  "push_between",
  "put",
  "remove",
  "set_field",
  "write",
]);

/** A value in the JSON of the API. */
export type RawValue = Omit<Value, "bytes"> & { bytes?: string };

/** The answer to the query `get`. */
export type GetAnswer = { value: RawValue | null };

/** An item in the JSON of the API. */
export type RawItem = { key: string; values: RawValue[]; version: string; ttl_ms: string | null };

/** A part in the JSON of the API. */
export type RawPart = { key: string; value: RawValue; ttl_ms: string | null; expires_ms: string | null };

/** A change that replaces or deletes one whole key. */
export type PlainChange = Extract<Change, { put: unknown } | { write: unknown } | { delete: unknown }>;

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
export function summarise(operation: unknown): Summary {
  const outer = variantOf(operation);
  const { changes, conditions } = outer.fields;
  const isBatch = outer.kind === "batch" || outer.kind === "with_context";
  const variants = isBatch && Array.isArray(changes) ? changes.map(variantOf) : [outer];

  const targets: Target[] = [];
  const deletedPrefixes: string[] = [];
  for (const { kind, content, fields } of variants) {
    if (kind === "delete_all") deletedPrefixes.push("");
    if (kind === "delete_prefix" && typeof content === "string") deletedPrefixes.push(content);

    const key = kind === "delete" ? content : fields.key;
    // Additions commute and need not wait for each other, so each one gets a unique part.
    const part = kind === "add" ? Symbol() : (fields.element ?? fields.field ?? null);
    if (typeof key === "string") targets.push({ key, part });
  }

  const hasConditions = Array.isArray(conditions) && conditions.length > 0;
  const expires = variants.some(({ fields }) => (fields.ttl_ms ?? null) !== null);
  const isCausal = !hasConditions && variants.every(({ kind }) => CAUSAL_KINDS.has(kind));
  const isCheckable = isCausal && !expires && outer.kind !== "with_context";
  return { targets, deletedPrefixes, isCausal, isCheckable };
}

export function putOf(key: string, value: string | Uint8Array, options: ExpiryOptions): PlainChange {
  if (typeof value === "string" && !options.ttlMs) return { put: checkTexts({ key, value }) };
  return { write: withExpiry({ key: checkText(key, "key"), value: blobOf(value) }, options) };
}

export function withExpiry<Fields extends object>(fields: Fields, { ttlMs }: ExpiryOptions): Fields {
  return ttlMs ? { ...fields, ttl_ms: ttlMs } : fields;
}

export function blobOf(value: string | Uint8Array): { text: string } | { bytes: Uint8Array } {
  if (value instanceof Uint8Array) return { bytes: value };
  if (typeof value === "string") return { text: value };
  throw invalid("value", value, "a text or a Uint8Array, such as JSON.stringify(data)");
}

export function conditionsOf(key: string, { ifAbsent, ifVersion }: PutOptions): Condition[] {
  if (ifVersion === undefined) return ifAbsent ? [{ absent: key }] : [];
  if (ifAbsent) throw invalid("ifVersion", ifVersion, "left out beside ifAbsent");
  return [{ version: { key, any_of: [ifVersion] } }];
}

/** Returns a removal for each element in the values of a page, in the store's order. */
export function removalsOf(key: string, values: RawValue[]): Change[] {
  return values.flatMap(({ set = [], map = {}, list = [] }) => [
    ...set.map((element) => ({ remove: { key, element } })),
    ...sortedFields(map).map((field) => ({ delete_field: { key, field } })),
    ...list.map(([place]) => ({ pull: { key, place } })),
  ]);
}

/** Sorts by UTF-8, as the store does. An object would list the field "9" before "10". */
function sortedFields(map: Record<string, string>): string[] {
  const encoder = new TextEncoder();
  const fields = Object.keys(map).map((name) => ({ name, hex: encoder.encode(name).toHex() }));
  return fields.sort((one, other) => (one.hex < other.hex ? -1 : 1)).map(({ name }) => name);
}

export function decodeItem({ key, values, version, ttl_ms }: RawItem): Item {
  return { key, values: values.map(decodeValue), version, ttlMs: ttl_ms ? Number(ttl_ms) : null };
}

export function decodePart({ key, value, ttl_ms, expires_ms }: RawPart): Part {
  const [ttlMs, expiresMs] = [ttl_ms, expires_ms].map((ms) => (ms === null ? null : Number(ms)));
  return { key, value: decodeValue(value), ttlMs, expiresMs };
}

export function decodeGet({ value }: GetAnswer): Value | undefined {
  return value === null ? undefined : decodeValue(value);
}

export function decodeValue(value: RawValue): Value {
  return value.bytes === undefined ? (value as Value) : { bytes: Uint8Array.fromBase64(value.bytes) };
}

/** Returns a value that shares nothing with the original. `structuredClone` costs ten times as much. */
export function copyValue(value: Value): Value {
  if (value.bytes) return { bytes: value.bytes.slice() };
  if (value.set) return { set: [...value.set] };
  if (value.map) return { map: { ...value.map } };
  if (value.list) return { list: value.list.map(([place, text]) => [place, text]) };
  return { ...value };
}

/**
 * Returns whether two items of a key are equal. The version does not tell, because it stays the same if a
 * renewal reorders the values, or if a placeholder gives way to the value that it stood for.
 */
export function isSameItem(one: Item, other: Item): boolean {
  if (one.version !== other.version || one.ttlMs !== other.ttlMs) return false;
  if (one.values.length !== other.values.length) return false;
  return one.values.every((value, index) => isSameValue(value, other.values[index]));
}

function isSameValue(one: Value, other: Value): boolean {
  const [bytes, otherBytes] = [one.bytes, other.bytes];
  if (!bytes || !otherBytes) return JSON.stringify(one) === JSON.stringify(other);
  if (bytes.length !== otherBytes.length) return false;

  for (let index = 0; index < bytes.length; index++) {
    if (bytes[index] !== otherBytes[index]) return false;
  }
  return true;
}

/** Takes apart the JSON of an enum, which is `"kind"` or `{ kind: content }`. */
function variantOf(json: unknown): { kind: string; content?: unknown; fields: Record<string, unknown> } {
  if (!isPlainObject(json)) return { kind: typeof json === "string" ? json : "", fields: {} };

  const [kind = ""] = Object.keys(json);
  const content = json[kind];
  return { kind, content, fields: isPlainObject(content) ? content : {} };
}
