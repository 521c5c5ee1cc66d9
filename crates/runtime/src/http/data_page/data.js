// The data page: polls one page of keys, and connects the buttons. `table.js` draws the keys, and `form.js`
// edits one of them.

import { hasToken, query } from "./api.js";
import { fetchText, poll, say } from "./cards.js";
import { byId, onClick, setEnabled } from "./controls.js";
import { clearForm, followKey, remove, save, selected } from "./form.js";
import { clearReplicas, refreshReplicas } from "./replicas.js";
import { readOfRow, showRows } from "./table.js";
import { count } from "./values.js";

/**
 * @typedef {import("./api.js").Read} Read
 * @typedef {{ after: string | null, isBackward: boolean }} Start Where a page begins, and its direction.
 * @typedef {{ previous: Start | null, next: Start | null }} Neighbours
 */

const EVERY_MS = 1000;
const ROWS = 100;
const FIRST = { after: null, isBackward: false };
const LAST = { after: null, isBackward: true };

const filter = byId("find").elements.prefix;

/** @type {Start} */
let start = FIRST;

/** @type {Neighbours} */
let neighbours = { previous: null, next: null };

/** The rows of a new page are not changes. */
let isNewPage = true;

/** The token may not read this page, so the page does not ask for keys. */
let isRefused = false;

/** @param {AbortSignal} signal */
async function look(signal) {
  // The page itself needs no token, and shows whether the server lives.
  if (isRefused && (await fetchText(".", { method: "HEAD", signal })).ok) return;

  const prefix = filter.value;
  const chosen = selected();
  try {
    const { reads, previous, next } = await readPage(prefix, start, signal);
    showRows(reads, { marksChanges: !isNewPage });
    isNewPage = false;
    setNeighbours({ previous, next });
    refreshReplicas();
    if (chosen) await followKey(chosen, readOfRow(chosen.item.key), signal);

    const shown = `${count(reads.length, "key")} on this page.${next ? " More follow." : ""}`;
    say("about", reads.length ? shown : `No ${keysWith(prefix)} here.`);
    byId("about").classList.remove("failed");
  } catch (error) {
    const hint = hintFor(error, prefix);
    isRefused = error.status === 401 || error.status === 403;
    if (!isRefused && !hint) throw error;

    showRows([]);
    setNeighbours({ previous: null, next: null });
    clearReplicas();
    say("about", hint ?? error.message);
    byId("about").classList.toggle("failed", !hint);
  }
}

/** @type {(prefix: string) => string} */
const keysWith = (prefix) => (prefix ? `keys that begin with “${prefix}”` : "keys");

/** @type {(error: { status?: number, code?: string }, prefix: string) => string | null} */
function hintFor({ status, code }, prefix) {
  if (status === 401 && !hasToken()) return "Enter a token to see the keys.";
  if (status === 403 && hasToken()) {
    return `This token does not cover all ${keysWith(prefix)}. Enter one of its prefixes, or another token.`;
  }
  if (code === "version_required")
    return "This page is for the store, and this cluster runs another service.";
  return null;
}

/** @type {(prefix: string, start: Start, signal: AbortSignal) => Promise<Neighbours & { reads: Read[] }>} */
async function readPage(prefix, { after, isBackward }, signal) {
  const going = (body, isBackward) => query(isBackward ? { backward: body } : body, signal);
  const page = await going({ scan: { prefix, after, limit: ROWS } }, isBackward);
  const { items } = page.answer;

  // All keys in this direction were deleted, so the nearest ones are those at that end.
  if (items.length === 0 && after !== null) return readPage(prefix, isBackward ? FIRST : LAST, signal);

  // A page has a `next` even if the very last key has filled it, so ask whether a key is there.
  const ifAnyKey = async (start) => {
    const { answer } = await going({ keys: { prefix, after: start.after, limit: 1 } }, start.isBackward);
    return answer.keys.length > 0 ? start : null;
  };
  const [ahead, behind] = await Promise.all([
    page.next === null ? null : ifAnyKey({ after: page.next, isBackward }),
    after === null ? null : ifAnyKey({ after: items[0].key, isBackward: !isBackward }),
  ]);

  const reads = items.map((item) => ({ item, context: page.context, sessionNumber: page.sessionNumber }));
  if (isBackward) return { reads: reads.reverse(), previous: ahead, next: behind };
  return { reads, previous: behind, next: ahead };
}

function onUnheard() {
  isRefused = false; // A restarted server can have other tokens.
  clearReplicas();
  if (isNewPage) showRows([]); // These rows belong to another prefix or page.
}

/** @param {Neighbours} found */
function setNeighbours(found) {
  neighbours = found;
  for (const id of ["first", "previous"]) setEnabled(byId(id), found.previous !== null);
  for (const id of ["next", "last"]) setEnabled(byId(id), found.next !== null);
}

/** @param {Start} wanted */
function turnTo(wanted) {
  start = wanted;
  isNewPage = true;
  isRefused = false;
  setNeighbours({ previous: null, next: null });
  // This is the way back if the page cannot be read.
  setEnabled(byId("first"), wanted !== FIRST);

  sessionStorage.setItem("prefix", filter.value);
  lookNow();
}

/** @param {string} token */
function useToken(token) {
  if (token) sessionStorage.setItem("token", token);
  else sessionStorage.removeItem("token");
  byId("access").reset();
  turnTo(FIRST);
}

/** @type {(id: string, action: (fields: HTMLFormControlsCollection) => unknown) => void} */
function onSubmit(id, action) {
  byId(id).addEventListener("submit", (event) => {
    event.preventDefault();
    action(event.target.elements);
  });
}

onSubmit("access", ({ token }) => useToken(token.value.trim()));
onClick(byId("forget"), async () => {
  if (await clearForm()) useToken("");
});

onSubmit("find", () => turnTo(FIRST));
filter.addEventListener("input", () => turnTo(FIRST));
onClick(byId("first"), () => turnTo(FIRST));
onClick(byId("previous"), () => turnTo(neighbours.previous));
onClick(byId("next"), () => turnTo(neighbours.next));
onClick(byId("last"), () => turnTo(LAST));

onSubmit("edit", () => save().then(lookNow));
onClick(byId("delete"), () => remove().then(lookNow));

filter.value = sessionStorage.getItem("prefix") ?? "";
const lookNow = poll(EVERY_MS, look, onUnheard);
