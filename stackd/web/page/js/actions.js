// Dashboard actions. Each one opens a confirmation dialog that shows the server's plan and the equivalent CLI command.

import { h, patch } from './dom.js';
import { planDetails } from './forecasts.js';
import { post, untilAnswered } from './requests.js';
import { clusterName, state, updates } from './store.js';
import { shortHash } from './format.js';

const RANK = { viewer: 0, deployer: 1, admin: 2 };
const MAX_REPLICAS = 100_000;

const ACTIONS = {
  sync: {
    label: 'Sync…',
    role: 'deployer',
    cli: ({ source }) => `stackd sync ${source}`,
    title: ({ source }) => `Sync source ${source} now?`,
  },
  prune: {
    label: 'Remove stacks…',
    role: 'deployer',
    danger: true,
    cli: ({ source }) => `stackd sync ${source} --approve-prune`,
    title: ({ source }) => `Remove the stacks that ${source} no longer has?`,
    note: 'Their volumes are kept.',
  },
  approve: {
    label: 'Approve…',
    role: 'deployer',
    cli: ({ source, commit, stack }) => `stackd approve ${source} ${shortHash(commit ?? '')}${stack ? ` --stack ${stack}` : ''}`,
    title: ({ source, commit, stack }) => `Deploy ${shortHash(commit ?? '')} to ${stack ?? source}?`,
    note: 'The changes are deployed as soon as their deployment windows allow.',
    awaited: ({ source }) => state.sources.get(source)?.awaits ?? '',
  },
  hasten: {
    label: 'Deploy now…',
    role: 'deployer',
    cli: (params) => `${ACTIONS.approve.cli(params)} --now`,
    title: ({ source, commit, stack }) => `Deploy ${shortHash(commit)} to ${stack ?? source} without waiting?`,
  },
  follow: {
    label: 'Resume source…',
    role: 'deployer',
    cli: ({ source }) => `stackd source resume ${source} && stackd sync ${source}`,
    title: ({ source }) => `Resume syncing ${source}?`,
  },
  retry: {
    label: 'Retry…',
    role: 'deployer',
    cli: ({ source }) => `stackd sync ${source} --retry`,
    title: ({ source }) => `Retry the commit of ${source} that was rolled back?`,
  },
  rollback: {
    label: 'Roll back…',
    role: 'deployer',
    isHidden: ({ service }) => state.services.get(service)?.has_previous === false,
    cli: ({ service }) => `stackd service rollback ${service} --override`,
    title: ({ service }) => `Roll back ${service}?`,
  },
  revision: {
    label: 'Roll back',
    role: 'deployer',
    cli: ({ commit, source }) => `stackd rollback ${shortHash(commit)}${source ? ` --source ${source}` : ''}`,
    title: ({ commit, isRetry }) => (isRetry ? `Retry ${shortHash(commit)}?` : `Roll back to ${shortHash(commit)}?`),
    note: 'Each changed stack stays at that revision until its definition changes in its source.',
  },
  release: {
    label: 'Roll back',
    role: 'deployer',
    isHidden: ({ stack, id }) => !id && state.stacks.get(stack)?.has_worked === false,
    cli: ({ stack, id }) => `stackd rollback ${stack}${id ? ` --to ${id}` : ''}`,
    title: ({ stack, id, isRetry }) =>
      isRetry ? `Retry release ${id} of ${stack}?` : `Roll ${stack} back to ${id ? `release ${id}` : 'its last working release'}?`,
    note: 'The data in volumes is not rolled back.',
  },
  restart: {
    label: 'Restart…',
    role: 'deployer',
    cli: ({ stack, service }) => `stackd restart ${stack ?? service}`,
    title: ({ stack, service }) => `Restart ${stack ?? service}?`,
  },
  stop: {
    label: 'Stop…',
    role: 'deployer',
    cli: ({ stack, service }) => `stackd stop ${stack ?? service}`,
    title: ({ stack, service }) => `Stop ${stack ?? service}?`,
    note: 'Its data is kept.',
  },
  start: {
    label: 'Start…',
    role: 'deployer',
    cli: ({ stack, service }) => `stackd start ${stack ?? service}`,
    title: ({ stack, service }) => `Start ${stack ?? service}?`,
  },
  run: {
    label: 'Run now…',
    role: 'deployer',
    cli: ({ service }) => `stackd run ${service}`,
    title: ({ service }) => `Run ${service} now?`,
  },
  scale: {
    label: 'Scale…',
    role: 'deployer',
    cli: ({ service }, value) => `stackd service scale ${service}=${value ?? 'REPLICAS'} --override`,
    title: ({ service }) => `Scale ${service}`,
    value: ({ service }) => state.services.get(service).replicas,
  },
  pause: {
    label: 'Pause…',
    role: 'deployer',
    cli: ({ service }) => `stackd service pause ${service}`,
    title: ({ service }) => `Pause the update of ${service}?`,
    note: 'Old and new tasks keep running until the update is resumed.',
  },
  resume: {
    label: 'Resume…',
    role: 'deployer',
    cli: ({ service }) => `stackd service resume ${service}`,
    title: ({ service }) => `Resume the update of ${service}?`,
  },
  drain: {
    label: 'Drain…',
    role: 'admin',
    cli: ({ node }) => `stackd node update --availability drain ${node}`,
    title: ({ node }) => `Drain ${node}?`,
  },
  activate: {
    label: 'Activate…',
    role: 'admin',
    cli: ({ node }) => `stackd node update --availability active ${node}`,
    title: ({ node }) => `Activate ${node}?`,
  },
};

