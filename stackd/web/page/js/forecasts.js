// What the cluster predicts: the plan of an action and the loss of a node (`stackd plan --without`).

import { h, patch } from './dom.js';
import { ago, withCode, withImageLabels } from './format.js';
import { get, untilAnswered } from './requests.js';

/** The commands that the cluster advises, and the buttons that do the same. */
const BUTTONS = [
  [/run `stackd approve [^\s`]+`/g, 'Approve…'],
  [/run `stackd sync [^\s`]+ --approve-prune`/g, 'Remove stacks…'],
  [/run `stackd source resume [^\s`]+`(?= to resume)/g, 'Resume source…'],
];

const withButtons = (text) => BUTTONS.reduce((result, [command, label]) => result.replace(command, `use "${label}" in the overview`), text);

const pending = (found) =>
  !found ? h('p.muted', {}, 'Planning…') : found.error && [h('p.error-message', {}, withCode(found.error)), found.hint && h('p', {}, withCode(withButtons(found.hint)))];

/** Render the lines of a plan as the server wrote them. A line that wraps keeps its indentation. */
export const planDetails = (plan) =>
  pending(plan) ||
  h('pre.evidence.plan', {}, plan.lines.map((line) => h('span', { style: { '--indent': line.search(/\S|$/) + 2 } }, withImageLabels(withButtons(line)) + '\n')));

const lossDetails = (loss) =>
  pending(loss) ||
  h(
    'ul',
    {},
    [
      loss.quorum,
      loss.ingress,
      ...(loss.sources ?? []).map((cost) => `${cost.effect}; ${cost.remedy}`),
      ...loss.volumes.map((one) => [`volume ${one.name}: `, one.backed_up_at ? ['last backed up ', ago(one.backed_up_at)] : 'no backup']),
      ...(loss.mirrors ?? []),
      ...loss.services.map((one) => `${one.service}: ${one.running} of ${one.wanted} tasks; ${one.reason}`),
      !loss.services.length && 'No service would be left with fewer tasks.',
    ].map((line) => line && h('li', {}, typeof line === 'string' ? withCode(line) : line)),
  );

/** Return a button that shows what would not come back if a node were lost. */
export const lossButton = (node) => h('button', { key: 'loss', type: 'button', onclick: () => openLoss(node) }, 'Simulate its loss…');

function openLoss(node) {
  const dialog = document.getElementById('dialog');
  const show = (loss) =>
    patch(
      dialog,
      h(
        'form.why',
        { key: 'loss ' + node, method: 'dialog' },
        h('h2', { id: 'dialog-title' }, `If ${node} is lost`),
        h('div.description', {}, lossDetails(loss)),
        h('p.muted', {}, 'CLI equivalent: ', h('code', {}, `stackd plan --without ${node}`)),
        h('footer', { key: 'footer' }, h('p.actions', {}, h('button.strong', { type: 'submit' }, 'Close'))),
      ),
    );
  show();
  dialog.showModal();
  const form = dialog.firstChild;
  untilAnswered(
    () => get('node-loss', { node }),
    () => dialog.open && dialog.firstChild === form,
    show,
  );
}
