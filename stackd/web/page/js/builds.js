// The builds of a deployment, each with its log. A log bypasses the virtual DOM, and grows while its build runs.

import { coloured } from './colours.js';
import { h } from './dom.js';
import { ago, badge, plural, shortHash, showAllButton, withCode } from './format.js';
import { get, polled, sleep } from './requests.js';
import { state } from './store.js';

const STACKS_SHOWN = 4;
const LOG_CHARACTERS = 1_000_000;
const FOLLOW_MS = 1000;
const RETRY_MS = 3000;
const IDLE_MS = 60_000;

/** Return the builds of a commit in the first of `stacks`: those that are `unfinished`, and all of which a node has a log. */
export function findBuilds(ui, revision, stacks) {
  const shown = ui.open.has('builds') ? stacks : stacks.slice(0, STACKS_SHOWN);
  return shown.flatMap((stack) => {
    const unfinished = (revision.builds ?? []).filter((build) => build.stack === stack);
    const pause = (list) => (list.error ? RETRY_MS : list.is_building ? FOLLOW_MS : IDLE_MS);
    const version = JSON.stringify([revision.id, unfinished]);
    const list = polled(ui, 'build-logs', pause, { stack, commit: revision.commit }, version);
    const logs = Map.groupBy(list?.items ?? [], (log) => log.build);
    const keys = [...new Set([...unfinished.map((build) => build.build), ...logs.keys()])];
    const warnings = list?.error ? [list.error] : (list?.warnings ?? []);
    if (!keys.length && warnings.length) return [{ build: stack, services: stack, state: 'unknown', logs: [], warnings }];
    return keys.map((key) => {
      const attempts = logs.get(key) ?? [];
      return { ...attempts.at(-1), ...unfinished.find((build) => build.build === key), stack, logs: attempts, warnings };
    });
  });
}

export const buildsSection = (ui, builds, stacks) =>
  (builds.length > 0 || stacks.length > STACKS_SHOWN) &&
  h(
    'section',
    { key: 'builds', 'aria-label': 'Builds' },
    builds.map((build) => buildBlock(ui, build)),
    stacks.length > STACKS_SHOWN && showAllButton(ui, 'builds', `${stacks.length} built stacks`),
  );

function buildBlock(ui, build) {
  const { logs, stack } = build;
  const id = 'attempts ' + build.build;
  const command = build.log_command ?? (logs.length > 0 && `stackd logs ${stack} --build --commit ${shortHash(build.commit)}`);
  const attempt = (log) =>
    h(
      'div',
      { key: log.id },
      h('p.muted', {}, 'Started ', ago(log.started_at), ` on ${log.node}`),
      h('div', { ref: (root) => followLog(root, stack, log) }),
    );
  return h(
    'div.build',
    { key: build.build },
    h('h2', {}, 'Build of ', build.services, ' ', badge(build.state)),
    build.message && h('p', {}, withCode(build.message)),
    (ui.open.has(id) ? logs : logs.slice(-1)).map(attempt),
    logs.length > 1 && showAllButton(ui, id, `${logs.length} attempts`),
    !logs.length && withoutLog(build),
    command && build.state !== 'waiting' && h('p.muted', { key: 'command' }, 'Whole log: ', h('code.command', {}, command)),
  );
}

const withoutLog = (build) => [
  build.warnings.map((warning) => h('p.muted', {}, warning)),
  build.last_lines?.length > 0 && h('pre.evidence', {}, build.last_lines.join('\n')),
  build.state === 'building' && h('p.muted', {}, 'No output yet.'),
];

/** Return a function that scrolls a pane to its end, unless the user has scrolled up. A new size doesn't count as that. */
function followEnd(pane) {
  let isFollowing = true;
  let width = 0;
  const showEnd = () => {
    width = pane.clientWidth;
    if (isFollowing) pane.scrollTop = pane.scrollHeight;
  };
  pane.onscroll = () => {
    if (width === pane.clientWidth) isFollowing = pane.scrollHeight - pane.scrollTop - pane.clientHeight < 40;
  };
  new ResizeObserver(showEnd).observe(pane);
  return showEnd;
}

/** Read a log into `root` page by page, until it is complete or `root` has left the document. */
async function followLog(root, stack, log) {
  const make = (name, props) => root.appendChild(Object.assign(document.createElement(name), props));
  const cut = make('p', { className: 'muted', hidden: true, textContent: 'Only the end of this long log is shown.' });
  const pane = make('pre', { className: 'build-log', tabIndex: 0, role: 'region', ariaLabel: 'Build log of ' + log.services });
  const error = make('p', { className: 'error-message', role: 'status' });
  let firstLine = 0;
  let characters = 0;
  const showEnd = followEnd(pane);
  const add = (lines) => {
    const block = document.createElement('div');
    // The manager has made the control characters visible, for terminals.
    for (const line of lines) block.append(...coloured(line.replaceAll('\\u001b[', '\x1b[')), '\n');
    pane.append(block);
    characters += block.textContent.length;
    while (characters > LOG_CHARACTERS && pane.firstChild !== block) {
      characters -= pane.removeChild(pane.firstChild).textContent.length;
      cut.hidden = false;
    }
    showEnd();
  };
  do {
    const page = await get('build-log', { stack, id: log.id, first_line: firstLine });
    error.textContent = page.error ?? '';
    if (page.code === 'api.access.denied') return;
    if (page.error) {
      await sleep(RETRY_MS);
      continue;
    }
    if (page.omitted) add([`… ${plural(page.omitted, 'line')} omitted …`]);
    if (page.lines.length) add(page.lines.map((entry) => entry.line));
    if (page.is_complete) return;
    firstLine = page.next_line;
    await sleep(page.lines.length ? FOLLOW_MS / 10 : FOLLOW_MS);
  } while (root.isConnected && !state.authError);
}
