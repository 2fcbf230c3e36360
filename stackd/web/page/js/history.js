// The History view: one entry for each commit, rollback and healing, and a comparison of any two.

import { actionButton } from './actions.js';
import { changeList } from './changes.js';
import { h } from './dom.js';
import { shortenHashes } from './events.js';
import { filterMenus, sourcePasses } from './filters.js';
import { deploymentLink } from './links.js';
import { loaded } from './requests.js';
import { state } from './store.js';
import { ago, authorOf, badge, duration, endingOf, labelled, principalName, shortHash, verdictBadge, withCode } from './format.js';

const STACKS_SHOWN = 6;

/** Return the entries of `stackd history` and their revisions. Without a leader, list the revisions that the page has instead. */
function findHistory(ui) {
  const found = loaded(ui, 'history', {}, state.historyVersion);
  if (!found) return undefined;
  const revisions = found.items ?? [...state.revisions.values()].sort((a, b) => (a.deployed_at < b.deployed_at ? 1 : -1));
  const entries = (found.entries ?? revisions.map(entryOfRevision)).filter((entry) => !entry.newer || entry.builds?.length);
  return { entries, error: found.error, revisions: new Map(revisions.map((revision) => [revision.id, revision])) };
}

const entryOfRevision = (revision) => ({
  ...revision,
  ...endingOf(revision),
  kind: revision.back_from ? 'rollback' : 'commit',
  at: revision.deployed_at,
  revisions: revision.id ? [revision.id] : [],
  stacks: [],
});

/** Return the ID of an entry's last step, which has all its stacks, or undefined if it has deployed nothing. */
const idOf = (entry) => entry.revisions.at(-1);

export function historyView(ui) {
  const found = findHistory(ui);
  if (!found) return h('p.loading', {}, 'Loading…');
  const entries = found.entries.filter((entry) => sourcePasses(entry.source));
  const deployed = entries.filter(idOf);
  const earlier = deployed.slice(1).filter((entry) => entry.source === deployed[0].source && !KINDS[entry.kind]);
  const working = earlier.find((entry) => entry.is_last_working) ?? earlier.find((entry) => !entry.is_retry);
  const isBack = working?.commit === deployed[0]?.commit; // then show what the rollback has changed
  const before = (isBack ? undefined : working) ?? earlier[0] ?? deployed[1];
  const isListed = (id) => deployed.some((entry) => idOf(entry) === id);
  const [to, from] = ui.pair?.every(isListed) ? ui.pair : [deployed[0], before].map((entry) => entry && idOf(entry));
  const pick = (which, id) => ui.set({ pair: which ? [to, id] : [id, from] });
  const radio = (which, entry) =>
    h('input', {
      type: 'radio',
      name: which ? 'from' : 'to',
      checked: idOf(entry) === (which ? from : to),
      'aria-label': `Compare ${which ? 'from' : 'to'} ${shortHash(entry.commit)}`,
      onchange: () => pick(which, idOf(entry)),
    });
  const row = (entry) =>
    h(
      'li',
      { key: entry.revisions[0] ?? [entry.kind, entry.source, entry.commit, entry.at, entry.stacks[0]?.stack].join(' ') },
      idOf(entry) ? [radio(1, entry), radio(0, entry)] : [h('span'), h('span')],
      description(entry),
      result(entry),
    );
  const title = h('header.title', { key: 'title' }, h('h1', {}, 'History'), filterMenus('environment', 'source'));
  const failure = found.error && h('p.error-message', { key: 'failure' }, `The whole history is not available: ${found.error}`);
  if (!entries.length) return [title, failure || h('p', { key: 'why' }, 'No recent deployments.')];
  const headers = h('p.rows.column-headers', { 'aria-hidden': 'true' }, ['From', 'To', 'Revision', 'Result'].map((text) => h('span', {}, text)));
  return [
    title,
    failure,
    h(
      'div.columns.even',
      { key: 'columns' },
      h('div', {}, h('div', {}, headers, h('ol.rows.revisions', {}, entries.map(row)))),
      compare(ui, deployed, found.revisions, from, to),
    ),
  ];
}

const entryLink = (entry) => deploymentLink({ ...entry, id: idOf(entry) });

/** The words for the entries that are no push, and so are by their `principal` and not by the commit's author. */
const KINDS = { rollback: 'Rollback', retry: 'Retry', healing: 'Healing' };

