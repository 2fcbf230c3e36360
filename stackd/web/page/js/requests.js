// Requests for what the stream of updates doesn't carry. A result has `error` if its request has failed.

import { csrf } from './store.js';

async function send(path, options) {
  const response = await fetch(path, options).catch(() => null);
  if (!response) return { error: 'No response from the server.' };
  const found = await response.json().catch(() => null);
  return response.ok && found ? { ...found, error: undefined } : { error: found?.message ?? 'The request was rejected.', code: found?.code, hint: found?.hint };
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export const get = (path, query) => send(`${path}?${new URLSearchParams(query)}`);

/** Send a change. With `keepalive`, it is delivered even if the tab closes. */
export const post = (path, body = {}, keepalive = false) =>
  send(path, { method: 'POST', keepalive, headers: { 'Content-Type': 'application/json', 'X-Stackd-Csrf': csrf() }, body: JSON.stringify(body) });

/** Return the last result of a request, or undefined before the first. It is repeated whenever `version` changes. */
export const loaded = (ui, path, query, version) => polled(ui, path, null, query, version);

/** Like `loaded`, but also repeat the request after `pauseMs(result)`, for as long as a visible view asks for it. */
export function polled(ui, path, pauseMs, query = {}, version = '') {
  const key = JSON.stringify([path, query]);
  if (!ui.results.has(key)) ui.results.set(key, { isDue: true });
  const entry = ui.results.get(key);
  const update = (values) => {
    Object.assign(entry, values);
    ui.set({});
  };
  if ((entry.isDue || entry.version !== version) && !entry.isLoading && !document.hidden) {
    clearTimeout(entry.timer);
    Object.assign(entry, { version, isDue: false, isLoading: true });
    get(path, query).then((result) => {
      update({ result, isLoading: false });
      if (pauseMs) entry.timer = setTimeout(update, pauseMs(result), { isDue: true });
    });
  }
  return entry.result;
}
