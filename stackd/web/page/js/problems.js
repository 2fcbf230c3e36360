// The cluster's overall status, and the cards that show its problems.

import { actionButton } from './actions.js';
import { field, visibleChanges } from './changes.js';
import { h } from './dom.js';
import { deploymentHref, deploymentLink } from './links.js';
import { state } from './store.js';
import { whyButton } from './why.js';
import { ago, authorOf, evidence, icon, revisionOf, withCode, withLocalTimes } from './format.js';

export const isRolling = (service) => service.rollout?.state === 'updating' || service.rollout?.state === 'rollback_started';

/** Return the server's wording of `stackd status`: a heading, the cards and each source's stage (`web/summary.py`). */
export const summary = () => state.summary ?? { status: 'idle', text: 'Nothing is known yet', cards: [], stages: {} };

/** Return the cluster's `status` and its one-line `text`. */
export const clusterStatus = summary;

/** Return the cards of the failures ('bad'), the decisions ('decision') or the warnings ('warn'). */
export const cardsOf = (status) => summary().cards.filter((card) => card.status === status);

/** Render the problems that `matches` accepts, for the top of a view. A consequence stands alone if its failure is elsewhere. */
export function problemSection(matches, inServiceView = false) {
  const isShown = (card) => matches(card.problem);
  const found = summary().cards.flatMap((card) => (isShown(card) ? [card] : card.consequences.filter(isShown)));
  return found.length > 0 && h('section', { key: 'problems', 'aria-label': 'Problems' }, found.map((card) => problemCard(card, inServiceView)));
}

const cause = ({ text, choices }) => [
  text && h('p.cause', {}, withCode(withLocalTimes(text))),
  choices.length > 0 && h('ul.consequences.ways-out', { 'aria-label': 'Choices' }, choices.map((choice, at) => h('li', {}, at > 0 && 'or ', withCode(choice)))),
];

/** Render a problem with its cause and actions. In the service's own view, omit what that view already shows. */
export function problemCard(card, inServiceView = false) {
  const { problem, consequences, awaited_stack: awaitedStack } = card;
  const service = state.services.get(problem.subject),
    source = state.sources.get(problem.source);
  const change = service && problem.kind !== 'by-hand' && revisionOf(problem.revision, state.stacks.get(service.stack)?.source);
  const fields = change ? visibleChanges(change.changes).filter((each) => each.service === problem.subject && each.before) : [];
  const params = { service: service?.name, source: problem.source, commit: source?.awaits };
  const awaited = problem.kind === 'approval' && source && (revisionOf(source.awaits, source.after) ?? { commit: source.awaits });
  const button = (name) => (name === 'release' ? actionButton(name, { stack: problem.stack }, 'Roll back…') : actionButton(name, params));
  const commitHref = deploymentHref({ source: problem.source, commit: awaited?.commit ?? problem.revision });
  return h(
    'article.problem.' + card.status,
    { key: `${problem.kind} ${problem.subject} ${problem.what}` },
    icon(card.status),
    h(
      'div',
      {},
      h(
        inServiceView ? 'h2' : 'h3',
        {},
        service && !inServiceView
          ? h('a', { href: `#/stack/${service.stack}/${service.name}` }, problem.what)
          : h('span', {}, problem.what),
        problem.since && h('span.muted', {}, ago(problem.since, '')),
      ),
      awaited &&
        h('p', {}, deploymentLink({ source: source.name, commit: awaited.commit, tag: awaited.tag }), awaited.subject && [' ', h('q', {}, awaited.subject), ' by ', authorOf(awaited)]),
      card.causes.map(cause),
      h(
        'p.actions',
        {},
        card.actions.map(button),
        card.commit_link && h('a.button', { key: 'deployment', href: commitHref }, card.commit_link),
        state.stacks.has(awaitedStack) && h('a.button', { key: 'awaited', href: '#/stack/' + awaitedStack }, 'Open ', awaitedStack),
        service && !inServiceView && h('a.button', { key: 'logs', href: `#/stack/${service.stack}/${service.name}` }, 'Logs'),
        service && !inServiceView && whyButton(service.name),
      ),
      problem.effect && h('p.effect', {}, 'Now: ', problem.effect),
      problem.evidence.length > 0 && evidence(problem.evidence),
      consequences.length > 0 &&
        h('ul.consequences', { 'aria-label': 'Consequences' }, consequences.map((other) => h('li', {}, other.problem.what))),
      change &&
        !inServiceView &&
        h(
          'p.muted.changed-in',
          {},
          'Changed in ',
          deploymentLink(change),
          ' by ',
          authorOf(change),
          fields.length > 0 && [': ', fields.map((one) => [one.field, ' ', field(one)])],
        ),
      card.hint && h('p.muted.hint', {}, withCode(card.hint)),
      problem.other_steps?.length > 0 &&
        h('details.muted.hint', { key: 'remedies' }, h('summary', {}, 'Other remedies'), problem.other_steps.map((step) => h('p', {}, withCode(step)))),
    ),
  );
}
