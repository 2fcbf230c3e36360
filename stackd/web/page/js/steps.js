// The steps of a deployment, from the push to the result, each with a status and a few words.

import { h } from './dom.js';
import { labelled } from './format.js';

const step = ({ name, status, text }) =>
  h('li.' + status, { key: name, 'aria-current': status === 'progress' && 'step' }, labelled(status, name), ' ', h('p.muted', {}, text));

export const steps = (list = []) => list.length > 0 && h('ol.steps', { key: 'steps', 'aria-label': 'Steps' }, list.map(step));
