// Draws the state: a card for each replica and client, a row for each message. Marks the changes of the last step.
// Also has the helpers with which the live view and the data page follow their server.

const LATE_MS = 3000; // with the pause between two looks, a page reports a hung server within 4.5 s
const TIMEOUT_MS = 12000; // longer than the server's own timeout, whose error says more
const NO_ANSWER = 'The server does not answer.';

/** An element with attributes and children; text is never parsed as markup. */
export function el(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (value !== null && value !== undefined && value !== false) element.setAttribute(name, value);
  }
  element.append(...children.filter((child) => child !== null && child !== undefined));
  return element;
}

/** Changes a text only if it differs, so that a selection stays and a screen reader does not repeat it. */
export function say(id, text) {
  const element = document.getElementById(id);
  if (element.textContent !== text) element.textContent = text;
}

/** Replaces the children of an element, but keeps unchanged nodes with their selection. It copies no listeners. */
export function patch(parent, children) {
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
  children.forEach((child, place) => {
    const old = parent.childNodes[place];
    if (!old) parent.append(child);
    else if (old.isEqualNode(child)) return;
    else if (old.nodeName !== child.nodeName || child instanceof Text) old.replaceWith(child);
    else {
      for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of child.attributes) old.setAttribute(name, value);
      patch(old, [...child.childNodes]);
    }
  });
}

/** Fetches a response with its whole body as `text`. Fails if the server is dead or hung. */
export async function fetchText(url, { signal, ...options } = {}) {
  const controller = new AbortController();
  for (const reason of [AbortSignal.timeout(TIMEOUT_MS), signal]) {
    if (reason?.aborted) controller.abort();
    reason?.addEventListener('abort', () => controller.abort());
  }
  try {
    const response = await fetch(url, { ...options, signal: controller.signal });
    return { ok: response.ok, status: response.status, headers: response.headers, text: await response.text() };
  } catch (cause) {
    throw new Error(NO_ANSWER, { cause });
  }
}

/**
 * Calls `look` with an abort signal again and again, while the page is visible. Returns a function that looks at once.
 *
 * While `look` fails or is late, the body has the class `unheard`, `#about` gives the reason, and `onUnheard` is
 * called. A late look goes on, so that the page also works over a slow connection.
 */
export function poll(everyMs, look, onUnheard) {
  let heardAt = Date.now(); // the end of the last successful look, or the start, because a look can show a part
  let askedAt = null; // the start of the first look after that one
  let problem = null;
  let running = null;
  let timer = null;

  function report() {
    const now = Date.now();
    const reason = problem ?? (askedAt !== null && now - askedAt > LATE_MS ? NO_ANSWER : null);
    document.body.classList.toggle('unheard', reason !== null);
    if (reason === null) return;

    const ageS = Math.floor((now - heardAt) / 1000);
    say('about', `${reason.replace(/\.?\s*$/, '.')} Any data shown is over ${ageS} s old.`);
    onUnheard();
  }

  async function lookNow() {
    clearTimeout(timer);
    running?.abort(); // Its late response must not replace a newer one.
    running = new AbortController();
    const { signal } = running;

    askedAt ??= Date.now();
    const failure = await look(signal).then(() => null, (error) => error.message);
    if (signal.aborted) return;

    problem = failure;
    if (failure === null) [heardAt, askedAt] = [Date.now(), null];
    report();
    timer = setTimeout(() => document.hidden || lookNow(), everyMs);
  }

  document.addEventListener('visibilitychange', () => document.hidden || lookNow());
  setInterval(report, 250);
  lookNow();
  return lookNow;
}

export const same = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/** The mark of a change, with the previous value as its tooltip. */
const dot = (was) => el('b', { class: 'mark', title: `was ${was}`, 'aria-label': `changed, was ${was}` }, '●');

/** A timestamp, as text or entries. Changed entries are marked. `was` is undefined if there was none. */
function timestamp(ts, was) {
  const text = (one) => (Array.isArray(one) ? `[${one}]` : one);
  const changed = was !== undefined && !same(ts, was);
  const [counts, old] = [ts, was ?? ts].map((one) => text(one).match(/\d+/g) ?? []);
  const [open, ...after] = text(ts).split(/\d+/);
  const parts = counts.flatMap((count, place) =>
    [el('span', { class: old[place] === count ? 'entry' : 'entry changed' }, count), after[place]]);
  return el('span', { class: 'ts' }, open, ...parts, changed ? dot(text(was)) : null);
}

/** A value in words, marked if it changed. */
function words(text, was) {
  const changed = was !== undefined && was !== text;
  return el('span', { class: changed ? 'changed' : '' }, text, changed ? dot(was || 'nothing') : null);
}

/** The rows of a list by their `id`: those that are new, changed, and gone are marked. */
function rows(after, before, cells) {
  const old = new Map(before.map((row) => [row.id, row]));
  const drawn = after.map((row) => {
    const was = old.get(row.id);
    old.delete(row.id);
    const first = was ? null : el('b', { class: 'plus', 'aria-label': 'new' }, '+');
    return el('tr', { class: was ? '' : 'new' }, ...cells(row, was, first));
  });
  const gone = [...old.values()].map((row) =>
    el('tr', { class: 'gone', 'aria-label': 'gone' }, ...cells(row, undefined, '−')));
  return [...drawn, ...gone];
}

