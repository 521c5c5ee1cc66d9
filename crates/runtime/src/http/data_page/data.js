// Browses and edits the keys of a store. Keys travel in the bodies of requests, because proxies change paths.

import { el } from './cards.js';

const $ = (id) => document.getElementById(id);
const form = $('edit').elements;
const filter = $('find').elements.prefix;
const EVERY_MS = 1000;
const ROWS = 100;
const MARKED_MS = 4000;
const PREVIEW_LENGTH = 300;

const seen = new Set(); // the session tokens of the page
const rows = new Map(); // by key: the table row, its item, the context of its read, and the time of its change
let after = null; // the last key of the page before this one
let next = null; // the last key of this page, if more keys follow
let looks = 0; // counts the requests for the table, so that a late response does not replace a newer one
let isNewPage = true; // the rows of a new page are not changes
let isRefused = false; // the token may not read this page, so polling pauses
let editing = null; // the item in the form, and the context of its read

/** Sends a request in the session of the page, and returns the content of its response. */
async function ask(path, body) {
  const sent = [...seen];
  const token = sessionStorage.getItem('token');
  const headers = { 'Chinwag-Session': sent.join(','), 'Chinwag-Service-Version': 'kv' };
  if (token) headers.Authorization = `Bearer ${token}`;
  const request = body ? { method: 'POST', body: JSON.stringify(body) } : {};
  const response = await fetch(`v1/${path}`, { ...request, headers });
  const { status } = response;
  const session = response.headers.get('Chinwag-Session');
  if (session || status === 410) sent.forEach((old) => seen.delete(old));
  if (session) seen.add(session);
  $('access').hidden = !token && status !== 401;
  const content = await response.json().catch(() => null);
  if (response.ok && content) return content;
  const message = content?.message ?? `The server or a proxy answers with status ${status}.`;
  throw Object.assign(new Error(message), { status, code: content?.code });
}

async function read(key) {
  const { answer, context } = await ask('query', { read: [key] });
  return { item: answer.items[0] ?? { key, values: [], ttl_ms: null }, context };
}

/** Changes a text only if it differs, so that a selection stays and a screen reader does not repeat it. */
function say(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

const count = (number, noun) => `${number.toLocaleString('en')} ${noun}${number === 1 ? '' : 's'}`;

/** Returns the content of a value as text, and its kind with its size. */
function describe(value) {
  const [[kind, content]] = Object.entries(value);
  if (kind === 'counter') return [content, kind];
  if (kind === 'text') return [content, content.length > 80 ? `text, ${count([...content].length, 'character')}` : kind];
  if (kind === 'too_large') return ['', `too large to show, about ${count(Number(content), 'byte')}`];
  if (kind === 'bytes') {
    const bytes = atob(content);
    const hex = [...bytes.slice(0, PREVIEW_LENGTH)].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, '0'));
    return [hex.join(' ') + (bytes.length > hex.length ? ' …' : ''), count(bytes.length, 'byte')];
  }
  const lines = kind === 'map' ? Object.entries(content).map(([field, text]) => `${field} = ${text}`)
    : kind === 'list' ? content.map(([, text]) => text) : content;
  return [lines.join('\n'), `${kind} of ${lines.length.toLocaleString('en')}`];
}

function preview(value, ttlMs) {
  const [text, kind] = describe(value);
  const expires = ttlMs !== null && ('text' in value || 'bytes' in value);
  return el('div', { class: 'value' },
    el('span', { class: 'content' }, text.length > PREVIEW_LENGTH ? `${text.slice(0, PREVIEW_LENGTH)}…` : text),
    el('small', { class: 'kind' }, expires ? `${kind}, time to live ${ttlMs / 1000} s` : kind));
}

/** Updates the table in place, because a new row would lose the selection and the keyboard focus. */
function showRows(items, context) {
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
    Object.assign(row, { item, context, content });
    if (row.element.classList.toggle('new', now - row.changedAt < MARKED_MS)) row.element.firstChild.append(row.mark);
    else row.mark.remove();
    const there = $('entries').children[place] ?? null;
    if (there !== row.element) $('entries').insertBefore(row.element, there);
  });
}

function newRow(key) {
  const onclick = () => {
    edit(rows.get(key));
    form.text.focus();
  };
  const button = el('button', { class: 'plain', type: 'button', onclick }, key || el('i', {}, 'the empty key'));
  const element = el('tr', { 'data-key': key }, el('td', {}, button), el('td'));
  rows.set(key, { element, mark: el('b', { class: 'mark', title: 'has just changed' }, '●') });
  return rows.get(key);
}

