// Filters by environment, source and health. They live in the URL, as in `#/?environment=staging`, so a view can be shared.

import { h } from './dom.js';
import { problems, state } from './store.js';

export const query = () => new URLSearchParams(location.hash.split('?')[1]);
const distinct = (values) => [...new Set(values)].filter(Boolean).sort();

const CHOICES = {
  environment: () => distinct([...state.stacks.values(), ...state.sources.values()].map((one) => one.environment)),
  source: () => distinct(state.sources.keys()),
  health: () => ['issues', 'healthy', 'progressing', 'degraded', 'failed', 'stopped'],
};

/** Return true unless the filter `name` is set to another value. */
export const passes = (name, value) => (query().get(name) || value) === value;

const hasIssues = (stack) =>
  (stack.source && stack.sync !== 'synced') ||
  !['healthy', 'stopped'].includes(stack.health) ||
  problems().some((problem) => problem.stack === stack.name);

export const stackPasses = (stack) =>
  passes('environment', stack.environment) &&
  passes('source', stack.source) &&
  (query().get('health') === 'issues' ? hasIssues(stack) : passes('health', stack.health));

export const sourcePasses = (name) => passes('source', name) && passes('environment', state.sources.get(name)?.environment ?? '');

/** Return the view's address with another value for a filter. */
export function filteredHref(name, value) {
  const next = query();
  value ? next.set(name, value) : next.delete(name);
  return (location.hash.split('?')[0] || '#/') + (next.size ? '?' + next : '');
}

export const setFilter = (name, value) => (location.hash = filteredHref(name, value));

function menu(name) {
  const chosen = query().get(name) ?? '',
    values = [...new Set(['', ...CHOICES[name](), chosen])];
  return (
    values.length > 1 &&
    h(
      'select',
      { key: name, name, 'aria-label': 'Filter by ' + name, onchange: (event) => setFilter(name, event.target.value) },
      values.map((value) => h('option', { key: value, value, selected: value === chosen }, value || 'Any ' + name)),
    )
  );
}

export const filterMenus = (...names) => h('div.actions', {}, names.map(menu));
