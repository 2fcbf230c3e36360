// The view of a stack or of one service: tasks by slot with their history, placement, logs, and the revision that last
// changed it.

import { actionButton } from './actions.js';
import { commitLines, stateBadge } from './applications.js';
import { changeList } from './changes.js';
import { definition } from './definition.js';
import { h } from './dom.js';
import { deploymentLink, externalLink, forgeLink } from './links.js';
import { logPane } from './logs.js';
import { routeTable } from './names.js';
import { rollout } from './overview.js';
import { isRolling, problemSection } from './problems.js';
import { reasonsOf, reasonsSection } from './reasons.js';
import { findReleases, releasesSection } from './releases.js';
import { loaded } from './requests.js';
import { failedRuns } from './runs.js';
import { cluster, slotsByService, state } from './store.js';
import { topology } from './topology.js';
import { usageSection } from './usage.js';
import { variablesSection } from './variables.js';
import { mirrorSection } from './mirrors.js';
import { serviceOf, volumeTable } from './volumes.js';
import { whyButton } from './why.js';
import {
  ago,
  authorOf,
  badge,
  count,
  isFinishedCommand,
  lastRevisionOf,
  plural,
  runTimes,
  slotStatus,
  squares,
  table,
  tag,
  unscopedName,
  withImageLabels,
} from './format.js';

/** The kinds of problems that say no more than a reason does. */
const WAITS = ['source', 'window', 'promotion', 'image', 'stack-order'];

export function stackView(ui, name, only) {
  const stack = state.stacks.get(name);
  const all = [...state.services.values()]
    .filter((service) => service.stack === name)
    .filter((service) => service.name === only || !isFinishedCommand(service));
  const shown = only ? all.filter((service) => service.name === only) : all;
  const reasons = stack && !only ? reasonsOf(stack) : [];
  const isRepeated = (problem) => reasons.length > 0 && WAITS.includes(problem.kind);
  if (stack && !only && !shown.length)
    return [
      h('header.title', { key: 'title' }, h('h1', {}, name), stateBadge(stack)),
      problemSection((problem) => problem.stack === name && !isRepeated(problem), true),
      reasonsSection(reasons, {}),
      h('div.wide', { key: 'commits' }, commitLines(stack), h('p.muted', {}, 'No service is deployed.')),
    ];
  if (!stack || !shown.length)
    return [
      h('h1', { key: 'gone' }, `${only ?? name} not found`),
      h('p', { key: 'back' }, h('a', { href: '#/' }, 'Back to all stacks')),
    ];
  const names = shown.map((service) => service.name),
    service = only && shown[0],
    target = only ? { service: only } : { stack: name };
  const routes = (cluster().names ?? []).filter((route) => names.includes(route.service));
  const volumes = [...state.volumes.values()].filter((volume) => volume.used_by.some((task) => names.includes(serviceOf(task))));
  const subjects = new Set([...names, ...routes.flatMap((route) => [route.name, route.name.split('/')[0]]), ...volumes.map((volume) => volume.name)]);
  const isOwn = (problem) => subjects.has(problem.subject) || (problem.stack === name && (!only || problem.subject === name));
  const releases = only ? {} : findReleases(ui, stack, shown);
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1', {}, only ? [h('a', { href: '#/stack/' + name }, name), ' / ', unscopedName(service)] : name),
      stack.environment && h('span.environment', {}, stack.environment),
      only ? badge(service.health) : stateBadge(stack),
      h(
        'p.actions',
        {},
        h('button', { type: 'button', onclick: showLogs }, 'Logs'),
        only
          ? [
              whyButton(only),
              runButton(service),
              service.mode === 'replicated' && actionButton('scale', { service: only }),
              actionButton('rollback', { service: only }),
            ]
          : [
              stack.source && actionButton('sync', { source: stack.source }),
              shown.some((each) => !each.stopped && !each.iteration) && actionButton('restart', target),
            ],
        shown.some((each) => !each.stopped) && actionButton('stop', target),
        shown.some((each) => each.stopped) && actionButton('start', target),
      ),
    ),
    problemSection((problem) => isOwn(problem) && !isRepeated(problem), true),
    reasonsSection(reasons, releases),
    h('div.about', { key: 'about' }, links(ui, stack, shown, routes), commitLines(stack)),
    all.length > 1 &&
      h(
        'nav.tabs',
        { key: 'tabs', 'aria-label': 'Services of ' + name },
        h('a', { href: '#/stack/' + name, 'aria-current': only ? null : 'page' }, 'All services'),
        all.map((each) =>
          h(
            'a',
            { key: each.name, href: `#/stack/${name}/${each.name}`, 'aria-current': each.name === only ? 'page' : null },
            unscopedName(each),
            ' ',
            squares(each),
          ),
        ),
      ),
    !only && topology(shown, routes, volumes),
    !only && releasesSection(ui, stack, releases),
    !only && variablesSection(ui, stack, shown),
    routes.length > 0 && h('section.wide', { key: 'routes' }, h('h2', {}, 'Host names'), routeTable(routes)),
    volumes.length > 0 && h('section.wide', { key: 'volumes' }, h('h2', {}, 'Volumes'), volumeTable(volumes)),
    mirrorSection(cluster().mirrors?.filter((mirror) => shown.some((service) => mirror.services.includes(service.name))), 'section.wide'),
    !only && stack.rehearsals?.length > 0 && rehearsals(stack.rehearsals),
    usageSection(ui, name, only),
    h(
      'div.columns.even',
      { key: 'columns' },
      h(
        'div',
        {},
        shown.some(isRolling) && h('section', { key: 'rolling' }, h('h2', {}, 'Rollouts'), shown.filter(isRolling).map(rollout)),
        cause(names),
        shown.map((each) => slots(ui, each, !only)),
        placement(shown),
      ),
      h('section.logs', { key: `logs ${name} ${only}`, 'aria-label': 'Logs', ref: (el) => logPane(el, { stack: name, service: only }) }),
    ),
  ];
}

