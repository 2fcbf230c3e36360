// Mirrors, which keep volumes on two nodes: their table, and their note in the table of volumes.

import { h } from './dom.js';
import { bytes, labelled, table, withCode, withLocalTimes } from './format.js';

const FILLING_PERCENT = 80;

function statusOf(mirror) {
  if (mirror.has_fault) return 'bad';
  if (mirror.state === 'whole') return 'ok';
  return mirror.state === 'waiting' || (mirror.since && !mirror.is_planned) ? 'warn' : 'progress';
}

const stateOf = (mirror) => (mirror.state === 'catching-up' ? `catching up (${mirror.synced_percent}%)` : mirror.state);

function usage(mirror) {
  const used = Math.floor((100 * mirror.used_bytes) / mirror.size_bytes),
    text = `${used}% of ${bytes(mirror.size_bytes)}`;
  return used >= FILLING_PERCENT ? labelled('warn', text) : text;
}

const row = (mirror) => [
  mirror.volumes.join(', '),
  [labelled(statusOf(mirror), stateOf(mirror)), mirror.message && h('p.muted', {}, withCode(withLocalTimes(mirror.message)))],
  mirror.primary,
  mirror.secondary || h('span.muted', {}, 'none'),
  usage(mirror),
];

/** Render the mirrors that are in use, or nothing if there are none. */
export function mirrorSection(mirrors, tag) {
  const rows = (mirrors ?? []).filter((mirror) => mirror.state !== 'ended').map(row);
  return rows.length > 0 && h(tag, { key: 'mirrors' }, h('h2', {}, 'Mirrors'), table(['Volumes', 'State', 'Primary', 'Second copy', 'Used'], rows));
}

export function mirrorNote({ mirror, node, used_by: users }) {
  if (!mirror) return null;
  return h('p.muted', {}, !users.length && mirror.left_on.includes(node) ? 'old copy of a mirror' : `mirror: ${stateOf(mirror)}`);
}
