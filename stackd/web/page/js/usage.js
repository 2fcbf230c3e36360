// Plots of the last hour's CPU, memory and network usage of a stack or service. The leader keeps the data in memory.

import { h, patch } from './dom.js';
import { bytes, plural } from './format.js';

const HOUR = 3600; // seconds, and the width of a plot in its own units
const HEIGHT = 100;
const REFRESH_MS = 15000;
const GAP_SECONDS = 60; // points that are further apart aren't joined

const percent = (value) => `${+value.toFixed(1)}%`;
const PLOTS = [
  { title: 'CPU', format: percent, smallest: 1, lines: { cpu_percent: '' } },
  { title: 'Memory', format: bytes, smallest: 1024 ** 2, lines: { memory_bytes: '' } },
  {
    title: 'Network',
    format: (value) => bytes(Math.round(value)) + '/s',
    smallest: 1024,
    lines: { received_bytes_per_second: 'in', sent_bytes_per_second: 'out' },
  },
];

/** Plot the usage of a stack, or of one service in it, in `root` until that is removed from the document. */
export function usagePane(root, stack, service = '') {
  const show = (note, ...content) => patch(root, h('h2', {}, 'Usage ', h('span.muted', {}, `(${note})`)), content);
  const refresh = async () => {
    const response = await fetch('usage?' + new URLSearchParams({ stack, service })).catch(() => null);
    const found = await response?.json().catch(() => null);
    if (!response?.ok || !found) show('last hour', h('p.muted', {}, found?.message ?? 'No response from the server.'));
    else if (!found.points.length) show('last hour', h('p.muted', {}, 'Not measured yet.'));
    else {
      const restarts = found.points.reduce((sum, point) => sum + point.restarts, 0);
      const plots = PLOTS.map((plot) => figure(plot, found.points));
      show(restarts ? `last hour; red marks show ${plural(restarts, 'restart')}` : 'last hour', h('div.plots', {}, plots));
    }
    setTimeout(() => root.isConnected && refresh(), REFRESH_MS);
  };
  show('last hour');
  refresh();
}

function figure({ title, format, smallest, lines }, points) {
  const fields = Object.keys(lines);
  const peak = Math.max(0, ...fields.flatMap((field) => points.map((point) => point[field] ?? 0)));
  const top = Math.max(smallest, peak * 1.1);
  const latest = (field) => (points.at(-1)[field] == null ? 'unknown' : format(points.at(-1)[field]));
  const marks = points.filter((point) => point.restarts).map((point) => `M${HOUR - point.age_seconds} ${HEIGHT}v-14`);
  return h(
    'figure',
    { key: title },
    h(
      'figcaption',
      {},
      h('b', {}, title),
      fields.map((field, i) => h('span.line' + i, {}, latest(field), lines[field] && ' ' + lines[field])),
    ),
    h(
      'svg',
      {
        viewBox: `0 0 ${HOUR} ${HEIGHT}`,
        preserveAspectRatio: 'none',
        role: 'img',
        'aria-label': `${title} in the last hour, at most ${format(peak)}`,
      },
      h('path.restarts', { d: marks.join('') }),
      fields.map((field, i) => h('path.line' + i, { d: path(points, field, top) })),
    ),
    h('p.muted', {}, h('span', {}, '1 h ago'), h('span', {}, 'peak ', format(peak)), h('span', {}, 'now')),
  );
}

/** Return the SVG path of one field. It has a gap wherever nothing was measured, and a dot for a lone point. */
function path(points, field, top) {
  return points
    .map((point, i) => {
      if (point[field] == null) return '';
      const before = points[i - 1];
      const at = `${HOUR - point.age_seconds} ${(HEIGHT * (1 - point[field] / top)).toFixed(1)}`;
      return before?.[field] != null && before.age_seconds - point.age_seconds <= GAP_SECONDS ? `L${at}` : `M${at}h0`;
    })
    .join('');
}
