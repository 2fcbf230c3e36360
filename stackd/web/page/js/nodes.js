// The Nodes view: each node's tasks, and its host's CPU, memory and disks. Hovering over a service highlights its tasks on all nodes.

import { actionButton } from './actions.js';
import { h, memo } from './dom.js';
import { lossButton } from './forecasts.js';
import { problemSection } from './problems.js';
import { polled } from './requests.js';
import { cluster, isLimited, problems, slotsByService, state, tasksByNode } from './store.js';
import { NOT_FOR_LIMITED, bytes, icon, plural, slotStatus, unscopedName } from './format.js';

const USAGE_REFRESH_MS = 5000;

export function nodesView(ui) {
  if (isLimited())
    return [h('header.title', { key: 'title' }, h('h1', {}, plural(cluster().nodes, 'node'))), h('p', { key: 'limited' }, NOT_FOR_LIMITED)];
  const measured = polled(ui, 'host-usage', () => USAGE_REFRESH_MS);
  const usage = new Map((measured?.items ?? []).map((host) => [host.node_id, host]));
  const nodes = [...state.nodes.values()].sort((a, b) => (a.hostname < b.hostname ? -1 : 1));
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1', {}, plural(nodes.length, 'node')),
      h('p.muted', {}, measured?.error ? `CPU and memory usage is unknown: ${measured.error}` : 'Usage includes the programs that are not tasks.'),
      h('p.actions', {}, h('a.button', { href: '#/usage?period=30d' }, 'Disks over 30 days')),
    ),
    problemSection((problem) => nodes.some((node) => node.hostname === problem.subject)),
    waiting(tasksByNode.get('') ?? []),
    h(
      'div.nodes',
      { key: 'nodes' },
      nodes.map((node) => {
        const tasks = tasksByNode.get(node.hostname) ?? [];
        const host = usage.get(node.id);
        return memo('node ' + node.id, [node, tasks, host, ui.highlighted], () => nodeCard(ui, node, tasks, host));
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

function nodeCard(ui, node, tasks, host) {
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
      cpuGauge(node, host?.busy_share),
      memoryGauge(node, host?.used_memory_bytes),
      disks.map(diskGauge),
    ),
    reservations(node),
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

const SATURATED = 0.9;
const unmeasured = (name, capacity) => h('div', {}, h('span', {}, name), h('span.muted', {}, `${capacity}, not measured`));

function cpuGauge(node, share) {
  const capacity = plural(node.cpus, 'CPU');
  if (share == null) return unmeasured('CPU', capacity);
  return gauge('CPU', share, `${Math.round(share * 100)}% of ${capacity} used`, share >= SATURATED);
}

function memoryGauge(node, used) {
  const capacity = bytes(node.memory_bytes);
  if (used == null) return unmeasured('Memory', capacity);
  const share = used / node.memory_bytes;
  return gauge('Memory', share, `${bytes(used)} of ${capacity} used`, share >= SATURATED);
}

function reservations({ reserved_cpus: cpus, reserved_memory_bytes: memory }) {
  const parts = [cpus > 0 && plural(+cpus.toFixed(2), 'CPU'), memory > 0 && bytes(memory)].filter(Boolean);
  return parts.length > 0 && h('p.muted', {}, `Tasks have reserved ${parts.join(' and ')}.`);
}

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
