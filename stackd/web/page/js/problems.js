// The cluster's overall status, and the cards that show its problems.

import { actionButton } from './actions.js';
import { field, visibleChanges } from './changes.js';
import { h } from './dom.js';
import { deploymentHref, deploymentLink } from './links.js';
import { cluster, problems, state } from './store.js';
import { whyButton } from './why.js';
import { ago, authorOf, evidence, icon, plural, revisionOf, withCode } from './format.js';

export const isRolling = (service) => service.rollout?.state === 'updating' || service.rollout?.state === 'rollback_started';

const DECISIONS = ['approval', 'canary', 'held-back'];

function severityOf(problem) {
  if (problem.build) return 'progress';
  if (DECISIONS.includes(problem.kind)) return 'decision';
  return problem.level === 'act' ? 'bad' : 'warn';
}

/** Put each consequence under its failure, if `found` has that. The failure needs action if any of its consequences does. */
function folded(found) {
  const described = new Set(found.filter((problem) => !problem.is_consequence).map((problem) => problem.failure));
  const isFolded = (problem) => problem.is_consequence && described.has(problem.failure);
  const all = found.filter(isFolded);
  return found
    .filter((problem) => !isFolded(problem))
    .map((problem) => {
      const consequences = all.filter((other) => other.failure === problem.failure);
      const level = consequences.some((other) => other.level === 'act') ? 'act' : problem.level;
      return { ...problem, level, consequences };
    })
    .sort((a, b) => urgency(b) - urgency(a));
}

/** Rank an outage first, and then a failure that a rollback may end. A phone has room for only one. */
function urgency(problem) {
  if (problem.level !== 'act') return 0;
  if (problem.down?.length) return 3;
  return actionsOf(problem).includes('rollback') ? 2 : 1;
}

/** Return the failures ('bad'), the decisions ('decision'), the running builds ('progress') or the warnings ('warn'). */
export const problemsOf = (severity) => folded(problems()).filter((problem) => severityOf(problem) === severity);

/** Return the cluster's status and a one-line summary, from the problems, health and sync of `stackd status`. */
export function clusterStatus() {
  const { health, sync } = cluster();
  const [urgent, decisions, building, warnings] = ['bad', 'decision', 'progress', 'warn'].map((severity) => problemsOf(severity).length);
  if (urgent) return { status: 'bad', text: `${plural(urgent, 'problem needs', 'problems need')} attention` };
  if (health === 'failed') return { status: 'bad', text: 'A stack has failed' };
  if (health === 'degraded') return { status: 'warn', text: 'The cluster is degraded' };
  if (decisions) return { status: 'decision', text: `${plural(decisions, 'decision is', 'decisions are')} waiting` };
  if (building) return { status: 'progress', text: `Building ${plural(building, 'image')}` };
  if (health === 'progressing') return { status: 'progress', text: 'Changes are in progress' };
  if (warnings) return { status: 'warn', text: plural(warnings, 'warning') };
  if (!state.stacks.size) return { status: 'idle', text: 'Nothing is deployed yet' };
  if (sync === 'unknown') return { status: 'idle', text: 'A source has not been read yet' };
  if (sync !== 'synced') return { status: 'warn', text: 'The cluster is out of sync' };
  const stopped = [...state.stacks.values()].filter((stack) => stack.health === 'stopped').length;
  if (stopped) return { status: 'idle', text: `${plural(stopped, 'stack is', 'stacks are')} stopped` };
  return { status: 'ok', text: 'All stacks are healthy' };
}

/** Render the problems that `matches` accepts, for the top of a view. */
export function problemSection(matches, inServiceView = false) {
  const found = folded(problems().filter(matches));
  return (
    found.length > 0 &&
    h('section', { key: 'problems', 'aria-label': 'Problems' }, found.map((problem) => problemCard(problem, inServiceView)))
  );
}

/** Actions offered for each kind of problem. */
const PROBLEM_ACTIONS = {
  paused: ['rollback', 'resume'],
  canary: ['resume', 'rollback'],
  failing: ['rollback'],
  'given-up': ['restart', 'rollback'],
  'by-hand': ['sync'],
  'held-back': ['prune'],
  approval: ['approve'],
  held: ['follow'],
  suspended: ['follow'],
};

