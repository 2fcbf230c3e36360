// Follows a log through a reader on the server, and replaces the reader whenever it can't deliver all lines any more.

import { get, post, sleep } from './requests.js';
import { state } from './store.js';

const FIRST_POLL_MS = 50;
const POLL_MS = 1000;
const FIRST_RETRY_MS = 1000;
const RETRY_MS = 5000;
const FIRST_REREAD_MS = 5000;
const REREAD_MS = 300_000;

/** Follow a log until the returned function is called. `start()` returns the query of each new reader, which may repeat
 *  earlier lines. `tasks()` returns a text that changes with the log's tasks. */
export function followLog({ start, tasks, onUpdate }) {
  let reader,
    isClosed = false,
    retryMs = FIRST_RETRY_MS,
    rereadMs = FIRST_REREAD_MS;
  const closeReader = () => {
    if (reader) post('close-log?' + new URLSearchParams({ reader }), {}, true);
    reader = null;
  };

  /** Pass on one reader's updates until another is needed. Return the reason if that is a failure. */
  const read = async () => {
    const known = tasks(),
      opened = await get('open-log', start());
    if (opened.error) return opened.error;
    reader = opened.reader;
    let rereadAt = Infinity,
      hasEnded = false;
    for (let pause = FIRST_POLL_MS; ; pause = Math.min(2 * pause, POLL_MS)) {
      await sleep(pause);
      if (isClosed || (hasEnded && tasks() !== known)) return;
      if (Date.now() > rereadAt) {
        rereadMs = Math.min(2 * rereadMs, REREAD_MS);
        return;
      }
      if (hasEnded) continue;
      const update = await get('read-log', { reader });
      if (isClosed || update.error || update.failure) return update.error ?? update.failure;
      if (pause === POLL_MS) retryMs = FIRST_RETRY_MS;
      // A node that didn't answer may be back later, with lines that this reader won't ask for again.
      if (update.warnings?.some((warning) => warning.node)) rereadAt = Math.min(rereadAt, Date.now() + rereadMs);
      hasEnded = update.has_ended;
      onUpdate(update);
    }
  };

  const run = async () => {
    while (!isClosed) {
      const failure = await read();
      closeReader();
      if (!failure || isClosed) continue;
      onUpdate({ failure: state.authError || failure });
      do await sleep(retryMs);
      while (state.authError && !isClosed);
      retryMs = Math.min(2 * retryMs, RETRY_MS);
    }
  };
  run();
  return () => {
    isClosed = true;
    closeReader();
  };
}
