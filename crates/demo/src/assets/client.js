// What the demo's client of one space sees in one region: its last writes, and the sample keys.

import { attr, big, fill, h, put, svg } from './dom.js';
import { micros, number } from './format.js';

/** The tape in pixels: its height, and from one write to the next. */
const HEIGHT = 26;
const PITCH = 6;

/** A bar grows by a pixel for so many microseconds, up to the top. */
const US_A_PIXEL = 15000;

const CAUSES = { 'frozen-node': 'frozen node', 'slow-disk': 'for a disk', leader: 'for a leader', other: '' };

export function client(space, region) {
  const [result, why, count, items] = [big(), h('span.soft'), h('dd'), h('dd')];
  const writes = tape();
  const read = h('b');
  const keys = h('dl.keys', {}, h('dt', {}, 'count'), count, h('dt', {}, 'items'), items);
  return {
    element: h('div.client', {}, h('div.two', {}, result, why), writes.element, h('p.read', {}, read, h('span.soft', {}, 'to read')), keys),
    update({ spaces }) {
      const seen = spaces[space].clients[region];
      const [level, text, reason] = outcome(seen);
      result.show(level, text);
      put(why, reason);
      put(read, seen.read_us == null ? 'unable' : micros(seen.read_us));
      read.classList.toggle('bad', seen.read_us == null);
      writes.update(seen.tape);
      keys.classList.toggle('bad', !seen.values);
      fill(count, seen.values, () => (seen.values ? counter(seen.values) : 'no answer'));
      fill(items, seen.values?.items, () => (seen.values ? members(seen.values) : 'no answer'));
    },
  };
}

function outcome({ state, us, on, error }) {
  if (state === 'answered') return ['well', micros(us), 'to write'];
  if (state === 'waits') return ['warn', 'waits', CAUSES[on]];
  if (state === 'unknown') return ['warn', 'unknown', 'no reply'];
  if (state === 'no-node') return ['bad', 'no node', 'none running'];
  return ['bad', 'refused', error === 'NOQUORUM' ? 'no majority' : error];
}

/** `4,113 + 217`: what all sides have, and what this one has added. A visitor may store any text. */
function counter({ count, parts }) {
  if (parts) return [number(parts[0]), h('span.plus', {}, ` + ${number(parts[1])}`)];
  return /^-?\d{1,12}$/.test(count) ? number(Number(count)) : count;
}

function members({ items }) {
  if (!items.length) return h('span.soft', {}, 'none');
  return items.map(([name, isOwn]) => [isOwn ? h('span.plus', {}, `+${name}`) : name, ' ']);
}

/** A bar for each write, as high as it took long; a cross for a refusal, a ring if nobody knows. */
function tape() {
  const paths = { answered: svg('path'), refused: svg('path.refused'), unknown: svg('path.unknown') };
  const element = svg('svg.tape', { 'aria-hidden': 'true' }, Object.values(paths));
  return {
    element,
    update(writes) {
      const width = element.clientWidth;
      const drawn = { answered: '', refused: '', unknown: '' };
      writes.slice(-Math.floor(width / PITCH)).forEach((write, at, shown) => {
        const x = width - (shown.length - at - 0.5) * PITCH;
        if (write === 'refused') drawn.refused += `M${x - 2} ${HEIGHT - 4.5}l4 4m0-4l-4 4`;
        else if (write === 'unknown') drawn.unknown += `M${x} ${HEIGHT - 4.5}a2 2 0 1 0 .01 0`;
        else if (write != null) drawn.answered += `M${x} ${HEIGHT}v${-Math.min(HEIGHT, 1.5 + write / US_A_PIXEL).toFixed(1)}`;
      });
      for (const [name, path] of Object.entries(paths)) attr(path, 'd', drawn[name]);
    },
  };
}
