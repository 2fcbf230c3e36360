// The way of commits to production: sources in the order of promotion, and what each commit waits for.

import { actionButton } from './actions.js';
import { h } from './dom.js';
import { sourcePasses } from './filters.js';
import { ago, badge, duration, labelled, revisionOf } from './format.js';
import { deploymentLink } from './links.js';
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

const canariesOf = (source) =>
  [...state.services.values()].filter(
    (service) => service.rollout?.canary?.tasks.length && state.stacks.get(service.stack)?.source === source.name,
  );

const STEP_WORDS = { ok: 'done', progress: 'in progress', decision: 'needs a decision', bad: 'failed', warn: 'waiting', idle: 'to come' };

/** List the commits that are on their way into a source, each with the step that it has reached and that step's status. */
function arrivals(source) {
  const { promotion, label } = source,
    canaries = canariesOf(source);
  const canaryStatus = canaries.some((service) => service.rollout.canary.phase === 'waiting') ? 'decision' : 'progress';
  const upstream = { healthy: ['time', 'progress'], rolling: ['upstream', 'progress'], failed: ['upstream', 'bad'] };
  return [
    promotion?.commit && [promotion.commit, ...(upstream[promotion.state] ?? ['upstream', 'warn'])],
    source.awaits && [source.awaits, 'approval', 'decision'],
    source.state === 'rolling' && (canaries.length ? [label, 'canary', canaryStatus] : [label, 'target', 'progress']),
    source.waits?.some((wait) => wait.reason === 'window') && [source.seen, 'window', 'progress'],
  ].filter((one, at, all) => one && all.findIndex((other) => other?.[0] === one[0]) === at);
}

/** Render the steps of each commit that is being promoted to a source. */
const way = (source) =>
  (source.after ? arrivals(source) : []).map(([commit, reached, status]) => {
    const steps = Object.entries({
      upstream: source.after,
      time: source.after_seconds > 0 && `healthy for ${duration(source.after_seconds)}`,
      approval: (source.needs_approval || reached === 'approval') && 'approval',
      window: reached === 'window' && 'deployment window',
      canary: reached === 'canary' && 'canary',
      target: source.name,
    }).filter(([, text]) => text);
    const now = steps.findIndex(([name]) => name === reached);
    const step = ([, text], at) => {
      const shown = at < now ? 'ok' : at === now ? status : 'idle';
      return h('li', { 'aria-current': at === now && 'step' }, labelled(shown, text, h('span.visually-hidden', {}, ': ', STEP_WORDS[shown])));
    };
    return h(
      'li.way',
      { key: `${source.name} ${commit}` },
      deploymentLink({ source: source.after, commit }),
      h('ol', {}, steps.map(step)),
    );
  });

function stage(source) {
  const revision = revisionOf(source.label, source.name);
  const standing = (source.standing === 'rolling' && source.progress) || source.standing;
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
    gates(source).map(([status, ...text]) => h('p.gate', {}, labelled(status, text))),
  );
}

const until = (at) => at && ` until ${new Date(at).toLocaleString([], { dateStyle: 'short', timeStyle: 'short' })}`;

/** List what stands between a source and its newest commit, each as a status and a text. */
function gates(source) {
  const link = (commit, name = source.name) => deploymentLink({ source: name, commit });
  const { promotion } = source;
  const waits = Map.groupBy(source.waits ?? [], (wait) => wait.reason);
  return [
    source.error && ['bad', 'The last sync failed'],
    source.suspended && ['idle', 'Suspended', until(source.suspended.until)],
    source.hold && ['warn', 'Waiting for a new commit after the rollback from ', link(source.hold.commit)],
    promotion?.commit && [
      ['healthy', 'rolling'].includes(promotion.state) ? 'progress' : 'warn',
      link(promotion.commit, promotion.after),
      promotion.until ? [' must stay healthy in ', promotion.after, until(promotion.until)] : `: ${promotion.state} in ${promotion.after}`,
    ],
    source.awaits && ['decision', link(source.awaits), ' is waiting for approval'],
    ...(waits.get('promotion') ?? []).map((wait) => [
      ['healthy', 'rolling'].includes(wait.trial) ? 'progress' : 'warn',
      `${wait.stack} is waiting: ${wait.message}`,
      until(wait.until),
    ]),
    ...(waits.get('stack') ?? []).map((wait) => [
      wait.is_underway ? 'progress' : 'warn',
      `${wait.stack} is waiting for ${wait.message}: ${wait.cause}`,
    ]),
    waits.has('window') && [
      'idle',
      `Waiting for ${waits.get('window')[0].message || 'a deployment window'}`,
      until(waits.get('window')[0].until),
    ],
    waits.has('image') && ['progress', 'Waiting for the image ', waits.get('image')[0].image],
    ...(waits.get('build') ?? []).map((wait) => {
      if (wait.build_state === 'failed') return ['bad', link(source.seen), `: build failed for ${wait.message}`];
      if (wait.obstacle) return ['decision', `Waiting for the build of ${wait.message}: ${wait.obstacle}`];
      if (!source.builder) return ['decision', `Waiting for the build of ${wait.message}`];
      return ['progress', link(source.seen), `: building ${wait.message}`, wait.progress && ` (${wait.progress})`];
    }),
    ...canariesOf(source).map(({ name, rollout: { canary } }) => [
      canary.phase === 'waiting' ? 'decision' : 'progress',
      `Canary of ${name}: ${canary.phase}`,
    ]),
  ].filter(Boolean);
}
