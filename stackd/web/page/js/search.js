// The dialog of Ctrl-K, which finds stacks, services, nodes, host names, volumes and commits.

import { h, patch } from './dom.js';
import { isFinishedCommand, shortHash } from './format.js';
import { deploymentHref } from './links.js';
import { get, untilAnswered } from './requests.js';
import { cluster, state } from './store.js';

const RESULTS_SHOWN = 9;
const PROMPT = 'Stack, service, node, host name, volume or commit';

const namedEntries = () => [
  ...[...state.services.values()]
    .filter((service) => !isFinishedCommand(service))
    .map((service) => ({ name: service.name, kind: 'service', href: `#/stack/${service.stack}/${service.name}` })),
  ...[...state.stacks.keys()].map((name) => ({ name, kind: 'stack', href: '#/stack/' + name })),
  ...[...state.nodes.values()].map((node) => ({ name: node.hostname, kind: 'node', href: '#/nodes' })),
  ...(cluster().names ?? []).map((route) => ({ name: route.name, kind: 'host name', href: '#/names' })),
  ...[...new Set([...state.volumes.values()].map((volume) => volume.name))].map((name) => ({ name, kind: 'volume', href: '#/volumes' })),
];

const commitEntry = (row) => ({
  name: [shortHash(row.commit), row.tag, row.subject].filter(Boolean).join(' '),
  kind: `commit ${row.source}`,
  href: deploymentHref(row),
  commit: row.commit,
});

export function openSearch() {
  const dialog = document.getElementById('dialog');
  const key = Symbol('search');
  const named = namedEntries();
  let commits = [...state.revisions.values()].map(commitEntry);
  let text = '',
    missing = '';
  const show = () => {
    const matches = ({ name, commit }) => name.toLowerCase().includes(text) || commit?.startsWith(text);
    const isExact = ({ name }) => name.toLowerCase() === text;
    const found = [...named, ...commits].filter(matches).sort((a, b) => isExact(b) - isExact(a)).slice(0, RESULTS_SHOWN);
    const onsubmit = (event) => (found.length ? (location.hash = found[0].href) : event.preventDefault());
    const oninput = (event) => {
      text = event.target.value.trim().toLowerCase();
      show();
    };
    const link = ({ name, kind, href }) =>
      h('li', { key: name + href }, h('a', { href, onclick: () => dialog.close() }, name, h('span.muted', {}, kind)));
    patch(
      dialog,
      h(
        'form',
        { key, method: 'dialog', onsubmit, onkeydown: moveFocus },
        h('h2.visually-hidden', { id: 'dialog-title' }, 'Search'),
        h('input', { type: 'search', placeholder: PROMPT, 'aria-label': PROMPT, oninput }),
        h('ul.found', {}, found.map(link)),
        h('p.muted', { role: 'status' }, missing || (!found.length && 'Nothing was found.')),
      ),
    );
  };
  show();
  dialog.showModal();
  untilAnswered(
    () => get('history', {}), // it also has the commits that were refused, or that wait
    () => dialog.open && dialog.shown[0].key === key,
    ({ items, error }) => {
      commits = items?.map(commitEntry) ?? commits;
      missing = error && `Some results may be missing: ${error}`;
      show();
    },
  );
}

/** Move through the field and its results with the arrow keys. */
function moveFocus(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const stops = [...event.currentTarget.querySelectorAll('input, a')];
  stops.at((stops.indexOf(document.activeElement) + step) % stops.length).focus();
}
