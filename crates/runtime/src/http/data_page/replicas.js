// Shows which replicas have everything that the page has seen.

import { ask } from "./api.js";
import { el, patch } from "./cards.js";
import { byId } from "./controls.js";

/**
 * How long a replica may miss the server's requests before the page says that it does not answer. The server
 * waits by the round trips that it has measured, so it needs some seconds to adapt to a slower link.
 */
const SILENT_MS = 10_000;

/** @type {Map<number, number>} When each silent replica has missed its first request. */
const silentSince = new Map();

/** @type {AbortController | null} */
let running = null;

/** Asks in the background, so that a distant replica does not delay the table. */
export async function refreshReplicas() {
  if (running) return;
  running = new AbortController();
  const { signal } = running;

  // The table reports a failure of the server.
  const { replicas } = await ask("replicas", { signal }).catch(() => ({ replicas: [] }));
  if (signal.aborted) return;

  running = null;
  patch(byId("replicas"), replicas.map(tag));
}

export function clearReplicas() {
  running?.abort();
  running = null;
  byId("replicas").replaceChildren();
}

/** @type {(status: { replica: number, answers: boolean, has_session: boolean }) => HTMLElement} */
function tag({ replica, answers, has_session }) {
  const now = performance.now();
  if (answers) silentSince.delete(replica);
  else if (!silentSince.has(replica)) silentSince.set(replica, now);

  let text = `rm${replica} does not answer`;
  if (answers) text = `rm${replica} ${has_session ? "in sync" : "is behind"}`;
  else if (now - silentSince.get(replica) < SILENT_MS) text = `waiting for rm${replica}`;
  return el("span", { class: has_session ? "tag stable" : "tag waits", "data-replica": replica }, text);
}
