// Draws the view that the address names, again whenever something is new, and keeps the tab's title and icon true.

import { h, patch } from './dom.js';
import { eventsView } from './events.js';
import { historyView } from './history.js';
import { nodesView } from './nodes.js';
import { nowView, verdict } from './now.js';
import { stackView } from './stack.js';
import { cluster, connect, state } from './store.js';
import { ago, icon } from './words.js';

const VIEWS = {
  '': ['Now', nowView],
  nodes: ['Nodes', nodesView],
  history: ['History', historyView],
  events: ['Events', eventsView],
  stack: ['', stackView],
};

const ui = {
  only: '',
  kind: '',
  find: '',
  lit: '',
  pair: null,
  open: new Set(),
  set(values) {
    Object.assign(this, values);
    draw();
  },
  toggle(id) {
    this.open.has(id) ? this.open.delete(id) : this.open.add(id);
    draw();
  },
};

const place = () => location.hash.replace(/^#\/?/, '').split('/').map(decodeURIComponent);
const EVERY = 250; // ms between two drawings of news; what a person does is drawn with the next frame
let soon = 0,
  later = 0,
  drawn = 0;
let said = '';

function draw() {
  soon ||= requestAnimationFrame(render);
}

/** However much arrives until then is drawn once, and nothing while nobody looks. */
function news() {
  if (document.hidden) head();
  else later ||= setTimeout(draw, drawn + EVERY - performance.now());
}

function render() {
  soon = later = 0;
  drawn = performance.now();
  const [name, ...rest] = place(),
    [, view] = VIEWS[name] ?? VIEWS[''];
  patch(document.getElementById('top'), header(name));
  patch(document.getElementById('main'), view(ui, ...rest));
  head();
}

/** The tab's title and icon, which are seen from other tabs too; a change is also said to screen readers. */
function head() {
  const { look, text } = state.live === 'lost' ? { look: 'idle', text: 'No connection' } : verdict();
  document.documentElement.dataset.look = look;
  if (said === text) return;
  document.title = `${text} · stackd`;
  document.querySelector('link[rel=icon]').href = `icons/${look}.svg`;
  if (said) document.getElementById('said').textContent = text;
  said = text;
}

function header(current) {
  return [
    h('a.home', { href: '#/', title: 'Cluster ' + cluster().cluster_id }, 'stackd'),
    h(
      'nav',
      { 'aria-label': 'Views' },
      Object.entries(VIEWS)
        .filter(([, [title]]) => title)
        .map(([name, [title]]) =>
          h('a', { key: name, href: '#/' + name, 'aria-current': name === current ? 'page' : null }, title),
        ),
    ),
    h('button.find', { type: 'button', onclick: find, 'aria-keyshortcuts': 'Control+K' }, 'Find ', h('kbd', {}, 'Ctrl K')),
    h(
      'p.live',
      {},
      state.live === 'live'
        ? [icon('ok'), 'live']
        : state.live === 'lost'
          ? [
              icon('bad'),
              h('strong', { title: state.lost }, state.barred || 'No connection. '),
              state.heard > 0 && [' This is from ', ago(new Date(state.heard).toISOString())],
            ]
          : [icon('idle'), state.live],
    ),
    h('p.me', { title: 'Role: ' + state.me.role }, state.me.name),
  ];
}

/** Goes anywhere by name. */
function find() {
  const dialog = document.getElementById('dialog');
  const all = [
    ...[...state.services.values()].map((service) => [service.name, 'service', `#/stack/${service.stack}/${service.name}`]),
    ...[...state.stacks.keys()].map((name) => [name, 'stack', '#/stack/' + name]),
    ...[...state.nodes.values()].map((node) => [node.hostname, 'node', '#/nodes']),
    ...[...state.revisions.values()].map((revision) => [
      `${revision.commit.slice(0, 7)} ${revision.subject}`,
      'commit',
      '#/history',
    ]),
  ];
  let text = '';
  const show = () => {
    const found = all.filter(([name]) => name.toLowerCase().includes(text)).slice(0, 9);
    patch(
      dialog,
      h(
        'form',
        {
          key: 'find',
          method: 'dialog',
          onsubmit: () => {
            if (found[0]) location.hash = found[0][2];
          },
        },
        h('h2.unseen', { id: 'dialog-title' }, 'Find'),
        h('input', {
          type: 'search',
          placeholder: 'Stack, service, node or commit',
          'aria-label': 'Stack, service, node or commit',
          oninput: (event) => {
            text = event.target.value.toLowerCase();
            show();
          },
        }),
        h(
          'ul.found',
          {},
          found.map(([name, kind, href]) =>
            h('li', { key: kind + name }, h('a', { href, onclick: () => dialog.close() }, name, h('span.soft', {}, kind))),
          ),
        ),
      ),
    );
  };
  patch(dialog);
  show();
  dialog.showModal();
}

addEventListener('hashchange', () => {
  render();
  scrollTo(0, 0);
  document.getElementById('main').focus({ preventScroll: true });
});
addEventListener('keydown', (event) => {
  if (
    event.key.toLowerCase() !== 'k' ||
    !(event.ctrlKey || event.metaKey) ||
    event.altKey ||
    document.getElementById('dialog').open
  )
    return;
  event.preventDefault();
  find();
});
document.addEventListener('visibilitychange', () => document.hidden || draw());

connect(news);