/** A table, or a placeholder if it has no rows. */
export function table(title, heads, body, empty) {
  const heading = title ? el('h4', {}, title) : null;
  if (body.length === 0) {
    return el('div', { class: 'field' }, heading, el('span', { class: 'faint' }, empty));
  }
  const head = el('tr', {}, ...heads.map((text) => el('th', { scope: 'col' }, text)));
  return el('div', { class: 'field' }, heading,
    el('div', { class: 'scroll' }, el('table', {}, el('thead', {}, head), el('tbody', {}, ...body))));
}

const cell = (...children) => el('td', {}, ...children);

/** The name of a request. Long numbers, as of a real client or an idempotency key, are cut; the tooltip has all. */
function request(id) {
  const cut = id.replace(/^fe\d{5,}(?=\d{4}#)/, 'fe…').replace(/#[\d.]{6,}(?=[\d.]{3}$)/, '#…');
  return cut === id ? id : el('span', { title: id }, cut);
}

/** The state of a record: stable, or the dependency that it waits for. */
function status(row) {
  if (!row.waits) return el('b', { class: 'tag stable' }, 'stable');
  return el('b', { class: 'tag waits' }, `waits for ${row.waits_for ?? 'nothing'}`);
}

function field(name, content, hint) {
  return el('div', { class: 'pair' }, el('dt', { title: hint }, name), el('dd', {}, content));
}

function manager({ name, before, after }) {
  const shows = after.shows ? ` shows ${after.shows}` : '';
  const value = (state) => (state.value?.length ? state.value.join(' ') : 'empty');
  const ops = after.value !== undefined; // A running replica shows no payloads.

  const log = rows(after.log, before.log, (row, was, first) => [
    cell(first, ' ', row.id), ops ? cell(row.op) : null, cell(request(row.update)), cell(timestamp(row.prev)),
    cell(timestamp(row.ts)),
    cell(status(row), was && !same([row.waits, row.waits_for], [was.waits, was.waits_for])
      ? dot(was.waits ? `waiting for ${was.waits_for ?? 'nothing'}` : 'stable') : null)]);
  const executed = rows(after.executed_operations, before.executed_operations, (row, was, first) => [
    cell(first, ' ', request(row.id)), cell(timestamp(row.ts, was?.ts))]);
  const others = (state) => state.table.filter((row) => row.id !== name); // Omit the replica's own row.
  const peers = rows(others(after), others(before), (row, was, first) => [
    cell(first, ' ', row.id), cell(timestamp(row.ts, was?.ts))]);
  const queries = rows(after.queries, before.queries, (row, was, first) => [
    cell(first, ' ', request(row.id)), cell(timestamp(row.prev)),
    cell(el('b', { class: 'tag waits' }, `waits for ${row.waits_for ?? 'nothing'}`)),
    row.held_ms === undefined ? null : cell(`for ${((row.held_ms ?? 0) / 1000).toFixed(1)} s`)]);
  return [
    el('dl', {},
      ops ? field('value', el('span', {}, words(value(after), value(before)), shows),
        'the applied updates, in order') : null,
      field('value timestamp', timestamp(after.value_ts, before.value_ts), 'counts the applied updates'),
      field('replica timestamp', timestamp(after.replica_ts, before.replica_ts), 'counts the received records'),
      field('discarded up to', timestamp(after.discarded, before.discarded), 'counts the discarded records')),
    table('Log', ['record', ...(ops ? ['update'] : []), 'request', 'after', 'timestamp', ''], log, 'empty'),
    table('Executed operation table', ['request', 'timestamp'], executed, 'none'),
    table('Timestamp table', ['replica', 'is known to hold'], peers, 'none'),
    queries.length ? table('Blocked queries', ['query', 'after', '', ''], queries, 'none') : null,
  ];
}

function frontEnd({ before, after }) {
  const requests = rows(after.requests, before.requests, (row, was, first) => [
    cell(first, ' ', row.id), cell(row.what), cell(timestamp(row.prev))]);
  return [
    el('dl', {},
      field('has seen', timestamp(after.ts, before.ts), 'counts the updates that the client has seen'),
      after.answer ? field('last answer', words(after.answer, before.answer ?? 'none')) : null,
      after.outbox.length ? field('next requests', words(after.outbox.join(', '), before.outbox.join(', '))) : null),
    table('Unanswered requests', ['', 'request', 'after'], requests, 'none'),
  ];
}

/** The card of a replica or client. */
export function card(party) {
  const changed = party.changes.length > 0;
  const isManager = party.kind === 'manager';
  const old = new Set(party.before.notes);
  const notes = party.after.notes.map((note) =>
    el('li', {}, note, old.has(note) ? null : dot('absent')));
  const heading = el('h3', {}, party.name, ' ',
    el('small', {}, isManager ? 'replica' : 'client'), changed ? el('b', { class: 'mark' }, ' ●') : null);
  return el('article', { class: `card ${party.kind}${changed ? ' touched' : ''}`, 'data-party': party.name },
    heading, ...(isManager ? manager(party) : frontEnd(party)),
    notes.length ? el('ul', { class: 'notes' }, ...notes) : null);
}

/** The row of a message. */
export function message({ text, kind, mark }) {
  const sign = { new: el('b', { class: 'plus', 'aria-label': 'new' }, '+ '), gone: '− ' }[mark] ?? '';
  const [way, ...rest] = text.split(': ');
  return el('li', { class: mark, 'data-kind': kind }, sign, el('b', {}, way), ' ', rest.join(': '));
}
