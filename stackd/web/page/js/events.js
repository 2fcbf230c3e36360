// The Events view: the cluster's event log, with filters and search.

import { h } from './dom.js';
import { failureLink } from './runs.js';
import { state } from './store.js';
import { ago, principalName, withCode, withImageLabels } from './format.js';

const KINDS = { '': 'All', users: 'Users and sources', bad: 'Failures' };
const BAD = /failed|error|refused|paused|rolled_back|rollback_started|\.(unplaceable|unallocated|rejected|given_up|oom|stalled|frozen|down|stays)$/;
export const eventLabel = (event) =>
  event.kind
    .replace('.', ' ')
    .replaceAll('_', ' ')
    .replace(/^rollout (?=rollback)/, '');
export const shortenHashes = (text) => withImageLabels(text).replace(/\b([0-9a-f]{7})[0-9a-f]{25,33}\b/g, '$1');

const DEDUP_WINDOW = 6; // recent rows to search for a duplicate: a crash loop alternates between several event kinds

/** Collapse repeated events into one row with a count. Events are ordered newest first. */
function collapseRepeats(events) {
  const lines = [];
  for (const event of events) {
    const same = (line) => line.kind === event.kind && line.subject === event.subject && line.message === event.message;
    const known = lines.slice(-DEDUP_WINDOW).find(same);
    if (known) known.count += event.count ?? 1;
    else lines.push({ count: 1, ...event });
  }
  return lines;
}
const isUserAction = (event) => !event.principal.startsWith('system:');

/** Return an event's words as its row shows them, and as `stackd events` prints them. */
const searchedText = (event) =>
  [eventLabel(event), shortenHashes(`${event.subject} ${event.message}`).replaceAll('`', ''), principalName(event.principal), event.kind, event.subject, event.message, event.principal]
    .join(' ')
    .toLowerCase();

export function eventsView(ui) {
  const text = ui.find.trim().toLowerCase();
  const events = [...state.events.values()]
    .reverse()
    .filter(
      (event) =>
        (ui.kind !== 'users' || isUserAction(event)) &&
        (ui.kind !== 'bad' || BAD.test(event.kind)) &&
        (!text || searchedText(event).includes(text)),
    );
  return [
    h('header.title', { key: 'title' }, h('h1', {}, 'Events')),
    h(
      'div.bar',
      { key: 'bar' },
      h(
        'div.choices',
        { role: 'group', 'aria-label': 'Event filter' },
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
      h('li.headings', { key: 'headings', 'aria-hidden': 'true' }, ['Time', 'Event', 'Subject', 'Message', 'By'].map((text) => h('span', {}, text))),
      collapseRepeats(events)
        .map((event) =>
          h(
            'li',
            { key: event.seq, class: BAD.test(event.kind) ? 'bad' : null },
            h('span.muted', {}, ago(event.at)),
            h('span.kind', {}, eventLabel(event)),
            h('b', {}, shortenHashes(event.subject)),
            h('span', {}, withCode(shortenHashes(event.message)), event.count > 1 && h('strong', {}, `, ${event.count} times`), failureLink(event)),
            h('span.muted', {}, principalName(event.principal)),
          ),
        ),
    ),
    !events.length && h('p', { key: 'none', role: 'status' }, 'No event matches.'),
  ];
}

/** The kinds of events whose message gives only a reason or a detail. */
const NEEDS_LABEL = /^(canary|run|job)\.|\.(suspended|down|error)$/;

/** Return what happened to an event's subject, in one phrase. */
export const eventText = (event) => (NEEDS_LABEL.test(event.kind) ? eventLabel(event) + ': ' : '') + shortenHashes(event.message);
