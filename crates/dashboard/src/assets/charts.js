// Requests and latency of the last minutes, with one cursor for both.

import { SIGNS, attr, h, put, svg, tone } from './dom.js';
import { clock, micros, number } from './format.js';

/** The axis grows with what there is to show: seconds. */
const SPANS = [60, 120, 240, 600];

/** Pixels: under the graph for its labels, and between the signs of two events. */
const AXIS = 16;
const MARK_GAP = 10;

const KEY_STEPS = { ArrowLeft: 5, ArrowRight: -5, Home: Infinity, End: -Infinity };

export function charts() {
  let data;
  /** How many seconds before the end the cursor is; null if there is none. */
  let cursor = null;
  const point = (ago) => {
    cursor = ago == null || !data ? null : Math.max(0, Math.min(data.span - 1, Math.round(ago)));
    draw();
  };
  const step = (by) => point((cursor ?? 0) + by);
  const both = [chart('Requests', requests, point, step), chart('Latency', latency, point, step)];
  const draw = () => data && both.forEach((it) => it.draw(data, cursor));
  new ResizeObserver(draw).observe(both[0].element);
  return {
    element: h('div.charts', {}, both.map(({ element }) => element)),
    update({ history, events }) {
      if (data?.endMs === history.end_ms) return;
      const points = history.points.map((it, at) => {
        const [total, refused, p50, p99, answered] = it ?? [];
        return { ago: history.points.length - 1 - at, answered, refused, p50, p99, isPartial: total === null };
      });
      const span = SPANS.find((seconds) => seconds >= points.length) ?? points.length;
      data = { endMs: history.end_ms, span, points, events };
      draw();
    },
  };
}

function chart(title, kind, point, step) {
  const reading = h('span');
  let seconds = 0;
  const canvas = svg('svg.chart', {
    tabindex: 0,
    role: 'slider',
    'aria-label': `${title} over time`,
    'aria-valuemax': 0,
    onpointermove(event) {
      const { right, width } = canvas.getBoundingClientRect();
      point(((right - event.clientX) / width) * seconds);
    },
    onpointerleave: () => point(null),
    onblur: () => point(null),
    onkeydown(event) {
      if (!KEY_STEPS[event.key]) return;
      event.preventDefault();
      step(KEY_STEPS[event.key]);
    },
  });
  return {
    element: h('section.panel', {}, h('h2', {}, title, reading), canvas),
    draw({ endMs, span, points, events }, cursor) {
      seconds = span - 1;
      const box = canvas.getBoundingClientRect();
      if (!box.width) return;
      const [width, height] = [box.width, box.height - AXIS];
      const frame = { width, height, x: (ago) => width * (1 - ago / seconds) };
      const label = (x, anchor, text) => svg('text', { x, y: height + 14, 'text-anchor': anchor }, text);
      canvas.replaceChildren(
        ...kind.plot(points, frame),
        ...marks(events, endMs, frame),
        svg('path.cur', { d: cursor == null ? '' : `M${frame.x(cursor)} 0V${height}` }),
        label(0, 'start', `${span / 60} min ago`), label(width / 2, 'middle', span > 60 ? span / 120 : '30 s'), label(width, 'end', 'now'));
      const at = points.at(-1 - (cursor ?? 0));
      const [time, text] = [clock(endMs - (cursor ?? 0) * 1000), at?.answered == null ? 'no data' : kind.read(at)];
      put(reading, cursor == null ? text : `${time}: ${text}`);
      attr(reading, 'class', kind === requests && at?.refused ? 'bad' : '');
      attr(canvas, 'aria-valuemin', -seconds);
      attr(canvas, 'aria-valuenow', -(cursor ?? 0));
      attr(canvas, 'aria-valuetext', `${time}: ${text}`);
    },
  };
}

