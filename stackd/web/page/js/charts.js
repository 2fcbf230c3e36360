// The plots of the history of services, routes and disks, and the notes that say what it lacks.

import { h } from './dom.js';
import { bytes, duration, labelled, milliseconds, percent } from './format.js';
import { figure, highest } from './plot.js';

export const POINTS = 240;

/** The end of the proxy's histogram. A time beyond it is null. */
const LONGEST_MS = 10_000;
const responseTime = (field) => (point) => (point.requests ? (point[field] ?? LONGEST_MS + 1) : null);
const formatResponseTime = (ms) => (ms > LONGEST_MS ? `over ${milliseconds(LONGEST_MS)}` : milliseconds(ms));
export const slowestTime = (point) => (point.requests ? formatResponseTime(responseTime('p95_ms')(point)) : '–');

const number = (count) => count.toLocaleString();
const line = (field, name = '', value = undefined) => ({ field, name, value });

/** The plots of each kind of series. `smallest` is the least height of the scale, so that noise doesn't look like spikes. */
const PLOTS = {
  services: [
    { title: 'CPU', format: percent, smallest: 1, lines: [line('cpu_peak_percent', 'highest'), line('cpu_percent', 'mean')] },
    { title: 'Memory', format: bytes, smallest: 1024 ** 2, lines: [line('memory_peak_bytes', 'highest'), line('memory_bytes', 'mean')] },
    {
      title: 'Network',
      format: (value) => bytes(value) + '/s',
      smallest: 1024,
      lines: [line('sent_bytes_per_second', 'out'), line('received_bytes_per_second', 'in')],
    },
    { title: 'Restarts', format: number, smallest: 1, hasBars: true, lines: [line('restarts')] },
  ],
  routes: [
    { title: 'Requests', format: number, smallest: 1, hasBars: true, lines: [line('requests')] },
    { title: 'Errors (5xx)', format: number, smallest: 1, hasBars: true, lines: [line('errors')] },
    { title: 'Slow answers (over 1 s)', format: number, smallest: 1, hasBars: true, lines: [line('slow')] },
    {
      title: 'Response time',
      format: formatResponseTime,
      smallest: 10,
      lines: [line('p95_ms', 'p95', responseTime('p95_ms')), line('p50_ms', 'median', responseTime('p50_ms'))],
    },
  ],
};

const diskPlot = ({ node, path }) => ({ title: `Disk ${path} on ${node}`, format: percent, smallest: 100, lines: [line('percent')] });

export const scopePath = ({ stack, service }) => [stack, service].filter(Boolean).map((name) => '/' + encodeURIComponent(name)).join('');

/** Return the address of a period. With the field of a line as `peak`, it narrows down to that line's highest point. */
export function momentHref(scope, from, until, peak) {
  const query = Object.entries({ from, until, peak, route: scope.route }).filter(([, value]) => value);
  return `#/moment${scopePath(scope)}?${new URLSearchParams(query)}`;
}

/** Return the highest point of the line with this `field` in a history, or undefined. */
export function peakOf(history, field) {
  for (const [kind, plots] of Object.entries(PLOTS)) {
    const found = plots.flatMap((plot) => plot.lines).find((each) => each.field === field);
    if (found) return highest(found, history[kind][0]?.points ?? []);
  }
}

/** Render the plots of a history of `scope`, or why there are none. `chosen` is a period to shade. */
export function charts(history, scope, chosen) {
  if (!history) return h('p.muted', {}, 'Loading…');
  if (history.error) return h('p.error-message', {}, `The usage is not available: ${history.error}`);
  const step = history.step_seconds * 1000,
    hrefOf = ({ at }, { field }) => momentHref(scope, Date.parse(at), Date.parse(at) + step, field);
  const draw = (plot, series) => figure(plot, series.points, history, { hrefOf, chosen });
  const figures = [
    ...Object.entries(PLOTS).flatMap(([kind, plots]) => (history[kind].length ? plots.map((plot) => draw(plot, history[kind][0])) : [])),
    ...history.disks.map((series) => draw(diskPlot(series), series)),
  ];
  const missing = history.missing.map(({ node, reason }) => h('p', {}, labelled('warn', `The history of ${node} is missing: ${reason}.`)));
  if (!figures.length) return [missing, h('p.muted', {}, missing.length ? 'No other node has measured anything.' : 'Nothing was measured in this period.')];
  return [
    missing,
    h('div.plots', { key: 'plots' }, figures),
    h(
      'p.legend.muted',
      { key: 'legend' },
      h('span.key.release', {}, 'release'),
      h('span.key.incident', {}, 'incident'),
      h('span', {}, `A point covers ${stepText(history.step_seconds)}. Click one for its requests, events and logs.`),
      history.marks_left_out && h('span', {}, 'There are too many marks, so some are left out.'),
    ),
  ];
}

const stepText = (seconds) => (seconds > 3600 && seconds % 3600 ? `${Math.round(seconds / 60)} min` : duration(seconds));