async function look() {
  const own = ++looks;
  const prefix = filter.value;
  const start = prefix ? ` that begin with “${prefix}”` : '';
  try {
    const page = await ask('query', { scan: { prefix, after, limit: ROWS } });
    const { items } = page.answer;
    if (own !== looks) return;
    showRows(items, page.context);
    isNewPage = false;
    next = page.next;
    $('first').disabled = after === null;
    $('next').disabled = next === null;
    const shown = `${count(items.length, 'key')} on this page.${next === null ? '' : ' More follow.'}`;
    say('about', items.length ? shown : `No keys${start} here.`);
    $('about').classList.remove('failed');
    const { replicas } = await ask('replicas');
    $('replicas').replaceChildren(...replicas.map(({ replica, answers, has_session: has }) =>
      el('span', { class: has ? 'tag stable' : 'tag waits', 'data-replica': replica },
        `rm${replica} ${has ? 'in sync' : answers ? 'is behind' : 'does not answer'}`)));
  } catch ({ status, code, message }) {
    if (own !== looks) return;
    const hasToken = sessionStorage.getItem('token') !== null;
    const hint = status === 401 && !hasToken ? 'Enter a token to see the keys.'
      : status === 403 && hasToken ? `This token does not cover all keys${start}. Enter one of its prefixes, or another token.`
        : code === 'version_required' ? 'This page is for the store, and this cluster runs another service.' : null;
    isRefused = status === 401 || status === 403;
    if (isRefused) showRows([]);
    say('about', hint ?? message);
    $('about').classList.toggle('failed', !hint);
  }
}

async function lookAgain() {
  if (!document.hidden && !isRefused) await look();
  setTimeout(lookAgain, EVERY_MS);
}

const isText = ({ values }) => values.every((value) => 'text' in value);

/** Fills the form. A change replaces only these values, because it is sent with the context of their read. */
function edit({ item, context }, news = '') {
  const { key, values } = item;
  const texts = values.map((value) => describe(value)[0]);
  const original = isText(item) ? texts.at(-1) ?? '' : texts.join('\n');
  form.key.value = key;
  form.text.value = original;
  form.ttl.value = item.ttl_ms === null ? '' : item.ttl_ms / 1000;
  // A field drops the line breaks of a key.
  editing = { item, context, original, shownKey: form.key.value };
  enableForm();
  const note = !isText(item) ? 'This page edits only texts. You can delete the key.'
    : values.length > 1 ? `The key has ${values.length} concurrent values. Saving replaces them.` : '';
  say('done', `${news} ${note}`.trim());
}

/** Returns the item in the form, unless the user has typed another key. */
const selected = () => (editing?.shownKey === form.key.value ? editing : null);

function enableForm() {
  const isFixed = selected() !== null && !isText(editing.item);
  form.text.readOnly = isFixed;
  form.ttl.disabled = isFixed;
  $('save').disabled = isFixed;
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

/** Reads a key, or returns null if the token may only write it. */
const readIfAllowed = (key) => read(key).catch((error) => (error.status === 403 ? null : Promise.reject(error)));

async function change(isDeletion) {
  try {
    say('done', '');
    const chosen = selected();
    const key = chosen?.item.key ?? form.key.value;
    const text = withLineEnds(form.text.value, chosen?.original ?? '');
    const ttlMs = form.ttl.value ? Math.round(form.ttl.value * 1000) : null;
    const base = chosen ?? await readIfAllowed(key);
    if (isDeletion && !await confirmed(`Delete “${key}”?`, 'Delete')) return;
    if (!isDeletion && !chosen && base?.item.values.length) {
      const kinds = base.item.values.map((value) => describe(value)[1]).join('; ');
      if (!await confirmed(`“${key}” has a value already (${kinds}). Replace it?`, 'Replace')) return;
    }
    const write = ttlMs === null ? { put: { key, value: text } } : { write: { key, value: { text }, ttl_ms: ttlMs } };
    const update = isDeletion ? { delete: key } : write;
    await ask('update', base ? { with_context: { context: base.context, changes: [update] } } : update);
    const news = `${isDeletion ? 'Deleted' : 'Saved'} “${key}”.`;
    const now = await read(key).catch(() => null);
    editing = null;
    const hasOthers = now?.item.values.length > (isDeletion ? 0 : 1);
    if (now) edit(now, hasOthers ? `${news} Another client has changed it meanwhile, and its value is kept.` : news);
    else say('done', news);
    if (hasOthers && !isDeletion && isText(now.item)) {
      form.text.value = text;
      editing.original = text;
    }
  } catch (error) {
    say('done', error.message);
  }
  if (!isRefused) await look();
}

function select(from) {
  after = from;
  isNewPage = true;
  isRefused = false;
  sessionStorage.setItem('prefix', filter.value);
  look();
}

function submits(id, action) {
  $(id).addEventListener('submit', (event) => {
    event.preventDefault();
    action(event.target.elements);
  });
}

submits('access', ({ token }) => {
  sessionStorage.setItem('token', token.value);
  token.value = '';
  select(null);
});
submits('find', () => select(null));
submits('edit', () => change(false));
$('delete').addEventListener('click', () => form.key.reportValidity() && change(true));
$('yes').addEventListener('click', () => $('confirm').close('yes'));
$('no').addEventListener('click', () => $('confirm').close());
form.key.addEventListener('input', enableForm);
filter.addEventListener('input', () => select(null));
$('first').addEventListener('click', () => select(null));
$('next').addEventListener('click', () => select(next));
filter.value = sessionStorage.getItem('prefix') ?? '';
lookAgain();
