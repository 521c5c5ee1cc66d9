// Shows what one key holds: each concurrent text whole, the elements in pages, and when each part expires.
// The form and the dialog each have a viewer.

import { query, serverNowMs } from "./api.js";
import { el, patch, same } from "./cards.js";
import { onClick, setEnabled } from "./controls.js";
import { count, describe, elementCount, isAbridged, isTextOrBytes, textsOf, timeToLive } from "./values.js";

/**
 * @typedef {import("./values.js").Item} Item
 * @typedef {import("./values.js").Part} Part
 *
 * @typedef {object} Range The additions and elements that were read from one end of a key.
 * @property {Part[]} parts
 * @property {boolean} isBackward
 * @property {unknown} next The cursor of the next page, or null after the last one.
 * @property {number} [total] The number of elements of the key.
 */

const TICK_MS = 250;

/** The cursor before the texts and bytes of a key. */
const BEFORE_TEXTS = "value:";

export class Viewer {
  #item;
  #onEdit;
  /** @type {Part[]} */
  #texts;
  /** @type {Range} */
  #range = { parts: [], isBackward: false, next: null };
  #isReading = false;
  #problem = "";

  #textList = el("div", { class: "texts" });
  #summary = el("p", { class: "faint" });
  #partList = el("div", { class: "parts" });
  #status = el("p", { role: "status" });
  #more = el("button", { type: "button", name: "more" }, "Show more");
  #turn = el("button", { type: "button", name: "turn" });
  #buttons = el("p", { hidden: "" }, this.#more, " ", this.#turn);

  element = el(
    "div",
    { class: "viewer polled", tabindex: -1 },
    this.#summary,
    this.#partList,
    this.#status,
    this.#buttons,
    this.#textList,
  );

