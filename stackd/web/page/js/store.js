// What the page knows of the cluster. One stream of Server-Sent Events keeps it true: each message says which records are new
// or gone. Views only read from here.

const KEYS = {
  clusters: 'cluster_id',
  sources: 'name',
  stacks: 'name',
  services: 'name',
  tasks: 'id',
  nodes: 'id',
  problems: (problem) => `${problem.kind} ${problem.subject} ${problem.what}`,
  revisions: 'id',
  events: 'seq',
};

export const state = { live: 'connecting', heard: 0, lost: '', barred: '', me: {} };
for (const table in KEYS) state[table] = new Map();
/** Tasks of each service by slot, the newest first; and those of each node that aren't over ('' are without a node). A value is
 *  replaced as a whole when one of its tasks changes, so that views can tell by comparing. */
export const slotsOf = new Map();
export const tasksOn = new Map();

export const now = () => Date.now();
export const csrf = () => state.me.csrf ?? '';
export const cluster = () => [...state.clusters.values()][0] ?? {};

/** Goes on for as long as the page is open. `changed` is called after each message. The first message of a stream is the whole
 *  state, so whatever was missed while the connection was down needs no care. */
export function connect(changed) {
  const stream = new EventSource('watch');
  stream.onmessage = (message) => {
    take(JSON.parse(message.data));
    if (state.lost) state.live = 'lost';
    else if (state.heard) state.live = 'live';
    else return; // so far only who looks at it
    changed();
  };
  stream.onerror = async () => {
    state.live = 'lost';
    changed();
    if (stream.readyState !== EventSource.CLOSED) return; // else it tries again by itself
    const answer = await fetch('why').catch(() => null);
    state.barred = answer?.status === 403 ? await answer.text() : '';
    changed();
  };
}

function take(message) {
  if (message.whole) for (const table of [...Object.keys(KEYS).map((name) => state[name]), slotsOf, tasksOn]) table.clear();
  const services = new Set(),
    nodes = new Set();
  const touch = (task) => task && (services.add(task.service), nodes.add(task.node));
  if (message.whole || (state.heard && !message.lost)) state.heard = now();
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
}

function group(services, nodes) {
  const tasks = new Map([...services].map((service) => [service, new Map()]));
  for (const node of nodes) tasksOn.set(node, []);
  for (const task of state.tasks.values()) {
    if (nodes.has(task.node) && task.desired_state !== 'shutdown' && task.state !== 'complete') tasksOn.get(task.node).push(task);
    const slots = tasks.get(task.service);
    if (!slots) continue;
    const slot = task.slot || task.node;
    if (!slots.has(slot)) slots.set(slot, []);
    slots.get(slot).push(task);
  }
  for (const [service, slots] of tasks) {
    for (const list of slots.values())
      list.sort((a, b) => (a.created_at < b.created_at ? 1 : a.created_at > b.created_at ? -1 : order(a) - order(b)));
    slotsOf.set(service, new Map([...slots].sort(([a], [b]) => (a < b ? -1 : 1))));
  }
}

const order = (task) => (task.desired_state === 'shutdown' ? 1 : 0);
