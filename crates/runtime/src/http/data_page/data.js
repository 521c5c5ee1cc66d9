// Browses and edits the keys of a store. Keys travel in the bodies of requests, because proxies change paths.

import { el, fetchText, patch, poll, same, say } from './cards.js';

const $ = (id) => document.getElementById(id);
const form = $('edit').elements;
const filter = $('find').elements.prefix;
const EVERY_MS = 1000;
const ROWS = 100;
const MARKED_MS = 4000;
const PREVIEW_LENGTH = 100;
const PREVIEW_LINES = 3;
const BYTES_SHOWN_MAX = 4096;
const SENDABLE_TOKEN = /^[ -~]{1,4096}$/;

const seen = new Set(); // the session tokens of the page
const rows = new Map(); // by key: the table row, its item, the context of its read, and the time of its change
let sessionNumber = 0; // counts the lost sessions, because a context of an earlier one can be from another cluster
let starts = []; // the last key of each page before this one
let next = null; // the last key of this page, if more keys follow
let isNewPage = true; // the rows of a new page are not changes
let isRefused = false; // the token may not read this page, so the page does not ask for keys
let editing = null; // the item in the form, and the context of its read
let isChanging = false; // a change is under way, and the form is locked
let lastChange = null; // its `wish`, and as long as its outcome is unknown, its `request`

/**
 * Sends a request, and returns the content of its response with its session token and the `sessionNumber`.
 * An `update` has its own session token and an idempotency key. Other requests use the session of the page.
 */
async function ask(path, { body, signal, update } = {}) {
  const sent = update ? [update.session] : [...seen];
  const sentIn = sessionNumber;
  const token = sessionStorage.getItem('token');
  if (token) $('access').hidden = false;
  if (token && !SENDABLE_TOKEN.test(token)) {
    const message = 'This is no token: it is too long, or has a character outside ASCII, such as a curly quote.';
    throw Object.assign(new Error(message), { status: 401 });
  }

  const headers = { 'Chinwag-Session': sent.join(','), 'Chinwag-Service-Version': 'kv' };
  if (token) headers.Authorization = `Bearer ${token}`;
  if (update) headers['Idempotency-Key'] = update.id;
  const method = body ? 'POST' : 'GET';
  const response = await fetchText(`v1/${path}`, { method, headers, body: JSON.stringify(body), signal });

  const { status } = response;
  const session = response.headers.get('Chinwag-Session');
  if (session || status === 410) sent.forEach((old) => seen.delete(old));
  if (session) seen.add(session);
  if (status === 410) sessionNumber += 1;
  if (status === 410 && sent.length && !update) return ask(path, { body, signal });

  $('access').hidden = !token && status !== 401;
  const content = parse(response.text);
  if (response.ok && content) return { ...content, session, sessionNumber: sentIn };
  const message = content?.message ?? `The server or a proxy answers with status ${status}.`;
  const hasNoEffect = content?.may_take_effect === false;
  throw Object.assign(new Error(message), { status, code: content?.code, hasNoEffect });
}

function parse(json) {
  try {
    return JSON.parse(json);
  } catch {
    return null;
  }
}

/** Reads a key, or returns null if the token may only write it. */
async function read(key, signal) {
  try {
    const { answer, context, sessionNumber } = await ask('query', { body: { read: [key] }, signal });
    return { item: answer.items[0] ?? { key, values: [], ttl_ms: null }, context, sessionNumber };
  } catch (error) {
    if (error.status === 403) return null;
    throw error;
  }
}

const count = (number, noun) => `${number.toLocaleString('en')} ${noun}${number === 1 ? '' : 's'}`;

