// The view of a short period in the past, to which a click on a plot leads: its requests, events and logs.

import { POINTS, charts, momentHref, peakOf } from './charts.js';
import { h } from './dom.js';
import { query } from './filters.js';
import { dateAndMinute, exactTime, labelled, milliseconds, serviceLink } from './format.js';
import { logPane } from './logs.js';
import { loaded, polled } from './requests.js';
import { now } from './store.js';
import { comparison, markTable, scopeOf, scopeTitle, shortTable } from './usage.js';

const MINUTE_MS = 60_000;
/** A request is counted after its answer, at the next measurement, and so may have arrived before the period that shows it. */
const MARGIN_MS = 30_000;
const CONTEXT = 30; // the plots show this many such periods on each side
const REFRESH_MS = 15_000;
const LATEST_MS = 2 ** 42; // the year 2109

const inQuery = ({ from, until }) => ({ from_ms: Math.max(1, from), until_ms: until });

/** Ask about a period, and again and again while that isn't over. */
const about = (ui, path, period, more) => polled(ui, path, period.until > now() - MINUTE_MS ? () => REFRESH_MS : null, { ...inQuery(period), ...more });

/** Return the period of the address, narrowed down to its `peak` as far as the nodes can tell, or undefined until they have. */
function narrowed(ui, scope, period) {
  const field = query().get('peak');
  if (!field || period.until - period.from <= MINUTE_MS) return period;
  const history = loaded(ui, 'usage', { ...scope, ...inQuery(period), points: POINTS }, '');
  if (!history) return undefined;
  const peak = !history.error && peakOf(history, field);
  return peak ? { from: Date.parse(peak.at), until: Date.parse(peak.at) + history.step_seconds * 1000 } : period;
}

export function momentView(ui, stack = '', service = '') {
  const scope = scopeOf(stack, service),
    [from, until] = ['from', 'until'].map((name) => Number(query().get(name)));
  if (![from, until].every(Number.isInteger) || from <= 0 || until <= from || until > LATEST_MS) return h('h1', { key: 'invalid' }, 'This address names no period');
  const period = narrowed(ui, scope, { from, until });
  if (!period) return h('p.loading', {}, 'Loading…');
  const length = period.until - period.from,
    wider = { from: period.from - MARGIN_MS, until: period.until + MARGIN_MS },
    context = { from: period.from - CONTEXT * length, until: Math.min(period.until + CONTEXT * length, Math.max(period.until, nextMinute())) };
  const shifted = (label, by) => h('a.button', { href: momentHref(scope, period.from + by, period.until + by) }, label);
  return [
    h(
      'header.title',
      { key: 'title' },
      h('h1', {}, stack && [scopeTitle(scope), ', '], dateAndMinute(period.from), length > MINUTE_MS && ` to ${dateAndMinute(period.until)}`),
      h('p.actions', {}, shifted('Earlier', -length), period.until < now() && shifted('Later', length)),
    ),
    h('p.wide.muted', { key: 'margin' }, 'Requests, events and logs from ', exactTime(wider.from), ' to ', exactTime(wider.until), '.'),
    h('section.wide', { key: 'requests' }, h('h2', {}, 'Requests'), requestList(ui, about(ui, 'requests', wider, { stack, service }))),
    h('section.wide', { key: 'events' }, h('h2', {}, 'Events'), eventList(ui, about(ui, 'usage', wider, { stack, service, points: POINTS }), scope)),
    h('section.wide.usage', { key: 'plots' }, h('h2', {}, 'Before and after'), charts(about(ui, 'usage', context, { ...scope, points: POINTS }), scope, period)),
    !service && comparison(ui, about(ui, 'usage', period, scope), (part) => momentHref(part, period.from, period.until)),
    stack
      ? h('section.logs.past', { key: `logs ${stack} ${service} ${wider.from} ${wider.until}`, 'aria-label': 'Logs', ref: (el) => logPane(el, { stack, service, period: wider }) })
      : h('p.muted', { key: 'logs' }, 'Choose a service to read its logs.'),
  ];
}

const nextMinute = () => Math.ceil(now() / MINUTE_MS) * MINUTE_MS;

function eventList(ui, history, scope) {
  if (!history) return h('p.muted', {}, 'Loading…');
  if (history.error) return h('p.error-message', {}, `The events are not available: ${history.error}`);
  return markTable(ui, history, scope, () => true) || h('p', {}, 'No event of this period is stored.');
}

const KEPT = {
  none: 'The cluster is set to keep no requests.',
  failed_and_slow: 'Only requests that got a 5xx, or whose answer began after a second, are kept.',
  all: 'The access log is on, so all requests are kept.',
};

function requestList(ui, found) {
  if (!found) return h('p.muted', {}, 'Loading…');
  if (found.error) return h('p.error-message', {}, `The requests are not available: ${found.error}`);
  const warnings = [...found.unread_nodes.map(({ node, reason }) => `The requests of ${node} are missing: ${reason}.`), ...found.gaps.map((gap) => gap.message)];
  const rows = found.items.toReversed().map(requestRow);
  return [
    warnings.map((text) => h('p', {}, labelled('warn', text))),
    shortTable(ui, 'requests', ['Time', 'Status', 'Wait', 'Request', 'Answered by', 'Client'], rows) || h('p', {}, 'None was found.'),
    h('p.muted', {}, KEPT[found.keeps], found.has_more && [` These are the last ${rows.length}. For the others, run `, h('code', {}, 'stackd logs --requests'), '.']),
  ];
}

function requestRow({ at, status, reason, wait_ms: wait, method, host, path, service, task, release, client, node }) {
  const result = status ?? 'no answer';
  return [
    exactTime(at),
    [status === null || status >= 500 ? labelled('bad', result) : result, reason && h('p.muted', {}, reason)],
    milliseconds(wait),
    [h('code.request', {}, `${method} ${host}${path ?? ''}`), path === null && h('p.muted', {}, 'Only deployers see the path.')],
    [service ? serviceLink(service, task || service) : 'no route', release !== null && h('p.muted', {}, `release ${release}`)],
    [client, h('p.muted', {}, `through ${node}`)],
  ];
}
