// The Nodes view: each node's tasks, reservations and disks. Hovering over a service highlights its tasks on all nodes.

import { actionButton } from './actions.js';
import { h, memo } from './dom.js';
import { lossButton } from './forecasts.js';
import { problemSection } from './problems.js';
import { problems, slotsByService, state, tasksByNode } from './store.js';
import { bytes, icon, plural, slotStatus, unscopedName } from './format.js';

export function nodesView(ui) {
  const nodes = [...state.nodes.values()].sort((a, b) => (a.hostname < b.hostname ? -1 : 1));
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1', {}, plural(nodes.length, 'node')),
      h('p.muted', {}, 'CPU and memory show what tasks have reserved, not what they use.'),
    ),
    problemSection((problem) => nodes.some((node) => node.hostname === problem.subject)),
    waiting(tasksByNode.get('') ?? []),
    h(
      'div.nodes',
      { key: 'nodes' },
      nodes.map((node) => {
        const tasks = tasksByNode.get(node.hostname) ?? [];
        return memo('node ' + node.id, [node, tasks, ui.highlighted], () => nodeCard(ui, node, tasks));
      }),
    ),
  ];
}

function waiting(tasks) {
  if (!tasks.length) return null;
  const reasons = new Set(problems().filter((problem) => problem.kind === 'waiting').map((problem) => problem.why));
  return h(
    'section.waiting',
    { key: 'waiting' },
    icon('warn'),
    h(
      'p',
      {},
      h('strong', {}, `${plural(tasks.length, 'task')} waiting for a node: `),
      [...new Set(tasks.map((task) => task.service))].join(', '),
      [...reasons].map((why) => [': ', why]),
    ),
  );
}

function nodeCard(ui, node, tasks) {
  const cpus = node.reserved_cpus,
    memory = node.reserved_memory_bytes;
  const disks = node.disks ?? [];
  const services = [...Map.groupBy(tasks, (task) => task.service)].sort(([a], [b]) => (a < b ? -1 : 1));
  return h(
    'article.node',
    { key: node.id },
    h('h2', {}, icon(node.state !== 'ready' ? 'bad' : node.message || disks.some((disk) => disk.filling) ? 'warn' : 'ok'), node.hostname),
    h(
      'p.muted',
      {},
      [
        node.unhealthy ? 'unhealthy' : node.state,
        node.availability !== 'active' && node.availability,
        node.manager_status === 'leader' ? 'leader' : node.role,
        ...Object.entries(node.labels).map((pair) => pair.join('=')),
      ]
        .filter(Boolean)
        .join(' · '),
    ),
    h(
      'div.gauges',
      {},
      gauge('CPU', cpus / node.cpus, `${+cpus.toFixed(2)} of ${node.cpus} reserved`),
      gauge('Memory', memory / node.memory_bytes, `${bytes(memory)} of ${bytes(node.memory_bytes)} reserved`),
      disks.map(diskGauge),
    ),
    h(
      'ul.services',
      {},
      services.map(([name, own]) => {
        const service = state.services.get(name) ?? { name, stack: tasks[0].stack },
          highlight = () => ui.set({ highlighted: name }),
          clearHighlight = () => ui.set({ highlighted: '' });
        return h(
          'li',
          {
            key: name,
            class: ui.highlighted === name ? 'highlighted' : ui.highlighted ? 'dim' : null,
            onmouseenter: highlight,
            onmouseleave: clearHighlight,
            onfocusin: highlight,
            onfocusout: clearHighlight,
          },
          h('a', { href: `#/stack/${service.stack}/${name}` }, h('span.muted', {}, service.stack, ' '), unscopedName(service)),
          h(
            'span.squares',
            { role: 'img', 'aria-label': plural(own.length, 'task') },
            own.map((task) => h('i.sq.' + taskStatus(task), { key: task.id, title: task.name })),
          ),
        );
      }),
    ),
    h('p.actions', {}, actionButton(node.availability === 'active' ? 'drain' : 'activate', { node: node.hostname }), lossButton(node.hostname)),
  );
}

/** Return a task's status class. A task that isn't running takes its slot's status, so that a crash loop shows as failing. */
const taskStatus = (task) =>
  slotStatus(task.state === 'running' ? [task] : (slotsByService.get(task.service)?.get(task.slot || task.node) ?? [task]))[0];

function diskGauge(disk) {
  const usage = disk.inodes_percent > disk.percent ? `${disk.inodes_percent}% of inodes used` : `${disk.percent}% used`;
  const share = Math.max(disk.percent, disk.inodes_percent) / 100;
  return gauge(['Disk ', h('span.muted', {}, disk.path)], share, `${usage}, ${bytes(disk.free_bytes)} free`, disk.filling);
}

const gauge = (name, share, text, isAlarming = false) =>
  h(
    'div',
    { class: isAlarming ? 'alarming' : null },
    h('span', {}, name),
    h('span', {}, text),
    h('span.gauge', { 'aria-hidden': 'true', style: { '--share': `${Math.min(100, Math.round(share * 100) || 0)}%` } }),
  );
