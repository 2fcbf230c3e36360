// Why a service is as it is: what each node has against its tasks, and what has become of them. The words of `stackd why`.

import { h, patch } from './dom.js';
import { ago, short, withCode } from './words.js';

/** A button that asks for it and shows the answer. */
export const whyButton = (name) => h('button', { key: 'why', type: 'button', onclick: () => open(name) }, 'Why?');

async function open(name) {
  const dialog = document.getElementById('dialog');
  const show = (...content) =>
    patch(
      dialog,
      h(
        'form.why',
        { key: 'why ' + name, method: 'dialog' },
        h('h2', { id: 'dialog-title' }, 'Why is ', name, ' as it is?'),
        content,
        h('p.soft', {}, 'The same as ', h('code', {}, `stackd why ${name}`)),
        h('p.next', {}, h('button.strong', { type: 'submit' }, 'Close')),
      ),
    );
  show(h('p', {}, 'Asking the cluster…'));
  dialog.showModal();
  const answer = await fetch('why?name=' + encodeURIComponent(name)).catch(() => null);
  const found = await answer?.json().catch(() => null);
  if (!answer?.ok) return show(h('p.answer', { role: 'alert' }, found?.message ?? 'No answer.'));
  show(h('p', {}, withCode(found.sentence)), found.waiting.map(waiting), steps(found.steps));
}

const waiting = (one) =>
  h(
    'section',
    { key: one.task },
    h('h3', {}, one.task, one.more > 0 && ` and ${one.more} more`),
    one.nearest && h('p', {}, 'What would help: ', withCode(one.nearest)),
    table(
      ['Node', 'Why not', 'What would help'],
      one.nodes.map((node) => [node.node, node.reasons.join('; ') || 'would take it now', withCode(node.change)]),
    ),
  );

const steps = (list) =>
  table(
    ['Task', 'What', 'When', 'Why'],
    list.map((step) => [
      step.task,
      step.step + (step.step === 'moved' ? ` from ${step.before} to ${step.node}` : step.node && ` on ${step.node}`) + (step.times > 1 ? `, ${step.times} times` : ''),
      ago(step.at),
      [step.why, step.revision && [', with ', h('code', {}, short(step.revision)), step.file && ` ${step.file}:${step.line}`]],
    ]),
  );

const table = (heads, rows) =>
  rows.length > 0 &&
  h(
    'div.scroll',
    {},
    h(
      'table',
      {},
      h('thead', {}, h('tr', {}, heads.map((text) => h('th', { scope: 'col' }, text)))),
      h('tbody', {}, rows.map((cells) => h('tr', {}, cells.map((cell) => h('td', {}, cell))))),
    ),
  );
