// Entry point: renders the view selected by the URL hash on every update, and keeps the tab's title and icon current.

import { deploymentView } from './deployment.js';
import { h, patch } from './dom.js';
import { eventsView } from './events.js';
import { historyView } from './history.js';
import { momentView } from './moment.js';
import { namesView } from './names.js';
import { nodesView } from './nodes.js';
import { overviewView } from './overview.js';
import { clusterStatus } from './problems.js';
import { post } from './requests.js';
import { runView } from './runs.js';
import { openSearch } from './search.js';
import { stackView } from './stack.js';
import { cluster, clusterName, connect, state } from './store.js';
import { usageView } from './usage.js';
import { volumesView } from './volumes.js';
import { ago, icon } from './format.js';

/** Each view's title in the navigation, its function, and a test of the rest of its address. */
const VIEWS = {
  '': ['Overview', overviewView],
  nodes: ['Nodes', nodesView],
  names: ['Host names', namesView],
  volumes: ['Volumes', volumesView],
  usage: ['Usage', usageView],
  history: ['History', historyView],
  events: ['Events', eventsView],
  stack: ['', stackView, (stack) => stack],
  moment: ['', momentView],
  run: ['', runView, (service, number) => number],
  deployment: ['', deploymentView, (source, commit, id) => commit || id],
};

const ui = {
  kind: '',
  find: '',
  highlighted: '',
  pair: null,
  open: new Set(),
  results: new Map(),
  set(values) {
    Object.assign(this, values);
    scheduleRender();
  },
  toggle(id) {
    this.open.has(id) ? this.open.delete(id) : this.open.add(id);
    scheduleRender();
  },
};

const path = () => location.hash.replace(/^#\/?/, '').split('?')[0].replace(/\/+$/, '');
let lastPath = path();

function route() {
  try {
    return path().split('/').map(decodeURIComponent);
  } catch {
    return [path()]; // a malformed escape, which names no view
  }
}

const notFoundView = () => [h('h1', { key: 'gone' }, 'Page not found'), h('p', { key: 'back' }, h('a', { href: '#/' }, 'Back to the overview'))];

/** Stands in for every view while nothing is known, because an empty list would say that there is nothing. */
const unknownView = () => [
  h('h1', { key: 'unknown' }, 'Not available'),
  h('p', { key: 'reason' }, hasNoAccess() ? 'You no longer have access to this cluster.' : "The cluster can't be reached. This page loads as soon as it answers."),
];

const hasNoAccess = () => Boolean(state.authError || state.denied);

function findView(name, parts) {
  if (!state.lastUpdate) return state.live === 'lost' ? unknownView : () => h('p.loading', {}, 'Loading…');
  if (!Object.hasOwn(VIEWS, name)) return notFoundView;
  const [, view, isComplete] = VIEWS[name];
  return !isComplete || isComplete(...parts) ? view : notFoundView;
}

async function signOut() {
  const { error } = await post('sign-out');
  if (error && !state.authError) alert(`Could not sign out. ${error}`);
  else location.replace('/');
}

const RENDER_INTERVAL = 250; // minimum ms between renders for server updates; user input renders on the next frame
let frameRequest = 0,
  renderTimer = 0,
  lastRender = 0;
let lastStatus = '';

function scheduleRender() {
  frameRequest ||= requestAnimationFrame(render);
}

/** Schedule a throttled render after a server update. In a hidden tab, update only the title and icon. */
function onUpdate() {
  if (hasNoAccess()) {
    ui.results.clear();
    document.getElementById('dialog').close();
    render(); // also in a hidden tab
  } else if (document.hidden) updateTitle();
  else renderTimer ||= setTimeout(scheduleRender, lastRender + RENDER_INTERVAL - performance.now());
}

function render() {
  frameRequest = renderTimer = 0;
  lastRender = performance.now();
  const [name, ...rest] = route(),
    view = findView(name, rest);
  patch(document.getElementById('top'), header(name));
  patch(document.getElementById('main'), view(ui, ...rest));
  updateTitle();
}

/** Update the tab's title and icon, and announce status changes to screen readers. */
function updateTitle() {
  const { status, text } = state.live === 'lost' ? { status: 'idle', text: 'No connection' } : clusterStatus();
  document.documentElement.dataset.status = status;
  document.title = `${text} · ${clusterName()} · stackd`;
  if (lastStatus === text) return;
  document.querySelector('link[rel=icon]').href = `icons/${status}.svg`;
  if (lastStatus) document.getElementById('announcement').textContent = text;
  lastStatus = text;
}

function header(current) {
  return [
    h('a.home', { href: '#/', title: 'Cluster ' + cluster().cluster_id }, h('span', {}, 'stackd '), h('b', {}, clusterName())),
    h(
      'nav',
      { 'aria-label': 'Views' },
      Object.entries(VIEWS)
        .filter(([, [title]]) => title)
        .map(([name, [title]]) =>
          h('a', { key: name, href: '#/' + name, 'aria-current': name === current ? 'page' : null }, title),
        ),
    ),
    h('button.find', { type: 'button', onclick: openSearch, 'aria-keyshortcuts': 'Control+K' }, 'Search ', h('kbd', {}, 'Ctrl K')),
    h(
      'p.live',
      {},
      state.live === 'live'
        ? [icon('ok'), 'live']
        : state.live === 'lost'
          ? [
              icon('bad'),
              h('strong', {}, state.authError || 'No connection. '),
              state.lastUpdate > 0 && !state.lost && [' Last update ', ago(new Date(state.lastUpdate).toISOString())],
            ]
          : [icon('idle'), state.live],
    ),
    h('p.me', { title: 'Role: ' + (state.me.role || 'unknown') }, h('span', {}, state.me.name), ' ', h('button.plain', { type: 'button', onclick: signOut }, 'Sign out')),
    state.lost && h('p.lost', { role: 'status' }, state.lost),
  ];
}

addEventListener('hashchange', () => {
  if (path() === lastPath) return render(); // a filter has changed, and keeps the focus
  lastPath = path();
  document.getElementById('dialog').close(); // it belongs to the page that the user has left
  ui.results.clear();
  render();
  scrollTo(0, 0);
  document.getElementById('main').focus({ preventScroll: true });
});
document.querySelector('.skip').onclick = (event) => {
  event.preventDefault(); // the hash selects the view
  document.getElementById('main').focus();
};
addEventListener('keydown', (event) => {
  if (
    event.key.toLowerCase() !== 'k' ||
    !(event.ctrlKey || event.metaKey) ||
    event.altKey ||
    document.getElementById('dialog').open
  )
    return;
  event.preventDefault();
  openSearch();
});
document.addEventListener('visibilitychange', () => document.hidden || scheduleRender());

connect(onUpdate);
