// The form in which the user edits one key. `viewer.js` shows the stored values, and `changes.js` writes.

import { hasToken, read } from "./api.js";
import { same, say } from "./cards.js";
import { apply, forgetLastChange, isInDoubt, isUnchanged } from "./changes.js";
import { byId, confirmed, onClick, setEnabled } from "./controls.js";
import { hasOnlyTexts, isAbridged, textsOf } from "./values.js";
import { Viewer } from "./viewer.js";

/**
 * @typedef {import("./api.js").Read} Read
 * @typedef {import("./changes.js").Change} Change
 * @typedef {import("./values.js").Item} Item
 * @typedef {import("./values.js").Part} Part
 * @typedef {Read & { viewer: Viewer, shownKey: string }} OpenedKey
 */

const fields = byId("edit").elements;

/** @type {OpenedKey | null} A change replaces only these values, because it has the context of their read. */
let opened = null;

/** The stored text from which the user has started, with its own line ends. */
let original = "";

/** The content of the fields when they were last filled or saved. Any other content is a draft. */
let unedited = ["", ""];

/** Whether a change is under way, which locks the form. */
let isChanging = false;

/** Whether the form reports a success, which is no longer true of its fields after an edit. */
let saysDone = false;

/** @type {HTMLElement | null} The button in the table that has opened the key. */
let opener = null;

/** Returns the opened key, unless the user has typed another one. */
export const selected = () => (opened?.shownKey === fields.key.value ? opened : null);

const isReadOnly = () => selected() !== null && !hasOnlyTexts(opened.item);
const content = () => [fields.text.value, fields.ttl.value];
const hasDraft = () => !same(content(), unedited);

/** Returns whether the fields may be overwritten. Asks the user if that would lose a draft. */
async function mayOverwrite() {
  if (isChanging) return false;
  return !hasDraft() || confirmed("The form has changes that are not saved. Discard them?", "Discard");
}

/** @type {(read: Read, button: HTMLElement) => Promise<void>} Opens a key on which the user has clicked. */
export async function openKey(read, button) {
  if (!(await mayOverwrite())) return;

  opener = button;
  forgetLastChange();
  show(read);
  fill(isReadOnly() ? undefined : textsOf(read.item).at(-1));
  say("done", advice(read.item));

  // Only a narrow screen has the form below the table, with a button that leads back.
  if (byId("back").checkVisibility()) byId("edit").scrollIntoView({ block: "start" });
  (isReadOnly() ? opened.viewer.element : fields.text).focus({ preventScroll: true });
}

/** Empties the form, and returns true, unless the user wants to keep a draft. */
export async function clearForm() {
  if (!(await mayOverwrite())) return false;

  opened = null;
  fields.key.value = "";
  byId("stored").replaceChildren();
  fill();
  updateControls();
  say("done", "");
  return true;
}

/**
 * Says whether another client has changed the opened key, and keeps its countdown right.
 *
 * @param {OpenedKey} chosen The key that was selected before `row` was read.
 * @param {Read | undefined} row
 * @param {AbortSignal} signal
 */
export async function followKey(chosen, row, signal) {
  const now = row ?? (await read(chosen.item.key, signal));
  if (!now || chosen !== selected() || isChanging) return;

  const news = now.item.values.length ? "has changed" : "has lost its value";
  say("outdated", isUnchanged(chosen.item, now.item) ? "" : `This key ${news} since you opened it.`);
  await chosen.viewer.readDeadlines(signal);
}

/** @param {Read} read Makes this the opened key, and shows its values. */
function show(read) {
  const onEdit = async (text) => {
    if (!(await mayOverwrite())) return;
    fill(text);
    fields.text.focus();
  };
  const viewer = new Viewer(read.item, hasOnlyTexts(read.item) ? onEdit : undefined);
  byId("stored").replaceChildren(viewer.element);
  viewer.load();

  // The field drops the line breaks of a key.
  fields.key.value = read.item.key;
  opened = { ...read, viewer, shownKey: fields.key.value };
  updateControls();
}

/** @param {Part} [text] Puts a stored text into the fields, or empties them. */
function fill(text) {
  original = text?.value.text ?? "";
  fields.text.value = original;
  fields.ttl.value = text?.ttl_ms ? text.ttl_ms / 1000 : "";
  unedited = content();
}

/** @type {(item: Item) => string} */
function advice(item) {
  const { length } = item.values;
  if (isAbridged(item)) return "This key is too large to edit here. You can delete it.";
  if (!hasOnlyTexts(item)) return "This page edits only texts. You can delete the key.";
  return length > 1 ? `The key has ${length} concurrent values. Saving replaces them.` : "";
}

