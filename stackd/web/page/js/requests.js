// Requests for what the stream of updates doesn't carry. A result has `error` if its request has failed, and
// `isOutage` if the cluster couldn't answer, so that the request is worth repeating.

import { csrf, state } from './store.js';

const RETRY_MS = 2000;

async function send(path, options) {
  const response = await fetch(path, options).catch(() => null);
  if (!response) return { error: 'No response from the server.', isOutage: true };
  const found = await response.json().catch(() => null);
  if (response.ok && found) return { ...found, error: undefined };
  if (found) return { error: found.message, code: found.code, hint: found.hint, isOutage: found.is_outage };
  const isOutage = response.ok || response.status >= 500; // a response that broke off, or a proxy's
  return { error: isOutage ? 'No response from the cluster.' : 'The request was rejected.', isOutage };
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export const get = (path, query) => send(`${path}?${new URLSearchParams(query)}`);

/** Send a change. With `keepalive`, it is delivered even if the tab closes. */
export const post = (path, body = {}, keepalive = false) =>
  send(path, { method: 'POST', keepalive, headers: { 'Content-Type': 'application/json', 'X-Stackd-Csrf': csrf() }, body: JSON.stringify(body) });

/** Pass a dialog the results of `request()` until one isn't an outage, or until the dialog no longer `isWanted()`. */
export async function untilAnswered(request, isWanted, onResult) {
  while (isWanted()) {
    const result = await request();
    if (!isWanted()) return;
    onResult(result);
    if (!result.isOutage) return;
    await sleep(RETRY_MS);
  }
}

/** Return the last result of a request, or undefined before the first. It is repeated whenever `version` changes, and
 *  after a failure also when the connection is back. */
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
  const mayWorkNow = entry.result?.error && entry.connection !== state.connection;
  if ((entry.isDue || mayWorkNow || entry.version !== version) && !entry.isLoading && !document.hidden) {
    clearTimeout(entry.timer);
    Object.assign(entry, { version, connection: state.connection, isDue: false, isLoading: true });
    get(path, query).then((result) => {
      update({ result, isLoading: false });
      if (result.isOutage || pauseMs) entry.timer = setTimeout(update, result.isOutage ? RETRY_MS : pauseMs(result), { isDue: true });
    });
  }
  return entry.result;
}
