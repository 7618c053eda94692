// What is around a view: the header, the colours, the login, and asking the node again and again.

import { attr, fill, h, post, put, sign } from './dom.js';
import { age, clock } from './format.js';
import { showInTab } from './headline.js';
import { login } from './login.js';

/** How long the node may take before the page says that it does not answer. */
const PATIENCE_MS = 5000;

/** A hidden tab asks only often enough to keep its title and icon true. */
const HIDDEN_MS = 10000;

const GONE = 'This node does not answer. Try the dashboard of another node.';

const $ = (selector) => document.querySelector(selector);

/**
 * Runs the page. A view is `{title, url, everyMs, create({refresh}) → {elements, update(json)}}`,
 * and is chosen by the address: `#name`. With `from`, the reader chooses whose view it is.
 * `gone` is said when nothing answers.
 */
export function start({ views, first = Object.keys(views)[0], from, gone = GONE }) {
  const chooser = from && h('select', { onchange: () => refresh() }, from.map((name) => h('option', {}, name)));
  let view, shown, timer, request, answeredAt;

  function route() {
    const wanted = location.hash.slice(1);
    const name = Object.hasOwn(views, wanted) ? wanted : first;
    for (const tab of $('nav').children) attr(tab, 'aria-current', tab.hash === `#${name}` && 'page');
    [view, shown] = [views[name], null];
    refresh();
  }

  async function refresh() {
    clearTimeout(timer);
    request?.abort();
    const own = (request = new AbortController());
    const began = performance.now();
    const query = chooser ? `?from=${encodeURIComponent(chooser.value)}` : '';
    const answer = await ask(view.url + query, own);
    if (own !== request) return;
    if (answer.status === 401) return showLogin();
    const every = document.hidden ? HIDDEN_MS : (view.everyMs ?? 1000);
    timer = setTimeout(refresh, Math.max(every / 4, every - (performance.now() - began)));
    if (answer.json) show(answer.json);
    else showOutage(answer.why);
  }

  function show(json) {
    if (!shown) {
      shown = view.create({ refresh });
      $('main').replaceChildren(...shown.elements);
    }
    answeredAt = Date.now();
    showHeader(json);
    shown.update(json);
  }

  function showHeader({ cluster, from: seenFrom, time_ms, user }) {
    $('#outage').hidden = true;
    $('main').classList.remove('stale');
    // A cluster that nobody has named is called as the product is.
    put($('#name'), cluster === 'quorate' ? null : cluster);
    showSeenFrom(seenFrom);
    put($('#clock'), time_ms == null ? null : `${clock(time_ms)} UTC`);
    $('#logout').hidden = !user;
    put($('#logout'), user && `Log out ${user}`);
  }

  function showSeenFrom(node) {
    if (chooser) fill($('#seen'), Boolean(node), () => (node ? h('label', {}, 'Seen from ', chooser) : null));
    else put($('#seen'), node && ['Seen from ', { b: node }]);
  }

  // What was last seen stays, and is marked as old: it may be all that is left to go by.
  function showOutage(why) {
    const old = shown ? ` The data shown is ${age(Date.now() - answeredAt)} old.` : '';
    const text = why ?? gone;
    if (why && chooser) showSeenFrom(true);
    // Its age is left out of what a screen reader announces, or it would never stop.
    if ($('#outage').hidden || $('#outage b').textContent !== text) {
      $('#outage').replaceChildren(sign('bad'), h('span', {}, h('b', {}, text), h('span', { 'aria-hidden': 'true' })));
    }
    put($('#outage b + span'), old);
    $('#outage').hidden = false;
    $('main').classList.add('stale');
    showInTab('bad', 'No answer');
  }

  function showLogin() {
    shown = null;
    showHeader({});
    showInTab(null, 'Log in');
    if ($('.login')) return;
    $('main').replaceChildren(login(refresh));
    $('.login input').focus();
  }

  const tabs = Object.entries(views).map(([name, { title }]) => h('a', { href: `#${name}` }, title));
  $('nav').append(...tabs);
  $('nav').hidden = tabs.length < 2;
  $('#logout').addEventListener('click', () => post('api/logout').then(refresh, refresh));
  addEventListener('hashchange', route);
  document.addEventListener('visibilitychange', () => document.hidden || refresh());
  offerThemes();
  route();
}

/** `{status, json}`, or `{status, why}` with the node's own words, or `{}` if there is no answer. */
async function ask(url, controller) {
  const timeout = setTimeout(() => controller.abort(), PATIENCE_MS);
  try {
    const response = await fetch(url, { signal: controller.signal });
    const { ok, status, headers } = response;
    if (ok) return { status, json: await response.json() };
    const text = await response.text();
    return { status, why: headers.get('Content-Type')?.startsWith('text/plain') ? text.trim() : null };
  } catch {
    return {};
  } finally {
    clearTimeout(timeout);
  }
}

function offerThemes() {
  const { dataset } = document.documentElement;
  const isDark = () => (dataset.theme ? dataset.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches);
  const label = () => attr($('#theme'), 'aria-label', isDark() ? 'Light theme' : 'Dark theme');
  // A browser may forbid the storage; the choice then lasts as long as the page.
  const stored = (use) => {
    try {
      use(localStorage);
    } catch {}
  };
  stored(({ theme }) => theme && (dataset.theme = theme));
  $('#theme').addEventListener('click', () => {
    dataset.theme = isDark() ? 'light' : 'dark';
    stored((storage) => storage.setItem('theme', dataset.theme));
    label();
  });
  label();
}
