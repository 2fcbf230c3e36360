// The Usage view, and its section in a stack's view: up to thirty days of history, and a comparison of services and routes.

import { POINTS, charts, momentHref, scopePath, slowestTime } from './charts.js';
import { h } from './dom.js';
import { eventLabel } from './events.js';
import { query, setFilter } from './filters.js';
import { bytes, dateAndMinute, exactTime, labelled, percent, shortHash, showAllButton, table, withCode } from './format.js';
import { polled } from './requests.js';

const PERIODS = { '1h': ['1 hour', 3600], '24h': ['24 hours', 86_400], '7d': ['7 days', 7 * 86_400], '30d': ['30 days', 30 * 86_400] };
const SHORTEST_REFRESH_MS = 15_000;
const ROWS_SHOWN = 15;
const MINUTE_MS = 60_000;

const chosenPeriod = (usual) => (Object.hasOwn(PERIODS, query().get('period')) ? query().get('period') : usual);

/** Return the history of `scope` in the last `period`, which is asked for again about once per point. */
function recent(ui, scope, period, points) {
  const [, seconds] = PERIODS[period];
  return polled(ui, 'usage', () => Math.max(SHORTEST_REFRESH_MS, (seconds * 1000) / POINTS), { ...scope, seconds, points });
}

const periodButtons = (chosen) =>
  h(
    'div.choices',
    { role: 'group', 'aria-label': 'Period' },
    Object.entries(PERIODS).map(([period, [label]]) =>
      h('button', { type: 'button', 'aria-pressed': String(period === chosen), onclick: () => setFilter('period', period) }, label),
    ),
  );

const usageHref = (scope, period) => `#/usage${scopePath(scope)}?${new URLSearchParams({ period, ...(scope.route && { route: scope.route }) })}`;

export function usageSection(ui, stack, service = '') {
  const scope = { stack, service },
    period = chosenPeriod('1h');
  return h(
    'section.wide.usage',
    { key: 'usage' },
    h('div.bar', {}, h('h2', {}, 'Usage'), h('div.actions', {}, periodButtons(period), h('a.button', { href: usageHref(scope, period) }, 'Details'))),
    charts(recent(ui, scope, period, POINTS), scope),
  );
}

/** Render a link to a scope's stack or service, for a heading. */
export function scopeTitle({ stack, service, route }) {
  return [h('a', { href: '#/stack' + scopePath({ stack, service }) }, service || stack), route && ` on ${route}`];
}

/** Return the scope that an address names. A route belongs to a service. */
export const scopeOf = (stack, service) => ({ stack, service, route: (service && query().get('route')) || '' });

export function usageView(ui, stack = '', service = '') {
  const scope = scopeOf(stack, service),
    period = chosenPeriod('24h'),
    history = recent(ui, scope, period, POINTS);
  const marks = history?.events && markTable(ui, history, scope, (event) => event.is_failure);
  return [
    h('header.title', { key: 'title' }, h('h1', {}, 'Usage', stack && [' of ', scopeTitle(scope)]), h('div.actions', {}, periodButtons(period))),
    h('section.wide.usage', { key: 'plots' }, charts(history, scope)),
    history && comparison(ui, recent(ui, scope, period, 0), (part) => usageHref(part, period)), // the plots get the nodes' time first
    marks && h('section.wide', { key: 'marks' }, h('h2', {}, 'Releases and incidents'), marks),
  ];
}

/** Render a table of which only the first rows are shown at first, or nothing if it has none. */
export const shortTable = (ui, id, headings, rows) =>
  rows.length > 0 && [table(headings, ui.open.has(id) ? rows : rows.slice(0, ROWS_SHOWN)), rows.length > ROWS_SHOWN && showAllButton(ui, id, rows.length)];

/** Render the summaries of a history: the services by their memory, and the routes by their errors. */
export function comparison(ui, history, hrefOf) {
  if (!history) return null;
  if (history.error) return h('p.wide.error-message', { key: 'comparison' }, `The services can't be compared: ${history.error}`);
  const known = (value, format) => (value == null ? 'unknown' : format(value));
  const services = history.services
    .toSorted((a, b) => b.summary.memory_peak_bytes - a.summary.memory_peak_bytes)
    .map(({ stack, service, summary }) => [
      h('a', { href: hrefOf({ stack, service }) }, service),
      ...[summary.memory_peak_bytes, summary.memory_bytes].map((value) => known(value, bytes)),
      ...[summary.cpu_peak_percent, summary.cpu_percent].map((value) => known(value, percent)),
      String(summary.restarts),
    ]);
  const routes = history.routes
    .toSorted((a, b) => b.summary.errors - a.summary.errors || b.summary.requests - a.summary.requests)
    .map(({ stack, service, route, summary }) => [
      h('a', { href: hrefOf({ stack, service, route }) }, route),
      service,
      ...[summary.requests, summary.errors, summary.slow].map((count) => count.toLocaleString()),
      slowestTime(summary),
    ]);
  const period = () => h('span.muted', {}, ` (${dateAndMinute(history.since)} to ${dateAndMinute(history.until)})`); // old data may cover more
  const section = (title, headings, rows) =>
    rows.length > 0 && h('section.wide', { key: title }, h('h2', {}, title, period()), shortTable(ui, title, headings, rows));
  return [
    section('Services', ['Service', 'Highest memory', 'Mean memory', 'Highest CPU', 'Mean CPU', 'Restarts'], services),
    section('Routes', ['Route', 'Service', 'Requests', '5xx', 'Over 1 s', 'p95'], routes),
  ];
}

/** Render the releases of a history, and the events that are `wanted`, newest first. */
export function markTable(ui, { releases, events }, scope, wanted) {
  const time = (at) => {
    const minute = Date.parse(at) - (Date.parse(at) % MINUTE_MS);
    return h('a', { href: momentHref(scope, minute, minute + MINUTE_MS) }, exactTime(at));
  };
  const release = ({ at, stack, number, label, subject, restores, state }) => [
    at,
    labelled('progress', `release ${number}`),
    stack,
    [restores ? `back to release ${restores}` : [h('code', {}, shortHash(label)), ' ', subject], ` (${state.replaceAll('_', ' ')})`],
  ];
  const event = (each) => [
    each.at,
    labelled(each.is_failure ? 'bad' : 'idle', eventLabel(each)),
    each.subject,
    [withCode(each.message), each.count > 1 && h('strong', {}, `, ${each.count} times`)],
  ];
  const rows = [...releases.map(release), ...events.filter(wanted).map(event)].sort(([a], [b]) => (a < b ? 1 : -1));
  return shortTable(ui, 'marks', ['Time', 'Event', 'Subject', 'Message'], rows.map(([at, ...cells]) => [time(at), ...cells]));
}
