// The text sections, from `byzantine.rs`, `residency.rs`, `locality.rs` and the planner.

import { attr, fill, h, put } from './dom.js';

export function locality() {
  return [
    section('Byzantine spaces', (view) => view.byzantine),
    section('Residency', (view) => view.residency),
    section('Placement', (view) => view.locality.placement),
    section('Bounded reads', (view) => view.locality.reads),
    section('Fault tolerance', ({ review }) => [
      { text: review.verdict, notes: review.risks, holds: review.level === 'good' },
      ...review.advice.map(({ text, command }) => ({ text, notes: [command] })),
    ]),
  ];
}

function section(title, itemsOf) {
  const list = h('ol');
  const element = h('section.locality', { 'aria-label': title }, h('h2', {}, title), list);
  const blank = ({ notes }) => h('li', {}, [h('p'), notes.map(() => h('p.soft'))]);
  return {
    element,
    update(view) {
      const items = itemsOf(view);
      const shape = items.map(({ notes }) => notes.length);
      element.hidden = !items.length;
      fill(list, shape, () => items.map(blank));
      items.forEach(({ name, text, notes, holds }, at) => {
        attr(list.children[at].firstChild, 'class', holds === false ? 'warn' : '');
        const lines = [[name && [{ b: name }, ' '], text], ...notes];
        lines.forEach((line, nth) => put(list.children[at].children[nth], line));
      });
    },
  };
}