function actionsOf(problem) {
  if (problem.kind === 'failing' && !problem.follows_update) return [];
  return PROBLEM_ACTIONS[problem.kind] ?? (isUndoneByRollback(problem) ? ['rollback'] : []);
}

/** Return true for a problem of a failed release that the rollback of its stack would end. */
export const isUndoneByRollback = (problem) => Boolean(problem.failure) && (problem.rolls_back_stack || problem.kind === 'unavailable');

/** Render the link to the deployment that a problem of a stack or source is about. */
function deploymentButton({ kind, source, revision: commit }) {
  const label = { build: 'Build log', 'build-failed': 'Build log', 'stack-held': 'Deployment', 'revert-failed': 'Deployment', held: 'Deployment' }[kind];
  return label && commit && h('a.button', { key: 'deployment', href: deploymentHref({ source, commit }) }, label);
}

/** Render a problem with its cause and actions. In the service's own view, omit what that view already shows. */
export function problemCard(problem, inServiceView = false) {
  const service = state.services.get(problem.subject),
    source = state.sources.get(problem.subject) ?? state.sources.get(state.stacks.get(problem.stack)?.source);
  const change = service && problem.kind !== 'by-hand' && revisionOf(problem.revision, state.stacks.get(service.stack)?.source);
  const fields = change ? visibleChanges(change.changes).filter((each) => each.service === problem.subject && each.before) : [];
  const params = { service: service?.name, source: source?.name, commit: source?.awaits };
  const awaited = problem.kind === 'approval' && source && (revisionOf(source.awaits, source.after) ?? { commit: source.awaits });
  const severity = severityOf(problem);
  const button = (name) =>
    name === 'rollback' && (problem.rolls_back_stack || isUndoneByRollback(problem))
      ? actionButton('release', { stack: problem.stack }, 'Roll back…')
      : actionButton(name, params);
  return h(
    'article.problem.' + severity,
    { key: `${problem.kind} ${problem.subject} ${problem.what}` },
    icon(severity),
    h(
      'div',
      {},
      h(
        inServiceView ? 'h2' : 'h3',
        {},
        service && !inServiceView
          ? h('a', { href: `#/stack/${service.stack}/${service.name}` }, problem.what)
          : h('span', {}, problem.what),
        problem.since && h('span.muted', {}, ago(problem.since, '')),
      ),
      awaited &&
        h('p', {}, deploymentLink({ source: source.name, commit: awaited.commit, tag: awaited.tag }), awaited.subject && [' ', h('q', {}, awaited.subject), ' by ', authorOf(awaited)]),
      problem.why && h('p.cause', {}, withCode(problem.why)),
      h(
        'p.actions',
        {},
        actionsOf(problem).map(button),
        deploymentButton(problem),
        service && !inServiceView && h('a.button', { key: 'logs', href: `#/stack/${service.stack}/${service.name}` }, 'Logs'),
        service && !inServiceView && whyButton(service.name),
      ),
      problem.effect && h('p.effect', {}, 'Now: ', problem.effect),
      problem.evidence.length > 0 && evidence(problem.evidence),
      problem.consequences.length > 0 &&
        h('ul.consequences', { 'aria-label': 'Consequences' }, problem.consequences.map((other) => h('li', {}, other.what))),
      change &&
        !inServiceView &&
        h(
          'p.muted.changed-in',
          {},
          'Changed in ',
          deploymentLink(change),
          ' by ',
          authorOf(change),
          fields.length > 0 && [': ', fields.map((one) => [one.field, ' ', field(one)])],
        ),
      problem.next && !problem.build && h('p.muted.hint', {}, withCode(problem.next)),
      problem.other_steps?.length > 0 &&
        h('details.muted.hint', { key: 'remedies' }, h('summary', {}, 'Other remedies'), problem.other_steps.map((step) => h('p', {}, withCode(step)))),
    ),
  );
}