function updateControls() {
  for (const field of [fields.key, fields.text, fields.ttl]) field.readOnly = isChanging;
  fields.key.required = selected() === null;
  setEnabled(byId("save"), !isReadOnly() && !isChanging);
  setEnabled(byId("delete"), !isChanging);

  byId("editable").hidden = isReadOnly();
  byId("stored").hidden = selected() === null;
  byId("back").hidden = opener === null;
  say("outdated", "");
}

export async function save() {
  if (isReadOnly()) return;

  const text = withLineEnds(fields.text.value, selected() ? original : "");
  await submit(text, fields.ttl.value ? Math.round(fields.ttl.value * 1000) : null);
}

export async function remove() {
  if (fields.key.reportValidity()) await submit(null, null);
}

/** @type {(text: string | null, ttlMs: number | null) => Promise<void>} */
async function submit(text, ttlMs) {
  if (isChanging) return;
  const change = { key: selected()?.item.key ?? fields.key.value, text, ttlMs };

  isChanging = true;
  saysDone = false;
  updateControls();
  say("done", text === null ? "Deleting …" : "Saving …");
  try {
    say("done", await perform(change));
  } catch (error) {
    reportFailure(change, error);
  }

  isChanging = false;
  updateControls();
}

/** @type {(change: Change) => Promise<string>} Makes a change, and returns its outcome in words. */
async function perform(change) {
  const { key, text, ttlMs } = change;
  const outcome = await apply(change, selected());
  if (outcome === "cancelled") return "";
  if (outcome === "absent") return `“${key}” has no value, so there is nothing to delete.`;

  const sentences = [`${text === null ? "Deleted" : "Saved"} “${key}”.`];
  if (outcome === "retried" && ttlMs !== null) sentences.push("Its time counts from the first attempt.");

  // The change is done even if this read fails.
  const now = await read(key).catch(() => null);
  if (now) {
    sentences.push(showResult(change, now), advice(now.item));
  } else {
    opened = null;
    unedited = content();
  }

  saysDone = true;
  return sentences.filter((sentence) => sentence).join(" ");
}

/**
 * Shows a key after a change. Returns a sentence if the key has more or less than the result of the change.
 *
 * @type {(change: Change, now: Read) => string}
 */
function showResult({ text, ttlMs }, now) {
  const { values } = now.item;
  const texts = textsOf(now.item);
  const own = texts.find((part) => part.value.text === text && Number(part.ttl_ms) === Number(ttlMs));
  show(now);

  // The fields stay, so that the user can save them again.
  if (text !== null && values.length === 0) {
    unedited = content();
    return "It has expired or been deleted since, and has no value now.";
  }

  fill(isReadOnly() ? undefined : (own ?? texts.at(-1)));
  if (values.length === (own ? 1 : 0)) return "";
  if (own || text === null || isAbridged(now.item)) {
    return "Another client has changed it meanwhile, and its value is kept.";
  }
  return "Another client has changed it since, and the form shows the new value.";
}

/** @type {(change: Change, error: Error & { status?: number }) => void} */
function reportFailure(change, { status, message }) {
  const [button, participle] = change.text === null ? ["Delete", "deleted"] : ["Save", "saved"];
  const outcome = isInDoubt(change)
    ? `may have been ${participle}. Click ${button} again: it takes effect only once`
    : `was not ${participle}`;
  if (status !== 401) {
    say("done", `“${change.key}” ${outcome}. ${message}`);
    return;
  }

  // The server's remedy is a header, which only a program can send.
  const remedy = `Enter ${hasToken() ? "a valid" : "a"} token in the field “Token” at the top.`;
  say("done", `“${change.key}” ${outcome}. ${remedy}`);
  byId("access").elements.token.focus();
}

/**
 * Restores the line ends, which a text area turns into LF. The changed part gets CRLF if the original has it.
 *
 * @type {(text: string, original: string) => string}
 */
function withLineEnds(text, original) {
  const old = original.match(/\r\n|./gs) ?? [];
  const isSame = (unit, char) => char === (unit[0] === "\r" ? "\n" : unit);
  const most = Math.min(old.length, text.length);

  let head = 0;
  while (head < most && isSame(old[head], text[head])) head += 1;
  let tail = 0;
  while (head + tail < most && isSame(old.at(-1 - tail), text.at(-1 - tail))) tail += 1;

  const lineEnd = original.includes("\r\n") ? "\r\n" : "\n";
  const changed = text.slice(head, text.length - tail).replaceAll("\n", lineEnd);
  return old.slice(0, head).join("") + changed + old.slice(old.length - tail).join("");
}

function onInput() {
  if (saysDone) say("done", selected() ? advice(opened.item) : "");
  saysDone = false;
}

for (const field of [fields.key, fields.text, fields.ttl]) field.addEventListener("input", onInput);
fields.key.addEventListener("input", updateControls);
onClick(byId("back"), () => (opener.isConnected ? opener : byId("find").elements.prefix).focus());
addEventListener("beforeunload", (event) => {
  if (hasDraft() || isChanging) event.preventDefault();
});
