// First screen: is everything what git says, what is wrong and why, and what to do next.

import { doing } from './actions.js';
import { h, memo } from './dom.js';
import { happened, shorter } from './events.js';
import { now, slotsOf, state } from './store.js';
import { whyButton } from './why.js';
import { ago, badge, causeOf, count, few, icon, local, maker, revisionOf, short, span, squares, tag, versions, who, withCode } from './words.js';

/** One sentence over the whole cluster, and the look that it has; also for the tab's title and icon. */
export function verdict() {
  const act = [...state.problems.values()].filter((problem) => problem.level === 'act').length;
  const rolling = [...state.services.values()].filter(isRolling).length;
  const differ = [...state.stacks.values()].filter((stack) => stack.source && stack.sync !== 'synced').length;
  if (!state.stacks.size) return { look: 'idle', text: 'Nothing is deployed yet' };
  if (act) return { look: 'bad', text: `${few(act, 'thing needs', 'things need')} you` };
  if (rolling) return { look: 'move', text: `Rolling out ${few(rolling, 'service')}; nothing is wrong` };
  if (differ) return { look: 'warn', text: `${few(differ, 'stack differs', 'stacks differ')} from what its files say` };
  return { look: 'ok', text: 'Everything runs as it should' };
}

export function nowView(ui) {
  const problems = [...state.problems.values()];
  const act = problems.filter((problem) => problem.level === 'act');
  const know = problems.filter((problem) => problem.level !== 'act');
  const rolling = [...state.services.values()].filter(isRolling);
  return [
    h(
      'section.verdict',
      { key: 'verdict' },
      h('div', {}, headline(), [...state.sources.values()].map(sourceLine)),
      h(
        'div.rollouts',
        {},
        h('h2', {}, 'Under way'),
        rolling.length ? rolling.map(rollout) : h('p.soft', {}, 'No rollout. ', lastly()),
      ),
    ),
    h(
      'div.columns',
      { key: 'columns' },
      h(
        'div.attention',
        {},
        h(
          'section',
          { key: 'act', 'aria-label': 'Needs you' },
          act.length
            ? [h('h2', {}, 'Needs you'), act.map((problem) => problemCard(problem))]
            : h('p.calm', {}, icon('ok'), 'Nothing needs you.'),
        ),
        know.length > 0 &&
          h(
            'section',
            { key: 'know' },
            h('h2', {}, 'Good to know'),
            know.map((problem) => problemCard(problem)),
          ),
        latest(),
      ),
      h('section', { 'aria-label': 'Stacks' }, wallHead(ui), wall(ui)),
    ),
  ];
}

export const isRolling = (service) => service.rollout?.state === 'updating' || service.rollout?.state === 'rollback_started';

function headline() {
  const { look, text } = verdict();
  return h('h1', {}, icon(look), text);
}

const of = (good, all, what) =>
  good < all ? `${good} of ${few(all, what)}` : all === 1 ? `the ${what}` : `all ${few(all, what)}`;

function lastly() {
  const last = causeOf([...state.services.keys()]);
  return last && ['The last change, ', h('code', {}, short(last.commit)), ', came ', ago(last.deployed_at), '.'];
}

const NEWS = /^(revision|rollout|node|service|source)\.(?!superseded|created|updating|rollback_completed)/;

/** What people and updates did; not each task that fails. */
function latest() {
  const news = [...state.events.values()]
    .filter((event) => NEWS.test(event.kind) && !event.message.startsWith('spec '))
    .slice(-6)
    .reverse();
  return h(
    'section.latest',
    { key: 'latest' },
    h('h2', {}, 'Latest'),
    h(
      'ul',
      {},
      news.map((event) =>
        h(
          'li',
          { key: event.seq },
          h('span.soft', {}, ago(event.at, '')),
          h(
            'span',
            {},
            h('b', {}, shorter(event.subject)),
            ' ',
            event.message.startsWith(happened(event)) ? '' : happened(event).replace('service changed', 'changed'),
            ' ',
            h('span.soft', {}, shorter(event.message), ' (', who(event.principal), ')'),
          ),
        ),
      ),
      h('li', { key: 'more' }, h('span'), h('a', { href: '#/events' }, 'All events')),
    ),
  );
}

function sourceLine(source) {
  const at = revisionOf(source.label),
    services = [...state.services.values()],
    nodes = [...state.nodes.values()];
  const isGit = source.kind === 'git';
  return h(
    'div.source',
    { key: source.name },
    h(
      'p',
      {},
      isGit ? 'Git ' : 'The folder ',
      h('strong', { title: source.location }, isGit ? source.ref || source.name : source.location),
      ' is at ',
      source.seen !== source.label && [h('code', {}, short(source.seen)), '; what runs is '],
      source.label ? h('a', { href: '#/history' }, h('code', {}, short(source.label))) : 'from before',
      at && [', ', at.subject && [h('q', {}, at.subject), ' by ', maker(at), ', '], 'deployed ', ago(at.deployed_at)],
      '.',
    ),
    h(
      'p.soft',
      {},
      of(services.filter((service) => service.converged).length, services.length, 'service').replace(/^[at]/, (letter) => letter.toUpperCase()),
      services.length === 1 ? ' runs as wanted, ' : ' run as wanted, ',
      of(nodes.filter((node) => node.state === 'ready').length, nodes.length, 'node'),
      nodes.length === 1 ? ' is ready. ' : ' are ready. ',
      h(
        'span.together',
        {},
        'Looked there ',
        ago(source.seen_at),
        ' ',
        doing('sync', { source: source.name }, 'Look now'),
      ),
    ),
  );
}

