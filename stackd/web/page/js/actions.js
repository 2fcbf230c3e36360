// Dashboard actions. Each one opens a confirmation dialog that shows its effect and the equivalent CLI command.

import { h, patch } from './dom.js';
import { loadDrain, loadPlan, lossDetails, planDetails } from './forecasts.js';
import { csrf, slotsByService, state } from './store.js';
import { plural, shortHash, tag } from './format.js';

const RANK = { viewer: 0, deployer: 1, admin: 2 };

const ACTIONS = {
  sync: {
    label: 'Sync',
    role: 'deployer',
    cli: ({ source }) => `stackd sync ${source}`,
    title: ({ source }) => `Sync source ${source} now?`,
    describe: () => ['New changes are deployed immediately. Manual changes are reverted to match the source.'],
  },
  prune: {
    label: 'Remove stacks…',
    role: 'deployer',
    danger: true,
    cli: ({ source }) => `stackd sync ${source} --approve-prune`,
    title: ({ source }) => `Remove ${plural(state.sources.get(source).held_prune.length, 'stack')}?`,
    describe: ({ source }) => [
      h(
        'ul',
        {},
        state.sources.get(source).held_prune.map((name) => h('li', {}, name)),
      ),
      'Their volumes are kept.',
    ],
  },
  approve: {
    label: 'Approve…',
    role: 'deployer',
    cli: ({ source, commit }) => `stackd approve ${source} ${shortHash(commit ?? '')}`,
    title: ({ commit }) => `Deploy ${shortHash(commit ?? '')}?`,
    load: loadPlan,
    describe: (_, plan) => ['The changes are deployed as soon as their deployment windows allow.', planDetails(plan)],
  },
  follow: {
    label: 'Resume source…',
    role: 'deployer',
    cli: ({ source }) => `stackd source resume ${source}`,
    title: ({ source }) => `Resume syncing ${source}?`,
    describe: () => ['The latest commit of the source is deployed.'],
  },
  rollback: {
    label: 'Roll back…',
    role: 'deployer',
    isHidden: ({ service }) => state.services.get(service)?.has_previous === false,
    cli: ({ service }) => `stackd service rollback ${service} --override`,
    title: ({ service }) => `Roll back ${service}?`,
    describe: ({ service }) => [
      `Tasks that run ${tag(state.services.get(service).image)} are replaced by the previous version.`,
      DRIFT_NOTE,
    ],
  },
  revision: {
    label: 'Roll back',
    role: 'deployer',
    cli: ({ commit }) => `stackd rollback ${shortHash(commit)}`,
    title: ({ commit }) => `Roll back to ${shortHash(commit)}?`,
    describe: () => ['All stacks of the source are rolled back to this revision until there is a newer commit.'],
  },
  restart: {
    label: 'Restart…',
    role: 'deployer',
    cli: ({ service }) => `stackd service update ${service} --force`,
    title: ({ service }) => `Restart ${service}?`,
    describe: ({ service }) => [
      `${plural(slotsByService.get(service)?.size ?? 0, 'task is', 'tasks are')} replaced ` +
        `in a rolling update, without changing the spec.`,
    ],
  },
  scale: {
    label: 'Scale…',
    role: 'deployer',
    cli: ({ service }, value) => `stackd service scale ${service}=${value} --override`,
    title: ({ service }) => `Scale ${service}`,
    value: ({ service }) => state.services.get(service).replicas,
    describe: () => [DRIFT_NOTE],
  },
  pause: {
    label: 'Pause',
    role: 'deployer',
    cli: ({ service }) => `stackd service pause ${service}`,
    title: ({ service }) => `Pause the update of ${service}?`,
    describe: () => ['Old and new tasks keep running until the update is resumed.'],
  },
  resume: {
    label: 'Resume',
    role: 'deployer',
    cli: ({ service }) => `stackd service resume ${service}`,
    title: ({ service }) => `Resume the update of ${service}?`,
    describe: ({ service }) => [
      state.services.get(service)?.rollout?.canary?.tasks.length
        ? 'The canary ends, and the old tasks are replaced.'
        : 'Failed tasks are retried.',
    ],
  },
  drain: {
    label: 'Drain…',
    role: 'admin',
    cli: ({ node }) => `stackd node update --availability drain ${node}`,
    title: ({ node }) => `Drain ${node}?`,
    load: loadDrain,
    describe: ({ node }, loss) => [describeDrain(node), lossDetails(loss)],
  },
  activate: {
    label: 'Activate…',
    role: 'admin',
    cli: ({ node }) => `stackd node update --availability active ${node}`,
    title: ({ node }) => `Activate ${node}?`,
    describe: () => ['New tasks can be scheduled on this node. Running tasks are not moved.'],
  },
};

