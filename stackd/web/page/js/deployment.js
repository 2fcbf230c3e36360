// The page of one deployment, from the push through the build to the result. Commit statuses and notifications link to it.

import { actionButton } from './actions.js';
import { buildsSection, findBuilds } from './builds.js';
import { changeList } from './changes.js';
import { pipeline, pipelines } from './delivery.js';
import { h } from './dom.js';
import { eventText, shortenHashes } from './events.js';
import { planDetails } from './forecasts.js';
import { ago, authorOf, badge, dateAndClock, duration, endingOf, evidence, ownResult, plural, principalName, shortHash, showAllButton, survivors, verdictBadge, withCode } from './format.js';
import { redeployButton, stackLines } from './history.js';
import { deploymentHref, deploymentLink, externalLink, forgeLink } from './links.js';
import { rollout } from './overview.js';
import { isRolling } from './problems.js';
import { loaded } from './requests.js';
import { steps } from './steps.js';
import { state } from './store.js';

export function deploymentView(ui, name = '', commit = '', id = '') {
  const found = findDeployment(ui, name, commit, id);
  if (!found) return h('p.loading', {}, 'Loading…');
  const source = state.sources.get(name);
  const { entry } = found;
  const [revision, ...others] = [...(found.items ?? []), ...(found.releases ?? [])];
  const earlierSteps = others.filter((other) => entry?.revisions.includes(other.id));
  const sources = pipelines().find((one) => one.includes(source));
  const present = sources && h('section', { key: 'now' }, h('h2', {}, 'The source now'), h('div.pipelines', {}, pipeline(sources)));
  const approve = commit && source?.awaits.startsWith(commit) && actionButton('approve', { source: name, commit: source.awaits });
  const plan = found.waiting_commit && planSection(ui, name, found.waiting_commit);
  if (!revision)
    return [
      h('header.title', { key: 'none' }, h('h1', {}, found.error ? `Deployment ${shortHash(commit)} is not available` : `No deployment of ${shortHash(commit)} yet`), h('p.actions', {}, approve)),
      plan || h('p.wide', { key: 'why' }, found.error ?? NOT_SEEN),
      present,
    ];
  const builtStacks = found.built_stacks ?? [...new Set((revision.builds ?? []).map((build) => build.stack))];
  const builds = findBuilds(ui, revision, builtStacks);
  const hasDetails = Boolean(revision.id || plan) || builds.length > 0;
  const live = [...state.stacks.values()].filter((stack) => stack.source === name && stack.live?.commit === revision.commit);
  const rolling = [...state.services.values()].filter((service) => service.revision === revision.id && isRolling(service));
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1.subject', { title: revision.subject }, revision.subject || `Deployment ${shortHash(revision.commit)}`),
      verdictBadge(entry ?? revision),
      survivors(revision),
      h('p.actions', {}, approve, offeredRollbacks(found, revision)),
    ),
    steps(found.steps),
    (revision.id || !plan) && outcome(entry ? { ...revision, ending: entry, message: entry.message } : revision),
    entry?.stacks.length > 1 && h('div.wide.outcome', { key: 'stacks' }, stackLines(entry)),
    h(
      'div.columns',
      { key: 'deployment' },
      h(
        'div',
        {},
        rolling.length > 0 && h('section', { key: 'rolling' }, h('h2', {}, 'Rollouts'), rolling.slice(0, STACKS_SHOWN).map(rollout)),
        failures(revision),
        buildsSection(ui, builds, builtStacks),
        plan,
        revision.id && changes([...earlierSteps.toReversed(), revision]),
        !hasDetails && present,
      ),
      h('div', {}, facts(ui, revision, entry ?? endingOf(revision), live, others), revision.id && timeline(revision), hasDetails && present),
    ),
  ];
}

/** Render the plan of a commit that waits, as a whole or for some stacks. The cluster hides what the user's role may not see. */
function planSection(ui, name, commit) {
  const stacks = [...state.stacks.values()].filter((stack) => stack.source === name && stack.sync !== 'synced');
  const version = JSON.stringify([state.sources.get(name)?.revision, stacks.map((stack) => [stack.name, stack.updated_at])]);
  const plan = loaded(ui, 'plan', { source: name, commit }, version);
  const lines = plan?.outline?.length ? plan.outline : ['No changes.'];
  return h('section', { key: 'plan' }, h('h2', {}, 'Waiting changes'), planDetails(plan && { ...plan, lines }));
}

const NOT_SEEN =
  'If you have just pushed this commit, it appears here as soon as the source has it. ' +
  'Otherwise it is no longer in the history, or is not yours to see.';

/** Ask for a commit's deployments. Without a leader, search the revisions that the page has instead. */
function findDeployment(ui, source, commit, id) {
  const found = loaded(ui, 'deployment', { source, commit, id }, state.lastUpdate);
  if (!found?.error) return found;
  const items = [...state.revisions.values()]
    .filter((one) => one.source === source && (id ? one.id === id : commit && one.commit.startsWith(commit)))
    .sort((a, b) => (a.deployed_at < b.deployed_at ? 1 : -1));
  return { items, error: found.error };
}

/** Render the buttons that undo a failed deployment, or that return to an earlier one that worked. */
function offeredRollbacks({ entry, stacks_to_roll_back: stacks = [], may_return: mayReturn }, revision) {
  if (stacks.length) return stacks.map((stack) => h('span', { key: stack }, actionButton('release', { stack }, `Roll back ${stack}…`)));
  if (!mayReturn) return null;
  if (revision.number) return actionButton('release', { stack: revision.stacks[0], id: String(revision.number) }, 'Roll back to this…');
  return redeployButton(entry ?? revision, entry?.revisions.at(-1) ?? revision.id, 'this');
}

