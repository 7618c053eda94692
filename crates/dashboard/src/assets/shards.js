// A bar for each space, cut as its slots are. Each part names its leader, and lights up when that changes.

import { attr, fill, h, put, reducedMotion } from './dom.js';
import { count } from './format.js';

const SLOTS = 16384;

export function shards() {
  const element = h('section.slots');
  const summary = h('span');
  let bars = [];
  return {
    element,
    update({ spaces, columns }) {
      const isAlone = columns.length === 1 && columns[0].nodes.length === 1;
      fill(element, spaces.map(({ name }) => name), () => {
        bars = spaces.map(({ name }) => bar(name));
        return [h('h2', {}, 'Shards'), summary, bars.map((it, at) => [h('span', {}, spaces[at].name), it.element])];
      });
      spaces.forEach((space, at) => bars[at].update(space, isAlone));
      const all = spaces.reduce((sum, space) => sum + space.shard_count, 0);
      const unserved = all - spaces.flatMap((space) => space.shards).filter((shard) => shard.is_served).length;
      put(summary, unserved ? `${unserved} of ${all} are not served here` : isAlone ? '' : 'and their leaders');
      attr(summary, 'class', unserved ? 'bad' : 'soft');
    },
  };
}

function bar(name) {
  const element = h('ol', { 'aria-label': `Shards of ${name}` });
  return {
    element,
    update(space, isAlone) {
      const parts = partsOf(space, isAlone);
      fill(element, parts.map(({ slots }) => slots), () => parts.map(({ slots }) => h('li', { style: `flex-grow:${slots}` })));
      parts.forEach(({ text, title, isServed }, at) => {
        const item = element.children[at];
        if (item.textContent && item.textContent !== text && isServed && !reducedMotion()) {
          item.animate([{ background: 'var(--data)', color: 'var(--ground)' }, {}], { duration: 1600, easing: 'ease-in' });
        }
        put(item, h('span', {}, text));
        attr(item, 'class', isServed ? '' : 'none');
        attr(item, 'title', title);
      });
    },
  };
}

function partsOf({ kind, shards, shard_count }, isAlone) {
  const isWhole = shards.length === shard_count && shards.every((shard) => shard.is_served);
  if (isWhole && (kind === 'eventual' || isAlone)) {
    const text = `${count(shard_count, 'shard')}, ${isAlone ? 'all on this node' : 'served by every replica'}`;
    return [{ slots: SLOTS, text, title: text, isServed: true }];
  }
  if (!shards.some((shard) => shard.is_served)) {
    const text = `${count(shard_count, 'shard')}, none served`;
    return [{ slots: SLOTS, text, title: text, isServed: false }];
  }
  const parts = [];
  let next = 0;
  const skipTo = (slot) => {
    const title = `Slots ${next} to ${slot - 1}: no reachable replica`;
    if (slot > next) parts.push({ slots: slot - next, text: 'not seen', title, isServed: false });
  };
  for (const { shard, first_slot, last_slot, leader, is_served, nodes, copies_wanted } of shards) {
    skipTo(first_slot);
    next = last_slot + 1;
    const text = is_served ? (leader ?? 'served') : 'none';
    const title = `Shard ${shard}, slots ${first_slot} to ${last_slot}: ${text}, ${nodes.length} of ${copies_wanted} replicas`;
    parts.push({ slots: next - first_slot, text, title, isServed: is_served });
  }
  skipTo(SLOTS);
  return parts;
}
