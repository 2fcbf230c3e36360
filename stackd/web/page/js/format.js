// Formatting of times, sizes and states. Every state has a label and a shape, so nothing depends on colour alone.

import { h } from './dom.js';
import { imageLabels, now, slotsByService, state } from './store.js';

export const NOT_FOR_LIMITED = 'Not available to a user who is limited to some stacks.';

const UNITS = [
  [86400, 'day', 'days'],
  [3600, 'h', 'h'],
  [60, 'min', 'min'],
  [1, 's', 's'],
];

export function duration(seconds) {
  for (const [size, one, many] of UNITS) {
    const count = Math.floor(seconds / size);
    if (count >= 1) return `${count} ${count === 1 ? one : many}`;
  }
  return '0 s';
}

/** Render a relative time such as "12 s ago" that updates every second. Its tooltip has the exact time. */
export const ago = (at, after = ' ago') =>
  at
    ? h('time', { key: 't' + at, datetime: at, 'data-after': after, title: new Date(at).toLocaleString(), ref: refreshTime })
    : 'never';

function refreshTime(time) {
  const text = duration(Math.max(0, now() - Date.parse(time.getAttribute('datetime'))) / 1000) + time.dataset.after;
  if (time.textContent !== text) time.textContent = text;
}

setInterval(() => document.hidden || document.querySelectorAll('time[data-after]').forEach(refreshTime), 1000);

const TO_THE_MINUTE = { month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', hourCycle: 'h23' };
const DATE_AND_MINUTE = new Intl.DateTimeFormat([], TO_THE_MINUTE);
const DATE_AND_CLOCK = new Intl.DateTimeFormat([], { ...TO_THE_MINUTE, second: '2-digit' });
export const dateAndMinute = (at) => DATE_AND_MINUTE.format(new Date(at));
export const dateAndClock = (at) => DATE_AND_CLOCK.format(new Date(at));
export const exactTime = (at) => h('time', { datetime: new Date(at).toISOString() }, dateAndClock(at));
export const day = (at) => h('time', { datetime: at, title: new Date(at).toLocaleString() }, at.slice(0, 10));

export function bytes(count) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, count)) / 10));
  return `${+(count / 1024 ** power).toFixed(1)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export const percent = (value) => `${+value.toFixed(1)}%`;
export const milliseconds = (ms) => (ms < 1000 ? `${ms} ms` : `${+(ms / 1000).toFixed(1)} s`);

export const shortHash = (commit) => commit.slice(0, 7);
/** Replace the names of built images in a text with their labels, as in "shop@3f2a91c". */
export const withImageLabels = (text) => text.replace(/stackd\.internal\/[\w.-]+:[0-9a-f]+/g, (image) => imageLabels.get(image) ?? image);

/** Return the commit of a built image, or an image's tag, or else the start of its digest, or else its name. */
export function tag(image) {
  if (imageLabels.has(image)) return imageLabels.get(image).split('@')[1];
  const [name, digest] = image.split('@');
  return name.slice(name.lastIndexOf('/') + 1).split(':')[1] ?? (digest ? digest.slice(7, 19) : name);
}

const IMAGES_SHOWN = 3;

/** Render the first of several images, each once and without its registry. Tooltips have the rest. */
export function imageTags(images) {
  const short = (image) => imageLabels.get(image) ?? image.slice(image.lastIndexOf('/') + 1).replace(/(:.*)@.*|(@)sha256:(.{12}).*/, '$1$2$3');
  const all = [...new Map(images.map((image) => [short(image), image]))],
    more = all.slice(IMAGES_SHOWN);
  return h(
    'span.images',
    {},
    all.slice(0, IMAGES_SHOWN).map(([text, title]) => h('code', { title }, text)),
    more.length > 0 && h('span.muted', { title: more.map(([text]) => text).join(', ') }, `and ${more.length} more`),
  );
}

export const plural = (count, one, many = one + 's') => `${count} ${count === 1 ? one : many}`;
export const unscopedName = (service) =>
  service.name.startsWith(service.stack + '_') ? service.name.slice(service.stack.length + 1) : service.name;

const SHAPES = {
  ok: ['circle', 'M4.6 8.3l2.3 2.3 4.5-5'],
  progress: ['circle', 'M4.5 8h6.4M8.4 5.4L11 8l-2.6 2.6'],
  idle: ['circle', 'M5 8h6'],
  decision: ['M8 0l8 8-8 8-8-8z', 'M6.4 5.8v4.4M9.6 5.8v4.4'],
  warn: ['M8 .8l7.4 13.6H.6z', 'M8 5.6v4M8 11.9v.3'],
  bad: ['M5 1h6l4 4v6l-4 4H5l-4-4V5z', 'M5.3 5.3l5.4 5.4M10.7 5.3l-5.4 5.4'],
};

export const icon = (status) =>
  h(
    'svg.icon.' + status,
    { key: status, viewBox: '0 0 16 16', 'aria-hidden': 'true' },
    SHAPES[status][0] === 'circle' ? h('circle', { cx: 8, cy: 8, r: 7.2 }) : h('path', { d: SHAPES[status][0] }),
    h('path.mark', { d: SHAPES[status][1] }),
  );

export const STATUS_CLASS = {
  synced: 'ok',
  'out-of-sync': 'warn',
  error: 'bad',
  unknown: 'idle',
  healthy: 'ok',
  stopped: 'idle',
  progressing: 'progress',
  degraded: 'warn',
  failed: 'bad',
  converged: 'ok',
  rolling: 'progress',
  rolled_back: 'warn',
  refused: 'bad',
  held: 'warn',
  'held-back': 'decision',
  'awaiting-approval': 'decision',
  building: 'progress',
  built: 'ok',
  passed: 'ok',
};

export const badge = (word) => h('span.badge', {}, icon(STATUS_CLASS[word] ?? 'idle'), word.replace(/[_-]/g, ' '));

/** Return a revision's ending. A commit that was not deployed has none. */
export const endingOf = ({ ending, result }) => ending ?? { state: result };

/** Return how a revision ended before anyone rolled it back. */
export function ownResult(revision) {
  const ending = endingOf(revision);
  return ending.earlier_state || ending.state;
}

/** Render the server's `verdict` on an entry, a revision or a release (`web/results.py`). */
export const verdictBadge = ({ verdict }) => h('span.badge.verdict', {}, icon(verdict.status), verdict.text);

/** Name the stacks that run a commit although it has failed, or was rolled back, in others. */
export const survivors = ({ live_in: stacks }) => stacks?.length > 0 && h('p.survivors', {}, `Still live in ${stacks.join(', ')}`);

/** Render a short text with the icon of its status. */
export const labelled = (status, ...text) => h('span.labelled', {}, icon(status), h('span', {}, text));

export const serviceLink = (name, text = name) =>
  state.services.has(name) ? h('a', { href: `#/stack/${state.services.get(name).stack}/${name}` }, text) : text;

