// One plot of a period, with its releases and incidents marked. A point leads to the view of its moment.

import { h } from './dom.js';
import { dateAndMinute, plural } from './format.js';

const WIDTH = 1000; // in the plot's own units
const HEIGHT = 100;
const SNAP_PIXELS = 8; // a spike may be narrower than a pixel, so the pointer takes the highest point this near

/** Return a line's value at a point, or null if it wasn't measured. */
const valueAt = (line, point) => (line.value ? line.value(point) : point[line.field]) ?? null;

/** Return the last of the highest points of a line, or undefined if it has no value. */
export const highest = (line, points) =>
  points.reduce((best, point) => (valueAt(line, point) !== null && (!best || valueAt(line, point) >= valueAt(line, best)) ? point : best), undefined);

/** Return the line of a plot whose spikes matter at a point: the first that is above zero there. */
const leadingLine = (plot, point) => plot.lines.find((line) => valueAt(line, point) > 0) ?? plot.lines[0];

/** Render a `plot` of `points`. `hrefOf(point, line)` is where a point leads, and `chosen` a period to shade. */
export function figure(plot, points, history, { hrefOf, chosen }) {
  const since = Date.parse(history.since),
    until = Date.parse(history.until),
    step = history.step_seconds * 1000;
  const x = (at) => +Math.max(0, Math.min(WIDTH, ((at - since) / (until - since)) * WIDTH)).toFixed(1);
  const middle = (point) => x(Date.parse(point.at) + step / 2);
  const height = (point) => Math.max(-1, ...plot.lines.map((line) => valueAt(line, point) ?? -1));
  const measured = points.filter((point) => height(point) >= 0);
  const peak = highest({ value: height }, measured);
  const top = Math.max(plot.smallest, peak ? height(peak) * 1.1 : 0);
  const y = (value) => (HEIGHT * (1 - value / top)).toFixed(1);
  const values = (point) => plot.lines.map((line) => `${valueAt(line, point) === null ? 'unknown' : plot.format(valueAt(line, point))} ${line.name}`.trim());
  const describe = (point) => [`${dateAndMinute(point.at)}: ${values(point).join(', ')}`, ...marksIn(history, point)].join('; ');
  const href = (point) => hrefOf(point, leadingLine(plot, point));
  const incidents = history.events.filter((event) => event.is_failure);
  const path = (line) => (plot.hasBars ? bars(line, points, middle, y) : curve(line, points, middle, y, step));
  return h(
    'figure',
    { key: plot.title },
    h(
      'figcaption',
      {},
      h('b', {}, plot.title),
      plot.lines.map((line, at) => line.name && h('span.key.line' + at, {}, line.name)),
      peak && h('a.peak', { href: href(peak) }, 'peak ', plot.format(height(peak))),
    ),
    h(
      'div.plot',
      peak ? cursor(plot.title, measured, { middle, height, describe, href }) : {},
      h(
        'svg',
        { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
        chosen && h('rect.chosen', { x: x(chosen.from), width: x(chosen.until) - x(chosen.from), height: HEIGHT }),
        h('path.release', { d: history.releases.map(({ at }) => `M${x(Date.parse(at))} 0V${HEIGHT}`).join('') }),
        h('path.incident', { d: incidents.map(({ at }) => `M${x(Date.parse(at))} 0h0`).join('') }),
        plot.lines.map((line, at) => h('path.line' + at, { class: plot.hasBars ? 'bars' : null, d: path(line) })),
      ),
      !peak && h('span.muted', {}, 'Not measured'),
    ),
    h('p.axis.muted', {}, h('span', {}, dateAndMinute(since)), h('span', {}, dateAndMinute(until))),
    h('p.readout', { 'aria-hidden': 'true' }),
  );
}

function marksIn({ releases, events, step_seconds: seconds }, point) {
  const isIn = ({ at }) => Date.parse(at) >= Date.parse(point.at) && Date.parse(at) < Date.parse(point.at) + seconds * 1000;
  const incidents = events.filter((event) => event.is_failure && isIn(event)).length;
  return [...releases.filter(isIn).map(({ stack, number }) => `release ${number} of ${stack}`), ...(incidents ? [plural(incidents, 'incident')] : [])];
}

/** Return the properties that let a pointer or the arrow keys choose a point. They bypass the virtual DOM, to spare a render. */
function cursor(title, points, { middle, height, describe, href }) {
  const indexOf = (el) => Math.min(+el.ariaValueNow, points.length - 1);
  const choose = (el, index) => {
    const point = points[index];
    Object.assign(el, { ariaValueNow: index, ariaValueText: describe(point) });
    el.style.setProperty('--cursor', `${(100 * middle(point)) / WIDTH}%`);
    el.parentNode.querySelector('.readout').textContent = describe(point);
  };
  const onpointermove = ({ currentTarget: el, clientX }) => {
    const { left, width } = el.getBoundingClientRect(),
      distance = (point) => Math.abs(left + (middle(point) / WIDTH) * width - clientX),
      byDistance = points.toSorted((a, b) => distance(b) - distance(a)),
      near = byDistance.filter((point) => distance(point) <= SNAP_PIXELS);
    choose(el, points.indexOf(highest({ value: height }, near) ?? byDistance.at(-1)));
  };
  const onkeydown = (event) => {
    const el = event.currentTarget,
      move = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -10, PageUp: 10, Home: -Infinity, End: Infinity }[event.key];
    if (event.key === 'Enter') location.hash = href(points[indexOf(el)]);
    if (!move || event.altKey || event.metaKey) return;
    event.preventDefault();
    choose(el, Math.max(0, Math.min(points.length - 1, indexOf(el) + move)));
  };
  return {
    key: 'cursor',
    tabindex: 0,
    role: 'slider',
    'aria-label': `${title}. Enter opens the chosen time.`,
    'aria-valuemin': 0,
    'aria-valuemax': points.length - 1,
    ref: (el) => Object.assign(el, { ariaValueNow: points.length - 1, ariaValueText: describe(points.at(-1)) }),
    onpointermove,
    onkeydown,
    onfocus: ({ currentTarget: el }) => choose(el, indexOf(el)),
    onclick: (event) => {
      onpointermove(event); // a finger doesn't move before it taps
      location.hash = href(points[indexOf(event.currentTarget)]);
    },
  };
}

/** Return the SVG path of a line. It has a gap wherever nothing was measured, and a dot for a lone point. */
function curve(line, points, middle, y, step) {
  const segment = (point, index) => {
    if (valueAt(line, point) === null) return '';
    const before = points[index - 1],
      isJoined = before && valueAt(line, before) !== null && Date.parse(point.at) - Date.parse(before.at) <= step,
      at = `${middle(point)} ${y(valueAt(line, point))}`;
    return isJoined ? `L${at}` : `M${at}h0`;
  };
  return points.map(segment).join('');
}

const bars = (line, points, middle, y) =>
  points.map((point) => (valueAt(line, point) ? `M${middle(point)} ${HEIGHT}V${y(valueAt(line, point))}` : '')).join('');
