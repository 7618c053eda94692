// Places are columns: links lie above them, everything else below. Where the network is split, the
// columns move apart.

import { attr, h, put, reducedMotion, svg } from './dom.js';
import { micros } from './format.js';

/** Pixels: from one lane to the next, above the highest, and what a corner cuts off. */
const LANE = 36;
const HEADROOM = 20;
const CORNER = 12;

/** The dots on a link are so many times slower than its messages. */
const DOT_SLOWDOWN = 20;

const WORDS = { down: 'down', partly: 'partly down', unseen: 'not seen' };
const CLASSES = { up: '', down: 'off', partly: 'partly', unseen: 'unk' };

/**
 * `head(column, at)` and each row's `label()` and `cell(at)` make parts, which are all updated with the
 * whole data: `{columns: [{name, note, side}], links: [{a, b, state, round_trip_us, label}]}`.
 * With `onLink`, links are buttons.
 */
export function atlas({ corner, head, rows, onLink }) {
  const element = h('div.scroller');
  let shape, grid, revealed;
  const worstCell = () => (element.querySelector('.cell .big.bad') ?? element.querySelector('.cell .big.warn'))?.closest('.cell');
  const reveal = () => revealed && element.scrollTo({ left: revealed.offsetLeft + (revealed.offsetWidth - element.clientWidth) / 2 });
  // A partition widens the grid gradually.
  element.addEventListener('transitionend', ({ target }) => target === grid.element && reveal());
  return {
    element,
    update(data) {
      const now = JSON.stringify([data.columns.map(({ name }) => name), data.links.map(({ a, b }) => [a, b])]);
      if (now !== shape) {
        shape = now;
        grid = makeGrid(data, { corner, head, rows, onLink });
        element.replaceChildren(grid.element);
      }
      grid.update(data);
      // Scroll a failing column into view, but only once, so that the user can scroll away.
      if (worstCell() === revealed) return;
      revealed = worstCell();
      reveal();
    },
  };
}

function makeGrid({ columns, links }, { corner, head, rows, onLink }) {
  const parts = [];
  const use = (part) => (parts.push(part), part.element);
  // Track 1 has the labels; a gap lies between each two columns.
  const place = (at) => `grid-column:${2 + 2 * at}`;
  const heads = columns.map((column, at) =>
    h('div.head', { role: 'columnheader', style: place(at) },
      h('h3', {}, column.name, column.note ? h('small', {}, column.note) : null),
      use(head(column, at))));
  const rifts = columns.slice(1).map((_, at) => h('div.rift', { 'aria-hidden': 'true', style: `grid-column:${3 + 2 * at}` }));
  const body = rows.map((row, nth) =>
    h('div.row', { role: 'row', style: `--row:${3 + 2 * nth}` },
      h('div.lab', { role: 'rowheader' }, use(row.label())),
      columns.map((_, at) => h('div.cell', { role: 'cell', style: place(at) }, use(row.cell(at))))));
  const style = `--columns:${columns.length};grid-template-rows:repeat(${2 + 2 * rows.length},auto)`;
  const element = h('div.atlas', { role: 'table', 'aria-label': 'Locations', style },
    links.length ? use(lanes(links, heads, onLink)) : null,
    columns.map((_, at) => h('div.slab', { 'aria-hidden': 'true', style: place(at) })),
    rifts,
    h('div.row', { role: 'row' }, h('div.corner', { role: 'columnheader' }, corner), heads),
    body);
  return {
    element,
    update(data) {
      const gaps = rifts.map((rift, at) => {
        const isSplit = data.columns[at].side !== data.columns[at + 1].side;
        rift.classList.toggle('on', isSplit);
        return isSplit ? 'var(--rift)' : 'var(--gap)';
      });
      const tracks = columns.map((_, at) => `minmax(var(--narrowest), 1fr) ${gaps[at] ?? ''}`);
      element.style.gridTemplateColumns = `var(--lab) ${tracks.join(' ')}`;
      parts.forEach((part) => part.update(data));
    },
  };
}