function description(entry) {
  const kind = KINDS[entry.kind];
  const who = kind ? principalName(entry.principal) : authorOf(entry);
  const isOfOneStack = entry.back_from === entry.commit; // its source stays on the commit that it undoes
  return h(
    'div',
    {},
    h('p', {}, kind && h('b', {}, kind, ': '), !isOfOneStack && entryLink(entry), ' ', entry.subject),
    h(
      'p.muted',
      {},
      h('b', {}, entry.source || 'by hand'),
      ': ',
      kind && 'by ',
      who,
      ', ',
      ago(entry.at),
      entry.back_from && ['; undoes ', isOfOneStack ? entryLink(entry) : h('code', {}, shortHash(entry.back_from))],
      entry.approved_by && `; approved by ${principalName(entry.approved_by)}`,
    ),
    entry.kind === 'healing' && changeList(entry.changes),
  );
}

const result = (entry) =>
  h(
    'div',
    {},
    h('p', {}, verdictBadge(entry), entry.duration_seconds != null && h('span.muted', {}, ` in ${duration(entry.duration_seconds)}`)),
    entry.is_last_working && h('p', {}, labelled('ok', 'Last version that worked')),
    h('p.muted', {}, withCode(shortenHashes(entry.message))),
    stackLines(entry),
  );

/** Render what has become of an entry in each of its stacks, beginning with those where it hasn't converged. */
export function stackLines({ stacks, message }) {
  const lines = stacks.toSorted((a, b) => (a.state === 'converged') - (b.state === 'converged'));
  const line = (one) =>
    h('li', { key: one.stack }, h('b', {}, one.stack), ' ', badge(one.state), !message.includes(one.message) && h('span.muted', {}, ' ', withCode(shortenHashes(one.message))));
  return (
    lines.length > 0 &&
    h('ul.stack-results', { 'aria-label': 'Stacks' }, lines.slice(0, STACKS_SHOWN).map(line), lines.length > STACKS_SHOWN && h('li.muted', {}, `and ${lines.length - STACKS_SHOWN} more`))
  );
}

/** Render the button that deploys an earlier entry again. If that has failed, it is a retry. */
export const redeployButton = (entry, id, name = shortHash(entry.commit)) =>
  actionButton('revision', { id, commit: entry.commit, source: entry.source, isRetry: entry.is_retry }, entry.is_retry ? `Retry ${name}…` : `Roll back to ${name}…`);

function compare(ui, entries, revisions, from, to) {
  if (entries.length < 2) return h('section.compare', {}, h('p.muted', {}, 'At least two revisions are needed for a comparison.'));
  const at = (id) => entries.findIndex((entry) => idOf(entry) === id);
  const [first, last] = [at(to), at(from)].sort((a, b) => a - b);
  const [newer, older] = [entries[first], entries[last]];
  const between = entries.slice(first, last).flatMap((entry) => entry.revisions.toReversed().map((id) => revisions.get(id)));
  const present = entries.find((entry) => entry.is_current && entry.source === older.source);
  const isRedundant = present?.commit === older.commit && !older.is_retry; // the source is on it, or back on it
  return h(
    'section.compare',
    { 'aria-live': 'polite' },
    h('h2', {}, 'From ', h('code', {}, shortHash(older.commit)), ' to ', h('code', {}, shortHash(newer.commit))),
    differences(ui, older, newer, between.filter(Boolean)),
    h('p.actions', {}, !isRedundant && !KINDS[older.kind] && revisions.get(idOf(older))?.kept !== false && redeployButton(older, idOf(older))),
  );
}

/** Render what `stackd diff` finds. If it can't compare the two, render what each of the revisions `between` has changed. */
function differences(ui, older, newer, between) {
  if (older.source !== newer.source) return h('p', {}, 'These revisions come from different sources.');
  const found = loaded(ui, 'diff', { before: idOf(older), after: idOf(newer) }, '');
  if (!found) return h('p.muted', {}, 'Comparing…');
  if (!found.error) return changeList(found.changes) || h('p', {}, 'No differences.');
  const own = (revision) =>
    h('div', { key: revision.id }, h('h3', {}, deploymentLink(revision), ' ', revision.subject), changeList(revision.changes) || h('p', {}, 'No service changed.'));
  return [h('p.muted', {}, `They can't be compared: ${found.error}. Each revision has changed:`), between.filter((revision) => revision.source === older.source).map(own)];
}