/** Returns the content of a value as text, and its kind with its size. */
function describe(value) {
  const [[kind, content]] = Object.entries(value);
  if (kind === 'counter') return [content, kind];
  if (kind === 'text') {
    const lines = content.split('\n').length;
    const sizes = [lines > 1 && count(lines, 'line'), content.length > 80 && count([...content].length, 'character')];
    return [content, [content ? kind : 'empty text', ...sizes.filter((size) => size)].join(', ')];
  }
  if (kind === 'too_large') return ['', `too large for the table, about ${count(Number(content), 'byte')}`];
  if (kind === 'bytes') {
    const bytes = Uint8Array.fromBase64(content);
    const hex = [...bytes.slice(0, BYTES_SHOWN_MAX)].map((byte) => byte.toString(16).padStart(2, '0'));
    return [hex.join(' ') + (bytes.length > hex.length ? ' …' : ''), count(bytes.length, 'byte')];
  }
  // Quotes show where an element ends, even if it is empty or has a line break.
  const quoted = (text) => JSON.stringify(text);
  const lines = kind === 'map' ? Object.entries(content).map((pair) => pair.map(quoted).join(' = '))
    : kind === 'list' ? content.map(([, text]) => quoted(text)) : content.map(quoted);
  return [lines.join('\n'), `${kind} of ${lines.length.toLocaleString('en')}`];
}

function preview(value, ttlMs) {
  const [text, kind] = describe(value);
  // Cut by characters, because half of a surrogate pair cannot be shown.
  const start = [...text.slice(0, 2 * PREVIEW_LENGTH)].slice(0, PREVIEW_LENGTH).join('');
  const shown = start.split('\n', PREVIEW_LINES).join('\n');
  const rest = shown === text ? null : el('i', { class: 'rest', title: 'Click on the key to see more' }, ' … more');
  const expires = ttlMs !== null && ('text' in value || 'bytes' in value);
  return el('div', { class: 'value' },
    el('span', { class: 'content' }, shown, rest),
    el('small', { class: 'kind' }, expires ? `${kind}, time to live ${ttlMs / 1000} s` : kind));
}

/** Updates the table in place, because a new row would lose the selection and the keyboard focus. */
function showRows(items, { context, sessionNumber } = {}) {
  const now = performance.now();
  const keys = new Set(items.map(({ key }) => key));
  for (const [key, { element }] of rows) {
    if (keys.has(key)) continue;
    element.remove();
    rows.delete(key);
  }
  items.forEach((item, place) => {
    const row = rows.get(item.key) ?? newRow(item.key);
    const content = JSON.stringify([item.values, item.ttl_ms]);
    if (row.content !== content) {
      row.element.lastChild.replaceChildren(...item.values.map((value) => preview(value, item.ttl_ms)));
      row.changedAt = isNewPage ? -Infinity : now;
    }
    Object.assign(row, { item, context, sessionNumber, content });
    if (row.element.classList.toggle('new', now - row.changedAt < MARKED_MS)) row.element.firstChild.append(row.mark);
    else row.mark.remove();
    const there = $('entries').children[place] ?? null;
    if (there !== row.element) $('entries').insertBefore(row.element, there);
  });
}

function newRow(key) {
  const onclick = () => {
    if (isChanging) return;
    if (!lastChange?.request) lastChange = null;
    edit(rows.get(key));
    form.text.focus();
  };
  const button = el('button', { class: 'plain', type: 'button', onclick }, key || el('i', {}, 'the empty key'));
  const element = el('tr', { 'data-key': key }, el('td', {}, button), el('td'));
  rows.set(key, { element, mark: el('b', { class: 'mark', title: 'has just changed' }, '●') });
  return rows.get(key);
}