function lanes(links, heads, onLink) {
  const canvas = svg('svg', { 'aria-hidden': 'true' });
  const wires = route(links).map((way, at) => wire(way, at, onLink));
  const height = HEADROOM + LANE * Math.max(...wires.map(({ lane }) => lane + 1));
  canvas.append(...wires.flatMap(({ paths }) => paths));
  const cell = h('div', { role: 'cell' }, canvas, wires.map(({ elements }) => elements));

  function draw() {
    const origin = canvas.getBoundingClientRect().left;
    const boxes = heads.map((head) => head.getBoundingClientRect());
    const x = (column, port) => boxes[column].left - origin + boxes[column].width * port;
    for (const { a, b, ports, lane, lay } of wires) lay(x(a, ports[0]), x(b, ports[1]), height - LANE * (lane + 1), height);
  }
  const observer = new ResizeObserver(draw);
  [canvas, ...heads, ...wires.map(({ label }) => label)].forEach((element) => observer.observe(element));

  return {
    element: h('div.lanes', { role: 'row', 'aria-label': 'Links', style: `height:${height}px` }, cell),
    update(data) {
      const changed = wires.map((it) => it.update(data));
      if (changed.includes(true)) draw();
    },
  };
}

/** Gives each link the lowest lane that is free, and at both ends a port: a share of the column's width. */
function route(links) {
  const ways = links.map(({ a, b }) => ({ a, b }));
  const laid = [];
  for (const way of [...ways].sort((one, other) => one.b - one.a - (other.b - other.a))) {
    const below = laid.filter(({ a, b }) => a < way.b && way.a < b);
    way.lane = Math.max(-1, ...below.map(({ lane }) => lane)) + 1;
    laid.push(way);
  }
  // The higher a link, the nearer to the middle it leaves, so that it passes over the lower ones.
  const port = (way, column) => {
    const left = laid.filter(({ b }) => b === column);
    const all = [...left, ...laid.filter(({ a }) => a === column).reverse()];
    return 0.5 + (all.indexOf(way) - (all.length - 1) / 2) * Math.min(0.26, 0.8 / all.length);
  };
  return ways.map((way) => ({ ...way, ports: [port(way, way.a), port(way, way.b)] }));
}

function wire(way, at, onLink) {
  let link;
  const label = onLink ? h('button.link', { type: 'button', onclick: () => onLink(link) }) : h('span.link');
  const [line, bars] = [svg('path'), svg('path.bar')];
  const dots = onLink && !reducedMotion() ? ['normal', 'reverse'].map(dot) : [];
  return {
    ...way,
    label,
    paths: [line, bars],
    elements: [label, dots.map(({ element }) => element)],

    lay(from, to, y, ground) {
      const [middle, half] = [(from + to) / 2, label.offsetWidth / 2 + (link?.state === 'down' ? 7 : 0)];
      const side = (x, turn, end) => `M${x} ${ground}V${y + CORNER}L${x + turn} ${y}H${end}`;
      attr(line, 'd', side(from, CORNER, middle - half) + side(to, -CORNER, middle + half));
      attr(bars, 'd', link?.state === 'down' ? `M${middle - half} ${y - 7}v14M${middle + half} ${y - 7}v14` : '');
      Object.assign(label.style, { left: `${middle}px`, top: `${y}px` });
      const points = [[from, ground], [from, y + CORNER], [from + CORNER, y], [to - CORNER, y], [to, y + CORNER], [to, ground]];
      dots.forEach((it) => it.follow(points));
    },

    /** True if it has to be laid anew. */
    update({ links, columns }) {
      const before = link?.state;
      link = links[at];
      const time = link.round_trip_us == null ? 'up' : micros(link.round_trip_us);
      const text = link.label ?? WORDS[link.state] ?? time;
      put(label, text);
      attr(label, 'class', `link ${CLASSES[link.state]}`);
      attr(line, 'class', CLASSES[link.state]);
      const meaning = link.state === 'up' && link.round_trip_us != null ? ' round trip' : '';
      const action = !onLink ? '' : link.state === 'up' ? '. Cut it' : '. Restore it';
      attr(label, onLink ? 'aria-label' : 'title', `${columns[link.a].name} – ${columns[link.b].name}: ${text}${meaning}${action}`);
      dots.forEach((it) => it.pace(link.state === 'up' && !link.isIdle && link.round_trip_us));
      return before !== link.state;
    },
  };
}

function dot(direction) {
  const element = h('i.dot', { 'aria-hidden': 'true' });
  const animation = element.animate([], { duration: 1000, iterations: Infinity, direction });
  return {
    element,
    follow(points) {
      let length = 0;
      const lengths = points.map(([x, y], at) => (length += at && Math.hypot(x - points[at - 1][0], y - points[at - 1][1])));
      const frame = ([x, y], at) => ({ transform: `translate(${x}px, ${y}px)`, offset: lengths[at] / length });
      if (length) animation.effect.setKeyframes(points.map(frame));
    },
    pace(roundTripUs) {
      element.hidden = !roundTripUs;
      if (roundTripUs) animation.playbackRate = 1e6 / ((roundTripUs / 2) * DOT_SLOWDOWN);
    },
  };
}
