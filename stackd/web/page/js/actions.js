// What people can do from here. Each action first says what will happen and which command does the same.

import { h, patch } from './dom.js';
import { csrf, slotsOf, state } from './store.js';
import { few, short, tag } from './words.js';

const RANK = { viewer: 0, deployer: 1, admin: 2 };

const ACTIONS = {
  sync: {
    label: 'Sync',
    needs: 'deployer',
    cli: ({ source }) => `stackd sync ${source}`,
    title: ({ source }) => `Look at source ${source} now?`,
    tell: () => ['What is new there is deployed at once. What was changed by hand goes back to what its files say.'],
  },
  prune: {
    label: 'Remove them…',
    needs: 'deployer',
    danger: true,
    cli: ({ source }) => `stackd sync ${source} --approve-prune`,
    title: ({ source }) => `Remove ${few(state.sources.get(source).held_prune.length, 'stack')}?`,
    tell: ({ source }) => [
      h(
        'ul',
        {},
        state.sources.get(source).held_prune.map((name) => h('li', {}, name)),
      ),
      'Their volumes stay.',
    ],
  },
  approve: {
    label: 'Approve…',
    needs: 'deployer',
    cli: ({ source, commit }) => `stackd approve ${source} ${short(commit ?? '')}`,
    title: ({ commit }) => `Deploy ${short(commit ?? '')}?`,
    tell: () => ['What it changes is deployed as soon as its windows allow.'],
  },
  follow: {
    label: 'Follow it again…',
    needs: 'deployer',
    cli: ({ source }) => `stackd source resume ${source}`,
    title: ({ source }) => `Follow ${source} again?`,
    tell: () => ['Its present commit is deployed.'],
  },
  rollback: {
    label: 'Roll back…',
    needs: 'deployer',
    isUseless: ({ service }) => state.services.get(service)?.has_previous === false,
    cli: ({ service }) => `stackd service rollback ${service} --override`,
    title: ({ service }) => `Roll ${service} back?`,
    tell: ({ service }) => [`Tasks that run ${tag(state.services.get(service).image)} are replaced by the version before.`, GIT],
  },
  revision: {
    label: 'Roll back to this',
    needs: 'deployer',
    cli: ({ commit }) => `stackd rollback ${short(commit)}`,
    title: ({ commit }) => `Go back to ${short(commit)}?`,
    tell: () => ['All stacks of its source become what they were then, until a newer commit comes.'],
  },
  restart: {
    label: 'Restart…',
    needs: 'deployer',
    cli: ({ service }) => `stackd service update ${service} --force`,
    title: ({ service }) => `Restart ${service}?`,
    tell: ({ service }) => [
      `${few(slotsOf.get(service)?.size ?? 0, 'task is', 'tasks are')} replaced in the order of its update settings, with the same settings.`,
    ],
  },
  scale: {
    label: 'Scale…',
    needs: 'deployer',
    cli: ({ service }, value) => `stackd service scale ${service}=${value} --override`,
    title: ({ service }) => `How many tasks of ${service}?`,
    value: ({ service }) => state.services.get(service).replicas,
    tell: () => [GIT],
  },
  pause: {
    label: 'Pause',
    needs: 'deployer',
    cli: ({ service }) => `stackd service pause ${service}`,
    title: ({ service }) => `Pause the update of ${service}?`,
    tell: () => ['Tasks that are new stay new, the others stay as they are, until somebody goes on with it.'],
  },
  resume: {
    label: 'Go on',
    needs: 'deployer',
    cli: ({ service }) => `stackd service resume ${service}`,
    title: ({ service }) => `Go on with the update of ${service}?`,
    tell: () => ['What has failed is tried again.'],
  },
  drain: {
    label: 'Drain…',
    needs: 'admin',
    cli: ({ node }) => `stackd node update --availability drain ${node}`,
    title: ({ node }) => `Move everything away from ${node}?`,
    tell: ({ node }) => drained(node),
  },
  activate: {
    label: 'Take it back…',
    needs: 'admin',
    cli: ({ node }) => `stackd node update --availability active ${node}`,
    title: ({ node }) => `Let ${node} have tasks again?`,
    tell: () => ['New tasks may go there. What runs elsewhere stays where it is.'],
  },
};

const GIT = 'If its files say otherwise, the next commit or sync undoes this. Change it there to keep it.';

function drained(node) {
  const names = new Set(
    [...state.tasks.values()].filter((task) => task.node === node && task.state === 'running').map((task) => task.service),
  );
  const alone = [...names].filter(
    (name) => state.services.get(name)?.replicas === 1 && state.services.get(name).mode === 'replicated',
  );
  return [
    `Tasks of ${few(names.size, 'service')} are stopped here and started on other nodes, if those can take them.`,
    alone.length > 0 &&
      h(
        'strong',
        {},
        ` ${alone.join(' and ')} ${alone.length > 1 ? 'have' : 'has'} one task only and will be away at least for a moment.`,
      ),
  ];
}

/** A button for an action; one that this person may not use says why. */
export function doing(name, about, label = ACTIONS[name].label) {
  const action = ACTIONS[name],
    may = RANK[state.me.role] >= RANK[action.needs];
  if (action.isUseless?.(about)) return null;
  return h(
    'button' + (action.danger ? '.danger' : ''),
    {
      key: name,
      type: 'button',
      'aria-disabled': may ? null : 'true',
      title: may ? null : `Needs the role ${action.needs}; you are ${state.me.role}`,
      onclick: () => may && ask(name, about),
    },
    label,
  );
}

function ask(name, about) {
  const action = ACTIONS[name],
    dialog = document.getElementById('dialog');
  let value = action.value?.(about);
  const show = (answer) =>
    patch(
      dialog,
      h(
        'form',
        { key: name, method: 'dialog', onsubmit: send },
        h('h2', { id: 'dialog-title' }, action.title(about)),
        action.value &&
          h(
            'label.number',
            {},
            'Tasks ',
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
        h('div.tell', {}, action.tell(about)),
        h('p.soft', {}, 'The same as ', h('code', {}, action.cli(about, value))),
        answer && h('p.answer', { role: 'alert' }, answer),
        h(
          'p.next',
          {},
          h('button' + (action.danger ? '.danger' : '.strong'), { type: 'submit' }, action.label.replace('…', '')),
          h('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel'),
        ),
      ),
    );
  const send = async (event) => {
    event.preventDefault();
    const answer = await fetch('do/' + name, {
      method: 'POST',
      headers: { 'Content-Type': 'application/json', 'X-Stackd-Csrf': csrf() },
      body: JSON.stringify(value == null ? about : { ...about, value: Number(value) }),
    }).catch(() => null);
    if (answer?.ok) dialog.close();
    else
      show(
        answer
          ? ((await answer.json().catch(() => ({}))).message ?? 'That was refused.')
          : 'No answer. Nothing was changed, as far as this page knows.',
      );
  };
  show();
  dialog.showModal();
}
