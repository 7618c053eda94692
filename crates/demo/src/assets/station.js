// The nodes of a region as buttons, each with a menu of what can be done to it.

import { attr, fill, h, put, svg } from './dom.js';
import { micros } from './format.js';

/** By role: what is said, the radius of the dot in the ring, and a mark in its place. */
const ROLES = {
  leader: ['leads', 7, ''],
  follower: ['follows', 3, ''],
  leaderless: ['no leader', 0, ''],
  frozen: ['frozen', 0, 'M10.5 8v10M15.5 8v10'],
  killed: ['killed', 0, 'M8.5 8.5l9 9m0-9l-9 9'],
};

/** Pixels between a menu and its button, or the edge of the window. */
const MARGIN = 6;

export function stations(at, act) {
  const element = h('div');
  let parts;
  return {
    element,
    update(data) {
      const { nodes } = data.columns[at];
      parts ??= nodes.map(() => station(act));
      fill(element, parts.length, () => parts.map((part) => part.element));
      parts.forEach((part, nth) => part.update(nodes[nth], data));
    },
  };
}

function station(act) {
  let items;
  const [dot, mark, name, state] = [svg('circle', { cx: 13, cy: 13 }), svg('path'), h('b'), h('small')];
  const icon = svg('svg', { viewBox: '0 0 26 26', 'aria-hidden': 'true' }, svg('circle', { cx: 13, cy: 13, r: 11 }), dot, mark);
  const button = h('button.station', { type: 'button', 'aria-haspopup': 'menu', 'aria-expanded': false }, icon, h('span', {}, name, state));
  const menu = menuOf(button, () => items, (verb) => act({ do: verb, node: name.textContent }));
  return {
    element: [button, menu],
    update(node, data) {
      items = choices(node, data);
      const [role, radius, path] = ROLES[node.role];
      const troubles = [node.slow_disk && 'slow disk', node.wrong_clock && `clock +${data.skew_s} s`, node.lies && 'lies'].filter(Boolean);
      attr(dot, 'r', radius);
      attr(mark, 'd', path);
      attr(menu, 'aria-label', node.name);
      put(name, node.name);
      put(state, [role, ...troubles].join(', '));
      button.classList.toggle('bad', path !== '');
      button.classList.toggle('warn', !path && (radius === 0 || troubles.length > 0));
    },
  };
}

/** Each is a verb of the API, a label and an explanation. */
function choices({ role, slow_disk, wrong_clock, lies }, { slow_sync_ms, skew_s }) {
  if (role === 'killed') return [['start', 'Start it', 'with the data on its disk']];
  return [
    role === 'frozen'
      ? ['thaw', 'Resume it', 'it will catch up on missed writes']
      : ['freeze', 'Freeze it', 'it stays connected but stops responding'],
    ['kill', 'Kill it', 'kill -9, with no clean shutdown'],
    slow_disk
      ? ['mend-disk', 'Restore its disk', 'back to normal speed']
      : ['slow-disk', 'Slow its disk', `a sync takes about ${micros(slow_sync_ms * 1000)}`],
    wrong_clock
      ? ['mend-clock', 'Correct its clock', `${skew_s} seconds back`]
      : ['skew-clock', 'Skew its clock', `${skew_s} seconds ahead`],
    lies
      ? ['stop-lying', 'Make it honest', 'its byzantine replica answers correctly again']
      : ['lie', 'Make it lie', 'its byzantine replica sends wrong answers'],
  ];
}

/** A popover: the browser closes it on Escape and on a click elsewhere, and gives the focus back. */
function menuOf(button, items, choose) {
  const menu = h('div.menu', { role: 'menu', popover: 'auto' });
  button.popoverTargetElement = menu;
  const item = ([verb, label, explanation], at) =>
    h('button', { type: 'button', role: 'menuitem', tabindex: -1, autofocus: at ? null : '', onclick: () => (menu.hidePopover(), choose(verb)) },
      label, h('small', {}, explanation));

  function place() {
    const { left, top, bottom } = button.getBoundingClientRect();
    const fitsBelow = bottom + MARGIN + menu.offsetHeight <= innerHeight;
    const x = Math.min(left, document.documentElement.clientWidth - menu.offsetWidth - MARGIN);
    const y = fitsBelow ? bottom + MARGIN : Math.max(MARGIN, top - MARGIN - menu.offsetHeight);
    Object.assign(menu.style, { left: `${Math.max(MARGIN, x) + scrollX}px`, top: `${y + scrollY}px` });
  }

  menu.addEventListener('beforetoggle', ({ newState }) => {
    attr(button, 'aria-expanded', newState === 'open');
    if (newState !== 'open') return;
    menu.replaceChildren(...items().map(item));
    // It has no size yet. Until then it is at its button, so that the focus does not scroll away.
    place();
    requestAnimationFrame(place);
  });
  menu.addEventListener('keydown', (event) => {
    const all = [...menu.children];
    const at = all.indexOf(document.activeElement);
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: -1 }[event.key];
    if (event.key === 'Tab') menu.hidePopover();
    if (to == null) return;
    event.preventDefault();
    all.at(to % all.length).focus();
  });
  return menu;
}
