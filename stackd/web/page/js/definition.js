// The deployed definition of a service's tasks. The cluster hides the values that the user's role may not see.

import { h } from './dom.js';
import { loaded } from './requests.js';

/** List the settings that have a value, as lines of indented text. */
const lines = (value) =>
  Object.entries(value).flatMap(([name, inner]) => {
    const label = Array.isArray(value) ? '-' : name + ':';
    if (inner == null || (inner === '' && label !== '-')) return [];
    if (typeof inner !== 'object') return [`${label} ${inner}`];
    const below = lines(inner).map((line) => '  ' + line);
    return below.length ? [label, ...below] : [];
  });

export function definition(ui, service) {
  const id = 'definition ' + service.name,
    isOpen = ui.open.has(id);
  const found = isOpen && loaded(ui, 'definition', { name: service.name }, service.spec_digest);
  return h(
    'div',
    { key: id },
    h('button.plain', { type: 'button', 'aria-expanded': String(isOpen), onclick: () => ui.toggle(id) }, 'Deployed definition'),
    isOpen && h('pre.evidence', {}, found ? (found.error ?? lines(found.spec ?? {}).join('\n')) : 'Loading…'),
  );
}