const requests = {
  read: ({ answered, refused, isPartial }) => `${isPartial ? '≥ ' : ''}${number(answered)}/s answered, ${number(refused)} refused`,
  plot(points, frame) {
    const top = roundUp(Math.max(10, ...points.map(({ answered, refused }) => answered + refused || 0)));
    const y = (value) => frame.height - (value / top) * (frame.height - 14);
    const known = runs(points, ({ answered, isPartial }) => answered != null && !isPartial);
    const partial = runs(points, ({ isPartial }) => isPartial);
    const [answered, all] = [(it) => y(it.answered), (it) => y(it.answered + it.refused)];
    const band = (run, upper, lower) => `${line(run, frame, upper)}L${line([...run].reverse(), frame, lower).slice(1)}Z`;
    const { lines, labels } = grid([0, top / 2, top], y, frame, (value) => (value ? `${number(value)}/s` : ''));
    return [
      ...lines,
      svg('path.fill', { d: known.map((run) => band(run, answered, () => frame.height)).join('') }),
      svg('path.a', { d: known.map((run) => line(run, frame, answered)).join('') }),
      svg('path.b', { d: partial.map((run) => line(run, frame, answered)).join('') }),
      partial.length ? svg('text', { x: frame.width, y: 10, 'text-anchor': 'end' }, 'dashed: some nodes have no history') : '',
      svg('path.ref', { d: runs(points, ({ refused }) => refused).map((run) => band(run, all, answered)).join('') }),
      ...labels,
    ];
  },
};

const latency = {
  read: ({ p50, p99 }) => (p99 == null ? 'no requests' : `p50 ${micros(p50 ?? p99)}, p99 ${micros(p99)}`),
  plot(points, frame) {
    // Powers of ten in microseconds: from 1 ms to 1 s, and further if the values go there.
    const powers = points.flatMap(({ p50, p99 }) => [p50, p99]).filter(Boolean).map(Math.log10);
    const low = Math.max(1, Math.floor(Math.min(3, ...powers)));
    const high = Math.max(6, ...powers) + 0.2;
    const y = (us) => frame.height - (Math.max(0, Math.log10(us) - low) / (high - low)) * (frame.height - 8);
    const steps = Array.from({ length: Math.floor(high) - low + 1 }, (_, at) => 10 ** (low + at));
    const { lines, labels } = grid(steps, y, frame, (us) => (us < 1e6 ? `${us / 1e3} ms` : `${us / 1e6} s`));
    const curve = (name, style) => {
      const d = runs(points, (it) => it[name] != null).map((run) => line(run, frame, (it) => y(it[name])));
      return svg(`path.${style}`, { d: d.join('') });
    };
    const { p50, p99 } = points.at(-1) ?? {};
    const name = (text, at) => svg('text', { x: frame.width, y: at, 'text-anchor': 'end' }, text);
    const names = p50 == null ? [] : [name('p99', y(p99) - 7), name('p50', Math.min(y(p50) + 14, frame.height - 2))];
    return [...lines, curve('p99', 'a'), curve('p50', 'b'), ...labels, ...names];
  },
};

/** The next of 2, 4, 6, 10, 20, …: numbers with a round half. */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * [1, 2, 4, 6, 10].find((factor) => unit * factor >= value);
}

/** The stretches of neighbouring points that pass a test. */
function runs(points, passes) {
  const all = [[]];
  for (const point of points) {
    if (passes(point)) all.at(-1).push(point);
    else if (all.at(-1).length) all.push([]);
  }
  return all.filter((run) => run.length);
}

// A single point is drawn as a line of no length, which its round ends make a dot.
const line = (run, { x }, y) => `M${run.map((it) => `${x(it.ago).toFixed(1)} ${y(it).toFixed(1)}`).join('L')}h0`;

const grid = (values, y, { width }, name) => ({
  lines: values.map((value) => svg('path.grid', { d: `M0 ${y(value)}H${width}` })),
  labels: values.map((value) => svg('text', { x: 0, y: y(value) - 4 }, name(value))),
});

/** The signs of what went wrong; of those that are close together, the worst. */
function marks(events, endMs, { x, height }) {
  const placed = [];
  for (const level of ['bad', 'warn']) {
    for (const event of events.filter((it) => tone(it.level) === level)) {
      const at = x(Math.max(0, endMs - event.time_ms) / 1000);
      if (at >= 0 && placed.every((other) => Math.abs(other.at - at) >= MARK_GAP)) placed.push({ at, level });
    }
  }
  return placed.flatMap(({ at, level }) => [
    svg(`path.mark.${level}`, { d: `M${at} 4V${height}` }),
    svg(`path.${level}`, { d: SIGNS[level], fill: 'currentColor', transform: `translate(${at - 4.5} -5)scale(.56)` }),
  ]);
}