function showLogs() {
  document.querySelector('.logs').scrollIntoView({ block: 'end' });
  document.querySelector('.logs ol').focus({ preventScroll: true });
}

const runButton = (service) =>
  !service.stopped && !service.runs?.one_off_of && actionButton(service.mode.endsWith('job') ? 'run' : 'restart', { service: service.name });

function links(ui, stack, services, routes) {
  const version = JSON.stringify([services.map((one) => [one.version, one.running]), routes.map((one) => [one.served, one.https])]);
  const { items: urls = [], error } = loaded(ui, 'urls', { stack: stack.name }, version) ?? {};
  const running = stack.live ?? { source: stack.source, commit: stack.revision };
  return h(
    'p.links',
    { key: 'links' },
    urls.filter((one) => one.served && services.some((service) => service.name === one.service)).map((one) => h('span.site', {}, externalLink(one.url))),
    error && h('span.muted', {}, 'Its addresses are not available.'),
    forgeLink(running),
    stack.source && h('span.muted', {}, 'Source ', stack.source),
    relatives('Needs', stack.needs ?? []),
    relatives('Needed by', [...state.stacks.values()].filter((other) => other.needs?.includes(stack.name)).map((other) => other.name)),
  );
}

/** Render links to the stacks at the other end of a stack's `needs`, each with its state. */
function relatives(caption, names) {
  const stacks = names.map((name) => state.stacks.get(name)).filter(Boolean);
  const link = (stack) => [' ', h('a', { href: '#/stack/' + stack.name }, stack.name), ' ', stateBadge(stack)];
  return stacks.length > 0 && h('span.needs', { key: caption }, h('span.muted', {}, caption), stacks.map(link));
}

const rehearsals = (list) =>
  h(
    'section.wide',
    { key: 'rehearsals' },
    h('h2', {}, 'Last rehearsals'),
    table(
      ['Version', 'Started', 'Result'],
      list.map((one) => [one.ref || 'as deployed', ago(one.started_at), [badge(one.state), one.message]]),
    ),
  );