async function look(signal) {
  // The page itself needs no token, and shows whether the server lives.
  if (isRefused && (await fetchText('.', { method: 'HEAD', signal })).ok) return;

  const prefix = filter.value;
  const start = prefix ? ` that begin with “${prefix}”` : '';
  const chosen = selected();
  try {
    const page = await ask('query', { body: { scan: { prefix, after: starts.at(-1) ?? null, limit: ROWS } }, signal });
    const { items } = page.answer;
    showRows(items, page);
    isNewPage = false;
    next = page.next;
    enablePaging();

    const { replicas } = await ask('replicas', { signal });
    if (chosen) await sayIfOutdated(chosen, signal);
    patch($('replicas'), replicas.map(({ replica, answers, has_session: has }) =>
      el('span', { class: has ? 'tag stable' : 'tag waits', 'data-replica': replica },
        `rm${replica} ${has ? 'in sync' : answers ? 'is behind' : 'does not answer'}`)));
    const shown = `${count(items.length, 'key')} on this page.${next === null ? '' : ' More follow.'}`;
    say('about', items.length ? shown : `No keys${start} here.`);
    $('about').classList.remove('failed');
  } catch (error) {
    const { status, code, message } = error;
    const hasToken = sessionStorage.getItem('token') !== null;
    const hint = status === 401 && !hasToken ? 'Enter a token to see the keys.'
      : status === 403 && hasToken ? `This token does not cover all keys${start}. Enter one of its prefixes, or another token.`
        : code === 'version_required' ? 'This page is for the store, and this cluster runs another service.' : null;
    isRefused = status === 401 || status === 403;
    if (!isRefused && !hint) throw error;

    showRows([]);
    $('replicas').replaceChildren();
    say('about', hint ?? message);
    $('about').classList.toggle('failed', !hint);
  }
}

function onUnheard() {
  isRefused = false; // A restarted server can have other tokens.
  $('replicas').replaceChildren();
  if (isNewPage) showRows([]); // These rows belong to another prefix or page.
}

async function sayIfOutdated(chosen, signal) {
  const now = rows.get(chosen.item.key) ?? await read(chosen.item.key, signal);
  if (!now || chosen !== selected() || isChanging) return;
  const news = now.item.values.length ? 'has changed' : 'has lost its value';
  say('outdated', now.item.version === chosen.item.version ? '' : `This key ${news} since you opened it.`);
}

const isText = ({ values }) => values.every((value) => 'text' in value);
const collection = (value) => value.set ?? value.map ?? value.list;

/** Fills the form. A change replaces only these values, because it is sent with the context of their read. */
function edit({ item, context, sessionNumber }, news = '') {
  const { key, values } = item;
  const texts = values.map((value) => describe(value)[0]);
  const original = isText(item) ? texts.at(-1) ?? '' : texts.join('\n');
  form.key.value = key;
  form.text.value = original;
  form.ttl.value = item.ttl_ms === null ? '' : item.ttl_ms / 1000;
  // A field drops the line breaks of a key.
  editing = { item, context, sessionNumber, original, shownKey: form.key.value, more: null };
  enableForm();
  const note = !isText(item) ? 'This page edits only texts. You can delete the key.'
    : values.length > 1 ? `The key has ${values.length} concurrent values. Saving replaces them.` : '';
  say('done', `${news} ${note}`.trim());
  if (values.some((value) => 'too_large' in value)) {
    const lines = values.filter((value) => !collection(value)).map((value) => describe(value)[0]);
    editing.more = { after: null, lines: lines.filter((line) => line), shown: 0 };
    showMore(news);
  }
}

/** Adds the next page of a value that is too large for one answer to the form. */
async function showMore(news = '') {
  const chosen = editing;
  const { item: { key }, more } = chosen;
  const page = async (after) => (await ask('query', { body: { elements: { key, after } } })).answer.elements;
  $('more').disabled = true;
  try {
    let elements = await page(more.after);
    if (more.after === null && elements.values.length === 0) {
      // The key has no collection, so its concurrent texts and bytes are too large together.
      more.lines = [];
      elements = await page('value:');
    }
    if (chosen !== selected()) return;

    for (const value of elements.values) {
      more.lines.push(describe(value)[0]);
      more.shown += collection(value) ? Object.keys(collection(value)).length : 1;
    }
    more.after = elements.next;
    if (elements.next === null) chosen.more = null;
    form.text.value = more.lines.join('\n');
    const part = `${more.shown.toLocaleString('en')} of ${count(Number(elements.total), 'element')}`;
    say('done', `${news} The form shows ${part}.`.trim());
  } catch (error) {
    if (chosen === selected()) say('done', `${news} The elements cannot be read. ${error.message}`.trim());
  } finally {
    $('more').disabled = false;
    enableForm();
  }
}

/** Returns the item in the form, unless the user has typed another key. */
const selected = () => (editing?.shownKey === form.key.value ? editing : null);

