// The Overview view: sync status, problems with their causes and next steps, rollouts and stacks.

import { actionButton } from './actions.js';
import { h, memo } from './dom.js';
import { eventLabel, shortenHashes } from './events.js';
import { now, slotsByService, state } from './store.js';
import { whyButton } from './why.js';
import {
  ago,
  authorOf,
  badge,
  count,
  duration,
  icon,
  lastRevisionOf,
  plural,
  principalName,
  revisionOf,
  shortHash,
  squares,
  tag,
  unscopedName,
  versions,
  withCode,
} from './format.js';

/** Return the cluster's overall status and a one-line summary. Also used for the tab's title and icon. */
export function clusterStatus() {
  const urgent = [...state.problems.values()].filter((problem) => problem.level === 'act').length;
  const rolling = [...state.services.values()].filter(isRolling).length;
  const differ = [...state.stacks.values()].filter((stack) => stack.source && stack.sync !== 'synced').length;
  if (!state.stacks.size) return { status: 'idle', text: 'Nothing is deployed yet' };
  if (urgent) return { status: 'bad', text: `${plural(urgent, 'problem needs', 'problems need')} attention` };
  if (rolling) return { status: 'progress', text: `Rolling out ${plural(rolling, 'service')}; no problems` };
  if (differ) return { status: 'warn', text: `${plural(differ, 'stack is', 'stacks are')} out of sync` };
  return { status: 'ok', text: 'All stacks are healthy' };
}

export function overviewView(ui) {
  const problems = [...state.problems.values()];
  const urgent = problems.filter((problem) => problem.level === 'act');
  const warnings = problems.filter((problem) => problem.level !== 'act');
  const rolling = [...state.services.values()].filter(isRolling);
  return [
    h(
      'section.summary',
      { key: 'clusterStatus' },
      h('div', {}, headline(), [...state.sources.values()].map(sourceLine)),
      h(
        'div.rollouts',
        {},
        h('h2', {}, 'Rollouts'),
        rolling.length ? rolling.map(rollout) : h('p.muted', {}, 'None in progress. ', lastDeployment()),
      ),
    ),
    h(
      'div.columns',
      { key: 'columns' },
      h(
        'div.attention',
        {},
        h(
          'section',
          { key: 'act', 'aria-label': 'Needs attention' },
          urgent.length
            ? [h('h2', {}, 'Needs attention'), urgent.map((problem) => problemCard(problem))]
            : h('p.no-problems', {}, icon('ok'), 'No problems.'),
        ),
        warnings.length > 0 &&
          h(
            'section',
            { key: 'warnings' },
            h('h2', {}, 'Warnings'),
            warnings.map((problem) => problemCard(problem)),
          ),
        latest(),
      ),
      h('section', { 'aria-label': 'Stacks' }, stackListHeader(ui), stackList(ui)),
    ),
  ];
}

export const isRolling = (service) => service.rollout?.state === 'updating' || service.rollout?.state === 'rollback_started';

function headline() {
  const { status, text } = clusterStatus();
  return h('h1', {}, icon(status), text);
}

const fraction = (good, all, what) =>
  good < all ? `${good} of ${plural(all, what)}` : all === 1 ? `the ${what}` : `all ${plural(all, what)}`;

function lastDeployment() {
  const last = lastRevisionOf([...state.services.keys()]);
  return last && ['The last revision, ', h('code', {}, shortHash(last.commit)), ', was deployed ', ago(last.deployed_at), '.'];
}

const NOTABLE_EVENTS = /^(revision|rollout|node|service|source)\.(?!superseded|created|updating|rollback_completed)/;

