// Why a stack's change is waiting: the cluster's reasons, each with the buttons that end it and no other.

import { actionButton } from './actions.js';
import { h } from './dom.js';
import { shortenHashes } from './events.js';
import { ago, icon, withCode, withLocalTimes } from './format.js';
import { deploymentLink } from './links.js';
import { retryButton } from './releases.js';
import { state } from './store.js';

/** The button for each `action` of a choice. Other choices are shown as text. */
const BUTTONS = {
  approve: ({ source, commit }) => actionButton('approve', { source, commit }),
  'approve-now': ({ source, commit }) => actionButton('hasten', { source, commit }),
  'approve-stack': ({ source, commit, stack }) => actionButton('approve', { source, commit, stack }),
  'approve-stack-now': ({ source, commit, stack }) => actionButton('hasten', { source, commit, stack }),
  'approve-prune': ({ source }) => actionButton('prune', { source }),
  resume: ({ source }) => actionButton('follow', { source }),
  retry: ({ kind, source, stack }, releases) => kind === 'rollback' && (stack ? retryButton(stack, releases) : actionButton('retry', { source })),
};

/** Return the reasons of a stack's whole source, and then its own. */
export function reasonsOf(stack) {
  const ofSource = state.sources.get(stack.source)?.reasons ?? [];
  const own = stack.reasons?.length ? stack.reasons : ofSource.filter((reason) => reason.stack === stack.name);
  return [...ofSource.filter((reason) => !reason.stack), ...own];
}

export const reasonsSection = (reasons, releases) =>
  reasons.length > 0 &&
  h('section.reasons', { key: 'reasons', 'aria-label': 'Reasons' }, h('h2', {}, 'Why changes are waiting'), reasons.map((reason) => reasonCard(reason, releases)));

function reasonCard(reason, releases) {
  const status = reason.kind === 'error' ? 'bad' : reason.needs_user && !reason.is_next ? 'decision' : 'idle';
  const buttons = reason.choices.map((choice) => Object.hasOwn(BUTTONS, choice.action) && BUTTONS[choice.action](reason, releases)).filter(Boolean);
  const commit = deploymentLink(reason);
  return h(
    'article.problem.' + status,
    { key: JSON.stringify([reason.code, reason.stack, reason.subject, reason.place, reason.message]) },
    icon(status),
    h(
      'div',
      {},
      h('h3', {}, h('span', {}, reason.is_next && 'Afterwards: ', withCode(withLocalTimes(shortenHashes(reason.message)))), reason.since && h('span.muted', {}, ago(reason.since, ''))),
      h('p.muted', {}, !reason.stack && `All of source ${reason.source}. `, commit && ['Commit ', commit, ' '], reason.place && h('code', {}, reason.place)),
      reason.choices.length > 0 &&
        h('ul.consequences.ways-out', { 'aria-label': 'Choices' }, reason.choices.map((choice, at) => h('li', {}, at > 0 && 'or ', withCode(choice.text)))),
      buttons.length > 0 && h('p.actions', {}, buttons),
    ),
  );
}
