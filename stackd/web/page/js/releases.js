// The releases of a stack, each with its images, its result and a button that returns to it.

import { actionButton } from './actions.js';
import { h } from './dom.js';
import { ago, authorOf, imageTags, labelled, resultBadge, showAllButton, table } from './format.js';
import { deploymentLink } from './links.js';
import { loaded } from './requests.js';
import { state } from './store.js';

const SHOWN = 5;

export function releasesSection(ui, stack, services) {
  const holds = state.sources.get(stack.source)?.held_stacks;
  const version = JSON.stringify([stack.updated_at, stack.sync, stack.converged, holds, services.map((one) => [one.version, one.outcome?.state])]);
  const { items = [], error } = loaded(ui, 'releases', { stack: stack.name }, version) ?? {};
  if (!(error || items.length)) return null;
  const id = 'releases ' + stack.name;
  const row = (release, at) => [
    String(release.number),
    imageTags(changedFirst(release, items[at + 1])),
    h('div', {}, h('p', {}, deploymentLink(release), ' ', release.subject), h('p.muted', {}, origin(release), ', ', ago(release.deployed_at))),
    h('div', {}, resultBadge(release), release.is_held && labelled('warn', 'waiting for its files to change')),
    [release.is_current && h('b', {}, 'Current '), (release.is_held || !release.is_current) && release.kept && returnButton(stack, release)],
  ];
  return h(
    'section.wide.releases',
    { key: 'releases' },
    h('h2', {}, 'Releases'),
    error && h('p.error-message', {}, error),
    table(['Release', 'Images', 'Commit', 'Result', 'Action'], (ui.open.has(id) ? items : items.slice(0, SHOWN)).map(row)),
    items.length > SHOWN && showAllButton(ui, id, items.length),
  );
}

function origin(release) {
  if (!release.restores) return authorOf(release);
  const exception = release.stayed?.length ? `, except for ${release.stayed.join(', ')}` : '';
  return `back to release ${release.restores}${exception}`;
}

const returnButton = (stack, { number, is_held: isRetry }) =>
  actionButton('release', { stack: stack.name, id: String(number), isRetry }, isRetry ? `Retry ${number}…` : `Roll back to ${number}…`);

/** Return a release's images, beginning with those that the release `before` it didn't have. */
function changedFirst(release, before) {
  const earlier = new Set(Object.values(before?.images ?? {}));
  return Object.values(release.images).sort((a, b) => earlier.has(a) - earlier.has(b));
}