  /**
   * Shows what the item itself contains. `load` adds the rest.
   *
   * @param {Item} item
   * @param {(text: Part) => void} [onEdit] Puts a text into the form. Given only if the form has one of them.
   */
  constructor(item, onEdit) {
    this.#item = item;
    this.#onEdit = onEdit;
    this.#texts = textsOf(item);
    if (!this.#needsPages()) {
      const others = item.values.filter((value) => !isTextOrBytes(value));
      this.#range.parts = others.map((value) => ({ value, ttl_ms: null }));
    }

    onClick(this.#more, () => this.#read(() => this.#addPage(this.#range)));
    onClick(this.#turn, () => this.#read(() => this.#beginRange({ isBackward: !this.#range.isBackward })));
    this.#textList.addEventListener("click", ({ target }) => {
      if (target.name === "edit") onEdit(this.#texts[target.value]);
    });
    this.#draw();
  }

  /**
   * Reads what the item lacks: large texts, the first elements, and the deadlines.
   *
   * @returns {Promise<Error | null>} The failure, which the viewer shows too.
   */
  load() {
    return this.#read(async () => {
      if (isAbridged(this.#item)) this.#texts = await readTexts(this.#item.key);
      if (this.#needsPages()) await this.#beginRange({ isBackward: false });
      await this.readDeadlines();
    });
  }

  /**
   * Reads when the texts expire. Call it regularly, because a renewal does not count as a change.
   *
   * @param {AbortSignal} [signal]
   */
  async readDeadlines(signal) {
    if (this.#texts.every(({ ttl_ms }) => ttl_ms === null)) return;

    const stored = [];
    let next = { key: this.#item.key, element: BEFORE_TEXTS, values_left: this.#texts.length };
    while (next) {
      const page = await readParts(this.#item.key, next, signal);
      stored.push(...page.parts);
      next = page.next;
    }

    // A text that is gone keeps its last deadline. The places in the queue of a lock have none.
    for (const text of this.#texts) {
      const place = stored.findIndex((part) => part.ttl_ms === text.ttl_ms && same(part.value, text.value));
      if (place >= 0) text.expires_ms = stored.splice(place, 1)[0].expires_ms;
    }
    this.#draw();
  }

  #needsPages() {
    return isAbridged(this.#item) || this.#item.has_expiring_parts;
  }

  /** @type {(action: () => Promise<void>) => Promise<Error | null>} */
  async #read(action) {
    this.#isReading = true;
    this.#problem = "";
    this.#draw();

    try {
      await action();
      return null;
    } catch (error) {
      this.#problem = `The key cannot be read completely. ${error.message}`;
      return error;
    } finally {
      this.#isReading = false;
      this.#draw();
    }
  }

  /** @param {{ isBackward: boolean }} direction */
  async #beginRange({ isBackward }) {
    const range = { parts: [], isBackward, next: null };
    await this.#addPage(range);
    this.#range = range;

    this.#draw();
    this.#partList.scrollTop = isBackward ? this.#partList.scrollHeight : 0;
  }

  /** @param {Range} range */
  async #addPage(range) {
    const { key } = this.#item;
    range.total = await readLength(key);

    if (range.isBackward) {
      // Only the query `elements` goes backward, and it knows no deadlines.
      const { answer } = await query({ backward: { elements: { key, after: range.next } } });
      range.parts.unshift(...partsOf(answer.elements).reverse());
      range.next = answer.elements.next;
      return;
    }

    const { parts, next } = await readParts(key, range.next);
    const others = parts.filter(({ value }) => !isTextOrBytes(value));
    range.parts.push(...others);
    // The texts come last, and have their own list.
    range.next = others.length < parts.length ? null : next;
  }

  #draw() {
    const { parts, isBackward, next } = this.#range;
    patch(this.#textList, this.#textBlocks());
    patch(this.#summary, [document.createTextNode(summary(this.#item))]);
    patch(this.#partList, partBlocks(parts));

    // The buttons stay after the last page, because one of them has the focus.
    if (next !== null) this.#buttons.hidden = false;
    const progress = this.#buttons.hidden ? "" : describeRange(this.#range);
    patch(this.#status, [document.createTextNode(this.#problem || progress)]);
    this.#status.classList.toggle("failed", this.#problem !== "");

    setEnabled(this.#more, !this.#isReading && next !== null);
    setEnabled(this.#turn, !this.#isReading && this.#range.total > 0);
    this.#turn.textContent = isBackward ? "Show the start" : "Show the end";
  }

  /** @returns {HTMLElement[]} */
  #textBlocks() {
    // The form has the only text, so it lacks nothing but the deadline.
    if (this.#onEdit && this.#texts.length === 1) {
      const [text] = this.#texts;
      return text.ttl_ms === null ? [] : [el("p", { class: "faint" }, "Stored text: ", ...lifetime(text))];
    }

    return this.#texts.map((text, place) => {
      const { content, kind } = describe(text.value);
      const edit = el("button", { type: "button", name: "edit", value: place }, "Edit this text");
      return el(
        "div",
        { class: "text" },
        el("div", { class: "content" }, content),
        el("small", { class: "kind" }, `${kind}, `, ...lifetime(text)),
        this.#onEdit ? edit : null,
      );
    });
  }
}

/**
 * Reads a page of the parts of one key. The query selects a prefix, so longer keys can follow.
 *
 * @param {string} key
 * @param {unknown} after
 * @param {AbortSignal} [signal]
 * @returns {Promise<{ parts: Part[], next: unknown }>}
 */
async function readParts(key, after, signal) {
  const { parts, next } = (await query({ parts: { prefix: key, after } }, signal)).answer.parts;
  const continues = next?.key === key && next.element !== null;
  return { parts: parts.filter((part) => part.key === key), next: continues ? next : null };
}

/** @type {(key: string) => Promise<Part[]>} Reads concurrent texts that do not fit into one answer. */
async function readTexts(key) {
  const texts = [];
  let after = BEFORE_TEXTS;
  while (after !== null) {
    const { elements } = (await query({ elements: { key, after } })).answer;
    texts.push(...partsOf(elements));
    after = elements.next;
  }
  return texts;
}

/** @type {(elements: { values: object[], ttls_ms: string[] }) => Part[]} Makes a part of each element. */
function partsOf({ values, ttls_ms }) {
  const singles = values.flatMap((value) => {
    if (value.set) return value.set.map((element) => ({ set: [element] }));
    if (value.list) return value.list.map((element) => ({ list: [element] }));
    // A backward page has a map of its own for each field.
    return [value];
  });
  return singles.map((value, place) => ({ value, ttl_ms: ttls_ms[place] ?? null }));
}

/** @type {(item: Item) => string} Names the counter and the collections of a key. */
function summary({ values }) {
  const whole = values.filter((value) => !isTextOrBytes(value) && !("too_large" in value));
  const name = (value) => ("counter" in value ? `counter at ${value.counter}` : describe(value).kind);
  return whole.map(name).join("; ");
}

/** @type {(range: Range) => string} */
function describeRange({ parts, isBackward, next, total }) {
  if (next === null) return "Showing all of it.";

  // The store does not count the additions of a counter.
  const shown = parts.reduce((sum, { value }) => sum + elementCount(value), 0);
  if (shown === 0 || shown >= total) return "More follow.";

  const end = isBackward ? "last" : "first";
  return `Showing the ${end} ${shown.toLocaleString("en")} of ${count(total, "element")}.`;
}

/** @type {(parts: Part[]) => HTMLElement[]} */
function partBlocks(parts) {
  // "Never expires" is worth a line only beside parts that do.
  const hasExpiry = parts.some(({ ttl_ms }) => ttl_ms !== null);

  return parts.map((part) => {
    const content = el("div", { class: "content" }, describe(part.value).content);
    if (!hasExpiry) return content;
    return el("div", { class: "part" }, content, el("small", { class: "kind" }, ...lifetime(part)));
  });
}

/** @type {(part: Part) => (string | Node)[]} */
function lifetime({ ttl_ms, expires_ms }) {
  if (ttl_ms === null) return ["never expires"];
  if (!expires_ms) return [timeToLive(ttl_ms)];
  return [`${timeToLive(ttl_ms)}, `, el("b", { "data-expires-ms": expires_ms }, countdown(expires_ms))];
}

/** @type {(expiresMs: string) => string} */
function countdown(expiresMs) {
  const seconds = Math.ceil((expiresMs - serverNowMs()) / 1000);
  if (seconds <= 0) return "expired";
  if (seconds < 60) return `expires in ${seconds} s`;

  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `expires in ${minutes} min ${seconds % 60} s`;

  const hours = Math.floor(minutes / 60);
  if (hours < 24) return `expires in ${hours} h ${minutes % 60} min`;
  return `expires in ${count(Math.floor(hours / 24), "day")} ${hours % 24} h`;
}

setInterval(() => {
  for (const element of document.querySelectorAll("[data-expires-ms]")) {
    patch(element, [document.createTextNode(countdown(element.dataset.expiresMs))]);
  }
}, TICK_MS);

/**
 * Returns the number of a key's elements, which is zero if it has only a counter or texts.
 *
 * @type {(key: string) => Promise<number>}
 */
async function readLength(key) {
  try {
    return Number((await query({ length: key })).answer.length);
  } catch (error) {
    if (error.code === "invalid_operation") return 0;
    throw error;
  }
}
