// The figures of a single node, from `usage.rs`.

import { fill, h, put } from './dom.js';

export function usage() {
  const element = h('section.usage', { 'aria-label': 'Usage' });
  return {
    element,
    update({ usage: figures }) {
      element.hidden = !figures.length;
      fill(element, figures.length, () => figures.map(({ name }) => h('div', {}, h('h2', {}, name), h('b'), h('p.soft'))));
      figures.forEach(({ value, note }, at) => {
        put(element.children[at].children[1], value);
        put(element.children[at].children[2], note);
      });
    },
  };
}
