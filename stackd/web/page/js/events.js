// What was decided and why, and who did what.

import { h } from './dom.js';
import { state } from './store.js';
import { ago, who } from './words.js';

const KINDS = { '': 'All', people: 'By people and sources', bad: 'Failures' };
const BAD = /failed|unplaceable|paused|rolled_back|rollback_started/;
export const happened = (event) =>
  event.kind
    .replace('.', ' ')
    .replaceAll('_', ' ')
    .replace(/^rollout (?=rollback)/, '');
export const shorter = (text) => text.replace(/\b([0-9a-f]{7})[0-9a-f]{25,33}\b/g, '$1');

const AROUND = 6; // lines in which the same is looked for: a task that crashes again and again makes several kinds in turn

/** What happened again and again is one line, with a count. The newest first. */
function folded(events) {
  const lines = [];
  for (const event of events) {
    const same = (line) => line.kind === event.kind && line.subject === event.subject && line.message === event.message;
    const known = lines.slice(-AROUND).find(same);
    if (known) known.count += 1;
    else lines.push({ ...event, count: 1 });
  }
  return lines;
}
const somebody = (event) => !event.principal.startsWith('system:');

export function eventsView(ui) {
  const text = ui.find.toLowerCase();
  const events = [...state.events.values()]
    .reverse()
    .filter(
      (event) =>
        (ui.kind !== 'people' || somebody(event)) &&
        (ui.kind !== 'bad' || BAD.test(event.kind)) &&
        (!text || `${event.kind} ${event.subject} ${event.message} ${event.principal}`.toLowerCase().includes(text)),
    );
  return [
    h('header.title', { key: 'title' }, h('h1', {}, 'Events')),
    h(
      'div.bar',
      { key: 'bar' },
      h(
        'div.choices',
        { role: 'group', 'aria-label': 'Which events' },
        Object.entries(KINDS).map(([kind, label]) =>
          h(
            'button',
            { key: kind, type: 'button', 'aria-pressed': String(ui.kind === kind), onclick: () => ui.set({ kind }) },
            label,
          ),
        ),
      ),
      h('input', {
        type: 'search',
        placeholder: 'Search',
        'aria-label': 'Search events',
        value: ui.find,
        oninput: (event) => ui.set({ find: event.target.value }),
      }),
    ),
    h(
      'ol.rows.events',
      { key: 'list' },
      folded(events)
        .map((event) =>
          h(
            'li',
            { key: event.seq, class: BAD.test(event.kind) ? 'bad' : null },
            h('span.soft', {}, ago(event.at)),
            h('span.kind', {}, happened(event)),
            h('b', {}, shorter(event.subject)),
            h('span', {}, shorter(event.message), event.count > 1 && h('strong', {}, `, ${event.count} times`)),
            h('span.soft', {}, who(event.principal)),
          ),
        ),
    ),
  ];
}
