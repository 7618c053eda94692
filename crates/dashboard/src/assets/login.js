// The form that a node with users shows first.

import { h, post, put, sign } from './dom.js';

export function login(onDone) {
  const user = h('input', { name: 'user', placeholder: 'default', autocomplete: 'username', autocapitalize: 'none', spellcheck: 'false' });
  const password = h('input', { name: 'password', type: 'password', autocomplete: 'current-password' });
  const refusal = h('p.bad', { role: 'alert' });

  async function submit(event) {
    event.preventDefault();
    put(refusal, null);
    const response = await post('api/login', { user: user.value, password: password.value }).catch(() => null);
    if (response?.ok) return onDone();
    put(refusal, [sign('bad'), ' ', response ? await response.text() : 'This node does not answer.']);
    password.select();
  }

  const exposed = 'This connection is not encrypted: anyone on the network path can read the password.';
  return h('form.login', { onsubmit: submit },
    h('h1', {}, 'Log in'),
    h('p.soft', {}, 'Use your database user name and password.'),
    h('label', {}, 'User', user),
    h('label', {}, 'Password', password),
    h('button.btn.main', {}, 'Log in'),
    refusal,
    isSecureContext ? null : h('p.warn', {}, sign('warn'), ' ', exposed));
}
