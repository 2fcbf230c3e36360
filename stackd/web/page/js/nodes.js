// What runs where, with what is free. The tasks of one service light up together.

import { doing } from './actions.js';
import { h, memo } from './dom.js';
import { slotsOf, state, tasksOn } from './store.js';
import { bytes, few, icon, local, slotLook } from './words.js';

export function nodesView(ui) {
  const nodes = [...state.nodes.values()].sort((a, b) => (a.hostname < b.hostname ? -1 : 1));
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1', {}, few(nodes.length, 'node')),
      h('p.soft', {}, 'Free is what no task has reserved.'),
    ),
    waiting(tasksOn.get('') ?? []),
    h(
      'div.nodes',
      { key: 'nodes' },
      nodes.map((node) => {
        const tasks = tasksOn.get(node.hostname) ?? [];
        return memo('node ' + node.id, [node, tasks, ui.lit], () => nodeCard(ui, node, tasks));
      }),
    ),
  ];
}

function waiting(tasks) {
  if (!tasks.length) return null;
  const problems = [...state.problems.values()].filter((problem) => problem.kind === 'waiting');
  return h(
    'section.waiting',
    { key: 'waiting' },
    icon('warn'),
    h(
      'p',
      {},
      h('strong', {}, `${few(tasks.length, 'task')} without a node: `),
      [...new Set(tasks.map((task) => task.service))].join(', '),
      problems.map((problem) => [': ', problem.why]),
    ),
  );
}

function nodeCard(ui, node, tasks) {
  const cpus = node.reserved_cpus,
    memory = node.reserved_memory_bytes;
  const free = [`${+(node.cpus - cpus).toFixed(2)} of ${node.cpus}`, bytes(node.memory_bytes - memory)];
  const services = [...Map.groupBy(tasks, (task) => task.service)].sort(([a], [b]) => (a < b ? -1 : 1));
  return h(
    'article.node',
    { key: node.id },
    h('h2', {}, icon(node.state === 'ready' ? 'ok' : 'bad'), node.hostname),
    h(
      'p.soft',
      {},
      [
        node.state,
        node.availability !== 'active' && node.availability,
        node.manager_status === 'leader' ? 'leader' : node.role,
        ...Object.entries(node.labels).map((pair) => pair.join('=')),
      ]
        .filter(Boolean)
        .join(' · '),
    ),
    h('div.gauges', {}, gauge('CPU', cpus / node.cpus, free[0]), gauge('Memory', memory / node.memory_bytes, free[1])),
    h(
      'ul.services',
      {},
      services.map(([name, own]) => {
        const service = state.services.get(name) ?? { name, stack: tasks[0].stack },
          lit = () => ui.set({ lit: name }),
          dark = () => ui.set({ lit: '' });
        return h(
          'li',
          {
            key: name,
            class: ui.lit === name ? 'lit' : ui.lit ? 'dim' : null,
            onmouseenter: lit,
            onmouseleave: dark,
            onfocusin: lit,
            onfocusout: dark,
          },
          h('a', { href: `#/stack/${service.stack}/${name}` }, h('span.soft', {}, service.stack, ' '), local(service)),
          h(
            'span.squares',
            { role: 'img', 'aria-label': few(own.length, 'task') },
            own.map((task) => h('i.sq.' + look(task), { key: task.id, title: task.name })),
          ),
        );
      }),
    ),
    h('p.next', {}, doing(node.availability === 'active' ? 'drain' : 'activate', { node: node.hostname })),
  );
}

/** One that doesn't run looks as its slot does: a task that is started again and again isn't just starting. */
const look = (task) =>
  slotLook(task.state === 'running' ? [task] : (slotsOf.get(task.service)?.get(task.slot || task.node) ?? [task]))[0];

const gauge = (name, share, free) =>
  h(
    'div',
    {},
    h('span', {}, name),
    h('span.gauge', { 'aria-hidden': 'true', style: { '--share': `${Math.min(100, Math.round(share * 100))}%` } }),
    h('span', {}, free, ' free'),
  );
