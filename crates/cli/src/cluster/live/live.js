// The page of a running cluster: polls the replicas, and draws them with the explorer's cards.

import { card, el, fetchText, patch, poll, say } from './cards.js';
import { linkTable, links, ring, switches } from './links.js';

const $ = (id) => document.getElementById(id);
const EVERY_MS = 500;
const OLD_MS = 1500; // a busy replica publishes its state less often

let paused = false;
let last = new Map(); // the state of each replica at the last look
let switched = ''; // the cluster and the settings of its links that the buttons show

/** The state that is compared to mark changes. It omits times and gossip without new records. */
const drawn = (state) => JSON.stringify(state, (key, value) => (['gossip', 'held_ms'].includes(key) ? null : value));

/** The row with a replica's value, marked if it changed. */
const value = (text, was) => el('div', { class: 'pair value' }, el('dt', {}, 'value'),
  el('dd', {}, el('span', text === was ? {} : { class: 'changed', title: `was ${was || 'empty'}` },
    text || el('span', { class: 'faint' }, 'empty'))));

/** The card of a replica that answers, without the rows of former members. */
function running({ name, live }, replicas) {
  const isPresent = (row) => replicas.some((one) => one.name === row.id);
  const those = (state) => ({ ...state, table: state.table.filter(isPresent) });
  const [before, after] = [those(last.get(name) ?? live.state), those(live.state)];
  const changes = drawn(before) === drawn(after) ? [] : ['state'];
  const shown = card({ name, kind: 'manager', before, after, changes });
  if (after.value_text !== undefined) shown.querySelector('dl').prepend(value(after.value_text, before.value_text));
  if (live.age_ms > OLD_MS) {
    shown.querySelector('h3').after(el('p', { class: 'error' },
      `As of ${(live.age_ms / 1000).toFixed(1)} s ago: the replica is busy or unresponsive.`));
  }
  return shown;
}

const silent = ({ name, why }) => el('article', { class: 'card silent', 'data-party': name },
  el('h3', {}, name, ' ', el('small', {}, 'replica')),
  why ? el('p', { class: 'error' }, why) : el('p', { class: 'faint' }, 'waiting for its first answer'));

const counted = (count, one, many) => `${count} ${count === 1 ? one : many}`;

async function changeLinks(cluster, change) {
  // With the page's own referrer policy, some browsers would not name its origin.
  const options = { method: 'POST', body: JSON.stringify(change), referrerPolicy: 'same-origin' };
  await fetchText(`/links/${cluster}`, options).catch(() => {}); // The next look shows the result.
}

/** Replaces the buttons only after a change, and keeps the focus, because a click spans several looks. */
function drawSwitches(cluster, settings) {
  if (switched === JSON.stringify([cluster, settings])) return;
  switched = JSON.stringify([cluster, settings]);
  const buttons = () => [...$('switches').querySelectorAll('button')];
  const focused = buttons().indexOf(document.activeElement);
  $('switches').replaceChildren(...switches(settings, (change) => changeLinks(cluster, change)));
  buttons()[focused]?.focus();
}

function disableSwitches() {
  switched = '';
  for (const button of $('switches').querySelectorAll('button')) button.disabled = true;
}

function draw({ cluster, service, replicas, links: settings }) {
  const up = replicas.filter(({ live }) => live?.state);
  const sum = (field) => up.reduce((all, { live }) => all + live.state[field], 0);
  say('cluster', `${cluster} · ${service}`);
  say('about', [
    `${up.length} of ${replicas.length} replicas answer.`,
    `${counted(sum('waiting_updates'), 'update waits for its', 'updates wait for their')} dependencies,`,
    `${counted(sum('held_queries'), 'query is', 'queries are')} blocked.`,
  ].join(' '));
  const page = service === 'kv' ? up.find(({ data }) => data)?.data : undefined;
  $('data').hidden = !page;
  if (page) $('data').href = page;
  const all = links(replicas, last, settings);
  patch($('ring'), [ring(replicas, all)].filter((picture) => picture));
  patch($('links'), [linkTable(all)]);
  patch($('parties'), replicas.map((one) => (one.live?.state ? running(one, replicas) : silent(one))));
  last = new Map(up.map(({ name, live }) => [name, live.state]));
}

async function fetchState(signal) {
  const { ok, status, text } = await fetchText('/state', { signal });
  if (!ok) throw new Error(`The server answers with status ${status}: ${text}`);
  const seen = JSON.parse(text);
  if (seen.problem) throw new Error(seen.problem);
  return seen;
}

async function look(signal) {
  let seen = await fetchState(signal);
  // A replica makes snapshots only on demand, so it has none for the first request after a break.
  if (seen.replicas.some(({ live, why }) => !live && !why)) {
    await new Promise((resume) => setTimeout(resume, EVERY_MS));
    seen = await fetchState(signal);
  }

  // The buttons work during a pause too, so they must show their effect.
  drawSwitches(seen.cluster, seen.links);
  if (paused) say('about', 'Paused. Only the buttons of the links follow the cluster.');
  else draw(seen);
  document.body.dataset.looks = Number(document.body.dataset.looks ?? 0) + 1;
}

function pause() {
  paused = !paused;
  document.body.classList.toggle('paused', paused);
  $('pause').textContent = paused ? 'Resume' : 'Pause';
}

$('pause').addEventListener('click', pause);
document.addEventListener('keydown', ({ key, ctrlKey, metaKey, altKey, repeat }) => {
  // With a modifier, the key is a shortcut of the browser, such as the one for printing.
  if (key === 'p' && !ctrlKey && !metaKey && !altKey && !repeat) pause();
});
poll(EVERY_MS, look, disableSwitches);
