// Draws the table of keys, with the beginning of each value. `data.js` reads its pages.

import { el } from "./cards.js";
import { byId } from "./controls.js";
import { openKey } from "./form.js";
import { describe, isAbridged, isTextOrBytes, textsOf, timeToLive } from "./values.js";

/**
 * @typedef {import("./api.js").Read} Read
 * @typedef {import("./values.js").Item} Item
 * @typedef {import("./values.js").Value} Value
 * @typedef {{ element: HTMLElement, mark: HTMLElement, read?: Read, json?: string, changedAt?: number }} Row
 */

const MARKED_MS = 4000;
const PREVIEW_LENGTH = 100;
const PREVIEW_LINES = 3;

/** @type {Map<string, Row>} */
const rows = new Map();

/** @type {(key: string) => Read | undefined} */
export const readOfRow = (key) => rows.get(key)?.read;

/**
 * Updates the table in place, because a new row would lose the selection and the keyboard focus.
 *
 * @param {Read[]} reads
 * @param {{ marksChanges?: boolean }} options
 */
export function showRows(reads, { marksChanges = false } = {}) {
  const keys = new Set(reads.map(({ item }) => item.key));
  for (const [key, { element }] of rows) {
    if (keys.has(key)) continue;
    element.remove();
    rows.delete(key);
  }

  const now = performance.now();
  for (const [place, read] of reads.entries()) {
    const { item } = read;
    const row = rows.get(item.key) ?? addRow(item.key);
    const json = JSON.stringify([item.values, item.ttl_ms, item.earlier_ttls_ms, item.has_expiring_parts]);
    if (row.json !== json) {
      row.element.lastChild.replaceChildren(...previews(item));
      row.changedAt = marksChanges ? now : -Infinity;
    }
    Object.assign(row, { read, json });

    const isMarked = now - row.changedAt < MARKED_MS;
    row.element.classList.toggle("new", isMarked);
    if (isMarked) row.element.firstChild.append(row.mark);
    else row.mark.remove();

    const there = byId("entries").children[place] ?? null;
    if (there !== row.element) byId("entries").insertBefore(row.element, there);
  }
}

/** @type {(key: string) => Row} */
function addRow(key) {
  const onclick = () => openKey(readOfRow(key), button);
  const name = key || el("i", {}, "the empty key");
  const button = el("button", { class: "plain", type: "button", onclick }, name);

  const element = el("tr", { "data-key": key }, el("td", {}, button), el("td"));
  rows.set(key, { element, mark: el("b", { class: "mark", title: "has just changed" }, "●") });
  return rows.get(key);
}

/** @type {(item: Item) => HTMLElement[]} */
function previews(item) {
  const texts = textsOf(item);
  const others = item.values.filter((value) => !isTextOrBytes(value));
  const omittedTextExpires = isAbridged(item) && item.earlier_ttls_ms.length > 0;
  const note = item.has_expiring_parts || omittedTextExpires ? "with expiring parts" : null;

  return [
    ...others.map((value) => preview(value, note)),
    ...texts.map(({ value, ttl_ms }) => preview(value, ttl_ms === null ? null : timeToLive(ttl_ms))),
  ];
}

/** @type {(value: Value, note: string | null) => HTMLElement} */
function preview(value, note) {
  const { content, kind } = describe(value);
  // Cut by characters, because half of a surrogate pair cannot be shown.
  const start = [...content.slice(0, 2 * PREVIEW_LENGTH)].slice(0, PREVIEW_LENGTH).join("");
  const shown = start.split("\n", PREVIEW_LINES).join("\n");
  const rest = el("i", { class: "rest", title: "Click on the key to see more" }, " … more");

  return el(
    "div",
    { class: "value" },
    el("span", { class: "content" }, shown, shown === content ? null : rest),
    el("small", { class: "kind" }, note ? `${kind}, ${note}` : kind),
  );
}