/** Return the button for an action. If the user's role is insufficient, it is disabled, and says why in its tooltip
 *  and, for a touch screen, when it is pressed. */
export function actionButton(name, params, label = ACTIONS[name].label) {
  const action = ACTIONS[name],
    allowed = RANK[state.me.role] >= RANK[action.role];
  if (action.isHidden?.(params)) return null;
  return h(
    'button' + (action.danger ? '.danger' : ''),
    {
      key: name,
      type: 'button',
      'aria-disabled': allowed ? null : 'true',
      title: allowed ? null : refusal(action),
      onclick: () => (allowed ? confirmAction(name, params) : explainRefusal(action)),
    },
    label,
  );
}

const refusal = ({ role }) => `Requires the ${role} role; your role is ${state.me.role || 'unknown until the cluster answers'}`;

function explainRefusal(action) {
  const dialog = document.getElementById('dialog');
  const close = h('p.actions', {}, h('button.strong', { type: 'submit' }, 'Close'));
  patch(dialog, h('form', { key: 'refusal', method: 'dialog' }, h('h2', { id: 'dialog-title' }, refusal(action)), close));
  dialog.showModal();
}

/** Render the field for a number of replicas. `onChange` gets undefined for anything else. */
const replicasField = (initial, onChange) =>
  h(
    'label.number',
    { key: 'value' },
    'Replicas ',
    h('input', {
      type: 'number',
      required: true,
      min: 0,
      max: MAX_REPLICAS,
      value: initial,
      oninput: ({ target }) => onChange(target.validity.valid ? target.valueAsNumber : undefined),
    }),
  );

/** Render the box that unlocks a plan that has replaced another, so that a click meant for the old one does nothing. */
const reviewField = (digest, news, onChange) =>
  h(
    'div',
    { key: digest },
    h('p', { role: 'alert' }, news),
    h('label', {}, h('input', { type: 'checkbox', onchange: ({ target }) => onChange(target.checked) }), ' I have read the new plan'),
  );

