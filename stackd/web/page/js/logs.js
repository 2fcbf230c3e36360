// The log pane: merged logs of several tasks. It bypasses the virtual DOM, because it handles thousands of lines.

import { coloured } from './colours.js';
import { clock } from './format.js';
import { followLog } from './reader.js';
import { state } from './store.js';
import { whileShown } from './streams.js';

const MAX_LINES = 2000;
const TYPING_MS = 300; // a search reads the whole log, so it waits for a pause

const make = (tag, props = {}, ...children) => {
  const el = Object.assign(document.createElement(tag), props);
  el.append(...children);
  return el;
};

/** Change an element's text only if it differs, because screen readers announce each change. */
function setText(el, text) {
  if (el.textContent !== text) el.textContent = text;
}

const identity = (line) => JSON.stringify([line.at, line.task, line.node, line.stream, line.line]);

/** Follow the logs of a stack, or of one service in it, in `root` while that is shown. */
export function logPane(root, stack, service) {
  const search = make('input', { type: 'search', placeholder: 'Search the logs', ariaLabel: 'Search the logs', maxLength: 200 });
  const filter = make('input', { type: 'checkbox', checked: true }),
    stderr = make('input', { type: 'checkbox' });
  const notes = make('p', { className: 'muted notes' });
  const found = make('span', { className: 'muted', role: 'status' });
  const list = make('ol', { tabIndex: 0, ariaLabel: 'Log lines, oldest first' });
  const latest = make('button', { type: 'button', className: 'latest', hidden: true, textContent: 'Jump to latest' });
  root.append(
    make('h2', { textContent: 'Logs' }),
    make(
      'div',
      { className: 'bar' },
      search,
      make('label', {}, filter, ' Only matches'),
      make('label', {}, stderr, ' Only stderr'),
      found,
    ),
    notes,
    list,
    latest,
  );

  let follow = true;
  const bottom = () => {
    list.scrollTop = list.scrollHeight;
  };
  list.onscroll = () => {
    follow = list.scrollHeight - list.scrollTop - list.clientHeight < 40;
    if (follow && document.activeElement === latest) list.focus({ preventScroll: true });
    latest.hidden = follow;
  };
  latest.onclick = bottom;

  const show = (line, text) =>
    make(
      'li',
      { className: line.stream, title: line.stream },
      make('time', { textContent: clock(line.at), dateTime: line.at }),
      make('b', { textContent: line.task.replace(service ? service + '.' : stack + '_', ''), title: `${line.task} on ${line.node}` }),
      make('span', {}, ...coloured(line.line, text)),
    );

  let shown = [];
  const add = (lines, text) => {
    if (!lines.length) return;
    const fresh = lines.map((line) => [show(line, text), line]),
      isLate = lines[0].at < shown.at(-1)?.[1].at; // lines from other nodes can arrive late
    shown.push(...fresh);
    if (isLate) shown.sort(([, a], [, b]) => (a.at < b.at ? -1 : a.at > b.at ? 1 : 0));
    // Only the new lines are moved, so that a selection survives.
    for (let at = shown.length - 1; at >= 0; at--) if (!shown[at][0].parentNode) list.insertBefore(shown[at][0], shown[at + 1]?.[0] ?? null);
    for (const [el] of shown.splice(0, Math.max(0, shown.length - MAX_LINES))) el.remove();
    if (follow) bottom();
  };

  const isOwn = (task) => (service ? task.service === service : state.services.get(task.service)?.stack === stack);
  const tasks = () => [...state.tasks.values()].filter(isOwn).map((task) => task.id + task.state).sort().join();

  // With "Only matches", the nodes search their stored logs. Without it, matches are marked among the last lines.
  let lastQuery;
  const open = () => {
    const text = search.value,
      query = { name: service ?? stack, search: filter.checked ? text : '', only_stderr: stderr.checked };
    if (lastQuery !== JSON.stringify([query, text])) {
      lastQuery = JSON.stringify([query, text]);
      list.replaceChildren();
      shown = [];
      follow = true;
    }
    let total, repeats, warnings;
    const start = () => {
      repeats = Map.groupBy(shown, ([, line]) => identity(line));
      warnings = new Set();
      return { ...query, since_ms: shown.length ? Date.parse(shown[0][1].at) : 0 };
    };
    const scope = () => {
      if (query.search) return total > shown.length && `The last ${shown.length} matches are shown.`;
      const dropped = shown.length === MAX_LINES ? `, and keeps the newest ${MAX_LINES} of all` : '';
      return `Starts with the last 200 lines of each task${dropped}. A search with "Only matches" covers the whole log.`;
    };
    const count = () => {
      if (query.search) return total === undefined ? 'Searching…' : `${total} found`;
      return text && `${shown.filter(([el]) => el.querySelector('mark')).length} in the lines below`;
    };
    const onUpdate = (update) => {
      for (const { task, node, warning } of update.warnings ?? []) warnings.add(node ? `${task}: ${warning}` : `For now, ${warning}.`);
      total = update.found ?? total;
      add((update.lines ?? []).filter((line) => !repeats.get(identity(line))?.pop()), text);
      const failure = update.failure && `The log can't be read: ${update.failure}`;
      setText(notes, [failure, scope(), ...warnings].filter(Boolean).join('\n'));
      setText(found, count());
    };
    const close = followLog({ start, tasks, onUpdate });
    onUpdate({});
    return close;
  };
  const reopen = whileShown(root, open);
  let typing;
  search.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(reopen, TYPING_MS);
  };
  filter.onchange = stderr.onchange = reopen;
  requestAnimationFrame(bottom);
}
