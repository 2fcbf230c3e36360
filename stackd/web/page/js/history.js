// The History view: revisions with their results and durations, and a comparison of any two.

import { actionButton } from './actions.js';
import { changeList } from './changes.js';
import { h } from './dom.js';
import { filterMenus, sourcePasses } from './filters.js';
import { deploymentLink } from './links.js';
import { loaded } from './requests.js';
import { state } from './store.js';
import { ago, authorOf, duration, resultBadge, shortHash, survivors } from './format.js';

/** Return the rows of `stackd history`. Without a leader, return the revisions that the page has instead. */
function historyRows(ui) {
  const found = loaded(ui, 'history', {}, state.historyVersion);
  if (found?.error) return [...state.revisions.values()].sort((a, b) => (a.deployed_at < b.deployed_at ? 1 : -1));
  return found?.items.filter((row) => !row.newer || row.builds?.length);
}

export function historyView(ui) {
  const rows = historyRows(ui)?.filter((row) => sourcePasses(row.source));
  if (!rows) return h('p.loading', {}, 'Loading…');
  const revisions = rows.filter((row) => row.id); // the others were never deployed, so they can't be compared
  const before = revisions.slice(1).find((revision) => revision.source === revisions[0].source) ?? revisions[1];
  const isListed = (id) => revisions.some((revision) => revision.id === id);
  const [to, from] = ui.pair?.every(isListed) ? ui.pair : [revisions[0]?.id, before?.id];
  const pick = (which, id) => ui.set({ pair: which ? [to, id] : [id, from] });
  const radio = (which, revision) =>
    h('input', {
      type: 'radio',
      name: which ? 'from' : 'to',
      checked: revision.id === (which ? from : to),
      'aria-label': `Compare ${which ? 'from' : 'to'} ${shortHash(revision.commit)}`,
      onchange: () => pick(which, revision.id),
    });
  const title = h('header.title', { key: 'title' }, h('h1', {}, 'History'), filterMenus('environment', 'source'));
  if (!rows.length) return [title, h('p', { key: 'why' }, 'No recent deployments.')];
  return [
    title,
    h(
      'div.columns.even',
      { key: 'columns' },
      h(
        'div',
        {},
        h(
          'div',
          {},
          h(
            'p.rows.column-headers',
            { 'aria-hidden': 'true' },
            ['From', 'To', 'Revision', 'Result'].map((text) => h('span', {}, text)),
          ),
          h(
            'ol.rows.revisions',
            {},
            rows.map((revision) =>
              h(
                'li',
                { key: revision.id || `${revision.source} ${revision.commit}` },
                revision.id ? [radio(1, revision), radio(0, revision)] : [h('span'), h('span')],
                h(
                  'div',
                  {},
                  h('p', {}, deploymentLink(revision), ' ', revision.subject),
                  h('p.muted', {}, h('b', {}, revision.source || 'by hand'), ': ', authorOf(revision), ', ', ago(revision.deployed_at)),
                ),
                h(
                  'div',
                  {},
                  h(
                    'p',
                    {},
                    resultBadge(revision),
                    revision.duration_seconds != null && h('span.muted', {}, ` in ${duration(revision.duration_seconds)}`),
                  ),
                  survivors(revision),
                  h('p.muted', {}, revision.message),
                ),
              ),
            ),
          ),
        ),
      ),
      compare(ui, revisions, from, to),
    ),
  ];
}

function compare(ui, revisions, from, to) {
  if (revisions.length < 2) return h('section.compare', {}, h('p.muted', {}, 'At least two revisions are needed for a comparison.'));
  const at = (id) => revisions.findIndex((revision) => revision.id === id);
  const [newer, older] = [at(to), at(from)].sort((a, b) => a - b);
  return h(
    'section.compare',
    { 'aria-live': 'polite' },
    h('h2', {}, 'From ', h('code', {}, shortHash(revisions[older].commit)), ' to ', h('code', {}, shortHash(revisions[newer].commit))),
    differences(ui, revisions[older], revisions[newer], revisions.slice(newer, older)),
    h(
      'p.actions',
      {},
      revisions[older].kept &&
        actionButton(
          'revision',
          { id: revisions[older].id, commit: revisions[older].commit, source: revisions[older].source },
          `Roll back to ${shortHash(revisions[older].commit)}…`,
        ),
    ),
  );
}

/** Render what `stackd diff` finds. If it can't compare the two, render what each of the revisions `between` has changed. */
function differences(ui, older, newer, between) {
  if (older.source !== newer.source) return h('p', {}, 'These revisions come from different sources.');
  const found = loaded(ui, 'diff', { before: older.id, after: newer.id }, '');
  if (!found) return h('p.muted', {}, 'Comparing…');
  if (!found.error) return changeList(found.changes) || h('p', {}, 'No differences.');
  const own = (revision) =>
    h('div', { key: revision.id }, h('h3', {}, deploymentLink(revision), ' ', revision.subject), changeList(revision.changes) || h('p', {}, 'No service changed.'));
  return [h('p.muted', {}, `They can't be compared: ${found.error}. Each revision has changed:`), between.filter((revision) => revision.source === older.source).map(own)];
}
