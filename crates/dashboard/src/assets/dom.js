// Elements. Strings always become text nodes, so no name can turn into markup.
//
// A *part* of the page is `{element, update(data)}`. An update touches only what has changed, which
// keeps the focus and a selection where they are.

export const SIGNS = {
  well: 'M8 1a7 7 0 1 0 0 14A7 7 0 1 0 8 1z',
  warn: 'M8 1.5 15.5 15H.5z',
  bad: 'M3 1 8 6 13 1 15 3 10 8 15 13 13 15 8 10 3 15 1 13 6 8 1 3z',
};

const SIGN_NAMES = { well: 'Good', warn: 'Warning', bad: 'Failure' };

const RING = 'a4.5 4.5 0 1 0 0 9 4.5 4.5 0 1 0 0-9z';

function build(create, selector, attributes = {}, ...children) {
  const [tag, ...classes] = selector.split('.');
  const element = create(tag);
  element.classList.add(...classes);
  for (const [name, value] of Object.entries(attributes)) {
    if (value == null) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (name === 'style') element.style.cssText = value;
    else element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null));
  return element;
}

/** `h('p.soft', {title: 'x'}, 'text', child)`; attributes that begin with `on` are listeners. */
export const h = (...what) => build((tag) => document.createElement(tag), ...what);

export const svg = (...what) =>
  build((tag) => document.createElementNS('http://www.w3.org/2000/svg', tag), ...what);

const shown = new WeakMap();

/** Fills an element with what `make` gives, unless it was last filled for an equal `key`. */
export function fill(element, key, make) {
  const text = JSON.stringify(key) ?? '';
  if (shown.get(element) === text) return;
  shown.set(element, text);
  element.replaceChildren(...[make()].flat(Infinity).filter((child) => child != null));
}

/** Sets a text: a string, or a list of strings, `{b: name}` and elements. */
export function put(element, text) {
  const spans = [text].flat(Infinity).filter((span) => span != null);
  const key = spans.map((span) => (span instanceof Node ? span.textContent : span));
  const node = (span) => (span.b != null ? h('b', {}, span.b) : span);
  fill(element, key, () => spans.map(node));
}

export function attr(element, name, value) {
  if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
}

/** The class of a text with this level: what is well has no colour. */
export const tone = (level) => (level === 'warn' || level === 'bad' ? level : '');

export function sign(level) {
  if (!SIGNS[level]) return h('span.quiet');
  const attributes = { viewBox: '0 0 16 16', role: 'img', 'aria-label': SIGN_NAMES[level] };
  return svg(`svg.sign.${level}`, attributes, svg('path', { d: SIGNS[level] }));
}

/** The kind of a space: one ring for one version, two for several. */
export function kind(name, label = name) {
  const [width, d] = name === 'eventual' ? [17, `M6 1.5${RING}M11.5 1.5${RING}`] : [12, `M6 1.5${RING}`];
  const icon = svg('svg', { viewBox: `0 0 ${width} 12`, 'aria-hidden': 'true' }, svg('path', { d }));
  return h('span.kind', {}, icon, label);
}

/** A value with its unit, or a sign and a word: `big().show('bad', 'refuses')`. */
export function big() {
  const element = h('div.big');
  element.show = (level, text) => {
    attr(element, 'class', `big ${tone(level)}`);
    fill(element, [level, text], () => {
      if (tone(level)) return [sign(level), text];
      const value = text.match(/^([\d.,]+) (\D+)$/);
      return value ? [value[1], h('small', {}, value[2])] : text;
    });
  };
  return element;
}

/** A command to copy; where the page may not use the clipboard, it is selected instead. */
export function command(text) {
  const code = h('code', {}, text);
  const button = h('button', { type: 'button', onclick: copy }, 'Copy');
  async function copy() {
    try {
      await navigator.clipboard.writeText(text);
      button.textContent = 'Copied';
    } catch {
      getSelection().selectAllChildren(code);
      button.textContent = 'Selected';
    }
    setTimeout(() => (button.textContent = 'Copy'), 1500);
  }
  return h('span.cmd', {}, code, button);
}

export const stylesheet = (href) => document.head.append(h('link', { rel: 'stylesheet', href }));

export const reducedMotion = () => matchMedia('(prefers-reduced-motion: reduce)').matches;

export const post = (url, body = {}) =>
  fetch(url, {
    method: 'POST',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(body),
  });
