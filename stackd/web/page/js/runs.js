// A job's failed runs, and the view of one with its output.

import { h } from './dom.js';
import { query, setFilter } from './filters.js';
import { evidence, exactTime, labelled, serviceLink, shortHash, table } from './format.js';
import { logPane } from './logs.js';
import { state } from './store.js';

const failuresOf = (name) => state.services.get(name)?.runs?.failed ?? [];
const runLink = (name, run, text) => h('a', { href: `#/run/${name}/${run.number}` }, text);

export function failedRuns({ name }) {
  const row = (run) => [runLink(name, run, `Run ${run.number}`), exactTime(run.started_at), run.message];
  const rows = failuresOf(name).map(row);
  return rows.length > 0 && h('div', { key: 'failed' }, h('h3', {}, 'Failed runs'), table(['Output', 'Started', 'Reason'], rows));
}

/** Render a link to the run whose failure an event reports, if the job still remembers it. */
export function failureLink({ kind, subject, at }) {
  const run = kind === 'job.failed' && failuresOf(subject).find((each) => each.finished_at === at);
  return run && [' ', runLink(subject, run, 'Output')];
}

export function runView(ui, name, number) {
  const run = failuresOf(name).find((each) => String(each.number) === number);
  const title = h('header.title', { key: 'title' }, h('h1', {}, serviceLink(name), ` / run ${number}`));
  if (!run) return [title, h('p', { key: 'gone' }, 'This is not one of the last ten failed runs of a job.')];
  const tasks = run.failed_tasks,
    task = tasks.find((id) => id === query().get('task')) ?? tasks.at(-1),
    { stack } = state.services.get(name);
  const choice = (id) => h('button', { type: 'button', 'aria-pressed': String(id === task), onclick: () => setFilter('task', id) }, 'Task ', shortHash(id));
  return [
    title,
    h(
      'section.wide',
      { key: 'result' },
      h('p', {}, labelled('bad', run.message)),
      h('p.muted', {}, 'From ', exactTime(run.started_at), ' to ', exactTime(run.finished_at)),
      run.last_lines.length > 0 && evidence(run.last_lines),
      tasks.length > 1 && h('div.choices', { role: 'group', 'aria-label': 'Failed tasks' }, tasks.map(choice)),
      h('p.muted', {}, task ? 'The whole output is kept for as long as the logs of removed tasks.' : 'No task has started, so there is no output.'),
    ),
    task && h('section.logs.past', { key: task, 'aria-label': 'Logs', ref: (el) => logPane(el, { stack, service: name, task }) }),
  ];
}
