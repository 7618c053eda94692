// The view of a cluster, from the JSON of `observer.rs`.

import { atlas } from './atlas.js';
import { charts } from './charts.js';
import { attr, big, command, fill, h, kind, put, sign, tone } from './dom.js';
import { events } from './events.js';
import { age, count, micros, rate } from './format.js';
import { headline } from './headline.js';
import { locality } from './locality.js';
import { shards } from './shards.js';
import { usage } from './usage.js';

export const clusterView = {
  title: 'Cluster',
  url: 'api/cluster',
  create() {
    const verdict = headline(['Clients', 'Data', 'Action']);
    const [left, side] = [[usage(), places(), shards(), problems(), ...locality()], [charts(), events()]];
    const elements = (parts) => parts.map(({ element }) => element);
    return {
      elements: [verdict.element, h('div.left', {}, elements(left)), h('div.side', {}, elements(side))],
      update(view) {
        const { clients, data, urgency, advice, commands } = view.verdict;
        const you = [urgency && { b: `${urgency}. ` }, advice, commands.map(command)];
        verdict.update({ ...view.verdict, answers: [clients, data, you] }, view.time_ms);
        [...left, ...side].forEach((part) => part.update(view));
      },
    };
  },
};

/** A row for each space, and one for the nodes. */
function places() {
  const element = h('div');
  let table;
  return {
    element,
    update(view) {
      const isAlone = view.columns[0].nodes[0].node === 0;
      fill(element, [isAlone, view.spaces.map(({ name, kind }) => [name, kind])], () => {
        const rows = view.spaces.map((space, nth) => ({ label: () => promise(space, nth), cell: (at) => service(nth, at) }));
        const label = h('div', {}, h('b', {}, 'Nodes'), h('p.soft', {}, 'Request rate and disk sync latency'));
        rows.push({ label: () => ({ element: label, update() {} }), cell: nodes });
        const corner = h('p.soft', {}, `${isAlone ? 'Request' : 'Write'} latency and requests per second`);
        table = atlas({ corner, head, rows });
        return table.element;
      });
      table.update(view);
    },
  };
}

function head(_, at) {
  const element = h('span');
  return {
    element,
    update({ columns, grouping }) {
      const { nodes } = columns[at];
      const seen = nodes.filter((node) => node.seen).length;
      const all = count(nodes.length, 'node');
      put(element, grouping === 'node' ? null : seen < nodes.length ? `${seen} of ${all}` : all);
      attr(element, 'class', seen < nodes.length ? 'warn' : 'soft');
    },
  };
}

function promise(space, nth) {
  const [pips, state, words] = [h('span.pips', { role: 'img' }), h('span'), h('p.soft.promise')];
  const line = h('p.state', {}, pips, state);
  return {
    element: h('div', {}, h('b', {}, space.name), h('span.soft', {}, kind(space.kind)), line, words),
    update({ spaces }) {
      const { copies, copies_wanted, level } = spaces[nth];
      fill(pips, [copies, copies_wanted], () => Array.from({ length: copies_wanted }, (_, at) => h(at < copies ? 'i.in' : 'i')));
      for (const name of ['aria-label', 'title']) attr(pips, name, `${copies} of ${copies_wanted} replicas`);
      put(state, spaces[nth].state);
      put(words, spaces[nth].promise);
      attr(line, 'class', `state ${tone(level)}`);
    },
  };
}

function service(nth, at) {
  const [value, note, refusals] = [big(), h('span.soft'), h('span.bad.refusals')];
  return {
    element: h('div.two', {}, value, note, refusals),
    update({ spaces }) {
      const cell = spaces[nth].cells[at];
      value.show(cell.level, cell.word ?? (cell.write_us == null ? 'serves' : micros(cell.write_us)));
      put(note, cell.note ?? rate(cell.requests_per_second));
      put(refusals, cell.refused_per_second >= 0.5 ? `${rate(cell.refused_per_second)} refused` : null);
    },
  };
}

function nodes(at) {
  const element = h('div');
  return {
    element,
    update({ columns, grouping, time_ms }) {
      const all = columns[at].nodes;
      const spans = () => [h('span'), h('span'), h('span.soft'), h('span.soft')];
      fill(element, all.map(({ node }) => node), () => all.map(() => h('div.node', {}, spans())));
      all.forEach((node, nth) => {
        const [name, state, load, disk] = element.children[nth].children;
        const zone = grouping === 'region' && node.zone ? h('span.soft', {}, ` ${node.zone}`) : null;
        put(name, [{ b: node.name }, zone]);
        put(state, node.state);
        attr(state, 'class', tone(node.level));
        put(load, node.seen ? rate(node.requests_per_second) : 'no answer');
        attr(load, 'title', node.reason ?? 'Requests per second');
        if (node.seen) put(disk, node.sync_us == null ? 'disk idle' : `disk ${micros(node.sync_us)}`);
        else put(disk, node.since_ms && age(time_ms - node.since_ms));
      });
    },
  };
}

/** All that `quorate status` would list. */
function problems() {
  const list = h('ol');
  const element = h('section.problems', {}, h('h2', {}, 'Problems'), list);
  return {
    element,
    update({ problems, time_ms }) {
      element.hidden = !problems.length;
      const item = ({ level }) => h('li', {}, sign(level), h('div', {}, h('p', {}, h('b'), h('span.soft')), h('p')));
      fill(list, problems.map(({ level }) => level), () => problems.map(item));
      problems.forEach(({ what, since_ms, advice, commands }, at) => {
        const [title, help] = list.children[at].lastChild.children;
        put(title.firstChild, what);
        put(title.lastChild, since_ms && ` (for ${age(time_ms - since_ms)})`);
        put(help, [advice, commands.map(command)]);
      });
    },
  };
}
