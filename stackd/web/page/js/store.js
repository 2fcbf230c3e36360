// The dashboard's copy of the cluster state. One Server-Sent Events stream updates it: each message lists the changed and
// deleted records. Views only read from this store.

import { openStream, shareAmongTabs } from './streams.js';

const KEYS = {
  clusters: 'cluster_id',
  sources: 'name',
  stacks: 'name',
  services: 'name',
  tasks: 'id',
  nodes: 'id',
  problems: (problem) => `${problem.kind} ${problem.subject} ${problem.what}`,
  volumes: (volume) => `${volume.name} ${volume.node_id}`,
  revisions: 'id',
  events: 'seq',
};

/** `connection` counts the snapshots of a working cluster. `denied` is set while the cluster refuses the user. */
export const state = { live: 'connecting', connection: 0, denied: false, lastUpdate: 0, historyVersion: 0, lost: '', authError: '', me: {} };
for (const table in KEYS) state[table] = new Map();
/** Tasks by service and slot, newest first, and unfinished tasks by node ('' for unassigned tasks). A value is replaced
 *  whenever one of its tasks changes, so that views can detect changes by identity. */
export const slotsByService = new Map();
export const tasksByNode = new Map();
/** The label of each built image, which names its commit. */
export const imageLabels = new Map();

/** The user's last role. During an outage, `state.me` has none. */
let knownRole = '';

/** Fires 'change' after each message, for what isn't rendered as part of a view. */
export const updates = new EventTarget();

export const now = () => Date.now();
export const csrf = () => state.me.csrf ?? '';
export const cluster = () => [...state.clusters.values()][0] ?? {};
/** Return the cluster's name, or else the context or the host through which the user reaches it, or else the start of its ID. */
export const clusterName = () =>
  cluster().cluster_name ||
  state.me.cluster ||
  (/^(localhost|[\d.]+|\[.*)$/.test(location.hostname) ? (cluster().cluster_id ?? '').slice(0, 8) : location.hostname);
/** Return true for a user who is limited to some stacks, and so is told only the number of nodes. */
export const isLimited = () => cluster().nodes > 0 && state.nodes.size === 0;
/** Return the cluster's problems, the most urgent first. */
export const problems = () => cluster().problems ?? [];

/** Subscribe to state updates, calling `changed` after each message. Every connection starts with a full snapshot, so
 *  updates missed during a disconnect don't matter. */
export function connect(changed) {
  shareAmongTabs(watch, ({ message, authError = '' }) => {
    state.authError = authError;
    if (isOtherRole(message?.me)) return location.reload(); // the page has logs and values that the earlier role could see
    if (message) applyMessage(isOutdated(message) ? { lost: 'the cluster has no leader; this is the last state that this page has received' } : message);
    if (authError || state.denied) forget();
    if (!message || state.lost) state.live = 'lost';
    else if (state.lastUpdate) state.live = 'live';
    else return; // only the user's identity has arrived so far
    changed();
    updates.dispatchEvent(new Event('change'));
  });
}

const isOtherRole = (me) => Boolean(me?.role && knownRole && me.role !== knownRole);

function clearTables() {
  for (const table of [...Object.keys(KEYS).map((name) => state[name]), slotsByService, tasksByNode]) table.clear();
}

/** Drop all that the page knows, because its user may no longer see it. */
function forget() {
  clearTables();
  Object.assign(state, { lastUpdate: 0, summary: undefined });
}

/** Publish each message of the cluster. News without a message means that the connection is lost. */
const watch = (publish) =>
  openStream('watch', {
    onMessage: (message) => publish({ message }),
    onLost: () => publish({}),
    onRefused: async () => {
      const response = await fetch('why').catch(() => null);
      if (response?.status !== 403) return false;
      publish({ authError: await response.text() });
      return true;
    },
  });

/** Return true for a manager's last known state that is older than the page's, as after a restart without a quorum. */
function isOutdated(message) {
  const newest = (events) => Math.max(0, ...[...events].map((event) => event.seq));
  return message.whole && message.lost && newest(message.events ?? []) < newest(state.events.values());
}

function applyMessage(message) {
  if (message.whole) clearTables();
  if (message.whole) state.denied = false;
  if (message.whole && !message.lost) state.connection++;
  knownRole = message.me?.role || knownRole;
  const services = new Set(),
    nodes = new Set();
  const touch = (task) => task && (services.add(task.service), nodes.add(task.node));
  if (message.whole || (state.lastUpdate && !message.lost)) state.lastUpdate = now();
  for (const [name, value] of Object.entries(message)) {
    if (!KEYS[name]) {
      if (!['gone', 'whole'].includes(name)) state[name] = value;
      continue;
    }
    for (const record of value) {
      const key = typeof KEYS[name] === 'string' ? String(record[KEYS[name]]) : KEYS[name](record);
      if (name === 'tasks') [state.tasks.get(key), record].forEach(touch);
      state[name].set(key, record);
    }
  }
  for (const [name, keys] of Object.entries(message.gone ?? {}))
    for (const key of keys) {
      if (name === 'tasks') touch(state.tasks.get(key));
      state[name].delete(key);
    }
  if (services.size) group(services, nodes);
  if (message.whole || message.revisions || message.sources || message.gone?.revisions) state.historyVersion++;
  if (message.stacks) collectImageLabels();
}

function collectImageLabels() {
  imageLabels.clear();
  for (const stack of state.stacks.values()) for (const [image, label] of Object.entries(stack.image_labels ?? {})) imageLabels.set(image, label);
}

function group(services, nodes) {
  const tasks = new Map([...services].map((service) => [service, new Map()]));
  for (const node of nodes) tasksByNode.set(node, []);
  for (const task of state.tasks.values()) {
    if (nodes.has(task.node) && task.desired_state !== 'shutdown' && task.state !== 'complete') tasksByNode.get(task.node).push(task);
    const slots = tasks.get(task.service);
    if (!slots) continue;
    const slot = task.slot || task.node;
    if (!slots.has(slot)) slots.set(slot, []);
    slots.get(slot).push(task);
  }
  for (const [service, slots] of tasks) {
    for (const list of slots.values())
      list.sort((a, b) => (a.created_at < b.created_at ? 1 : a.created_at > b.created_at ? -1 : order(a) - order(b)));
    slotsByService.set(service, new Map([...slots].sort(([a], [b]) => (a < b ? -1 : 1))));
  }
}

const order = (task) => (task.desired_state === 'shutdown' ? 1 : 0);