/** Open the dialog of an action. It keeps to the release and the `origin` of its first plan, which the cluster enforces. */
function confirmAction(name, params) {
  const action = ACTIONS[name],
    dialog = document.getElementById('dialog'),
    initial = action.value?.(params);
  let value = initial,
    awaited = action.awaited?.(params),
    plan,
    error,
    shownDigest,
    news,
    isReviewed = true,
    isSending = false,
    requests = 0;
  const key = Symbol(name),
    isShown = () => dialog.open && dialog.shown[0].key === key,
    canSend = () => plan && !isSending && !plan.error && isReviewed,
    body = () => ({ ...params, commit: params.id ?? params.commit, value });
  const setValue = (number) => {
    value = number;
    shownDigest = news = undefined; // the user has asked for another plan
    loadPlan(number === undefined && `Enter a whole number from 0 to ${MAX_REPLICAS}.`);
  };
  const setReviewed = (isChecked) => {
    isReviewed = isChecked;
    show();
  };
  const show = () =>
    patch(
      dialog,
      h(
        'form',
        // A key that is held down would confirm each plan as it arrives.
        { key, method: 'dialog', onsubmit: send, onkeydown: (event) => !(event.repeat && event.key === 'Enter') },
        h('div.bar', {}, h('h2', { id: 'dialog-title' }, action.title(params)), h('span.muted', {}, 'Cluster ', h('b', {}, clusterName()))),
        action.value && replicasField(initial, setValue),
        h('div.description', { key: 'plan', 'aria-live': 'polite' }, planDetails(plan), action.note && h('p', {}, action.note)),
        h('p.muted', { key: 'cli' }, 'CLI equivalent: ', h('code', {}, action.cli(params, value))),
        h(
          'footer',
          { key: 'footer' },
          error && h('p.error-message', { key: 'error', role: 'alert' }, error),
          news && plan && !plan.error && reviewField(plan.digest, news, setReviewed),
          h(
            'p.actions',
            { key: 'buttons' },
            h(
              'button' + (action.danger ? '.danger' : '.strong'),
              { type: 'submit', 'aria-disabled': canSend() ? null : 'true' },
              params.isRetry ? 'Retry' : action.label.replace('…', ''),
            ),
            h('button', { type: 'button', onclick: () => dialog.close() }, plan?.code === 'revision.stale' ? 'Close' : 'Cancel'),
          ),
        ),
      ),
    );
  const loadPlan = (fieldError, commit = body().commit) => {
    const request = ++requests;
    plan = fieldError ? { error: fieldError } : undefined;
    show();
    if (fieldError) return;
    untilAnswered(
      () => post('plan/' + name, { ...body(), commit }),
      () => request === requests && isShown(),
      showPlan,
    );
  };
  const showPlan = (found) => {
    plan = found;
    if (error === plan.error || plan.code === 'revision.stale') error = undefined;
    if (plan.origin) params = { ...params, origin: plan.origin };
    if (plan.release) params = { ...params, id: String(plan.release) };
    if (plan.commit && plan.commit !== params.commit) {
      params = { ...params, commit: plan.commit };
      news = `A newer commit has arrived. This is now the plan of ${shortHash(plan.commit)}.`;
      error = undefined;
    } else if (shownDigest && plan.digest && plan.digest !== shownDigest) {
      news = 'The plan has changed since this dialog opened.';
    }
    shownDigest = plan.digest ?? shownDigest;
    isReviewed = !news;
    show();
    if (!news) return;
    dialog.querySelector('[type=checkbox]')?.focus();
    dialog.scrollTop = 0;
  };
  const send = async (event) => {
    event.preventDefault();
    if (!canSend()) return;
    isSending = true;
    show();
    const result = await post('do/' + name, { ...body(), plan: plan.digest });
    isSending = false;
    error = result.error;
    if (!isShown()) return;
    if (error) return loadPlan(); // it has changed or, after a lost response, shows whether the action is still needed
    dialog.close();
    // Closing returns the focus to the dialog's button, which the action is about to remove.
    document.getElementById('main').focus({ preventScroll: true });
  };
  const followAwaited = () => {
    if (!isShown()) return updates.removeEventListener('change', followAwaited);
    if (isSending || awaited === action.awaited(params)) return;
    awaited = action.awaited(params);
    if (awaited !== params.commit || !plan?.lines) loadPlan(!awaited && 'No commit waits for an approval any more.', awaited);
  };
  if (action.awaited && !params.stack) updates.addEventListener('change', followAwaited);
  show();
  dialog.showModal();
  loadPlan();
}
