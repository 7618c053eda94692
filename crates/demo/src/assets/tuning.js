// The strong space's latency settings: where it is led, and whether replicas answer reads.

import { attr, command, fill, h, put } from './dom.js';

export function tuning(act) {
  const leader = choice('Leader', (region) => act({ do: 'lead', region }));
  const reads = choice('Local reads', (value) => act({ do: 'local-reads', on: value === 'on' }));
  const note = h('p.soft', { role: 'status' });
  const line = h('div');
  const title = h('h2', {}, 'Speed up the strong space');
  return {
    element: h('section.panel.tuning', {}, title, leader.element, reads.element, note, line),
    update({ columns, tuning: settings }) {
      const { leaders, stale_ms: staleMs, error } = settings;
      leader.update([...columns.map(({ name }) => name), 'any', 'follow'], leaders);
      reads.update(['off', 'on'], staleMs ? 'on' : 'off');
      put(note, explain(settings, columns));
      attr(note, 'class', error ? 'bad' : 'soft');
      const stale = staleMs ? `${staleMs / 1000}s --stale-for all` : 'off';
      const at = `127.0.0.1:${columns[0].port}`;
      const text = [
        'quorate space alter orders',
        `--leaders ${leaders}`,
        `--stale ${stale}`,
        `--at ${at}`,
      ].join(' \\\n  ');
      fill(line, text, () => command(text));
    },
  };
}

/** A row of buttons, of which the current value's is pressed. */
function choice(label, choose) {
  const buttons = h('div', { role: 'group', 'aria-label': label });
  const button = (name) => h('button.btn', { type: 'button', onclick: () => choose(name) }, name);
  return {
    element: h('div.choice', {}, h('span.soft', {}, label), buttons),
    update(names, current) {
      fill(buttons, names, () => names.map(button));
      for (const child of buttons.children) {
        attr(child, 'aria-pressed', child.textContent === current);
      }
    },
  };
}

function explain({ leaders, stale_ms: staleMs, is_changing: isChanging, error }, columns) {
  if (isChanging) return 'Changing the setting…';
  if (error) return `The change was not confirmed: ${error}`;
  const wanted = columns.find(({ name }) => name === leaders);
  if (wanted && !wanted.nodes.some(({ role }) => role === 'leader')) {
    return `The leader moves to ${leaders} once a node there is healthy and has caught up.`;
  }
  if (leaders === 'follow') {
    return 'The leader moves to a region that is twice as busy for 30 s. Add load with your own client.';
  }
  if (staleMs) return `Reads are at most ${staleMs / 1000} s stale. The values shown come from transactions, which still go to the leader.`;
  return 'Every read and write travels to the leader, and waits for a majority.';
}
