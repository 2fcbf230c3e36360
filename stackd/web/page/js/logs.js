// The log pane: merged logs of several tasks. It bypasses the virtual DOM, because it handles thousands of lines.

import { clock } from './format.js';
import { state } from './store.js';
import { openStream, whileShown } from './streams.js';

const MAX_LINES = 2000;

const make = (tag, props = {}, ...children) => {
  const el = Object.assign(document.createElement(tag), props);
  el.append(...children);
  return el;
};

/** Stream the logs of `services` into `root` while it is shown. */
export function logPane(root, services) {
  const search = make('input', { type: 'search', placeholder: 'Search the logs', ariaLabel: 'Search the logs' });
  const filter = make('input', { type: 'checkbox' }),
    stderr = make('input', { type: 'checkbox' });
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
        textContent: services.length > 1 ? line.task : line.task.slice(line.task.lastIndexOf('.') + 1),
        title: `${line.task} on ${line.node}`,
      }),
      make('span'),
    );
    mark(el, line);
    return el;
  };
  // Highlight a search match in place. Other lines stay visible unless "Only matches" is checked.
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
    el.hidden = (filter.checked && text && at < 0) || (stderr.checked && line.stream !== 'stderr');
    return at >= 0;
  };

  let shown = [];
  const add = (more) => {
    const fresh = more.map((line) => [show(line), line]);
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
  const applyFilters = () => {
    const hits = shown.filter(([el, line]) => mark(el, line)).length;
    found.textContent = search.value ? `${hits} found` : '';
    if (search.value && hits && !filter.checked)
      list.querySelector('li:not([hidden]) mark:last-of-type')?.scrollIntoView({ block: 'nearest' });
    else if (follow) bottom();
  };
  search.oninput = filter.onchange = stderr.onchange = applyFilters;

  // Every connection, including a reconnect, starts with the last lines of each task, so clear the list first.
  const clear = () => {
    list.replaceChildren();
    shown = [];
  };
  const url = 'logs?services=' + services.map(encodeURIComponent).join(',');
  whileShown(root, () => openStream(url, { onOpen: clear, onMessage: add, onRefused: () => state.authError }));
  requestAnimationFrame(bottom);
}
