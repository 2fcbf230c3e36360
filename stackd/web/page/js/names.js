// The Host names view: each route with its service, certificate and recent traffic.

import { h } from './dom.js';
import { problemSection } from './problems.js';
import { cluster, isLimited, now, problems } from './store.js';
import { day, labelled, serviceLink, table, withCode } from './format.js';

export function namesView() {
  const routes = cluster().names ?? [];
  return [
    h('header.title', { key: 'title' }, h('h1', {}, 'Host names'), h('p.muted', {}, 'Traffic figures cover the last minute.')),
    problemSection((problem) => ['name', 'certificate', 'errors'].includes(problem.kind) || routes.some((route) => route.name === problem.subject)),
    routeTable(routes) || h('p', { key: 'none' }, isLimited() ? 'None of your services' : 'No service', withCode(' has a host name. Add one with `x-stackd: {route: HOST:PORT}`.')),
  ];
}

export const routeTable = (routes) =>
  table(
    ['Host name', 'Service', 'Certificate', 'Requests/s', '4xx', '5xx', 'Latency (median, p95)'],
    routes.map((route) => [
      [
        labelled(route.served ? 'ok' : 'bad', route.name, route.served ? '' : ' (not served)'),
        route.rules?.length > 0 && h('p.muted', {}, 'Rules: ', route.rules.join(', ')),
        route.message && h('p.muted', {}, withCode(route.message)),
      ],
      serviceLink(route.service, route.port ? `${route.service}:${route.port}` : route.service),
      certificate(route),
      ...traffic(route.traffic),
    ]),
  );

function certificate(route) {
  if (!route.https) return labelled('idle', 'none');
  if (!route.https_until) return labelled('ok', 'from a secret');
  if (Date.parse(route.https_until) <= now()) return labelled('bad', 'expired ', day(route.https_until));
  const host = route.name.split('/')[0];
  const hasProblem = problems().some((problem) => problem.kind === 'certificate' && problem.subject === host);
  return labelled(hasProblem ? 'warn' : 'ok', 'until ', day(route.https_until));
}

function traffic(figures) {
  const total = Object.values(figures?.responses ?? {}).reduce((sum, count) => sum + count, 0);
  if (!total) return [figures ? '0' : '–', '–', '–', '–'];
  const share = (status) => `${+((100 * (figures.responses[status] ?? 0)) / total).toFixed(1)}%`;
  const latencies = [figures.latency_p50_seconds, figures.latency_p95_seconds].filter((seconds) => seconds != null);
  return [
    +figures.requests_per_second.toPrecision(3),
    share('4xx'),
    figures.responses['5xx'] > total / 2 ? labelled('bad', share('5xx')) : share('5xx'),
    latencies.map((seconds) => `${Math.round(seconds * 1000)} ms`).join(', ') || '–',
  ];
}
