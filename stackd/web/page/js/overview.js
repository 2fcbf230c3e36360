// The Overview view: sync status, problems with their causes and next steps, rollouts and stacks.

import { actionButton } from './actions.js';
import { h, memo } from './dom.js';
import { eventLabel, shortenHashes } from './events.js';
import { clusterStatus, failedReleases, isRolling, problemCard, releaseCard } from './problems.js';
import { now, problems, slotsByService, state } from './store.js';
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
  unscopedName,
  versions,
} from './format.js';

export function overviewView(ui) {
  const urgent = problems().filter((problem) => problem.level === 'act');
  const warnings = problems().filter((problem) => problem.level !== 'act');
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
        cards('Needs attention', urgent.map((problem) => problemCard(problem))),
        cards('Failed releases', failedReleases().map(releaseCard)),
        cards('Warnings', warnings.map((problem) => problemCard(problem))),
        clusterStatus().status === 'ok' && h('p.no-problems', { key: 'none' }, icon('ok'), 'No problems.'),
        latest(),
      ),
      h('section', { 'aria-label': 'Stacks' }, stackListHeader(ui), stackList(ui)),
    ),
  ];
}

const cards = (title, list) => list.length > 0 && h('section', { key: title, 'aria-label': title }, h('h2', {}, title), list);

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

const NOTABLE_EVENTS = /^(revision|rollout|canary|node|service|source)\.(?!superseded|created|updating|rollback_completed)/;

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
      service.rollout.canary?.tasks.length ? service.message : `${done} of ${plural(total, 'task')} updated`,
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

const hasIssues = (stack) =>
  (stack.source && stack.sync !== 'synced') || stack.health !== 'healthy' || problems().some((problem) => problem.stack === stack.name);

function stackList(ui) {
  const stacks = [...state.stacks.values()]
    .filter((stack) => !ui.only || hasIssues(stack))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  const services = Map.groupBy(state.services.values(), (service) => service.stack);
  return h(
    'ul.stacks',
    {},
    stacks.length > 0 && columnHeadings(),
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

const columnHeadings = () =>
  h(
    'li.stack.headings',
    { key: ' headings', 'aria-hidden': 'true' },
    h('span.name', {}, 'Stack'),
    h(
      'ul.services',
      {},
      h('li', {}, h('span', {}, 'Service'), h('span', {}, 'Tasks'), h('span.count', {}, 'Running'), h('span.version', {}, 'Image tag')),
    ),
    h('span.cause', {}, 'Last change'),
  );

function serviceLine(service) {
  return h(
    'li',
    { key: service.name },
    h('a', { href: `#/stack/${service.stack}/${service.name}`, title: service.name }, unscopedName(service)),
    squares(service),
    h('span.count', {}, count(service)),
    h(
      'span.version',
      { title: service.image },
      versions(service),
    ),
  );
}