/** Render why a deployment waits or has failed, and what remains of it. A build explains itself. */
function outcome(revision) {
  if (!revision.message || ownResult(revision) === 'converged' || (ownResult(revision) === 'waiting' && revision.builds?.length)) return null;
  const remains = (revision.remains ?? []).map((one) => one.message).filter(Boolean);
  return h(
    'div.wide.outcome',
    { key: 'outcome', class: ['failed', 'rolled_back', 'refused'].includes(ownResult(revision)) ? 'bad' : '' },
    h('p', {}, withCode(shortenHashes(revision.message))),
    remains.length > 0 && h('p', {}, 'Now: ', remains.join('; ')),
  );
}

const STACKS_SHOWN = 12;

function facts(ui, revision, ending, live, others) {
  const stackLink = (name, i) => [i > 0 && ', ', state.stacks.has(name) ? h('a', { href: '#/stack/' + name }, name) : name];
  const sites = live.filter((stack) => stack.url).slice(0, STACKS_SHOWN);
  const rows = {
    Result: ownResult({ ending }) === 'converged' && withCode(shortenHashes(revision.message)),
    Tag: revision.tag && h('code', {}, revision.tag),
    Commit: [h('code', {}, shortHash(revision.commit)), ' ', forgeLink(revision)],
    Site: sites.length > 0 && sites.map((stack) => h('p.site', {}, externalLink(stack.url))),
    Author: revision.author ? authorOf(revision) : !revision.back_from && principalName(revision.principal),
    'Rolled back by': revision.back_from && principalName(revision.principal),
    Source: revision.source || 'applied by hand',
    'Approved by': principalName(revision.approved_by),
    Undoes: deploymentLink({ source: revision.source, commit: revision.back_from }),
    [revision.id ? 'Started' : 'Seen']: ago(revision.deployed_at),
    Duration: revision.duration_seconds != null && duration(revision.duration_seconds),
    Stacks: revision.stacks.length > 0 && [
      (ui.open.has('stacks') ? revision.stacks : revision.stacks.slice(0, STACKS_SHOWN)).map(stackLink),
      revision.stacks.length > STACKS_SHOWN && [' ', showAllButton(ui, 'stacks', revision.stacks.length)],
    ],
    'Left waiting': !ending.stacks && revision.left.length > 0 && revision.left.map(stackLink),
    'Newer commit': deploymentLink({ source: revision.source, commit: revision.newer }),
    'Same commit':
      others.length > 0 &&
      others.map((other) => h('p', {}, verdictBadge(other), h('a', { href: deploymentHref(other) }, other.back_from ? 'rollback' : other.changed?.join(', '), ' ', ago(other.deployed_at)))),
  };
  return h('dl.facts', {}, Object.entries(rows).map(([name, value]) => value && [h('dt', {}, name), h('dd', {}, value)]));
}

const failures = (revision) =>
  revision.evidence.length > 0 &&
  h(
    'section',
    { key: 'failures' },
    h('h2', {}, 'Failed tasks'),
    revision.evidence.map((one) => [
      h('p', {}, h('b', {}, one.task), one.node && ` on ${one.node}`, ': ', one.message),
      one.last_lines.length ? evidence(one.last_lines) : h('p.muted', {}, 'No log lines were recorded.'),
    ]),
  );

function changes(revisions) {
  const more = revisions.reduce((sum, revision) => sum + revision.more_changes, 0);
  return h(
    'section',
    { key: 'changes' },
    h('h2', {}, 'Changes'),
    changeList(revisions.flatMap((revision) => revision.changes)) || h('p', {}, 'No service changed.'),
    more > 0 && h('p.muted', {}, `And ${plural(more, 'more change')}.`),
  );
}

const PHASES = {
  fetch: 'Fetching the commit',
  build: 'Building images',
  pull: 'Pulling images',
  migration: 'Running migrations',
  start: 'Starting tasks',
  health: 'Waiting for health checks',
  monitor: 'Monitoring',
  other: 'Other',
};

function phases(list) {
  const total = list.reduce((sum, phase) => sum + phase.seconds, 0);
  const bar = ({ name, seconds }) =>
    h('div', {}, PHASES[name] ?? name, h('span', {}, `${seconds} s`), h('span.gauge', { style: { '--share': `${(100 * seconds) / total}%` } }));
  return total > 0 && h('div.gauges.phases', {}, h('h3', {}, 'Time by phase'), list.map(bar));
}

/** Render a deployment's start and end, and between them the events of its services that are still among the latest. */
function timeline(revision) {
  const { deployed_at: start, finished_at: end } = revision;
  const services = new Set(revision.changes.map((change) => change.service));
  const events = [...state.events.values()].filter(
    (event) => services.has(event.subject) && /^(rollout|canary|run|job)\./.test(event.kind) && event.at >= start && (!end || event.at <= end),
  );
  const step = (at, ...text) => h('li', {}, h('time.muted', { datetime: at }, dateAndClock(at)), h('span', {}, text));
  return h(
    'section',
    { key: 'timeline' },
    h('h2', {}, 'Timeline'),
    h(
      'ol.timeline',
      {},
      step(start, 'Started by ', principalName(revision.principal)),
      events.map((event) => step(event.at, h('b', {}, event.subject), ' ', withCode(eventText(event)))),
      end && step(end, badge(ownResult(revision))),
    ),
    phases((revision.phases ?? []).filter((phase) => phase.seconds)),
  );
}
