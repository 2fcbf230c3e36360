// The History view: revisions with their results and durations, and a comparison of any two.

import { actionButton } from './actions.js';
import { field, visibleChanges } from './changes.js';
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
      compare(revisions, from, to),
    ),
  ];
}

function compare(revisions, from, to) {
  if (revisions.length < 2) return h('section.compare', {}, h('p.muted', {}, 'At least two revisions are needed for a comparison.'));
  const at = (id) => revisions.findIndex((revision) => revision.id === id);
  const [newer, older] = [at(to), at(from)].sort((a, b) => a - b);
  const fields = new Map();
  const { source } = revisions[older],
    isComparable = source === revisions[newer].source;
  const between = revisions.slice(newer, older).filter((revision) => isComparable && revision.source === source);
  for (const revision of between.reverse())
    for (const change of visibleChanges(revision.changes)) {
      const name = change.service + ' ' + change.field;
      const entries = [...new Set([...(fields.get(name)?.entries ?? []), ...(change.entries ?? [])])];
      fields.set(name, { ...change, entries, before: fields.get(name)?.before ?? change.before });
    }
  const services = [...Map.groupBy(fields.values(), (change) => change.service)];
  return h(
    'section.compare',
    { 'aria-live': 'polite' },
    h('h2', {}, 'From ', h('code', {}, shortHash(revisions[older].commit)), ' to ', h('code', {}, shortHash(revisions[newer].commit))),
    services.length
      ? services.map(([name, changes]) =>
          h(
            'div',
            { key: name },
            h('h3', {}, name),
            h(
              'ul.changes',
              {},
              changes.map((change) =>
                h(
                  'li',
                  {},
                  h('span', {}, change.field || change.action),
                  field(change),
                  change.file && h('code.muted', {}, `${change.file}:${change.line}`),
                ),
              ),
            ),
          ),
        )
      : h('p', {}, isComparable ? 'No differences.' : 'These revisions come from different sources.'),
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