/** Render recent user actions and rollout events. Individual task failures are omitted. */
function latest() {
  const events = [...state.events.values()]
    .filter((event) => NOTABLE_EVENTS.test(event.kind) && !event.message.startsWith('spec '))
    .slice(-6)
    .reverse();
  return h(
    'section.latest',
    { key: 'latest' },
    h('h2', {}, 'Recent events'),
    h(
      'ul',
      {},
      events.map((event) =>
        h(
          'li',
          { key: event.seq },
          h('span.muted', {}, ago(event.at, '')),
          h(
            'span',
            {},
            h('b', {}, shortenHashes(event.subject)),
            ' ',
            event.message.startsWith(eventLabel(event)) ? '' : eventLabel(event).replace('service changed', 'changed'),
            ' ',
            h('span.muted', {}, shortenHashes(event.message), ' (', principalName(event.principal), ')'),
          ),
        ),
      ),
      h('li', { key: 'more' }, h('span'), h('a', { href: '#/events' }, 'All events')),
    ),
  );
}

function sourceLine(source) {
  const at = revisionOf(source.label),
    services = [...state.services.values()],
    nodes = [...state.nodes.values()];
  const isGit = source.kind === 'git';
  return h(
    'div.source',
    { key: source.name },
    h(
      'p',
      {},
      isGit ? 'Git ' : 'Directory ',
      h('strong', { title: source.location }, isGit ? source.ref || source.name : source.location),
      ' is at ',
      source.seen !== source.label && [h('code', {}, shortHash(source.seen)), '; running '],
      source.label ? h('a', { href: '#/history' }, h('code', {}, shortHash(source.label))) : 'an earlier revision',
      at && [', ', at.subject && [h('q', {}, at.subject), ' by ', authorOf(at), ', '], 'deployed ', ago(at.deployed_at)],
      '.',
    ),
    h(
      'p.muted',
      {},
      fraction(services.filter((service) => service.converged).length, services.length, 'service').replace(/^[at]/, (letter) => letter.toUpperCase()),
      services.length === 1 ? ' has converged, ' : ' have converged, ',
      fraction(nodes.filter((node) => node.state === 'ready').length, nodes.length, 'node'),
      nodes.length === 1 ? ' is ready. ' : ' are ready. ',
      h(
        'span.nowrap',
        {},
        'Last polled ',
        ago(source.seen_at),
        ' ',
        actionButton('sync', { source: source.name }, 'Sync now'),
      ),
    ),
  );
}

/** Actions offered for each kind of problem. */
const PROBLEM_ACTIONS = {
  paused: ['resume', 'rollback'],
  failing: ['rollback'],
  'given-up': ['restart', 'rollback'],
  'by-hand': ['sync'],
  'held-back': ['prune'],
  approval: ['approve'],
  held: ['follow'],
  suspended: ['follow'],
};

/** Render a problem with its cause and actions. In the service's own view, omit what that view already shows. */
export function problemCard(problem, inServiceView = false) {
  const service = state.services.get(problem.subject),
    source = state.sources.get(problem.subject) ?? state.sources.get(state.stacks.get(problem.stack)?.source);
  const change = service && revisionOf(problem.revision);
  const fields = change ? change.changes.filter((each) => each.service === problem.subject && each.before) : [];
  const params = { service: service?.name, source: source?.name, commit: source?.awaits };
  const severity = problem.level === 'act' ? (problem.kind === 'waiting' ? 'warn' : 'bad') : 'idle';
  return h(
    'article.problem.' + problem.level,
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
        h('span.muted', {}, ago(problem.since, '')),
      ),
      problem.why && h('p', {}, problem.why),
      problem.effect && h('p.effect', {}, 'Now: ', problem.effect),
      problem.evidence.length > 0 && h('pre.evidence', { title: 'Last log lines' }, problem.evidence.join('\n')),
      change &&
        !inServiceView &&
        h(
          'p.muted.changed-in',
          {},
          'Changed in ',
          h('code', {}, shortHash(change.commit)),
          ' by ',
          authorOf(change),
          fields.length > 0 && [': ', fields.map(field)],
        ),
      h(
        'p.actions',
        {},
        service && !inServiceView && h('a.button', { key: 'logs', href: `#/stack/${service.stack}/${service.name}` }, 'Logs'),
        service && !inServiceView && whyButton(service.name),
        (PROBLEM_ACTIONS[problem.kind] ?? []).map((name) => actionButton(name, params)),
        problem.next && h('span.muted', {}, withCode(problem.next)),
      ),
    ),
  );
}

