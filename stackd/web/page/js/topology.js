// A picture of a stack. Requests flow from left to right: routes, services, the services that they depend on, and volumes.

import { h } from './dom.js';
import { STATUS_CLASS, count, labelled, unscopedName } from './format.js';
import { serviceOf } from './volumes.js';

const [WIDTH, HEIGHT, GAP_X, GAP_Y] = [13, 3.75, 3, 0.75]; // of a box, in rem

function describeRoute(route) {
  if (!route.served) return 'route, not served';
  return route.port ? `route to port ${route.port}` : 'redirect';
}

/** Return the boxes by ID. Each lists in `to` the IDs of those that it uses. */
function boxesOf(services, routes, volumes) {
  const volumeId = (volume) => `volume ${volume.name} ${volume.node_id}`;
  const boxes = [
    ...routes.map((route) => ({
      id: `route ${route.name} ${route.service}`,
      name: route.name,
      detail: describeRoute(route),
      status: route.served ? 'ok' : 'bad',
      href: '#/names',
      to: [route.service],
    })),
    ...services.map((service) => ({
      id: service.name,
      name: unscopedName(service),
      detail: `${service.health}, ${count(service)}`,
      status: STATUS_CLASS[service.health] ?? 'idle',
      href: `#/stack/${service.stack}/${service.name}`,
      to: [...(service.depends_on ?? []), ...volumes.filter((one) => one.used_by.map(serviceOf).includes(service.name)).map(volumeId)],
    })),
    ...volumes.map((volume) => ({
      id: volumeId(volume),
      name: volume.name,
      detail: volume.mirror?.state === 'whole' && volume.used_by.length ? `on ${volume.node} and ${volume.mirror.secondary}` : `volume on ${volume.node}`,
      status: volume.node_state === 'ready' ? 'ok' : 'bad',
      href: '#/volumes',
      to: [],
    })),
  ];
  return new Map(boxes.map((box) => [box.id, box]));
}

export function topology(services, routes, volumes) {
  const byId = boxesOf(services, routes, volumes),
    boxes = [...byId.values()];
  const used = (box) => box.to.map((id) => byId.get(id)).filter(Boolean);
  const place = (box, column) => {
    if (box.column >= column || column > boxes.length) return; // the limit ends a cycle
    box.column = column;
    for (const next of used(box)) place(next, column + 1);
  };
  boxes.forEach((box, i) => place(box, routes.length && i >= routes.length ? 1 : 0));
  const rows = [];
  const takeRow = (column) => (rows[column] = (rows[column] ?? -1) + 1);
  for (const box of boxes.toSorted((a, b) => b.to.length - a.to.length))
    Object.assign(box, { x: box.column * (WIDTH + GAP_X), y: takeRow(box.column) * (HEIGHT + GAP_Y) });
  const width = Math.max(...boxes.map((box) => box.x)) + WIDTH,
    height = Math.max(...boxes.map((box) => box.y)) + HEIGHT + GAP_Y;
  const size = (w, tall) => ({ width: w + 'rem', height: tall + 'rem' });
  return h(
    'section.wide.scroll',
    { key: 'topology', 'aria-label': 'Routes, services and volumes' },
    h(
      'div.topology',
      { style: size(width, height) },
      h('svg', { viewBox: `0 0 ${width} ${height}`, 'aria-hidden': 'true' }, boxes.map((box) => used(box).map((next) => arrow(box, next)))),
      boxes.map((box) =>
        h(
          'a',
          { key: box.id, href: box.href, title: box.name, style: { left: box.x + 'rem', top: box.y + 'rem', ...size(WIDTH, HEIGHT) } },
          labelled(box.status, box.name),
          h('span.muted', {}, box.detail),
          used(box).map((next) => h('span.visually-hidden', {}, `, uses ${next.name}`)),
        ),
      ),
    ),
  );
}

/** Draw an arrow between two boxes. One that skips a column runs between the rows, so that it crosses no box. */
function arrow(from, to) {
  const bend = (rise) => `c${GAP_X / 2} 0 ${GAP_X / 2} ${rise} ${GAP_X} ${rise}`;
  const drop = (HEIGHT + GAP_Y) / 2;
  const line = to.column > from.column + 1 ? `${bend(drop)}H${to.x - GAP_X}${bend(to.y - from.y - drop)}` : bend(to.y - from.y);
  return h('path', { d: `M${from.x + WIDTH} ${from.y + HEIGHT / 2}${line}m-.4 -.3l.4 .3l-.4 .3` });
}
