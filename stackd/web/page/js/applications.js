// The applications of the overview: each stack with its site, its state and its live commit, by environment if there are several.

import { wayTo } from './delivery.js';
import { h, memo } from './dom.js';
import { filterMenus, stackPasses } from './filters.js';
import { STATUS_CLASS, ago, icon, imageTags, showAllButton, withCode } from './format.js';
import { commitLink, externalLink } from './links.js';
import { slotsByService, state } from './store.js';

const ROWS_SHOWN = 10; // so that the stacks without an environment stay within reach
const FEW_STACKS = 4; // up to this number, filters are of no use

/** The status and the words for each `ApplicationState`. */
const STATES = {
  removing: ['progress', 'Being removed'],
  down: ['bad', 'Down'],
  stopped: ['idle', 'Stopped'],
  deploy_failed: ['bad', 'Deployment failed'],
  failing: ['bad', 'Failing'],
  build_failed: ['bad', 'Build failed'],
  building: ['progress', 'Building'],
  paused: ['decision', 'Deployment paused'],
  deploying: ['progress', 'Deploying'],
  rolled_back: ['warn', 'Rolled back'],
  degraded: ['warn', 'Degraded'],
  sync_failed: ['bad', 'Sync failed'],
  needs_approval: ['decision', 'Needs approval'],
  waiting: ['idle', 'Update waiting'],
  empty: ['idle', 'No services'],
  starting: ['progress', 'Starting'],
  live: ['ok', 'Live'],
  unknown: ['idle', 'Unknown'],
};

/** Return a stack's status and its words. If its state is unknown, they follow from its health. */
const stateOf = (stack) => STATES[stack.state] ?? [STATUS_CLASS[stack.health] ?? 'idle', stack.health];

export function stateBadge(stack) {
  const [status, words] = stateOf(stack);
  return h('span.state.' + status, {}, icon(status), words);
}

/** Render the commit that a stack runs, and a newer one that is on its way or has failed. */
export function commitLines(stack) {
  const line = (kind, caption, commit, detail) =>
    h(
      'p.commit.' + kind,
      { key: kind },
      caption && h('span.caption', {}, caption),
      h('span', {}, commitLink(commit), ' ', commit.at && h('span.muted', {}, ago(commit.at)), detail && h('span.detail', {}, detail)),
    );
  const live = stack.state ? stack.live : stack.revision && { source: stack.source, commit: stack.revision, at: stack.updated_at };
  return [live && line('running', stack.newer && 'Current', live), stack.newer && line('arriving', live && 'New', stack.newer, stack.progress)];
}

/** Return a stack's name without the suffix of its environment. */
function baseName(stack) {
  const suffix = state.sources.get(stack.source)?.suffix;
  return stack.preview?.stack ?? (suffix && stack.name.endsWith(suffix) ? stack.name.slice(0, -suffix.length) : stack.name);
}

const isUnwell = (stack) => ['bad', 'warn'].includes(stateOf(stack)[0]);

const runningTasks = (service) => [...(slotsByService.get(service.name)?.values() ?? [])].flat().filter((task) => task.state === 'running');

/** Return the images that tasks really run, beginning with those of the services that changed last. */
const runningImages = (services) =>
  services
    .toSorted((a, b) => b.spec_version - a.spec_version || a.name.localeCompare(b.name))
    .flatMap((service) => runningTasks(service).map((task) => task.image));

export function applicationsSection(ui) {
  const total = state.stacks.size;
  const stacks = [...state.stacks.values()]
    .filter(stackPasses)
    .sort((a, b) => isUnwell(b) - isUnwell(a) || a.name.localeCompare(b.name, [], { numeric: true }));
  const services = Map.groupBy(state.services.values(), (service) => service.stack);
  const environments = new Set(stacks.map((stack) => stack.environment).filter(Boolean));
  const isStaged = (stack) => environments.size > 1 && stack.environment;
  const staged = stacks.filter(isStaged);
  const others = stacks.filter((stack) => !isStaged(stack));
  const cell = (stack) => card(stack, services.get(stack.name) ?? []);
  const isFiltered = stacks.length < total;
  return h(
    'section.applications',
    { key: 'stacks', 'aria-label': 'Applications' },
    h(
      'div.bar',
      {},
      h('h2', {}, 'Applications ', h('span.muted', {}, isFiltered ? `${stacks.length} of ${total}` : total)),
      (isFiltered || total > FEW_STACKS) && filterMenus('environment', 'source', 'health'),
    ),
    staged.length > 0 && matrix(ui, staged, cell),
    others.length > 0 &&
      h('div.stacks.tiles', { key: 'others', class: total > FEW_STACKS ? 'many' : '' }, staged.length > 0 && h('p.muted', {}, 'No environment'), others.map(cell)),
    !stacks.length && isFiltered && h('p', { key: 'none' }, 'No stack matches. ', h('a', { href: '#/' }, 'Clear the filters')),
    !total && !state.sources.size && h('p', { key: 'first' }, withCode('To deploy one, run `stackd launch` in its repository.')),
  );
}

function matrix(ui, stacks, cell) {
  const ordered = stacks.toSorted((a, b) => wayTo(a.source).length - wayTo(b.source).length);
  const environments = [...new Set(ordered.map((stack) => stack.environment))];
  const rows = [...Map.groupBy(stacks, baseName)];
  const row = ([name, own]) =>
    h('tr', { key: name }, environments.map((one) => h('td', { key: one }, own.filter((stack) => stack.environment === one).map(cell))));
  return h(
    'div.stacks.scroll',
    { key: 'matrix' },
    h(
      'table',
      { style: { '--columns': environments.length } },
      h('thead', {}, h('tr', {}, environments.map((name) => h('th', { scope: 'col' }, name)))),
      h('tbody', {}, (ui.open.has('matrix') ? rows : rows.slice(0, ROWS_SHOWN)).map(row)),
    ),
    rows.length > ROWS_SHOWN && showAllButton(ui, 'matrix', stacks.length),
  );
}

/** Render one application. If it builds its images, its commit says more than they do. */
const card = (stack, services) =>
  memo('stack ' + stack.name, [stack, baseName(stack), services.length, ...services.map((service) => slotsByService.get(service.name))], () =>
    h(
      'div.stack',
      { key: stack.name },
      h('div.bar', {}, h('h3', {}, h('a', { href: '#/stack/' + stack.name }, stack.name)), stateBadge(stack)),
      stack.url && h('p.site', {}, externalLink(stack.url, stack.url.replace(/^\w+:\/\//, ''))),
      commitLines(stack),
      !Object.keys(stack.image_labels ?? {}).length && imageTags(runningImages(services)),
    ),
  );
