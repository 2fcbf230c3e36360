// The names of a stack's variables, and the commands that edit them. The cluster sends no values.

import { h } from './dom.js';
import { loaded } from './requests.js';
import { state } from './store.js';

const nameList = (names) => h('ul.names', {}, names.map((name) => h('li', {}, h('code', {}, name))));
const command = (text) => h('code.command', {}, text);
const editCommand = (file) =>
  file.edit_command ? command(file.edit_command) : [command('stackd secret edit'), ' with the path of their ', h('code', {}, 'env_file')];

function nextStep(stack) {
  if (!stack.source) return ' where you applied the stack, and apply it again.';
  if (state.sources.get(stack.source)?.kind === 'directory') return " in the source's directory.";
  return ' at the top of the repository, then commit and push.';
}

export function variablesSection(ui, stack, services) {
  const found = loaded(ui, 'variables', { stack: stack.name }, services.map((service) => service.version).join());
  if (!found) return null;
  const { files = [], others = [], add_command: addCommand, error } = found;
  if (!(error || files.length || others.length || addCommand)) return null;
  return h(
    'section.wide.variables',
    { key: 'variables' },
    h('h2', {}, 'Variables'),
    error && h('p.error-message', {}, error),
    files.map((file) => [nameList(file.names), h('p.muted', {}, 'Encrypted. To change them, run ', editCommand(file), nextStep(stack))]),
    others.length > 0 && [nameList(others), stack.file && h('p.muted', {}, 'Set by ', h('code', {}, stack.file), ', its overlays or its env files.')],
    addCommand && h('p.muted', {}, 'To add an encrypted one, use ', h('code', {}, '${NAME}'), ' in the stack file, and run ', command(addCommand), nextStep(stack)),
  );
}
