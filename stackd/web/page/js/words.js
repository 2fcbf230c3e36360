// Times, sizes and states as people read them. A state is a word and a shape; colour only repeats it.

import { h } from './dom.js';
import { now, slotsOf, state } from './store.js';

const UNITS = [
  [86400, 'day', 'days'],
  [3600, 'h', 'h'],
  [60, 'min', 'min'],
  [1, 's', 's'],
];

export function span(seconds) {
  for (const [size, one, many] of UNITS) {
    const count = Math.floor(seconds / size);
    if (count >= 1) return `${count} ${count === 1 ? one : many}`;
  }
  return '0 s';
}

/** "12 s ago", which goes on by itself; the exact time is its title. */
export const ago = (at, after = ' ago') =>
  at ? h('time', { key: 't' + at, datetime: at, 'data-after': after, title: new Date(at).toLocaleString(), ref: tell }) : 'never';

function tell(time) {
  const text = span(Math.max(0, now() - Date.parse(time.getAttribute('datetime'))) / 1000) + time.dataset.after;
  if (time.textContent !== text) time.textContent = text;
}

setInterval(() => document.hidden || document.querySelectorAll('time[data-after]').forEach(tell), 1000);

export const clock = (at) => new Date(at).toLocaleTimeString([], { hour12: false });
export const bytes = (n) => (n >= 2 ** 30 ? `${+(n / 2 ** 30).toFixed(1)} GB` : `${Math.round(n / 2 ** 20)} MB`);
export const short = (commit) => commit.slice(0, 7);
export const tag = (image) => image.slice(image.lastIndexOf(':') + 1);
export const few = (count, one, many = one + 's') => `${count} ${count === 1 ? one : many}`;
export const local = (service) => service.name.slice(service.stack.length + 1);

const SHAPES = {
  ok: ['circle', 'M4.6 8.3l2.3 2.3 4.5-5'],
  move: ['circle', 'M4.5 8h6.4M8.4 5.4L11 8l-2.6 2.6'],
  idle: ['circle', 'M5 8h6'],
  warn: ['M8 .8l7.4 13.6H.6z', 'M8 5.6v4M8 11.9v.3'],
  bad: ['M5 1h6l4 4v6l-4 4H5l-4-4V5z', 'M5.3 5.3l5.4 5.4M10.7 5.3l-5.4 5.4'],
};

export const icon = (look) =>
  h(
    'svg.icon.' + look,
    { key: look, viewBox: '0 0 16 16', 'aria-hidden': 'true' },
    SHAPES[look][0] === 'circle' ? h('circle', { cx: 8, cy: 8, r: 7.2 }) : h('path', { d: SHAPES[look][0] }),
    h('path.mark', { d: SHAPES[look][1] }),
  );

export const LOOK = {
  synced: 'ok',
  'out-of-sync': 'warn',
  error: 'bad',
  unknown: 'idle',
  healthy: 'ok',
  progressing: 'move',
  degraded: 'warn',
  failed: 'bad',
  converged: 'ok',
  rolling: 'move',
  rolled_back: 'warn',
  superseded: 'idle',
};

export const badge = (word) => h('span.badge.' + LOOK[word], {}, icon(LOOK[word]), word.replaceAll('_', ' '));

/** Text in which commands stand in backticks. */
export const withCode = (text) => text.split('`').map((part, i) => (i % 2 ? h('code', {}, part) : part));

/** What one slot looks like now: [shape, word]. */
export function slotLook(list) {
  const running = list.find((task) => task.state === 'running' && task.desired_state === 'running');
  const task = list[0];
  if (running && task !== running && task.current) return ['soon', 'running; the next one is ready'];
  if (running) return running.current ? ['new', 'running'] : ['old', 'running the version before'];
  if (task.state === 'complete') return ['done', 'done'];
  if (task.state === 'pending') return ['wait', 'waiting for a node'];
  if (list.some((each) => each.state === 'failed')) return ['fail', 'failing'];
  return ['soon', 'starting'];
}

/** The slots of a service as small squares that fill; said in words to those who don't see them. */
export function squares(service, slots = slotsOf.get(service.name) ?? new Map()) {
  const looks = [...slots].map(([slot, list]) => [slot, ...slotLook(list)]);
  const counts = {};
  for (const [, , word] of looks) counts[word] = (counts[word] ?? 0) + 1;
  const said =
    Object.entries(counts)
      .map(([word, count]) => `${count} ${word}`)
      .join(', ') || 'no tasks';
  return h(
    'span.squares' + (looks.length > 100 ? '.tiny' : looks.length > 12 ? '.small' : ''),
    { role: 'img', 'aria-label': said, title: said },
    looks.map(([slot, look]) => h('i.sq.' + look, { key: slot })),
  );
}

/** Tasks that run, of those wanted. */
export function count(service) {
  if (service.mode.endsWith('job')) return `${service.completed} of ${service.replicas} done`;
  const slots = [...(slotsOf.get(service.name)?.values() ?? [])];
  const running = slots.filter((list) => /running/.test(slotLook(list)[1])).length;
  return running === slots.length ? `${running}` : `${running} of ${slots.length}`;
}

/** The version that runs, or both while some tasks run the one before. */
export function versions(service) {
  const other = [...(slotsOf.get(service.name)?.values() ?? [])].flat().find((task) => task.state === 'running' && !task.current);
  return other && tag(other.image) !== tag(service.image)
    ? [tag(other.image), ' → ', h('b', {}, tag(service.image))]
    : tag(service.image);
}

const WHO = { 'system:stackd': 'stackd', 'local-user:0': 'root' };
export const who = (principal) => WHO[principal] ?? principal.replace(/^source:/, 'source ').replace(/^[a-z-]+:/, '');

/** Who made a revision: a commit's author without the address, else who deployed it. */
export const maker = (revision) => revision.author.replace(/ <.*@.*>$/, '') || who(revision.principal);

export const revisionOf = (commit) => commit && [...state.revisions.values()].find((revision) => revision.commit === commit);
/** The last revision that changed one of these services. */
export const causeOf = (names) =>
  [...state.revisions.values()]
    .sort((a, b) => (a.deployed_at < b.deployed_at ? 1 : -1))
    .find((revision) => revision.changes.some((change) => names.includes(change.service)));
