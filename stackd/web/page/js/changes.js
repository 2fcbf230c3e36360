// The changes of a deployment, in the terms of the user's files.

import { h } from './dom.js';
import { serviceLink, tag } from './format.js';

/** The fields that stackd derives, and that no stack file has. */
const INTERNAL_FIELDS = new Set(['stays_together', 'project_node', 'commit', 'force', 'lifecycle', 'deploy.restart_policy.fails_over']);

/** An entry for the secret of an encrypted variable, as in "${TOKEN@.env.enc}.digest changed", or of a whole env file. */
const VARIABLE_ENTRY = /^(?:\$\{([\w.-]+)@[^}]*\}|\/run\/secrets\/env-\S+-[0-9a-f]{8})\S*/;

/** Return the changes without internal fields, and with encrypted variables by their names. */
export const visibleChanges = (changes) => changes.filter((change) => !INTERNAL_FIELDS.has(change.field)).flatMap(splitVariables);

function splitVariables(change) {
  const variables = (change.entries ?? []).filter((entry) => VARIABLE_ENTRY.test(entry));
  if (change.field !== 'secrets' || !variables.length) return [change];
  const named = new Set(variables.map((entry) => entry.replace(VARIABLE_ENTRY, (_, name) => name ?? 'encrypted env file')));
  return [
    { ...change, field: 'variables', file: '', entries: [...named] },
    { ...change, entries: change.entries.filter((entry) => !variables.includes(entry)) },
  ].filter((part) => part.entries.length);
}

/** Render changes, with one row for all services that have the same, or nothing if there are none. */
export function changeList(changes) {
  const groups = Map.groupBy(visibleChanges(changes), ({ service, file, line, ...effect }) => JSON.stringify(effect));
  const row = (same) => {
    const places = [...new Set(same.filter((change) => change.file).map((change) => `${change.file}:${change.line}`))];
    return h(
      'li',
      {},
      h('span', {}, same[0].field || same[0].action),
      h('div', {}, field(same[0]), h('p.muted', {}, same.map((change, at) => [at > 0 && ', ', serviceLink(change.service)]))),
      h('code.muted', { title: places.join(', ') }, places[0], places.length > 1 && ` +${places.length - 1}`),
    );
  };
  return groups.size > 0 && h('ul.changes', {}, [...groups.values()].map(row));
}

/** Render a changed field's old and new values, with its file and line as the tooltip. */
export function field(change) {
  if (change.entries?.length) return h('span.field.entries', {}, change.entries.join('\n'));
  if (!change.before && !change.after) return null;
  const name = change.after.slice(0, change.after.indexOf('=') + 1); // an environment variable's name, shown only once
  const [before, after] =
    change.field === 'image'
      ? [tag(change.before), tag(change.after)]
      : [change.before, change.before.startsWith(name) ? change.after.slice(name.length) : change.after];
  return h('span.field', { title: `${change.file}:${change.line}` }, before, ' → ', h('b', {}, after));
}