const DRIFT_NOTE = 'The next commit or sync reverts this change. To keep it, edit the stack file.';

function describeDrain(node) {
  const names = new Set(
    [...state.tasks.values()].filter((task) => task.node === node && task.state === 'running').map((task) => task.service),
  );
  const singleReplica = [...names].filter(
    (name) => state.services.get(name)?.replicas === 1 && state.services.get(name).mode === 'replicated',
  );
  return [
    `Tasks of ${plural(names.size, 'service')} are stopped on this node and rescheduled on other nodes, where possible.`,
    singleReplica.length > 0 &&
      h(
        'strong',
        {},
        ` ${singleReplica.join(' and ')} ${singleReplica.length > 1 ? 'have' : 'has'} only one replica and will be unavailable at least briefly.`,
      ),
  ];
}

/** Return the button for an action. If the user's role is insufficient, it is disabled and its tooltip says why. */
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
      title: allowed ? null : `Requires the ${action.role} role; your role is ${state.me.role}`,
      onclick: () => allowed && confirmAction(name, params),
    },
    label,
  );
}

/** Counts the confirmations, so that a late prediction doesn't appear in a later one. */
let openings = 0;

function confirmAction(name, params) {
  const action = ACTIONS[name],
    dialog = document.getElementById('dialog');
  let value = action.value?.(params),
    loaded;
  const show = (error) =>
    patch(
      dialog,
      h(
        'form',
        { key: name, method: 'dialog', onsubmit: send },
        h('h2', { id: 'dialog-title' }, action.title(params)),
        action.value &&
          h(
            'label.number',
            {},
            'Replicas ',
            h('input', {
              type: 'number',
              min: 0,
              max: 1000,
              value,
              oninput: (event) => {
                value = event.target.value;
                show();
              },
            }),
          ),
        h('div.description', {}, action.describe(params, loaded)),
        h('p.muted', {}, 'CLI equivalent: ', h('code', {}, action.cli(params, value))),
        error && h('p.error-message', { role: 'alert' }, error),
        h(
          'p.actions',
          {},
          h('button' + (action.danger ? '.danger' : '.strong'), { type: 'submit' }, action.label.replace('…', '')),
          h('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel'),
        ),
      ),
    );
  const send = async (event) => {
    event.preventDefault();
    const response = await fetch('do/' + name, {
      method: 'POST',
      headers: { 'Content-Type': 'application/json', 'X-Stackd-Csrf': csrf() },
      body: JSON.stringify({ ...params, plan: loaded?.digest, value: value == null ? undefined : Number(value) }),
    }).catch(() => null);
    if (response?.ok) dialog.close();
    else
      show(
        response
          ? ((await response.json().catch(() => ({}))).message ?? 'The request was rejected.')
          : 'No response from the server. The change may not have been applied.',
      );
  };
  show();
  dialog.showModal();
  const opening = ++openings;
  action.load?.(params).then((found) => {
    loaded = found;
    if (opening === openings && dialog.shown[0].key === name) show();
  });
}
