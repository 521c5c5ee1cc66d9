// Puts the values of the store into words. `table.js` and `viewer.js` draw them.

/**
 * @typedef {Record<string, any>} Value A value under the name of its kind, such as `{ text: "open" }`.
 *
 * @typedef {object} Item
 * @property {string} key
 * @property {string} [version] Missing if the key has no value.
 * @property {Value[]} values The counter and the collections, and then the texts and bytes.
 * @property {string | null} ttl_ms
 * @property {(string | null)[]} earlier_ttls_ms
 * @property {boolean} has_expiring_parts
 *
 * @typedef {object} Part A value, or some of its elements, with a time to live of its own.
 * @property {Value} value
 * @property {string | null} ttl_ms
 * @property {string | null} [expires_ms] Missing if the page has not read it.
 */

const BYTES_SHOWN_MAX = 4096;

/** The length from which the description of a text gives its number of characters. */
const LONG_TEXT_LENGTH = 81;

/** @type {(number: number, noun: string) => string} */
export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

/** @type {(value: Value) => boolean} */
export const isTextOrBytes = (value) => "text" in value || "bytes" in value;

/** @type {(item: Item) => boolean} */
export const hasOnlyTexts = ({ values }) => values.every((value) => "text" in value);

/** @type {(item: Item) => boolean} */
export const isAbridged = ({ values }) => values.some((value) => "too_large" in value);

/** @type {(value: Value) => number} */
export const elementCount = (value) => Object.keys(value.set ?? value.map ?? value.list ?? []).length;

/** @type {(ttlMs: string) => string} */
export const timeToLive = (ttlMs) => `time to live ${ttlMs / 1000} s`;

/**
 * Returns the texts and bytes of an item, each with its own time to live.
 *
 * @param {Item} item
 * @returns {Part[]}
 */
export function textsOf(item) {
  const texts = item.values.filter(isTextOrBytes);
  const ttlsMs = [...item.earlier_ttls_ms, item.ttl_ms];

  // Count from the end, because an abridged item has only its last text.
  return texts.map((value, place) => ({ value, ttl_ms: ttlsMs.at(place - texts.length) ?? null }));
}

/**
 * Returns the content of a value as text, and its kind with its size.
 *
 * @param {Value} value
 * @returns {{ content: string, kind: string }}
 */
export function describe(value) {
  const [[kind, content]] = Object.entries(value);
  switch (kind) {
    case "text":
      return { content, kind: kindOfText(content) };
    case "bytes":
      return describeBytes(Uint8Array.fromBase64(content));
    case "counter":
      return { content, kind };
    case "too_large":
      return { content: "", kind: `too large for the table, about ${count(Number(content), "byte")}` };
    default: {
      const lines = linesOf(value);
      return { content: lines.join("\n"), kind: `${kind} of ${lines.length.toLocaleString("en")}` };
    }
  }
}

/** @param {string} text */
function kindOfText(text) {
  const words = [text ? "text" : "empty text"];
  const lines = text.split("\n").length;
  if (lines > 1) words.push(count(lines, "line"));
  if (text.length >= LONG_TEXT_LENGTH) words.push(count([...text].length, "character"));
  return words.join(", ");
}

/** @param {Uint8Array} bytes */
function describeBytes(bytes) {
  const hex = [...bytes.slice(0, BYTES_SHOWN_MAX)].map((byte) => byte.toString(16).padStart(2, "0"));
  const rest = bytes.length > hex.length ? " …" : "";
  return { content: hex.join(" ") + rest, kind: count(bytes.length, "byte") };
}

/**
 * Returns a line for each element. Quotes show where it ends, even if it is empty or has a line break.
 *
 * @param {Value} collection
 * @returns {string[]}
 */
function linesOf({ set, map, list }) {
  const quoted = (text) => JSON.stringify(text);
  if (map) return Object.entries(map).map((pair) => pair.map(quoted).join(" = "));
  if (list) return list.map(([, text]) => quoted(text));
  return set.map(quoted);
}
