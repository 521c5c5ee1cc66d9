// Browses and edits the keys of a store. The session is in a cookie, so the page sees its own changes.

import { el } from './cards.js';

const $ = (id) => document.getElementById(id);
const EVERY_MS = 1000;
const ROWS = 100;
const MARKED_MS = 4000;

let prefix = '';
let after = null; // the last key of the page before this one
let last = null; // the last key of this page
let before = null; // the values at the last look, by key
const marked = new Map(); // when a key has changed

/** Sends a request. The browser adds the session. */
async function ask(path, options = {}) {
  const token = sessionStorage.getItem('token');
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  const answer = await fetch(`v1/${path}`, { ...options, headers });
  const content = await answer.json();
  $('access').hidden = answer.status !== 401;
  if (!answer.ok) throw new Error(content.message);
  return content;
}

/** A value as text, whatever its type. */
function shown(value) {
  const [[kind, content]] = Object.entries(value);
  if (kind === 'text' || kind === 'counter') return content;
  if (kind === 'too_large') return `(too large to show: about ${content} bytes)`;
  if (kind === 'set') return content.join('\n');
  if (kind === 'map') return Object.entries(content).map(([field, text]) => `${field} = ${text}`).join('\n');
  return content.map(([, text]) => text).join('\n');
}

function edit(key, values) {
  const form = $('edit').elements;
  form.key.value = key;
  form.text.value = values.filter((value) => 'text' in value).map(shown).join('\n');
  $('done').textContent = values.length > 1 ? 'The key has several values. Saving replaces them.' : '';
  form.text.focus();
}

function row(key, values, now) {
  const changed = now - (marked.get(key) ?? -Infinity) < MARKED_MS;
  return el('tr', { 'data-key': key, class: changed ? 'new' : null },
    el('td', {}, el('button', { class: 'plain', type: 'button', onclick: () => edit(key, values) }, key),
      changed ? el('b', { class: 'mark', title: 'has just changed' }, '●') : null),
    el('td', {}, ...values.map((value) => el('div', { class: 'value' }, shown(value)))));
}

async function look() {
  const selection = new URLSearchParams({ prefix, limit: ROWS, ...(after === null ? {} : { after }) });
  const { entries } = await ask(`kv?${selection}`);
  const now = performance.now();
  const seen = new Map(entries.map(([key, values]) => [key, JSON.stringify(values)]));
  for (const [key, values] of seen) {
    if (before && before.get(key) !== values) marked.set(key, now);
  }
  before = seen;
  last = entries.at(-1)?.[0] ?? after;
  $('entries').replaceChildren(...entries.map(([key, values]) => row(key, values, now)));
  $('first').disabled = after === null;
  $('next').disabled = entries.length === 0;
  const start = prefix ? ` that begin with “${prefix}”` : '';
  $('about').textContent = entries.length ? `${entries.length} keys${start} on this page.` : `No keys${start} here.`;
  const { replicas } = await ask('replicas');
  $('replicas').replaceChildren(...replicas.map(({ replica, answers, has_session: has }) =>
    el('span', { class: has ? 'tag stable' : 'tag waits', 'data-replica': replica },
      `rm${replica} ${has ? 'in sync' : answers ? 'is behind' : 'does not answer'}`)));
}

async function lookNow() {
  try {
    await look();
    $('about').classList.remove('failed');
  } catch (error) {
    $('about').textContent = error.message;
    $('about').classList.add('failed');
  }
}

async function lookAgain() {
  if (!document.hidden) await lookNow();
  setTimeout(lookAgain, EVERY_MS);
}

async function change(method) {
  const { key, text } = $('edit').elements;
  const body = method === 'PUT' ? text.value : undefined;
  try {
    await ask(`kv/${encodeURIComponent(key.value)}`, { method, body });
    $('done').textContent = `${method === 'PUT' ? 'Saved' : 'Deleted'} “${key.value}”.`;
  } catch (error) {
    $('done').textContent = error.message;
  }
  await lookNow();
}

function select(from) {
  [after, before] = [from, null];
  lookNow();
}

function submits(id, what) {
  $(id).addEventListener('submit', (event) => {
    event.preventDefault();
    what(event.target.elements);
  });
}

submits('access', ({ token }) => {
  sessionStorage.setItem('token', token.value);
  select(null);
});
submits('find', () => select(null));
submits('edit', () => change('PUT'));
$('delete').addEventListener('click', () => $('edit').reportValidity() && change('DELETE'));
$('find').elements.prefix.addEventListener('input', ({ target }) => {
  prefix = target.value;
  select(null);
});
$('first').addEventListener('click', () => select(null));
$('next').addEventListener('click', () => select(last));
lookAgain();
