// Placement by region, bounded reads and risks, from the JSON of `locality.rs`.

import { fill, h, put } from './dom.js';

export function locality() {
  return [
    section('Placement', (all) => all.placement),
    section('Bounded reads', (all) => all.reads),
    section('Fault tolerance', (all) => all.risks.map((text) => ({ text, notes: [] }))),
  ];
}

function section(title, itemsOf) {
  const list = h('ol');
  const element = h('section.locality', { 'aria-label': title }, h('h2', {}, title), list);
  const blank = ({ notes }) => h('li', {}, [h('p'), notes.map(() => h('p.soft'))]);
  return {
    element,
    update(view) {
      const items = itemsOf(view.locality);
      const shape = items.map(({ notes }) => notes.length);
      element.hidden = !items.length;
      fill(list, shape, () => items.map(blank));
      items.forEach(({ name, text, notes }, at) => {
        const lines = [[name && [{ b: name }, ' '], text], ...notes];
        lines.forEach((line, nth) => put(list.children[at].children[nth], line));
      });
    },
  };
}
