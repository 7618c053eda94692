// The demo's view: the columns of the cluster's page, in which links, regions and nodes are buttons.

import { atlas } from './atlas.js';
import { client } from './client.js';
import { attr, command, fill, h, kind, post, put } from './dom.js';
import { events } from './events.js';
import { number } from './format.js';
import { headline } from './headline.js';
import { stations } from './station.js';
import { tuning } from './tuning.js';

const [STRONG, EVENTUAL] = [0, 1];

export const demoView = {
  title: 'Demo',
  url: 'api/demo',
  everyMs: 250,
  create({ refresh }) {
    const act = (action) => post('api/demo/act', action).then(refresh, refresh);
    const verdict = headline(['Strong', 'Eventual', 'Next']);
    verdict.element.classList.add('steady');
    const left = [lag(), tools(act), regions(act)];
    const side = [counts(), tuning(act), joinIn(), events()];
    const elementsOf = (parts) => parts.map(({ element }) => element);
    return {
      elements: [verdict.element, h('div.left', {}, elementsOf(left)), h('div.side', {}, elementsOf(side))],
      update(data) {
        verdict.update(data.verdict, data.time_ms);
        [...left, ...side].forEach((part) => part.update(data));
      },
    };
  },
};

function lag() {
  const element = h('p.lag.warn');
  return {
    element,
    update({ slow_percent: percent }) {
      element.hidden = percent == null;
      put(element, `This machine cannot keep up: the demo runs at ${percent} % of real time. Latencies are in simulated time.`);
    },
  };
}

function tools(act) {
  const element = h('div.tools', { role: 'group', 'aria-label': 'Break something' });
  let shown;
  const button = (_, at) => h('button.btn', { type: 'button', onclick: () => shown[at].action && act(shown[at].action) });
  return {
    element,
    update(data) {
      shown = data.tools;
      fill(element, shown.length, () => shown.map(button));
      shown.forEach(({ label, action, is_next }, at) => {
        put(element.children[at], label);
        attr(element.children[at], 'aria-disabled', !action);
        element.children[at].classList.toggle('main', is_next);
      });
    },
  };
}

function regions(act) {
  const nodes = h('div', {}, h('b', {}, 'Nodes'), h('p.soft', {}, 'Click one to kill, freeze or slow it.'));
  const grid = atlas({
    corner: [h('b', {}, 'Links'), h('p.soft', {}, 'Click one to cut it. The dots are 20 times slower than messages.')],
    head: (_, at) => cutOff(at, act),
    rows: [
      { label: () => ({ element: nodes, update() {} }), cell: (at) => stations(at, act) },
      {
        label: () => promise(STRONG, kind('strong', 'Strong'), 'A write commits when 3 of 5 nodes have it.'),
        cell: (at) => client(STRONG, at),
      },
      {
        label: () => promise(EVENTUAL, kind('eventual', 'Eventual'), 'Every node accepts writes.'),
        cell: (at) => client(EVENTUAL, at),
      },
    ],
    onLink: ({ is_cut, names }) => act({ do: is_cut ? 'mend' : 'cut', link: names }),
  });
  return {
    element: grid.element,
    update(data) {
      const columns = data.columns.map((column) => ({ ...column, note: `port ${column.port}` }));
      const isDown = (at) => columns[at].nodes.every(({ role }) => role === 'killed' || role === 'frozen');
      const links = data.links.map((link) => ({
        ...link,
        names: [columns[link.a].name, columns[link.b].name],
        state: link.is_cut ? 'down' : 'up',
        label: link.is_cut ? 'cut' : null,
        isIdle: isDown(link.a) || isDown(link.b),
      }));
      grid.update({ ...data, columns, links });
    },
  };
}

function cutOff(at, act) {
  let region;
  const onclick = () => act({ do: region.is_cut_off ? 'reconnect' : 'cut-off', region: region.name });
  const element = h('button.btn', { type: 'button', onclick });
  return {
    element,
    update({ columns }) {
      region = columns[at];
      const label = region.is_cut_off ? 'Reconnect' : 'Cut off';
      put(element, label);
      attr(element, 'aria-label', `${label} ${region.name}`);
    },
  };
}

/** What a space promises, and how the values beside it compare. */
function promise(space, title, text) {
  const comparison = h('p.comparison');
  return {
    element: h('div', {}, h('b', {}, title), h('p.soft', {}, text), comparison),
    update({ spaces }) {
      put(comparison, compare(space, spaces[space]));
    },
  };
}

function compare(space, { is_apart, is_equal, clients }) {
  if (is_apart) return 'Diverged: + is not merged yet.';
  if (is_equal && clients.every(({ values }) => values)) return 'Equal everywhere.';
  if (space === STRONG) return is_equal ? 'Never two versions.' : 'One version, read at different times.';
  return is_equal ? 'Equal wherever available.' : 'Changes are replicating.';
}

function counts() {
  const all = [
    ['Acknowledged', ({ acknowledged }) => [acknowledged, 'successful writes']],
    ['Lost', ({ lost }) => [lost, 'of these, at any node']],
    ['Refused', ({ refused, unknown }) => [refused, `and not written${unknown ? `; ${number(unknown)} unknown` : ''}`]],
    ['Merged', ({ merged, apart }) => [merged, apart ? `${number(apart)} more waiting to merge` : 'written during a partition']],
  ].map(([name, read]) => ({ name, read, value: h('span'), note: h('small') }));
  const list = all.map(({ name, value, note }) => h('div', {}, h('dt', {}, name), h('dd', {}, value, note)));
  return {
    element: h('section.counts', { 'aria-label': 'Write counts' }, h('dl.count', {}, list)),
    update(data) {
      for (const { read, value, note } of all) {
        const [count, text] = read(data.counts);
        put(value, number(count));
        put(note, text);
      }
    },
  };
}

function joinIn() {
  const lines = h('div');
  const text = 'Each region has a port. Cut off Tokyo, then connect to it:';
  return {
    element: h('section.panel.join', {}, h('h2', {}, 'Connect a client'), h('p.soft', {}, text), lines),
    update({ columns, spaces }) {
      const { port } = columns.at(-1);
      fill(lines, port, () => spaces.map(({ prefix }) => command(`redis-cli -p ${port} incr ${prefix}count`)));
    },
  };
}