/** What can be done from here about each kind of problem. */
const NEXT = {
  paused: ['resume', 'rollback'],
  failing: ['rollback'],
  'given-up': ['restart', 'rollback'],
  'by-hand': ['sync'],
  'held-back': ['prune'],
  approval: ['approve'],
  held: ['follow'],
  suspended: ['follow'],
};

/** What is wrong, why and what to do; on the page of its own service without what stands there anyway. */
export function problemCard(problem, here = false) {
  const service = state.services.get(problem.subject),
    source = state.sources.get(problem.subject) ?? state.sources.get(state.stacks.get(problem.stack)?.source);
  const change = service && revisionOf(problem.revision);
  const fields = change ? change.changes.filter((each) => each.service === problem.subject && each.before) : [];
  const about = { service: service?.name, source: source?.name, commit: source?.awaits };
  const calm = problem.level === 'act' ? (problem.kind === 'waiting' ? 'warn' : 'bad') : 'idle';
  return h(
    'article.problem.' + problem.level,
    { key: `${problem.kind} ${problem.subject} ${problem.what}` },
    icon(calm),
    h(
      'div',
      {},
      h(
        here ? 'h2' : 'h3',
        {},
        service && !here ? h('a', { href: `#/stack/${service.stack}/${service.name}` }, problem.what) : h('span', {}, problem.what),
        h('span.soft', {}, ago(problem.since, '')),
      ),
      problem.why && h('p', {}, problem.why),
      problem.effect && h('p.effect', {}, 'Now: ', problem.effect),
      problem.evidence.length > 0 && h('pre.evidence', { title: 'The last lines that it wrote' }, problem.evidence.join('\n')),
      change &&
        !here &&
        h(
          'p.soft.with',
          {},
          'With ',
          h('code', {}, short(change.commit)),
          ' by ',
          maker(change),
          fields.length > 0 && [': ', fields.map(field)],
        ),
      h(
        'p.next',
        {},
        service && !here && h('a.button', { key: 'logs', href: `#/stack/${service.stack}/${service.name}` }, 'Logs'),
        service && !here && whyButton(service.name),
        (NEXT[problem.kind] ?? []).map((name) => doing(name, about)),
        problem.next && h('span.soft', {}, withCode(problem.next)),
      ),
    ),
  );
}

/** One changed field, with the place where it stands. */
export function field(change) {
  if (!change.before && !change.after) return null;
  const name = change.after.slice(0, change.after.indexOf('=') + 1); // of a variable, which is written once
  const [before, after] =
    change.field === 'image'
      ? [tag(change.before), tag(change.after)]
      : [change.before, change.before.startsWith(name) ? change.after.slice(name.length) : change.after];
  return h('span.field', { title: `${change.file}:${change.line}` }, before, ' → ', h('b', {}, after));
}

export function rollout(service) {
  const cause = causeOf([service.name]);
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
      doing('pause', { service: service.name }),
    ),
    squares(service),
    h(
      'p',
      {},
      `${done} of ${few(total, 'task')} ${done === 1 ? 'is' : 'are'} new`,
      left ? `, about ${span(left)} to go. ` : '. ',
      h('span.soft', {}, 'Began ', ago(since), cause && [' with ', h('code', {}, short(cause.commit))]),
    ),
  );
}

function wallHead(ui) {
  const stacks = [...state.stacks.values()],
    wrong = stacks.filter(isWrong).length;
  const choice = (value, label) =>
    h('button', { type: 'button', 'aria-pressed': String(ui.only === value), onclick: () => ui.set({ only: value }) }, label);
  return h(
    'div.bar',
    {},
    h('h2', {}, 'Stacks'),
    h(
      'div.choices',
      { role: 'group', 'aria-label': 'Which stacks' },
      choice('', `All ${stacks.length}`),
      choice('wrong', `Not fine ${wrong}`),
    ),
  );
}

const isWrong = (stack) => (stack.source && stack.sync !== 'synced') || stack.health !== 'healthy';

function wall(ui) {
  const stacks = [...state.stacks.values()]
    .filter((stack) => !ui.only || isWrong(stack))
    .sort((a, b) => (a.name < b.name ? -1 : 1));
  const services = Map.groupBy(state.services.values(), (service) => service.stack);
  return h(
    'ul.stacks',
    {},
    stacks.map((stack) => {
      const own = services.get(stack.name) ?? [];
      const cause = causeOf(own.map((service) => service.name));
      return memo('wall ' + stack.name, [stack, cause, ...own, ...own.map((service) => slotsOf.get(service.name))], () =>
        h(
          'li.stack',
          { key: stack.name },
          h(
            'div.name',
            {},
            h('h3', {}, h('a', { href: '#/stack/' + stack.name }, stack.name)),
            h('p', {}, stack.source && badge(stack.sync), badge(stack.health)),
          ),
          h('ul.services', {}, own.map(serviceLine)),
          h(
            'p.soft.cause',
            {},
            cause && [
              maker(cause),
              h('br'),
              h('code', {}, short(cause.commit)),
              ', ',
              ago(cause.deployed_at, ''),
            ],
          ),
        ),
      );
    }),
  );
}

function serviceLine(service) {
  return h(
    'li',
    { key: service.name },
    h('a', { href: `#/stack/${service.stack}/${service.name}` }, local(service)),
    squares(service),
    h('span.count', {}, count(service)),
    h(
      'span.version',
      { title: service.image },
      versions(service),
    ),
  );
}
