// What happened, the newest first.

import { h, sign } from './dom.js';
import { clock } from './format.js';

const DAY_MS = 24 * 3600 * 1000;

export function events() {
  const list = h('ol.events', { tabindex: 0, 'aria-label': 'Events' });
  let items = new Map();
  return {
    element: h('section.panel', {}, h('h2', {}, 'Events'), list),
    update({ events, time_ms: now }) {
      const old = items;
      items = new Map();
      for (const { time_ms, level, text } of events) {
        const stamp = new Date(time_ms).toISOString();
        const when = now - time_ms > DAY_MS ? stamp.slice(5, 10) : clock(time_ms);
        const key = `${stamp} ${when} ${text}`;
        const time = h('time', { datetime: stamp, title: stamp }, when);
        items.set(key, old.get(key) ?? h('li', {}, time, sign(level), h('span', {}, text)));
      }
      // Those that stay are not touched, so the list does not jump under a reader.
      for (const [key, item] of old) if (!items.has(key)) item.remove();
      [...items.values()].forEach((item, at) => list.children[at] === item || list.insertBefore(item, list.children[at] ?? null));
    },
  };
}
