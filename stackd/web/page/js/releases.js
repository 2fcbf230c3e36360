// The releases of a stack, each with its images, its result and a button that returns to it.

import { actionButton } from './actions.js';
import { h } from './dom.js';
import { ago, authorOf, imageTags, principalName, showAllButton, table, verdictBadge } from './format.js';
import { deploymentLink } from './links.js';
import { loaded } from './requests.js';
import { state } from './store.js';

const SHOWN = 5;

export function findReleases(ui, stack, services) {
  const holds = state.sources.get(stack.source)?.held_stacks;
  const version = JSON.stringify([stack.updated_at, stack.sync, stack.converged, holds, services.map((one) => [one.version, one.outcome?.state])]);
  return loaded(ui, 'releases', { stack: stack.name }, version) ?? {};
}

export function releasesSection(ui, stack, { items = [], error }) {
  if (!(error || items.length)) return null;
  const id = 'releases ' + stack.name;
  const row = (release, at) => [
    String(release.number),
    imageTags(changedFirst(release, items[at + 1])),
    h('div', {}, h('p', {}, deploymentLink(release), ' ', release.subject), h('p.muted', {}, origin(release), ', ', ago(release.deployed_at)), note(stack, release)),
    verdictBadge(release),
    [caption(stack, release), (release.is_held || !release.is_current) && release.kept && returnButton(stack.name, release)],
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

function note(stack, release) {
  if (release.is_held) return h('p.muted', {}, 'Waiting for its files to change');
  return release.is_last_working && !release.is_current && !isLive(stack, release) && h('p.muted', {}, 'Last that worked');
}

function origin(release) {
  if (!release.restores) return authorOf(release);
  const exception = release.stayed?.length ? `, except for ${release.stayed.join(', ')}` : '';
  return `back to release ${release.restores}${exception}, by ${principalName(release.principal)}`;
}

/** Mark the release whose tasks run, and a newer one that hasn't replaced it, with the words at the top of the page. */
const caption = (stack, release) => (isLive(stack, release) ? h('b', {}, 'Current ') : release.is_current && h('b', {}, 'New '));

const isLive = ({ live }, release) => (live ? live.commit === release.commit && live.at === release.deployed_at : release.is_current);

function returnButton(stack, release) {
  const isRetry = release.is_held || release.is_retry;
  return actionButton('release', { stack, id: String(release.number), isRetry }, `${isRetry ? 'Retry' : 'Roll back to'} ${release.number}…`);
}

/** Render the button that deploys the release again from which a stack was rolled back. */
export function retryButton(stack, { items = [] }) {
  const held = items.find((release) => release.is_held && release.kept);
  return held && returnButton(stack, held);
}

/** Return a release's images, beginning with those that the release `before` it didn't have. */
function changedFirst(release, before) {
  const earlier = new Set(Object.values(before?.images ?? {}));
  return Object.values(release.images).sort((a, b) => earlier.has(a) - earlier.has(b));
}