function enableForm() {
  const isFixed = selected() !== null && !isText(editing.item);
  form.key.readOnly = isChanging;
  form.text.readOnly = isFixed || isChanging;
  form.ttl.disabled = isFixed || isChanging;
  $('save').disabled = isFixed || isChanging;
  $('delete').disabled = isChanging;
  $('more').hidden = !selected()?.more;
  say('outdated', '');
  form.key.required = selected() === null;
}

/** Restores the line ends, which a text area turns into LF. The changed part gets CRLF if the original has it. */
function withLineEnds(text, original) {
  const old = original.match(/\r\n|[^]/g) ?? [];
  const isSame = (unit, char) => char === (unit[0] === '\r' ? '\n' : unit);
  const most = Math.min(old.length, text.length);
  let head = 0;
  while (head < most && isSame(old[head], text[head])) head += 1;
  let tail = 0;
  while (head + tail < most && isSame(old.at(-1 - tail), text.at(-1 - tail))) tail += 1;
  const changed = text.slice(head, text.length - tail).replaceAll('\n', original.includes('\r\n') ? '\r\n' : '\n');
  return old.slice(0, head).join('') + changed + old.slice(old.length - tail).join('');
}

function confirmed(question, verb) {
  say('question', question);
  say('yes', verb);
  $('confirm').returnValue = '';
  $('confirm').showModal();
  return new Promise((resume) => {
    $('confirm').addEventListener('close', () => resume($('confirm').returnValue === 'yes'), { once: true });
  });
}

/** Saves or deletes the key in the form. A `wish` describes such a change, and its text is null for a deletion. */
async function change(isDeletion) {
  if (isChanging) return;
  const chosen = selected();
  const key = chosen?.item.key ?? form.key.value;
  const text = isDeletion ? null : withLineEnds(form.text.value, chosen?.original ?? '');
  const wish = { key, text, ttlMs: !isDeletion && form.ttl.value ? Math.round(form.ttl.value * 1000) : null };
  const [button, participle] = isDeletion ? ['Delete', 'deleted'] : ['Save', 'saved'];

  isChanging = true;
  enableForm();
  say('done', isDeletion ? 'Deleting …' : 'Saving …');
  try {
    if (await retry(wish) || await begin(wish, chosen)) await showResult(wish);
  } catch ({ message }) {
    const outcome = isInDoubt(wish) ? `may have been ${participle}. Click ${button} again: it takes effect only once`
      : `was not ${participle}`;
    say('done', `“${key}” ${outcome}. ${message}`);
  }
  isChanging = false;
  enableForm();
  lookNow();
}

const isInDoubt = (wish) => lastChange?.request && same(wish, lastChange.wish);

/** Repeats the request for a change whose outcome is unknown. Returns false if no replica can recognise one. */
async function retry(wish) {
  if (!isInDoubt(wish)) return false;
  try {
    await ask('update', lastChange.request);
  } catch (error) {
    if (error.code === 'token_expired' || error.code === 'session_lost') return false;
    throw error;
  }
  lastChange = { wish };
  return true;
}

/** Makes a new change, and asks before it destroys a value that the user has not seen. Returns whether it is done. */
async function begin(wish, chosen) {
  const { key, text } = wish;
  const now = await read(key);
  const values = now?.item.values ?? [];
  const isRepeated = same(wish, lastChange?.wish);
  const isOwn = lastChange?.wish.key === key && now !== null && hasResult(now.item, lastChange.wish);
  if (isRepeated && isOwn) {
    lastChange = { wish };
    return true;
  }
  if (text === null && now && values.length === 0) {
    say('done', `“${key}” has no value, so there is nothing to delete.`);
    return false;
  }

  // The context of the form keeps what others have written since. But it would also keep our own last change, and it
  // means nothing to another cluster.
  const mayLackOwn = isRepeated || (lastChange?.request && lastChange.wish.key === key);
  const hasContext = chosen?.sessionNumber === sessionNumber && !mayLackOwn;
  const isSeen = isOwn || (chosen && chosen.item.version === now?.item.version && !isRepeated);
  const base = hasContext && !isSeen ? chosen : now;

  const kinds = values.map((value) => describe(value)[1]).join('; ');
  const isUnseen = !hasContext && !isSeen && values.length > 0;
  const newValue = chosen && isUnseen ? ' It has a new value.' : '';
  const [question, verb] = text === null ? [`Delete “${key}”?${newValue}`, 'Delete']
    : isUnseen ? [`“${key}” has a value already (${kinds}). Replace it?`, 'Replace']
      : isRepeated && !now ? [`You have sent this text already. Save “${key}” again?`, 'Save'] : [];
  if (question && !await confirmed(question, verb)) {
    say('done', '');
    return false;
  }

  await send(wish, base);
  return true;
}