/** Render a changed field's old and new values, with its file and line as the tooltip. */
export function field(change) {
  if (!change.before && !change.after) return null;
  const name = change.after.slice(0, change.after.indexOf('=') + 1); // an environment variable's name, shown only once
  const [before, after] =
    change.field === 'image'
      ? [tag(change.before), tag(change.after)]
      : [change.before, change.before.startsWith(name) ? change.after.slice(name.length) : change.after];
  return h('span.field', { title: `${change.file}:${change.line}` }, before, ' → ', h('b', {}, after));
}

export function rollout(service) {
  const cause = lastRevisionOf([service.name]);
  const { done, total, started_at: since } = service.rollout;
  const passed = (now() - Date.parse(since)) / 1000,
    left = done > 1 && done < total && (passed / done) * (total - done);
  return h(
    'article.rollout',
    { key: service.name },
    h(
      'h3',
      {},
      h('a', { href: `#/stack/${service.stack}/${service.name}` }, service.name),
      ' ',
      h('span.field', {}, versions(service)),
      actionButton('pause', { service: service.name }),
    ),
    squares(service),
    h(
      'p',
      {},
      `${done} of ${plural(total, 'task')} updated`,
      left ? `, about ${duration(left)} remaining. ` : '. ',
      h('span.muted', {}, 'Started ', ago(since), cause && [' by ', h('code', {}, shortHash(cause.commit))]),
    ),
  );
}

function stackListHeader(ui) {
  const stacks = [...state.stacks.values()],
    wrong = stacks.filter(hasIssues).length;
  const choice = (value, label) =>
    h('button', { type: 'button', 'aria-pressed': String(ui.only === value), onclick: () => ui.set({ only: value }) }, label);
  return h(
    'div.bar',
    {},
    h('h2', {}, 'Stacks'),
    h(
      'div.choices',
      { role: 'group', 'aria-label': 'Stack filter' },
      choice('', `All ${stacks.length}`),
      choice('wrong', `With issues ${wrong}`),
    ),
  );
}

const hasIssues = (stack) => (stack.source && stack.sync !== 'synced') || stack.health !== 'healthy';

function stackList(ui) {
  const stacks = [...state.stacks.values()]
    .filter((stack) => !ui.only || hasIssues(stack))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  const services = Map.groupBy(state.services.values(), (service) => service.stack);
  return h(
    'ul.stacks',
    {},
    stacks.map((stack) => {
      const own = services.get(stack.name) ?? [];
      const cause = lastRevisionOf(own.map((service) => service.name));
      return memo('stack ' + stack.name, [stack, cause, ...own, ...own.map((service) => slotsByService.get(service.name))], () =>
        h(
          'li.stack',
          { key: stack.name },
          h(
            'div.name',
            {},
            h('h3', {}, h('a', { href: '#/stack/' + stack.name }, stack.name)),
            h('p', {}, stack.source && badge(stack.sync), badge(stack.health)),
          ),
          h('ul.services', {}, own.map(serviceLine)),
          h(
            'p.muted.cause',
            {},
            cause && [
              authorOf(cause),
              h('br'),
              h('code', {}, shortHash(cause.commit)),
              ', ',
              ago(cause.deployed_at, ''),
            ],
          ),
        ),
      );
    }),
  );
}

function serviceLine(service) {
  return h(
    'li',
    { key: service.name },
    h('a', { href: `#/stack/${service.stack}/${service.name}` }, unscopedName(service)),
    squares(service),
    h('span.count', {}, count(service)),
    h(
      'span.version',
      { title: service.image },
      versions(service),
    ),
  );
}
