// Gossip between each pair of replicas: the traffic, and the lag of the receiver.

import { el, table } from './cards.js';

const DRAWN_MAX = 8; // replicas; more of them do not fit a ring
const ROWS_MAX = 40;

/** The number of updates that one replica has and another lacks, if both answer. */
const lacking = (from, to) => from && to
  && from.replica_ts.reduce((sum, count, place) => sum + Math.max(0, count - (to.replica_ts[place] ?? 0)), 0);

/** Each direction in which gossip flows. The figures of a replica are missing if it does not answer. */
export function links(replicas, last, settings) {
  const of = (state, peer) => state?.gossip.find((row) => row.peer === peer);
  const state = (one) => one.live?.state;
  // A read replica sends no gossip, and only it knows from which members it gets some.
  const isLinked = (from, to) => to !== from && !from.is_read_replica
    && (!to.is_read_replica || of(state(to), from.name)?.received > 0);
  return replicas.flatMap((from) => replicas.filter((to) => isLinked(from, to)).map((to) => {
    const sends = to.is_read_replica ? { lag: lacking(state(from), state(to)), sent: '' } : of(state(from), to.name);
    const hears = of(state(to), from.name);
    const before = of(last.get(to.name), from.name);
    const setting = settings.find(({ ends }) => ends.includes(from.name) && ends.includes(to.name));
    return {
      isCut: setting?.delay_ms === null, from: from.name, to: to.name, lag: sends?.lag, sent: sends?.sent,
      received: hears?.received, heard: hears?.heard_ago_ms,
      flows: before !== undefined && hears?.received > before.received,
    };
  }));
}

const seconds = (ms) => `${(ms / 1000).toFixed(1)} s ago`;

function row({ from, to, lag, sent, received, heard, flows, isCut }) {
  const unknown = el('span', { class: 'faint' }, '?');
  const last = heard === null ? 'never' : heard === undefined ? unknown : seconds(heard);
  const behind = lag === undefined ? unknown.cloneNode(true)
    : lag === 0 ? el('b', { class: 'tag stable' }, 'in sync') : el('b', { class: 'tag waits' }, `lacks ${lag}`);
  const now = isCut ? el('b', { class: 'cut' }, 'cut') : flows ? el('b', { class: 'flows' }, '● flows') : '';
  const cells = [`${from} → ${to}`, behind, last, now, sent ?? '?', received ?? '?'];
  return el('tr', { 'data-link': `${from}-${to}` }, ...cells.map((content) => el('td', {}, content)));
}

/** The links as a table, those that are most behind first. */
export function linkTable(all) {
  const sorted = all.toSorted((a, b) => (b.lag ?? 0) - (a.lag ?? 0));
  const heads = ['link', 'receiver', 'last heard', '', 'sent', 'received'];
  const hidden = all.length - ROWS_MAX;
  return el('div', {}, table('', heads, sorted.slice(0, ROWS_MAX).map(row), 'The cluster has only one replica, so there is no gossip.'),
    hidden > 0 ? el('p', { class: 'faint' }, `and ${hidden} more, none of them further behind`) : null);
}

const DELAY_MS = 1000;

/** The buttons that cut, delay and heal each link. `change` gets the request for the server. */
export function switches(settings, change) {
  return settings.map(({ ends: [side, other_side], delay_ms: ms }) => {
    const button = (text, isOn, request) =>
      el('button', { 'aria-pressed': String(isOn), name: Object.keys(request)[0], onclick: () => change(request) }, text);
    return el('span', { role: 'group', 'aria-label': `${side} – ${other_side}`, id: `${side}-${other_side}` },
      el('b', {}, `${side} – ${other_side}`),
      button('up', ms === 0, { heal: { side, other_side } }),
      button(`${ms || DELAY_MS} ms`, ms > 0, { delay: { side, other_side, ms: ms || DELAY_MS } }),
      button('cut', ms === null, { cut: { side, other_side } }));
  });
}

function svg(tag, attributes, ...children) {
  const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** The links as a picture: a ring of replicas, an arrow each way. */
export function ring(replicas, all) {
  if (replicas.length < 2 || replicas.length > DRAWN_MAX) return null;
  const [size, radius, node] = [340, 118, 30];
  const at = new Map(replicas.map(({ name }, place) => {
    const angle = (place / replicas.length) * 2 * Math.PI - Math.PI / 2;
    return [name, [size / 2 + radius * Math.cos(angle), size / 2 + radius * Math.sin(angle)]];
  }));
  const arrows = all.map(({ from, to, lag, flows, isCut }) => {
    const [[x1, y1], [x2, y2]] = [at.get(from), at.get(to)];
    const length = Math.hypot(x2 - x1, y2 - y1);
    const [dx, dy] = [(x2 - x1) / length, (y2 - y1) / length];
    // Offset the two directions from each other. `t` along the arrow, `n` across it.
    const point = (t, n) => [x1 + dx * t - dy * (n - 8), y1 + dy * t + dx * (n - 8)];
    const [start, end] = [point(node + 3, 0), point(length - node - 9, 0)];
    const head = [point(length - node - 1, 0), point(length - node - 10, 5), point(length - node - 10, -5)];
    const [x, y] = point(length * 0.6, 0);
    const label = `+${lag > 9999 ? '9999…' : lag}`;
    const width = label.length * 8 + 8;
    return svg('g', { class: `${isCut ? 'cut' : flows ? 'flows' : ''} ${lag > 0 ? 'behind' : ''}` },
      svg('line', { class: 'link', x1: start[0], y1: start[1], x2: end[0], y2: end[1] }),
      svg('polygon', { class: 'head', points: head.map((corner) => corner.join()).join(' ') }),
      ...(lag > 0 ? [svg('rect', { class: 'plate', x: x - width / 2, y: y - 9, width, height: 18, rx: 4 }),
        svg('text', { x, y }, label)] : []));
  });
  const nodes = replicas.map(({ name, live }) => {
    const [x, y] = at.get(name);
    const held = live?.state?.held_queries ?? 0;
    return svg('g', { class: live?.state ? '' : 'silent' },
      svg('circle', { class: 'node', cx: x, cy: y, r: node }),
      svg('text', { x, y: held ? y - 6 : y }, name),
      ...(held ? [svg('text', { x, y: y + 10, class: 'small' }, `holds ${held}`)] : []));
  });
  const behind = all.filter(({ lag }) => lag > 0).map(({ from, to, lag }) => `${to} lacks ${lag} of ${from}`);
  const said = behind.length ? behind.join(', ') : 'all replicas are up to date';
  const lowest = Math.max(...[...at.values()].map(([, y]) => y));
  const height = lowest + size / 2 - radius;
  return svg('svg', { viewBox: `0 0 ${size} ${height}`, role: 'img', 'aria-label': `Gossip: ${said}` }, ...arrows, ...nodes);
}
