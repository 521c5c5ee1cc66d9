// The explorer's page: its position (stored in the URL), its requests to the server, and the user's actions.

import { card, el, message } from './cards.js';

const $ = (id) => document.getElementById(id);
const RANDOM_STEPS = 10;
const STEP_MARGIN = 24; // pixels at the left of the step that the diagram is scrolled to

let here = null; // the place that is shown
let shown = null; // the server's answer for it
let catalogue = null;
let asked = 0; // the number of the latest request: older answers are not drawn

// ---- the address

function placeOf(hash) {
  const said = new URLSearchParams(hash.replace(/^#/, ''));
  const numbers = (said.get('path') ?? '').split('.').filter((part) => part !== '').map(Number);
  return {
    place: {
      model: said.get('model') ?? 'two-clients',
      seeded_bug: said.get('bug'),
      path: numbers,
      until: said.get('until'),
      at: said.has('at') ? Number(said.get('at')) : null,
    },
    find: said.get('find'),
  };
}

function hashOf(place, find) {
  const said = new URLSearchParams({ model: place.model });
  if (place.seeded_bug) said.set('bug', place.seeded_bug);
  if (find) said.set('find', find);
  else {
    if (place.path.length) said.set('path', place.path.join('.'));
    if (place.until) said.set('until', place.until);
    if (place.at !== null) said.set('at', place.at);
  }
  return `#${said}`;
}

const start = (model, seeded_bug) => ({ model, seeded_bug, path: [], until: null, at: null });

/** Goes to a place; the browser's own Back comes back from it. */
function go(place) {
  const hash = hashOf(place);
  if (hash === location.hash) load();
  else location.hash = hash;
}

/** Goes to a position of the path that is shown. */
function goTo(at) {
  if (!shown) return;
  const within = Math.max(0, Math.min(at, shown.length));
  if (within !== shown.at) go({ ...here, at: within === shown.length ? null : within });
}

// ---- the server

async function ask(path, body) {
  const answer = await fetch(path, {
    method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body),
  });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

/** Shows a progress message during a slow operation. */
async function busy(words, work) {
  const late = setTimeout(() => { $('busy').textContent = `${words} …`; $('busy').hidden = false; }, 150);
  try {
    return await work();
  } catch (error) {
    tellNews([el('p', { class: 'error' }, `Error: ${error.message}`)]);
    return null;
  } finally {
    clearTimeout(late);
    $('busy').hidden = true;
  }
}

async function load() {
  const number = ++asked;
  const { place, find } = placeOf(location.hash);
  if (find) {
    const found = await busy(`Looking for the shortest path to “${find}”`, () =>
      ask('/api/find', { ...place, until: find }));
    if (found && number === asked) {
      history.replaceState(null, '', hashOf(found.place));
      load();
    }
    return;
  }
  const state = await busy('Taking the steps', () => ask('/api/state', place));
  if (!state || number !== asked) return;
  [here, shown] = [place, state];
  draw();
}

// ---- drawing

function draw() {
  drawHead();
  drawNews();
  $('parties').replaceChildren(...shown.parties.map(card));
  const messages = shown.messages;
  const flying = messages.filter((one) => one.mark !== 'gone').length;
  $('messages-count').textContent = `${flying || 'none'}`;
  $('messages').replaceChildren(...messages.map(message));
  drawSteps();
  drawPath();
  const names = picture(shown.diagram.names);
  names.classList.add('names');
  $('diagram').replaceChildren(names, picture(shown.diagram.steps));
  showLastStep();
  document.body.dataset.at = shown.at;
  document.title = `${here.seeded_bug ?? here.model}, ${stepsOf(shown.at)} · chinwag explorer`;
}

function picture(svg) {
  return document.importNode(new DOMParser().parseFromString(svg, 'image/svg+xml').documentElement, true);
}

/** The number that the first step of a position has in the diagram. */
const firstStep = (at) => (at === 0 ? 0 : Math.min(shown.numbers[at - 1] + 1, shown.numbers[at]));

/** Names a position by its steps in the diagram. It has several if a reply arrives at once. */
function stepsOf(at) {
  const [first, last] = [firstStep(at), shown.numbers[at]];
  return first === last ? `step ${last}` : `steps ${first}–${last}`;
}

/** Scrolls the diagram to the last event, which may be out of view. */
function showLastStep() {
  const box = $('diagram');
  box.scrollTop = box.scrollHeight;
  const last = [...box.querySelectorAll('circle')].at(-1)?.getBoundingClientRect();
  if (last) box.scrollLeft += last.left - box.getBoundingClientRect().left - STEP_MARGIN;
}

function drawHead() {
  $('model').value = here.model;
  $('bug').value = here.seeded_bug ?? '';
  const about = [`${shown.about}. Purpose: ${shown.purpose}.`];
  if (shown.assumption) about.push(el('br'), `The bug: “${here.seeded_bug}” — ${shown.assumption}.`);
  $('about').replaceChildren(...about);
  $('position').textContent = `${stepsOf(shown.at)} of ${shown.numbers.at(-1)}`;
  for (const id of ['first', 'back']) $(id).disabled = shown.at === 0;
  for (const id of ['forward', 'last']) $(id).disabled = shown.at === shown.length;
}

function tellNews(content) {
  $('news').replaceChildren(...content);
}

function drawNews() {
  const news = shown.last.map((line) => el('p', { class: 'last' }, line));
  if (shown.at === 0) {
    news.push(el('p', { class: 'last' }, `The start. ${shown.length ? 'Go forward with → .' : 'Take a step, or press f for example runs.'}`));
  }
  if (shown.found) {
    const isBad = shown.violated.includes(shown.found);
    const others = shown.violated.filter((sentence) => sentence !== shown.found);
    const lines = others.length ? [...shown.explain, `Also violated: ${others.join('; ')}.`] : shown.explain;
    const head = `${isBad ? 'Violated' : 'Seen'}: ${shown.found}`;
    const sign = isBad ? '✗ ' : '✓ ';
    news.push(el('div', { class: isBad ? 'violated' : 'witnessed', role: 'alert' },
      el('h2', {}, `${sign}${head}`), el('p', {}, shown.verdict),
      el('ul', {}, ...lines.map((line) => el('li', {}, line)))));
  }
  if (shown.note) news.push(el('p', { class: 'last' }, shown.note));
  if (shown.seen.length) news.push(el('p', { class: 'seen' }, `Seen so far: ${shown.seen.join('; ')}.`));
  tellNews(news);
}

function drawSteps() {
  const wanted = $('search').value.toLowerCase();
  const by = $('group').value;
  const fits = shown.choices.filter((c) => `${c.kind} ${c.party} ${c.text}`.toLowerCase().includes(wanted));
  const groups = new Map();
  for (const choice of fits) groups.set(choice[by], [...(groups.get(choice[by]) ?? []), choice]);
  let key = 0;
  const drawn = [...groups].sort(([a], [b]) => a.localeCompare(b)).flatMap(([name, choices]) => [
    el('h3', {}, by === 'party' ? `at ${name}` : name),
    ...choices.map((choice) => {
      key += 1;
      return el('button', { class: 'step', 'data-number': choice.number, onclick: () => take(choice.number) },
        key <= 9 ? el('kbd', {}, String(key)) : null, ` ${choice.text}`);
    }),
  ]);
  const all = shown.choices.length;
  $('steps-count').textContent = fits.length === all ? `${all}` : `${fits.length} of ${all}`;
  const fair = shown.length > here.path.length && shown.at >= here.path.length;
  const why = fair ? 'The faults have ended: all messages arrive, and all replicas gossip.' : 'No further step is possible.';
  $('steps').replaceChildren(...(all === 0 ? [el('p', { class: 'faint' }, why)] : drawn));
}

function drawPath() {
  const texts = ['start', ...shown.texts];
  const items = texts.map((text, at) => el('li',
    { class: at === shown.at ? 'current' : '', value: firstStep(at) },
    el('button', { class: 'plain', 'aria-current': at === shown.at ? 'step' : false, onclick: () => goTo(at) }, text)));
  $('path').replaceChildren(...items);
  const current = items[shown.at];
  $('path').scrollTop = current.offsetTop - $('path').offsetTop - $('path').clientHeight / 2;
}

// ---- user actions

const untilHere = () => here.path.slice(0, shown.at);

function take(number) {
  $('search').value = '';
  go({ ...here, path: [...untilHere(), number], until: null, at: null });
}

async function jumpToViolation() {
  if (!shown || shown.violated.length) return;
  const found = await busy('Looking for the nearest violation', async () => {
    const end = shown.at < shown.length ? await ask('/api/state', { ...here, at: null }) : null;
    return end?.violated.length ? { place: { ...here, at: null } } : ask('/api/nearest', here);
  });
  if (found?.place) go(found.place);
  else if (found) tellNews([el('p', { class: 'last' }, found.note)]);
}

async function randomWalk() {
  if (!shown) return;
  const seed = Math.floor(Math.random() * 2 ** 32);
  const walked = await busy('Walking', () => ask('/api/walk', { place: here, seed, steps: RANDOM_STEPS }));
  if (walked) go(walked.place);
}

async function save(format) {
  const file = await busy('Writing', () => ask('/api/export', { place: here, format }));
  if (!file) return;
  const address = URL.createObjectURL(new Blob([file.text]));
  el('a', { href: address, download: file.name }).click();
  setTimeout(() => URL.revokeObjectURL(address), 1000);
}

async function copyLink() {
  await navigator.clipboard.writeText(location.href);
  $('copy').textContent = 'Copied';
  setTimeout(() => { $('copy').textContent = 'Copy link'; }, 1500);
}

function openExamples() {
  $('examples').showModal();
  $('examples-search').focus();
  drawExamples();
}

function drawExamples() {
  const wanted = $('examples-search').value.toLowerCase();
  const fits = (name, about) => [name, about].join(' ').toLowerCase().includes(wanted);
  const line = (name, about, shown = name) => (fits(name, about) ? el('li', {}, shown, el('br'), about) : null);
  const link = (hash, name, about) =>
    line(name, about, el('a', { href: hash, onclick: () => $('examples').close() }, name));
  const lists = [
    ['Seeded bugs and their counterexamples', catalogue.seeded_bugs.filter((m) => m.by).map((m) =>
      link(hashOf(start(m.model, m.name), m.by), m.name, `${m.assumption}; “${m.by}” in ${m.model}`))],
    ['Harmless seeded bugs: they have no counterexample',
      catalogue.seeded_bugs.filter((m) => !m.by).map((m) => line(m.name, `${m.assumption}; ${m.why}`))],
    ['Corner cases: runs in which …', catalogue.witnesses.map((w) =>
      w.model && link(hashOf(start(w.model, null), w.name), w.name, `in ${w.model}`))],
    ['Models', catalogue.models.map((m) =>
      link(hashOf(start(m.model ?? m.name, null), m.refutes), m.name, m.refutes ? `${m.purpose}: refutes “${m.refutes}”` : m.purpose))],
  ];
  $('examples-list').replaceChildren(...lists.flatMap(([title, links]) => {
    const fit = links.filter(Boolean);
    return fit.length ? [el('h3', {}, `${title} (${fit.length})`), el('ul', {}, ...fit)] : [];
  }));
}

const KEYS = [
  ['← or h', 'one step back', () => goTo(shown.at - 1), ['ArrowLeft', 'h']],
  ['→ or l', 'one step forward on the path', () => goTo(shown.at + 1), ['ArrowRight', 'l']],
  ['Home', 'to the start', () => goTo(0), ['Home']],
  ['End', 'to the last step', () => goTo(shown.length), ['End']],
  ['1 to 9', 'take that step', null, []],
  ['/', 'search the steps', () => $('search').focus(), ['/']],
  ['Enter', 'in the search: take the first matching step', null, []],
  ['g', 'group the steps by participant or by kind', regroup, ['g']],
  ['v', 'jump to the nearest violation', jumpToViolation, ['v']],
  ['r', `random walk of ${RANDOM_STEPS} steps`, randomWalk, ['r']],
  ['f', 'example runs', openExamples, ['f']],
  ['s', 'save the diagram as SVG', () => save('svg'), ['s']],
  ['?', 'this help', () => $('help').showModal(), ['?']],
  ['Esc', 'close the search or a dialog', null, []],
];

function regroup() {
  $('group').value = $('group').value === 'party' ? 'kind' : 'party';
  drawSteps();
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector('dialog[open]') || !shown) return;
  if (event.target === $('search')) {
    if (event.key === 'Escape') { $('search').value = ''; $('search').blur(); drawSteps(); }
    if (event.key === 'Enter') $('steps').querySelector('button')?.click();
    return;
  }
  if (event.target.matches('select, input')) return;
  const act = KEYS.find(([, , , keys]) => keys.includes(event.key))?.[2];
  const step = /^[1-9]$/.test(event.key) && $('steps').querySelectorAll('button')[Number(event.key) - 1];
  if (!act && !step) return;
  event.preventDefault();
  if (act) act();
  else step.click();
}

// ---- the beginning

function listen() {
  const clicks = {
    first: () => goTo(0), back: () => goTo(shown.at - 1), forward: () => goTo(shown.at + 1),
    last: () => goTo(shown.length), violation: jumpToViolation, random: randomWalk,
    'examples-open': openExamples, 'help-open': () => $('help').showModal(), copy: copyLink,
  };
  for (const [id, act] of Object.entries(clicks)) $(id).addEventListener('click', act);
  for (const button of document.querySelectorAll('[data-format]')) {
    button.addEventListener('click', () => save(button.dataset.format));
  }
  $('search').addEventListener('input', drawSteps);
  $('group').addEventListener('change', drawSteps);
  $('examples-search').addEventListener('input', drawExamples);
  $('model').addEventListener('change', () => go(start($('model').value, here?.seeded_bug ?? null)));
  $('bug').addEventListener('change', () => go(start($('model').value, $('bug').value || null)));
  addEventListener('keydown', onKey);
  addEventListener('hashchange', load);
}

async function begin() {
  catalogue = await (await fetch('/api/catalogue')).json();
  $('model').append(...catalogue.models.map((m) => el('option', { value: m.name }, m.name)));
  $('bug').append(el('option', { value: '' }, 'none'),
    ...catalogue.seeded_bugs.map((m) => el('option', { value: m.name }, m.name)));
  $('keys').append(...KEYS.map(([keys, what]) => el('tr', {}, el('th', {}, el('kbd', {}, keys)), el('td', {}, what))));
  listen();
  if (!location.hash) history.replaceState(null, '', catalogue.opening);
  load();
}

begin();