function cause(names) {
  const revision = lastRevisionOf(names);
  return (
    revision &&
    h(
      'section',
      { key: 'cause' },
      h('h2', {}, 'Last deployment'),
      h(
        'p',
        {},
        deploymentLink(revision),
        ' ',
        revision.subject && [h('q', {}, revision.subject), ' '],
        'by ',
        authorOf(revision),
        ', ',
        ago(revision.deployed_at),
      ),
      changeList(revision.changes.filter((change) => names.includes(change.service))),
    )
  );
}

function slots(ui, service, named) {
  const list = [...(slotsByService.get(service.name) ?? [])];
  return h(
    'section.service',
    { key: service.name },
    h(
      'h2',
      {},
      named ? unscopedName(service) + ': ' : '',
      count(service),
      service.mode.endsWith('job') ? '' : ' running',
      ' ',
      h('code.muted', { title: service.image }, withImageLabels(service.image)),
      ...(cluster().newer_images ?? [])
        .filter((newer) => newer.services.includes(service.name))
        .map((newer) => h('span.newer', {}, ` (a newer image is available for ${newer.is_base ? newer.image : 'this tag'})`)),
    ),
    named && runButton(service),
    service.runs && !service.runs.one_off_of && runTimes(service.runs),
    h(
      'div.scroll',
      { tabindex: 0, hidden: !list.length },
      h(
        'table',
        {},
        h(
          'thead',
          {},
          h(
            'tr',
            {},
            ['Task', 'Node', 'State', 'Version', 'History'].map((text) => h('th', { scope: 'col' }, text)),
          ),
        ),
        list.map(([slot, tasks]) => slotRows(ui, service, slot, tasks)),
      ),
    ),
    failedRuns(service),
    definition(ui, service),
  );
}

function slotRows(ui, service, slot, tasks) {
  const [status, word] = slotStatus(tasks),
    id = service.name + '.' + slot,
    open = ui.open.has(id);
  const task = tasks.find((each) => each.state === 'running') ?? tasks[0],
    before = tasks.filter((each) => each !== task);
  const failed = before.filter((each) => each.state === 'failed').length;
  return h(
    'tbody',
    { key: id },
    h(
      'tr',
      {},
      h('th', { scope: 'row' }, h('i.sq.' + status, { 'aria-hidden': 'true' }), typeof slot === 'number' ? slot : ''),
      h('td', {}, task.node || 'unassigned'),
      h('td', {}, stopReason(task) || word, ' ', h('span.muted', {}, ago(task.updated_at, ''))),
      h('td', {}, tag(task.image)),
      h(
        'td',
        {},
        before.length > 0 &&
          h(
            'button.plain',
            { type: 'button', 'aria-expanded': String(open), onclick: () => ui.toggle(id) },
            failed ? `${failed} failed` : plural(before.length, 'task'),
          ),
      ),
    ),
    open &&
      before.map((each) =>
        h(
          'tr.before',
          { key: each.id },
          h('td', {}, each.run > 0 && `run ${each.run}`),
          h('td', {}, each.node),
          h('td', {}, each.error || stopReason(each) || each.state, ' ', h('span.muted', {}, ago(each.updated_at))),
          h('td', {}, tag(each.image)),
          h('td'),
        ),
      ),
  );
}

/** Return why a job's task was stopped, such as a timeout. */
const stopReason = (task) => task.run > 0 && task.state === 'shutdown' && task.why_stopped;

function placement(services) {
  const names = new Set(services.map((service) => service.name)),
    here = new Map([...state.nodes.values()].map((node) => [node.hostname, 0]));
  for (const task of state.tasks.values())
    if (names.has(task.service) && task.state === 'running') here.set(task.node, (here.get(task.node) ?? 0) + 1);
  return h(
    'section',
    { key: 'placement' },
    h('h2', {}, 'Placement ', h('span.muted', {}, '(running tasks per node)')),
    h(
      'ul.placement',
      {},
      [...here].map(([node, tasks]) => h('li', { key: node }, h('a', { href: '#/nodes' }, node), ' ', h('b', {}, tasks))),
    ),
  );
}
