// One stack, or one service of it: its tasks by slot with their history, where they run, what they write, and the change
// that made it so.

import { doing } from './actions.js';
import { h } from './dom.js';
import { logPane } from './logs.js';
import { field, isRolling, problemCard, rollout } from './now.js';
import { cluster, slotsOf, state } from './store.js';
import { whyButton } from './why.js';
import { ago, badge, causeOf, count, few, icon, local, maker, short, slotLook, squares, tag } from './words.js';

export function stackView(ui, name, only) {
  const stack = state.stacks.get(name);
  const all = [...state.services.values()].filter((service) => service.stack === name);
  const shown = only ? all.filter((service) => service.name === only) : all;
  if (!stack || !shown.length)
    return [
      h('h1', { key: 'gone' }, `There is no ${only ?? name}`),
      h('p', { key: 'back' }, h('a', { href: '#/' }, 'Back to all stacks')),
    ];
  const names = shown.map((service) => service.name),
    service = only && shown[0];
  const problems = [...state.problems.values()].filter((problem) => names.includes(problem.subject));
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1', {}, only ? local(service) : name),
      badge(only ? service.health : stack.health),
      badge(stack.sync),
      h(
        'p.next',
        {},
        only
          ? [
              whyButton(only),
              doing('restart', { service: only }),
              service.mode === 'replicated' && doing('scale', { service: only }),
              doing('rollback', { service: only }),
            ]
          : stack.source && doing('sync', { source: stack.source }),
      ),
    ),
    all.length > 1 &&
      h(
        'nav.tabs',
        { key: 'tabs', 'aria-label': 'Services of ' + name },
        h('a', { href: '#/stack/' + name, 'aria-current': only ? null : 'page' }, 'All of ' + name),
        all.map((each) =>
          h(
            'a',
            { key: each.name, href: `#/stack/${name}/${each.name}`, 'aria-current': each.name === only ? 'page' : null },
            local(each),
            ' ',
            squares(each),
          ),
        ),
      ),
    problems.length > 0 &&
      h(
        'section',
        { key: 'problems', 'aria-label': 'What is wrong' },
        problems.map((problem) => problemCard(problem, true)),
      ),
    h(
      'div.columns.even',
      { key: 'columns' },
      h(
        'div',
        {},
        shown.some(isRolling) && h('section', { key: 'rolling' }, h('h2', {}, 'Under way'), shown.filter(isRolling).map(rollout)),
        cause(names),
        shown.map((each) => slots(ui, each, shown.length > 1)),
        placement(shown),
      ),
      h('section.logs', { key: 'logs ' + names, 'aria-label': 'Logs', ref: (el) => logPane(el, names) }),
    ),
  ];
}

function cause(names) {
  const revision = causeOf(names);
  return (
    revision &&
    h(
      'section',
      { key: 'cause' },
      h('h2', {}, 'What made it so'),
      h(
        'p',
        {},
        h('code', {}, short(revision.commit)),
        ' ',
        revision.subject && [h('q', {}, revision.subject), ' '],
        'by ',
        maker(revision),
        ', ',
        ago(revision.deployed_at),
      ),
      h(
        'ul.changes',
        {},
        revision.changes
          .filter((change) => names.includes(change.service))
          .map((change) =>
            h(
              'li',
              {},
              h('span', {}, change.field || `${change.action} ${change.service}`),
              field(change),
              change.file && h('code.soft', {}, `${change.file}:${change.line}`),
            ),
          ),
      ),
    )
  );
}

function slots(ui, service, named) {
  const list = [...(slotsOf.get(service.name) ?? [])];
  return h(
    'section',
    { key: service.name },
    h(
      'h2',
      {},
      named ? local(service) + ': ' : '',
      count(service),
      service.mode.endsWith('job') ? '' : ' running',
      ' ',
      h('code.soft', {}, service.image),
      (cluster().newer_images ?? []).some((newer) => newer.services.includes(service.name)) &&
        h('span.newer', {}, ' has a newer version under this tag'),
    ),
    h(
      'div.scroll',
      {},
      h(
        'table',
        {},
        h(
          'thead',
          {},
          h(
            'tr',
            {},
            ['Task', 'Node', 'Now', 'Version', 'Before'].map((text) => h('th', { scope: 'col' }, text)),
          ),
        ),
        list.map(([slot, tasks]) => slotRows(ui, service, slot, tasks)),
      ),
    ),
  );
}

function slotRows(ui, service, slot, tasks) {
  const [look, word] = slotLook(tasks),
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
      h('th', { scope: 'row' }, h('i.sq.' + look, { 'aria-hidden': 'true' }), typeof slot === 'number' ? slot : ''),
      h('td', {}, task.node || 'none yet'),
      h('td', {}, word, ' ', h('span.soft', {}, ago(task.updated_at, ''))),
      h('td', {}, tag(task.image)),
      h(
        'td',
        {},
        before.length > 0 &&
          h(
            'button.plain',
            { type: 'button', 'aria-expanded': String(open), onclick: () => ui.toggle(id) },
            failed ? `${failed} failed` : few(before.length, 'task'),
          ),
      ),
    ),
    open &&
      before.map((each) =>
        h(
          'tr.before',
          { key: each.id },
          h('td'),
          h('td', {}, each.node),
          h('td', {}, each.error || each.state, ' ', h('span.soft', {}, ago(each.updated_at))),
          h('td', {}, tag(each.image)),
          h('td'),
        ),
      ),
  );
}

function placement(services) {
  const names = new Set(services.map((service) => service.name)),
    here = {};
  for (const task of state.tasks.values())
    if (names.has(task.service) && task.state === 'running') here[task.node] = (here[task.node] ?? 0) + 1;
  return h(
    'section',
    { key: 'placement' },
    h('h2', {}, 'Where it runs'),
    h(
      'ul.places',
      {},
      [...state.nodes.values()].map(({ hostname: node }) =>
        h('li', { key: node }, h('a', { href: '#/nodes' }, node), ' ', here[node] ?? icon('idle')),
      ),
    ),
  );
}
