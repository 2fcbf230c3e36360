// The steps of a deployment, from the push to the result, each with a status and a few words.

import { h } from './dom.js';
import { duration, endingOf, labelled, shortHash } from './format.js';

function buildStep(revision, builds) {
  const states = new Set([...(revision.builds ?? []), ...builds].map((build) => build.state));
  const seconds = revision.phases?.find((phase) => phase.name === 'build')?.seconds;
  if (states.has('building')) return ['progress', 'running'];
  if (states.has('waiting')) return ['decision', 'waiting'];
  if (revision.builds?.length) return ['bad', 'failed'];
  if (seconds) return ['ok', duration(seconds)];
  if (states.has('interrupted')) return ['idle', 'interrupted'];
  return states.has('built') && ['ok', 'done'];
}

function deployStep(revision) {
  const { duration_seconds: seconds, left } = revision;
  const ending = endingOf(revision);
  const result = ending.earlier_state || ending.state;
  if (result === 'converged') return left.length ? ['idle', 'partly done'] : ['ok', duration(seconds)];
  return (
    {
      rolling: ['progress', 'running'],
      paused: ['idle', 'paused'],
      failed: ['bad', 'failed'],
      rolled_back: ['bad', 'failed'],
      refused: ['bad', 'refused'],
      superseded: ['idle', 'overtaken'],
    }[result] ?? ['idle', 'not started']
  );
}

function resultStep(revision, isLive) {
  const result = endingOf(revision).state;
  if (result === 'rolled_back') return ['warn', 'rolled back'];
  if (result === 'failed') return ['bad', 'failed'];
  if (result === 'converged' && revision.left.length) return ['idle', 'partly deployed'];
  if (result === 'converged') return ['ok', isLive ? 'live' : 'succeeded'];
  if (result === 'refused' || revision.builds?.some((build) => build.state === 'failed')) return ['idle', 'not deployed'];
  return ['idle', ['rolling', 'paused', 'waiting'].includes(result) ? 'to come' : 'overtaken'];
}

export function steps(revision, builds, isLive) {
  const all = {
    [revision.source ? 'Push' : 'Apply']: ['ok', shortHash(revision.commit)],
    Build: buildStep(revision, builds),
    Deploy: deployStep(revision),
    Result: resultStep(revision, isLive),
  };
  const step = ([name, [status, words]]) =>
    h('li.' + status, { key: name, 'aria-current': status === 'progress' && 'step' }, labelled(status, name), ' ', h('p.muted', {}, words));
  return h('ol.steps', { key: 'steps', 'aria-label': 'Steps' }, Object.entries(all).filter(([, found]) => found).map(step));
}
