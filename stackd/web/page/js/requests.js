// Requests for what the stream of updates doesn't carry. A result has `error` if its request has failed.

import { csrf } from './store.js';

async function send(path, options) {
  const response = await fetch(path, options).catch(() => null);
  if (!response) return { error: 'No response from the server.' };
  const found = await response.json().catch(() => null);
  return response.ok && found ? { ...found, error: undefined } : { error: found?.message ?? 'The request was rejected.', code: found?.code, hint: found?.hint };
}

export const get = (path, query) => send(`${path}?${new URLSearchParams(query)}`);

export const post = (path, body = {}) =>
  send(path, { method: 'POST', headers: { 'Content-Type': 'application/json', 'X-Stackd-Csrf': csrf() }, body: JSON.stringify(body) });

/** Return the last result of a request, or undefined before the first. It is repeated whenever `version` changes. */
export function loaded(ui, path, query, version) {
  const key = JSON.stringify([path, query]);
  let entry = ui.results.get(key);
  if (!entry || entry.version !== version) {
    ui.results.set(key, (entry = { version, result: entry?.result }));
    get(path, query).then((result) => {
      entry.result = result;
      ui.set({});
    });
  }
  return entry.result;
}

/** Return the last result of a request, or undefined before the first. It is repeated for as long as a visible view asks for it. */
export function polled(ui, path, intervalMs) {
  if (!ui.results.has(path)) ui.results.set(path, { isDue: true });
  const entry = ui.results.get(path);
  if (entry.isDue && !document.hidden) {
    entry.isDue = false;
    get(path, {}).then((result) => {
      entry.result = result;
      ui.set({});
      setTimeout(() => {
        entry.isDue = true;
        ui.set({});
      }, intervalMs);
    });
  }
  return entry.result;
}
