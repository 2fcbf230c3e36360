// The log pane: merged logs of several tasks. It bypasses the virtual DOM, because it handles thousands of lines.

import { coloured } from './colours.js';
import { filteredHref, query as filters } from './filters.js';
import { dateAndClock, shortHash } from './format.js';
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

const identity = (line) => JSON.stringify([line.at, line.task, line.task_id, line.node, line.stream, line.line]);

/** Return the name of a line's task within the pane's stack or service. A job's tasks are told apart by their run. */
function taskLabel({ task, task_id: id }, stack, service) {
  const name = task.replace(service ? service + '.' : stack + '_', ''),
    job = state.services.get(task.slice(0, task.indexOf('.', stack.length)));
  if (!id || !job?.mode.endsWith('job')) return name;
  const number = state.tasks.get(id)?.run || job.runs?.failed?.find((run) => run.failed_tasks.includes(id))?.number,
    run = number ? `run ${number}` : `task ${shortHash(id)}`;
  return service && name === '1' ? run : `${name} ${run}`;
}

/** Follow the logs of a stack, or of one `service` in it, in `root` while that is shown. A pane about the past has the ID of a
 *  `task` that has ended, or a `period` in milliseconds. The search is kept in the address, so that it survives a reload. */
export function logPane(root, { stack, service, task, period }) {
  const past = task ? { name: task, follow: false } : period && { from_ms: period.from, until_ms: period.until, follow: period.until > Date.now() };
  const search = make('input', { type: 'search', placeholder: 'Search the logs', ariaLabel: 'Search the logs', maxLength: 200 });
  search.value = filters().get('search') ?? '';
  const filter = make('input', { type: 'checkbox', checked: !filters().has('context') }),
    stderr = make('input', { type: 'checkbox', checked: filters().has('stderr') });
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
      make('time', { textContent: dateAndClock(line.at), dateTime: line.at, title: line.at }),
      make('b', { textContent: taskLabel(line, stack, service), title: `${line.task} on ${line.node}` }),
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

  const isOwn = (each) => (service ? each.service === service : state.services.get(each.service)?.stack === stack);
  const tasks = () => [...state.tasks.values()].filter(isOwn).map((each) => each.id + each.state).sort().join();

  // With "Only matches" or "Only stderr", the nodes search their stored logs. Otherwise, matches are marked among the last lines.
  let lastQuery;
  const open = () => {
    const text = search.value,
      query = { name: service || stack, search: filter.checked ? text : '', only_stderr: stderr.checked, ...past };
    if (lastQuery !== JSON.stringify([query, text])) {
      lastQuery = JSON.stringify([query, text]);
      list.replaceChildren();
      shown = [];
      follow = true;
    }
    let total, repeats, warnings, hasEnded;
    const start = () => {
      repeats = Map.groupBy(shown, ([, line]) => identity(line));
      warnings = new Set();
      return { ...query, since_ms: shown.length ? Date.parse(shown[0][1].at) : 0 };
    };
    const scope = () => {
      if (query.search) return total > shown.length && `The last ${shown.length} matches are shown.`;
      if (query.only_stderr) return total > shown.length && `The last ${shown.length} of ${total} lines are shown.`;
      if (past) return shown.length === MAX_LINES && `The last ${MAX_LINES} lines are shown. A search covers all.`;
      const dropped = shown.length === MAX_LINES ? `, and keeps the newest ${MAX_LINES} of all` : '';
      return `Starts with the last 200 lines of each task${dropped}. A search with "Only matches" covers the whole log.`;
    };
    const count = () => {
      if (query.search) return total === undefined ? 'Searching…' : `${total} found`;
      if (hasEnded && !shown.length) return 'No lines';
      return text && `${shown.filter(([el]) => el.querySelector('mark')).length} in the lines below`;
    };
    const onUpdate = (update) => {
      for (const { task, node, warning } of update.warnings ?? []) warnings.add(node ? `${task}: ${warning}` : `For now, ${warning}.`);
      total = update.found ?? total;
      hasEnded = past && update.has_ended && !warnings.size;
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
  const refilter = () => {
    if (!root.isConnected) return; // the user has left while typing
    const values = { search: search.value, context: !filter.checked && '1', stderr: stderr.checked && '1' };
    for (const [name, value] of Object.entries(values)) history.replaceState(null, '', filteredHref(name, value));
    reopen();
  };
  let typing;
  search.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(refilter, TYPING_MS);
  };
  filter.onchange = stderr.onchange = refilter;
  requestAnimationFrame(bottom);
}
