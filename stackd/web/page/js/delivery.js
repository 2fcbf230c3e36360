// The way of commits to production: sources in the order of promotion, and what each commit waits for.

import { actionButton } from './actions.js';
import { h } from './dom.js';
import { sourcePasses } from './filters.js';
import { ago, badge, labelled, revisionOf, withCode, withLocalTimes } from './format.js';
import { deploymentLink } from './links.js';
import { summary } from './problems.js';
import { state } from './store.js';

/** Return the names of the sources that a commit passes on its way to the source `name`, ending with that one. */
export function wayTo(name) {
  const way = [name];
  for (let after; (after = state.sources.get(way[0])?.after) && !way.includes(after); ) way.unshift(after);
  return way;
}

/** Return the sources, grouped by the one at which their commits start, each group in the order of promotion. */
export function pipelines() {
  const sources = [...state.sources.values()].sort((a, b) => wayTo(a.name).length - wayTo(b.name).length);
  return [...Map.groupBy(sources, (source) => wayTo(source.name)[0]).values()].sort((a, b) => b.length - a.length);
}

export function sourcesSection() {
  const shown = pipelines().filter((sources) => sources.some((source) => sourcePasses(source.name)));
  return shown.length > 0 && h('section.sources', { key: 'sources' }, h('h2', {}, 'Sources'), h('div.pipelines', {}, shown.map(pipeline)));
}

export const pipeline = (sources) => h('ol.pipeline', { key: sources[0].name }, sources.map(stage), sources.map(way));

const stageOf = (source) => summary().stages[source.name] ?? { gates: [], ways: [] };

/** Render the steps of each commit that is being promoted to a source. */
const way = (source) =>
  stageOf(source).ways.map(({ commit, steps, reached }) => {
    const step = ({ name, status, text }, at) =>
      h('li', { 'aria-current': at === reached && 'step' }, labelled(status, name, h('span.visually-hidden', {}, ': ', text)));
    return h('li.way', { key: `${source.name} ${commit}` }, deploymentLink({ source: source.after, commit }), h('ol', {}, steps.map(step)));
  });

function stage(source) {
  const revision = revisionOf(source.label, source.name);
  const { standing, gates } = stageOf(source);
  return h(
    'li.stage',
    { key: source.name },
    h(
      'div.bar',
      {},
      h('h3', { title: source.location }, source.after && h('span.muted', {}, source.after, ' → '), source.name),
      actionButton('sync', { source: source.name }, 'Sync now'),
    ),
    source.preview_of && h('p.muted', {}, `Preview of pull request ${source.pull_request}: ${source.ref.replace('refs/heads/', '')}`),
    h('p', {}, deploymentLink({ source: source.name, commit: source.label, tag: source.tag }) || 'Nothing deployed yet', ' ', revision?.subject),
    h('p.muted', {}, standing && badge(standing), 'Last polled: ', ago(source.seen_at)),
    gates.map(({ status, text }) => h('p.gate', {}, labelled(status, gateText(source, text)))),
  );
}

/** Render the text of a gate, with links for the commits that are on their way to its source. */
function gateText(source, text) {
  const commits = [source.awaits, source.seen, source.promotion?.commit, source.hold?.commit];
  const link = (digits) => {
    const commit = commits.find((known) => known?.startsWith(digits));
    return commit ? deploymentLink({ source: source.name, commit }) : digits;
  };
  return withLocalTimes(text).split(/\b([0-9a-f]{8,12})\b/).map((part, at) => (at % 2 ? link(part) : withCode(part)));
}
