// One sentence, and the answers under it. The tab's title and icon say the same.

import { SIGNS, attr, fill, h, put, sign } from './dom.js';
import { age } from './format.js';

const MARKS = { warn: '▲ ', bad: '✖ ' };
const ICON_COLOURS = { well: '#1a9c6c', warn: '#e08a00', bad: '#e0392e' };

/** A longer headline is set smaller. */
const SHORT_CHARS = 44;

export function headline(questions) {
  const mark = h('span.mark');
  const text = h('span', { id: 'headline', role: 'status' });
  const since = h('span.since');
  const title = h('h1', {}, mark, h('span', {}, text, ' ', since));
  const answers = questions.map(() => h('dd'));
  const facts = questions.map((question, at) => h('div', {}, h('dt', {}, question), answers[at]));
  return {
    element: h('section.verdict', { 'aria-label': 'Summary' }, title, h('dl.facts', {}, facts)),
    update(verdict, timeMs) {
      fill(mark, verdict.level, () => sign(verdict.level));
      put(text, verdict.headline);
      const time = verdict.since_ms == null ? null : age(timeMs - verdict.since_ms);
      put(since, time && (verdict.lasts ? `for ${time}` : `${time} ago`));
      title.classList.toggle('long', verdict.headline.length > SHORT_CHARS);
      answers.forEach((answer, at) => put(answer, verdict.answers[at]));
      showInTab(verdict.level, verdict.headline);
    },
  };
}

export function showInTab(level, text) {
  document.title = `${MARKS[level] ?? ''}${text} · Quorate`;
  const path = SIGNS[level] ? `<path fill="${ICON_COLOURS[level]}" d="${SIGNS[level]}"/>` : '';
  const icon = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16">${path}</svg>`;
  attr(document.querySelector('link[rel=icon]'), 'href', `data:image/svg+xml,${encodeURIComponent(icon)}`);
}
