// The Overview view: the applications, what is broken, and what waits for a decision.

import { actionButton } from './actions.js';
import { applicationsSection } from './applications.js';
import { sourcesSection } from './delivery.js';
import { h } from './dom.js';
import { eventText, shortenHashes } from './events.js';
import { deploymentLink } from './links.js';
import { cardsOf, clusterStatus, isRolling, problemCard } from './problems.js';
import { cluster, now, state } from './store.js';
import { ago, duration, icon, labelled, lastRevisionOf, plural, principalName, showAllButton, squares, versions, withCode } from './format.js';

const CARDS_SHOWN = 6; // of each kind, so that many of one kind don't hide the others

export function overviewView(ui) {
  const { status, text } = clusterStatus(),
    services = [...state.services.values()],
    decisions = cardsOf('decision');
  return [
    h(
      'header.title.summary',
      { key: 'clusterStatus' },
      h('h1', {}, icon(status), text),
      status !== 'decision' && decisions.length > 0 && labelled('decision', plural(decisions.length, 'decision'), ' waiting'),
      nodeCount(),
      nodeLoss(),
    ),
    h(
      'div.columns.overview',
      { key: 'overview' },
      h('div', {}, applicationsSection(ui), sourcesSection()),
      h(
        'div',
        {},
        cards(ui, 'Needs attention', cardsOf('bad'), problemCard, 'urgent'),
        cards(ui, 'Waiting for a decision', decisions, problemCard, 'urgent'),
        cards(ui, 'Rollouts', services.filter(isRolling), rollout),
        cards(ui, 'Warnings', cardsOf('warn'), problemCard),
        status === 'ok' && h('p.no-problems', { key: 'none' }, icon('ok'), 'No problems, and no decision is waiting.'),
        latest(),
      ),
    ),
  ];
}

function nodeCount() {
  const { nodes, nodes_ready: ready } = cluster();
  return (nodes > 1 || ready < nodes) && h('p.muted', {}, `${ready} of ${plural(nodes, 'node')} ready`);
}

function nodeLoss() {
  const kinds = cluster().single_points;
  return kinds && h('p.muted', {}, `A node's loss would affect ${kinds.join(', ') || 'only its tasks'}; see `, h('code', {}, 'stackd plan --without any'));
}

function cards(ui, title, items, card, kind = '') {
  const isOpen = ui.open.has(title);
  return (
    items.length > 0 &&
    h(
      'section',
      { key: title, class: kind, 'aria-label': title },
      h('h2', {}, title),
      (isOpen ? items : items.slice(0, CARDS_SHOWN)).map((item) => card(item)),
      items.length > CARDS_SHOWN && showAllButton(ui, title, items.length),
    )
  );
}

const NOTABLE_EVENTS = /^(revision|rollout|canary|node|service|source)\.(?!superseded|created|updating|rollback_completed)/;

const withoutPrefix = (text, prefix) => (text.startsWith(prefix) ? text.slice(prefix.length) : text);

/** Render recent user actions and rollout events. Individual task failures are omitted. */
function latest() {
  const events = [...state.events.values()]
    .filter((event) => NOTABLE_EVENTS.test(event.kind) && !event.message.startsWith('spec '))
    .slice(-5)
    .reverse();
  return h(
    'section.latest',
    { key: 'latest' },
    h('h2', {}, 'Recent events'),
    h(
      'ul',
      {},
      events.map((event) =>
        h(
          'li',
          { key: event.seq },
          h('span.muted', {}, ago(event.at, '')),
          h(
            'span',
            {},
            h('b', {}, shortenHashes(event.subject)),
            ' ',
            withCode(withoutPrefix(eventText(event), event.subject + ' ')),
            !event.principal.startsWith('system:') && h('span.muted', {}, ` (${principalName(event.principal)})`),
          ),
        ),
      ),
      h('li', { key: 'more' }, h('span'), h('a', { href: '#/events' }, 'All events')),
    ),
  );
}

export function rollout(service) {
  const cause = lastRevisionOf([service.name]);
  const { done, total, started_at: since } = service.rollout;
  const passed = (now() - Date.parse(since)) / 1000,
    left = done > 1 && done < total && (passed / done) * (total - done);
  return h(
    'article.rollout',
    { key: service.name },
    h(
      'h3',
      {},
      h('a', { href: `#/stack/${service.stack}/${service.name}` }, service.name),
      ' ',
      h('span.field', {}, versions(service)),
      actionButton('pause', { service: service.name }),
    ),
    squares(service),
    h(
      'p',
      {},
      service.rollout.canary?.tasks.length ? service.message : `${done} of ${plural(total, 'task')} updated`,
      left ? `, about ${duration(left)} remaining. ` : '. ',
      h('span.muted', {}, 'Started ', ago(since), cause && [' by ', deploymentLink(cause)]),
    ),
  );
}
