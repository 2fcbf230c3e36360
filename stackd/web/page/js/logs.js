// The log pane: merged logs of several tasks. It bypasses the virtual DOM, because it handles thousands of lines.

import { clock } from './format.js';
import { state } from './store.js';
import { openStream, whileShown } from './streams.js';

const MAX_LINES = 2000;
const TYPING_MS = 300; // a search reads the whole log, so it waits for a pause

const make = (tag, props = {}, ...children) => {
  const el = Object.assign(document.createElement(tag), props);
  el.append(...children);
  return el;
};

/** Stream the logs of the stack or service `name` into `root` while it is shown. */
export function logPane(root, name, hasSeveralServices) {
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
    latest.hidden = follow;
  };
  latest.onclick = bottom;

  const show = (line) => {
    const el = make(
      'li',
      { className: line.stream, title: line.stream },
      make('time', { textContent: clock(line.at), dateTime: line.at }),
      make('b', {
        textContent: hasSeveralServices ? line.task : line.task.slice(line.task.lastIndexOf('.') + 1),
        title: `${line.task} on ${line.node}`,
      }),
      make('span'),
    );
    mark(el, line);
    return el;
  };
  // Highlight a search match in place.
  const mark = (el, line) => {
    const text = search.value.toLowerCase(),
      at = text ? line.line.toLowerCase().indexOf(text) : -1;
    el.lastChild.replaceChildren(
      ...(at < 0
        ? [line.line]
        : [
            line.line.slice(0, at),
            make('mark', { textContent: line.line.slice(at, at + text.length) }),
            line.line.slice(at + text.length),
          ]),
    );
    el.hidden = stderr.checked && line.stream !== 'stderr';
  };

  let shown = [];
  const add = (more) => {
    const fresh = more.slice(-MAX_LINES).map((line) => [show(line), line]);
    if (!fresh.length) return;
    list.append(...fresh.map(([el]) => el));
    const last = shown.at(-1)?.[1].at ?? '';
    shown.push(...fresh);
    if (fresh[0][1].at < last) {
      shown.sort(([, a], [, b]) => (a.at < b.at ? -1 : a.at > b.at ? 1 : 0)); // lines from other nodes can arrive late
      list.append(...shown.map(([el]) => el));
    }
    for (const [el] of shown.splice(0, Math.max(0, shown.length - MAX_LINES))) el.remove();
    if (follow) bottom();
  };

  // With "Only matches", the nodes search their stored logs. Without it, matches are marked among the last lines.
  const isSearch = () => Boolean(search.value) && filter.checked;
  const open = () => {
    const searches = isSearch(),
      warnings = new Set();
    let total = null; // until the stored log has been searched
    const describe = () => {
      const scope = searches
        ? total > shown.length && `The last ${shown.length} matches are shown.`
        : 'Starts with the last 200 lines of each task. A search with "Only matches" covers the whole log.';
      notes.textContent = [scope, ...warnings].filter(Boolean).join('\n');
      if (searches) found.textContent = total === null ? 'Searching…' : `${total} found`;
      else found.textContent = search.value && `${list.querySelectorAll('li:not([hidden]) mark').length} in the lines below`;
    };
    // Every connection, including a reconnect, starts from the beginning.
    const onOpen = () => {
      list.replaceChildren();
      warnings.clear();
      [shown, total] = [[], null];
      describe();
    };
    const onMessage = ({ lines = [], omitted, error }) => {
      const output = lines.filter((line) => !line.warning);
      for (const line of lines) if (line.warning) warnings.add(`${line.task}: ${line.warning}`);
      if (error) warnings.add(`The log can't be read: ${error}`);
      if (omitted !== undefined) total = omitted;
      if (total !== null) total += output.length;
      add(output);
      describe();
    };
    const query = { name, ...(searches && { search: search.value }), ...(searches && stderr.checked && { stderr: 1 }) };
    onOpen();
    follow = true;
    return openStream(`logs?${new URLSearchParams(query)}`, { onOpen, onMessage, onRefused: () => state.authError });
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
