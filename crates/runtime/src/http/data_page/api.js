// Sends the requests of the page, with its token and its session. Keys travel in the bodies of requests,
// because proxies change paths.

import { fetchText } from "./cards.js";
import { byId } from "./controls.js";

/**
 * @typedef {import("./values.js").Item} Item
 * @typedef {{ item: Item, context: string, sessionNumber: number }} Read
 * @typedef {{ session: string, id: string }} Update The session token and the idempotency key of an update.
 * @typedef {{ body?: object, signal?: AbortSignal, update?: Update }} Request
 */

const SENDABLE_TOKEN = /^[ -~]{1,4096}$/;

/** The header `Date` omits the milliseconds. */
const DATE_RESOLUTION_MS = 1000;

/** @type {Set<string>} The session tokens of the page. */
const seen = new Set();

/** Counts the lost sessions, because a context of an earlier one can be from another cluster. */
export let sessionNumber = 0;

/** How far the clock of the server is ahead of the browser's. */
let clockOffsetMs = 0;

/** Returns the time at the server, because the browser's clock may be wrong. */
export const serverNowMs = () => Date.now() + clockOffsetMs;

export const hasToken = () => sessionStorage.getItem("token") !== null;

/**
 * Sends a request, and returns the content of its response with its session token and the `sessionNumber`.
 * An `update` has its own session token. Other requests use the session of the page.
 *
 * @param {string} path
 * @param {Request} request
 * @returns {Promise<any>}
 */
export async function ask(path, { body, signal, update } = {}) {
  const sent = update ? [update.session] : [...seen];
  const sentIn = sessionNumber;
  const token = sessionStorage.getItem("token");
  if (token) byId("access").hidden = false;
  if (token && !SENDABLE_TOKEN.test(token)) {
    const message =
      "This is no token: it is too long, or has a character outside ASCII, such as a curly quote.";
    throw Object.assign(new Error(message), { status: 401 });
  }

  const headers = { "Chinwag-Session": sent.join(","), "Chinwag-Service-Version": "kv" };
  if (token) headers.Authorization = `Bearer ${token}`;
  if (update) headers["Idempotency-Key"] = update.id;
  const method = body ? "POST" : "GET";
  const sentAtMs = Date.now();
  const response = await fetchText(`v1/${path}`, { method, headers, body: JSON.stringify(body), signal });
  adjustClock(Date.parse(response.headers.get("Date")), sentAtMs);

  const { status } = response;
  const session = response.headers.get("Chinwag-Session");
  if (session || status === 410) {
    for (const old of sent) seen.delete(old);
  }
  if (session) seen.add(session);
  if (status === 410) sessionNumber += 1;
  if (status === 410 && sent.length && !update) return ask(path, { body, signal });

  byId("access").hidden = !token && status !== 401;
  const content = parse(response.text);
  if (response.ok && content) return { ...content, session, sessionNumber: sentIn };
  const message = content?.message ?? `The server or a proxy answers with status ${status}.`;
  const hasNoEffect = content?.may_take_effect === false;
  throw Object.assign(new Error(message), { status, code: content?.code, hasNoEffect });
}

/** @type {(body: object, signal?: AbortSignal) => Promise<any>} */
export const query = (body, signal) => ask("query", { body, signal });

/**
 * Reads a key, or returns null if the token may only write it.
 *
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<Read | null>}
 */
export async function read(key, signal) {
  try {
    const { answer, context, sessionNumber } = await query({ read: [key] }, signal);
    const absent = { key, values: [], ttl_ms: null, earlier_ttls_ms: [], has_expiring_parts: false };
    return { item: answer.items[0] ?? absent, context, sessionNumber };
  } catch (error) {
    if (error.status === 403) return null;
    throw error;
  }
}

/**
 * Changes the offset only as far as the date of a response contradicts it, so that a countdown runs evenly.
 *
 * @param {number} dateMs
 * @param {number} sentAtMs
 */
function adjustClock(dateMs, sentAtMs) {
  if (Number.isNaN(dateMs)) return;

  const least = dateMs - Date.now();
  const most = dateMs + DATE_RESOLUTION_MS - sentAtMs;
  clockOffsetMs = Math.min(Math.max(clockOffsetMs, least), most);
}

/** @param {string} json */
function parse(json) {
  try {
    return JSON.parse(json);
  } catch {
    return null;
  }
}
