// Saves or deletes a key, so that a retry takes effect only once and no unseen value is lost. `form.js`
// reports the outcome.

import { ask, read, sessionNumber } from "./api.js";
import { same } from "./cards.js";
import { confirmed } from "./controls.js";
import { describe, isAbridged } from "./values.js";
import { Viewer } from "./viewer.js";

/**
 * @typedef {import("./api.js").Read} Read
 * @typedef {import("./values.js").Item} Item
 * @typedef {{ key: string, text: string | null, ttlMs: number | null }} Change A deletion has no text.
 * @typedef {"written" | "retried" | "cancelled" | "absent"} Outcome
 */

/** @type {{ change: Change, request?: object } | null} It has its request while its outcome is unknown. */
let last = null;

/** @type {(change: Change) => boolean} */
export const isInDoubt = (change) => last?.request !== undefined && same(change, last.change);

/** Forgets the last change, unless it may still need a retry. */
export function forgetLastChange() {
  if (!last?.request) last = null;
}

/**
 * Makes a change, or retries it if its outcome is unknown.
 *
 * @param {Change} change
 * @param {Read | null} opened What the user has seen of the key.
 * @returns {Promise<Outcome>}
 */
export async function apply(change, opened) {
  if (isInDoubt(change) && (await retry())) return "retried";
  return begin(change, opened);
}

/** Repeats the request of the last change. Returns false if no replica can recognise it any more. */
async function retry() {
  try {
    await ask("update", last.request);
  } catch (error) {
    if (error.code === "token_expired" || error.code === "session_lost") return false;
    throw error;
  }

  last = { change: last.change };
  return true;
}

/**
 * Makes a new change, and asks before it destroys a value that the user has not seen. Even a repeated change
 * is written, because that renews its time to live.
 *
 * @type {(change: Change, opened: Read | null) => Promise<Outcome>}
 */
async function begin(change, opened) {
  const { key, text } = change;
  const now = await read(key);
  const hasValue = now !== null && now.item.values.length > 0;
  if (text === null && now && !hasValue) return "absent";

  // After a repeated click, the form may have just received a value that the user has had no time to see.
  const isRepeated = same(change, last?.change);
  const isOwn = last?.change.key === key && now !== null && isResultOf(last.change, now.item);
  const isSeen =
    isOwn || (opened !== null && now !== null && isUnchanged(opened.item, now.item) && !isRepeated);

  // The context of the form keeps what others have written since. But it would also keep our own last
  // change, and it means nothing to another cluster.
  const mayLackOwn = isRepeated || (last?.request && last.change.key === key);
  const hasContext = opened?.sessionNumber === sessionNumber && !mayLackOwn;

  let isWanted = true;
  if (hasValue && !isSeen && !hasContext) {
    isWanted = await confirmLossOf(now.item, change, opened);
  } else if (text === null) {
    isWanted = await confirmed(`Delete “${key}”?`, "Delete");
  } else if (isRepeated && !now) {
    isWanted = await confirmed(`You have sent this text already. Save “${key}” again?`, "Save");
  }
  if (!isWanted) return "cancelled";

  await send(change, hasContext && !isSeen ? opened : now);
  return "written";
}

/**
 * Returns whether a key is as it was, apart from renewals of its expiring texts, which change the version.
 *
 * @type {(earlier: Item, now: Item) => boolean}
 */
export function isUnchanged(earlier, now) {
  const mayBeRenewed = now.ttl_ms !== null && !isAbridged(now);
  return mayBeRenewed ? same({ ...earlier, version: now.version }, now) : earlier.version === now.version;
}

/** @type {(change: Change, item: Item) => boolean} */
function isResultOf({ text, ttlMs }, { values, ttl_ms }) {
  return same(values, text === null ? [] : [{ text }]) && Number(ttl_ms) === Number(ttlMs);
}

/**
 * Shows values that the user has not seen, and asks whether a change may destroy them.
 *
 * @type {(item: Item, change: Change, opened: Read | null) => Promise<boolean>}
 */
async function confirmLossOf(item, { key, text }, opened) {
  const viewer = new Viewer(item);
  const failure = await viewer.load();
  if (failure) throw failure;

  if (text === null) {
    return confirmed(`Delete “${key}”?${opened ? " It has a new value." : ""}`, "Delete", viewer.element);
  }
  const kinds = item.values.map((value) => describe(value).kind).join("; ");
  return confirmed(`“${key}” has a value already (${kinds}). Replace it?`, "Replace", viewer.element);
}

/**
 * Sends a change that replaces the values of the read `base`, or all values if there is none.
 *
 * @type {(change: Change, base: Read | null) => Promise<void>}
 */
async function send(change, base) {
  const operation = operationOf(change);
  const body = base ? { with_context: { context: base.context, changes: [operation] } } : operation;

  const { session } = await ask("session");
  if (base && base.sessionNumber !== sessionNumber) {
    throw new Error("The cluster was replaced or restored meanwhile. Look at the key, and try again.");
  }

  // `crypto.randomUUID` would need HTTPS.
  const request = { body, update: { session, id: crypto.getRandomValues(new Uint32Array(4)).join("-") } };
  const earlier = last;
  last = { change, request };
  try {
    await ask("update", request);
  } catch (error) {
    if (error.hasNoEffect) last = earlier;
    throw error;
  }
  last = { change };
}

/** @type {(change: Change) => object} */
function operationOf({ key, text, ttlMs }) {
  if (text === null) return { delete: key };
  if (ttlMs === null) return { put: { key, value: text } };
  return { write: { key, value: { text }, ttl_ms: ttlMs } };
}
