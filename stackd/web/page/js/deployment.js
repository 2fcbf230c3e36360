// The page of one deployment, to which commit statuses and notifications link. It also shows commits that weren't deployed.

import { actionButton } from './actions.js';
import { pipeline, pipelines } from './delivery.js';
import { h } from './dom.js';
import { eventText, shortenHashes } from './events.js';
import { ago, authorOf, badge, clock, duration, plural, principalName, resultBadge, serviceLink, shortHash, showAllButton, table, withCode } from './format.js';
import { deploymentLink, forgeLink } from './links.js';
import { field } from './problems.js';
import { loaded } from './requests.js';
import { state } from './store.js';

export function deploymentView(ui, name = '', commit = '', id = '') {
  const source = state.sources.get(name);
  const find = (revisions) =>
    revisions
      .filter((one) => one.source === name && (id ? one.id === id : commit && one.commit.startsWith(commit)))
      .sort((a, b) => (a.deployed_at < b.deployed_at ? 1 : -1))[0];
  const recent = find([...state.revisions.values()]);
  const buildStates = source?.waits?.map((wait) => wait.build_state);
  const history = recent ? {} : loaded(ui, 'history', { source: name }, `${source?.seen} ${source?.standing} ${buildStates}`);
  if (!history) return h('p.loading', {}, 'Loading…');
  const revision = recent ?? find(history.items ?? []);
  const sources = pipelines().find((one) => one.includes(source));
  const present = sources && h('section', { key: 'now' }, h('h2', {}, 'The source now'), h('div.pipelines', {}, pipeline(sources)));
  const approve = commit && source?.awaits.startsWith(commit) && actionButton('approve', { source: name, commit: source.awaits });
  if (!revision)
    return [
      h('header.title', { key: 'none' }, h('h1', {}, `No deployment of ${shortHash(commit)}`), h('p.actions', {}, approve)),
      h('p.wide', { key: 'why' }, history.error ?? 'The commit has not been deployed, is no longer in the history, or is not yours to see.'),
      present,
    ];
  const canReturn = revision.kept && revision.result === 'converged' && source?.label !== revision.commit;
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1', {}, revision.subject || `Deployment ${shortHash(revision.commit)}`),
      resultBadge(revision),
      h('p.actions', {}, approve, canReturn && actionButton('revision', { source: name, commit: revision.commit, id: revision.id }, 'Roll back to this…')),
    ),
    h(
      'div.columns.even',
      { key: 'deployment' },
      h('div', {}, facts(ui, revision), buildsSection(revision), failures(revision), revision.id && changes(revision)),
      h('div', {}, revision.id && timeline(revision), present),
    ),
  ];
}

const STACKS_SHOWN = 12;

function facts(ui, revision) {
  const stackLink = (name, i) => [i > 0 && ', ', state.stacks.has(name) ? h('a', { href: '#/stack/' + name }, name) : name];
  const rows = {
    Result: revision.message && withCode(shortenHashes(revision.message)),
    Now: revision.remains?.map((remains) => remains.message).filter(Boolean).join('; ') || null,
    Commit: [h('code', {}, shortHash(revision.commit)), ' ', forgeLink(revision)],
    Author: authorOf(revision),
    Source: revision.source || 'applied by hand',
    'Approved by': principalName(revision.approved_by),
    Undoes: deploymentLink({ source: revision.source, commit: revision.back_from }),
    [revision.id ? 'Started' : 'Seen']: ago(revision.deployed_at),
    Duration: revision.duration_seconds != null && duration(revision.duration_seconds),
    Stacks: revision.stacks.length > 0 && [
      (ui.open.has('stacks') ? revision.stacks : revision.stacks.slice(0, STACKS_SHOWN)).map(stackLink),
      revision.stacks.length > STACKS_SHOWN && [' ', showAllButton(ui, 'stacks', revision.stacks.length)],
    ],
    'Left waiting': revision.left.length > 0 && revision.left.map(stackLink),
  };
  return h('dl.facts', {}, Object.entries(rows).map(([name, value]) => value && [h('dt', {}, name), h('dd', {}, value)]));
}

const buildsSection = ({ builds = [] }) =>
  builds.length > 0 &&
  h(
    'section',
    { key: 'builds' },
    h('h2', {}, 'Builds'),
    builds.map((build) => [
      h('p', {}, h('b', {}, build.services), ': ', withCode(build.message || build.state)),
      build.last_lines.length > 0 && h('pre.evidence', {}, build.last_lines.join('\n')),
      build.state !== 'waiting' && h('p.muted', {}, 'Whole log: ', h('code', {}, build.log_command)),
    ]),
  );

const failures = ({ evidence }) =>
  evidence.length > 0 &&
  h(
    'section',
    { key: 'failures' },
    h('h2', {}, 'Failed tasks'),
    evidence.map((one) => [
      h('p', {}, h('b', {}, one.task), one.node && ` on ${one.node}`, ': ', one.message),
      one.last_lines.length ? h('pre.evidence', {}, one.last_lines.join('\n')) : h('p.muted', {}, 'No log lines were recorded.'),
    ]),
  );

const changes = (revision) =>
  h(
    'section',
    { key: 'changes' },
    h('h2', {}, 'Changes'),
    table(
      ['Service', 'Change', 'File'],
      revision.changes.map((one) => [serviceLink(one.service), [one.field || one.action, ' ', field(one)], one.file && `${one.file}:${one.line}`]),
    ) || h('p', {}, 'No service changed.'),
    revision.more_changes > 0 && h('p.muted', {}, `And ${plural(revision.more_changes, 'more change')}.`),
  );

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
  const step = (at, ...text) => h('li', {}, h('time.muted', { datetime: at }, clock(at)), h('span', {}, text));
  return h(
    'section',
    { key: 'timeline' },
    h('h2', {}, 'Timeline'),
    h(
      'ol.timeline',
      {},
      step(start, 'Started by ', principalName(revision.principal)),
      events.map((event) => step(event.at, h('b', {}, event.subject), ' ', eventText(event))),
      end && step(end, badge(revision.result)),
    ),
    phases((revision.phases ?? []).filter((phase) => phase.seconds)),
  );
}