/** Render the button that unfolds a shortened list. The list is unfolded while `ui.open` has its `id`. */
export const showAllButton = (ui, id, count) =>
  h(
    'button.plain',
    { key: 'all ' + id, type: 'button', 'aria-expanded': String(ui.open.has(id)), onclick: () => ui.toggle(id) },
    ui.open.has(id) ? 'Show fewer' : `Show all ${count}`,
  );

/** Render a table, or nothing if it has no rows. On a phone, each row becomes a list of labelled values. */
export const table = (headings, rows) =>
  rows.length > 0 &&
  h(
    'div.scroll',
    { tabindex: 0 },
    h(
      'table.records',
      {},
      h('thead', {}, h('tr', {}, headings.map((text) => h('th', { scope: 'col' }, text)))),
      h('tbody', {}, rows.map((cells) => h('tr', {}, cells.map((cell, at) => h('td', { 'data-label': headings[at] }, cell))))),
    ),
  );

/** Render the last lines of a log. If they don't fit, their end is in view. */
export const evidence = (lines) => h('pre.evidence.tail', { title: 'Last log lines', tabindex: 0 }, h('span', {}, lines.join('\n')));

/** Return true for a command of `stackd run` that has ended. */
export const isFinishedCommand = ({ runs }) => Boolean(runs?.one_off_of && !runs.current);

/** Render text, turning the parts in backticks into <code> elements. */
export const withCode = (text) => text.split('`').map((part, i) => (i % 2 ? h('code', {}, part) : part));

