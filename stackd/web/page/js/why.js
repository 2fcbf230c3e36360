// The "Why?" dialog, equivalent to `stackd why`: why nodes rejected a service's pending tasks, and the task history.

import { h, patch } from './dom.js';
import { ago, shortHash, table, withCode, withImageLabels } from './format.js';
import { get, untilAnswered } from './requests.js';

/** Return a button that opens the "Why?" dialog for a service. */
export const whyButton = (name) => h('button', { key: 'why', type: 'button', onclick: () => open(name) }, 'Why?');

function open(name) {
  const dialog = document.getElementById('dialog');
  const show = (...content) =>
    patch(
      dialog,
      h(
        'form.why',
        { key: 'why ' + name, method: 'dialog' },
        h('h2', { id: 'dialog-title' }, 'Status of ', name),
        content,
        h('p.muted', {}, 'CLI equivalent: ', h('code', {}, `stackd why ${name}`)),
        h('footer', { key: 'footer' }, h('p.actions', {}, h('button.strong', { type: 'submit' }, 'Close'))),
      ),
    );
  show(h('p', {}, 'Loading…'));
  dialog.showModal();
  const form = dialog.firstChild;
  untilAnswered(
    () => get('why', { name }),
    () => dialog.open && dialog.firstChild === form,
    (found) => show(explanation(found)),
  );
}

function explanation(found) {
  if (found.error) return h('p.error-message', { role: 'alert' }, found.error);
  return [h('p', {}, withCode(found.sentence)), found.waiting.map(waiting), steps(found.steps)];
}

const waiting = (one) =>
  h(
    'section',
    { key: one.task },
    h('h3', {}, one.task, one.more > 0 && ` and ${one.more} more`),
    one.nearest && h('p', {}, 'Suggested fix: ', withCode(one.nearest)),
    table(
      ['Node', 'Reason', 'Suggested fix'],
      one.nodes.map((node) => [node.node, node.reasons.join('; ') || 'can run the task now', withCode(node.change)]),
    ),
  );

const steps = (list) =>
  table(
    ['Task', 'Event', 'Time', 'Reason'],
    list.map((step) => [
      step.task,
      step.step + (step.step === 'moved' ? ` from ${step.before} to ${step.node}` : step.node && ` on ${step.node}`) + (step.times > 1 ? `, ${step.times} times` : ''),
      ago(step.at),
      [withImageLabels(step.why), step.revision && [', revision ', h('code', {}, shortHash(step.revision)), step.file && ` ${step.file}:${step.line}`]],
    ]),
  );