const hasResult = ({ values, ttl_ms }, { text, ttlMs }) =>
  same(values, text === null ? [] : [{ text }]) && Number(ttl_ms) === Number(ttlMs);

/** Sends a change that replaces the values of the read `base`, or all values if there is none. */
async function send(wish, base) {
  const { key, text, ttlMs } = wish;
  const write = ttlMs === null ? { put: { key, value: text } } : { write: { key, value: { text }, ttl_ms: ttlMs } };
  const operation = text === null ? { delete: key } : write;
  const body = base ? { with_context: { context: base.context, changes: [operation] } } : operation;

  const { session } = await ask('session');
  if (base && base.sessionNumber !== sessionNumber) {
    throw new Error('The cluster was replaced or restored meanwhile. Look at the key, and try again.');
  }

  // `crypto.randomUUID` would need HTTPS.
  const request = { body, update: { session, id: crypto.getRandomValues(new Uint32Array(4)).join('-') } };
  const earlier = lastChange;
  lastChange = { wish, request };
  try {
    await ask('update', request);
  } catch (error) {
    if (error.hasNoEffect) lastChange = earlier;
    throw error;
  }
  lastChange = { wish };
}

async function showResult({ key, text }) {
  const news = `${text === null ? 'Deleted' : 'Saved'} “${key}”.`;
  const now = await read(key).catch(() => null);
  if (!now) {
    editing = null;
    say('done', news);
    return;
  }

  const hasOthers = now.item.values.some((value) => value.text !== text);
  edit(now, hasOthers ? `${news} Another client has changed it meanwhile, and its value is kept.` : news);
  if (text !== null && isText(now.item)) {
    form.text.value = text;
    editing.original = text;
  }
}

function enablePaging() {
  $('first').disabled = starts.length === 0;
  $('previous').disabled = starts.length === 0;
  $('next').disabled = next === null;
}

/** Shows the page that follows the pages with these last keys. */
function select(lastKeys) {
  starts = lastKeys;
  next = null;
  isNewPage = true;
  isRefused = false;
  enablePaging();
  sessionStorage.setItem('prefix', filter.value);
  lookNow();
}

function useToken(token) {
  if (token) sessionStorage.setItem('token', token);
  else sessionStorage.removeItem('token');
  $('access').reset();
  select([]);
}

function submits(id, action) {
  $(id).addEventListener('submit', (event) => {
    event.preventDefault();
    action(event.target.elements);
  });
}

submits('access', ({ token }) => useToken(token.value.trim()));
$('forget').addEventListener('click', () => {
  $('edit').reset();
  editing = null;
  enableForm();
  useToken('');
});
submits('find', () => select([]));
submits('edit', () => change(false));
$('delete').addEventListener('click', () => form.key.reportValidity() && change(true));
$('more').addEventListener('click', () => showMore());
$('yes').addEventListener('click', () => $('confirm').close('yes'));
$('no').addEventListener('click', () => $('confirm').close());
form.key.addEventListener('input', enableForm);
filter.addEventListener('input', () => select([]));
$('first').addEventListener('click', () => select([]));
$('previous').addEventListener('click', () => select(starts.slice(0, -1)));
$('next').addEventListener('click', () => select([...starts, next]));
filter.value = sessionStorage.getItem('prefix') ?? '';
const lookNow = poll(EVERY_MS, look, onUnheard);