/** Replace the exact times in a text with the browser's local ones. */
export const withLocalTimes = (text) =>
  text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (at) => new Date(at).toLocaleString([], { dateStyle: 'short', timeStyle: 'short' }));

/** Return the [CSS class, label] for a slot's current state. */
export function slotStatus(list) {
  const running = list.find((task) => task.state === 'running' && task.desired_state === 'running');
  const task = list[0];
  if (running?.canary) return ['starting', 'running beside a canary'];
  if (running && task !== running && task.current) return ['starting', 'running; replacement ready'];
  if (running) return running.current ? ['new', 'running'] : ['old', 'running the previous version'];
  if (task.state === 'complete') return ['done', 'done'];
  if (list.some((each) => each.state === 'unknown')) return ['wait', 'unknown; its node is silent'];
  if (task.state === 'pending') return ['wait', 'waiting for a node'];
  if (list.some((each) => each.state === 'failed' || each.state === 'rejected')) return ['fail', 'failing'];
  if (['shutdown', 'remove'].includes(task.desired_state)) return ['done', 'stopped'];
  return ['starting', 'starting'];
}

/** Render a service's slots as small status squares, with a text summary for screen readers. */
export function squares(service, slots = slotsByService.get(service.name) ?? new Map()) {
  const statuses = [...slots].map(([slot, list]) => [slot, ...slotStatus(list)]);
  const counts = {};
  for (const [, , word] of statuses) counts[word] = (counts[word] ?? 0) + 1;
  const summary =
    Object.entries(counts)
      .map(([word, count]) => `${count} ${word}`)
      .join(', ') || 'no tasks';
  return h(
    'span.squares' + (statuses.length > 100 ? '.tiny' : statuses.length > 12 ? '.small' : ''),
    { role: 'img', 'aria-label': summary, title: summary },
    statuses.map(([slot, status]) => h('i.sq.' + status, { key: slot })),
  );
}

/** Format the number of running and desired tasks, or of completed runs for a job. */
export function count(service) {
  if (service.runs) return (service.runs.current ?? service.runs.last)?.state.replace('-', ' ') ?? 'not run yet';
  if (service.mode.endsWith('job')) return `${service.completed} of ${service.replicas} done`;
  return `${service.running} of ${service.replicas}`;
}

/** Render the last and the next run of a job that runs on a schedule or by hand. */
export function runTimes({ current, last, next_at: next, paused, schedule }) {
  const run = current ?? last;
  return h(
    'p.muted',
    {},
    run ? ['Last run started ', ago(run.started_at), run.message && ` (${run.message})`] : 'No run yet',
    '. Next run: ',
    next ? h('time', { datetime: next, title: schedule }, new Date(next).toLocaleString()) : paused ? 'paused' : 'by hand',
  );
}

/** Render the running image tag, or the old and new tags during an update. */
export function versions(service) {
  const other = [...(slotsByService.get(service.name)?.values() ?? [])]
    .flat()
    .find((task) => task.state === 'running' && !task.current);
  return other && tag(other.image) !== tag(service.image)
    ? [tag(other.image), ' → ', h('b', {}, tag(service.image))]
    : tag(service.image);
}

const PRINCIPAL_NAMES = { 'system:stackd': 'stackd', 'local-user:0': 'root' };
export const principalName = (principal) =>
  PRINCIPAL_NAMES[principal] ?? principal.replace(/^source:/, 'source ').replace(/^[a-z-]+:/, '');

/** Return a revision's commit author without the email address, or else the user who deployed it. */
export const authorOf = (revision) => revision.author.replace(/ <.*@.*>$/, '') || principalName(revision.principal);

export const revisionOf = (commit, source) =>
  [...state.revisions.values()]
    .filter((revision) => revision.commit === commit && revision.source === source)
    .sort((a, b) => (a.deployed_at < b.deployed_at ? 1 : -1))[0];
/** Return the latest revision that changed any of the named services. */
export const lastRevisionOf = (names) =>
  [...state.revisions.values()]
    .sort((a, b) => (a.deployed_at < b.deployed_at ? 1 : -1))
    .find((revision) => revision.changes.some((change) => names.includes(change.service)));
