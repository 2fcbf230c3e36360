// The stream of updates. Over HTTP/1.1, all tabs of a browser share six connections to a server, and a stream occupies one.
// So the tabs share a single stream, and all else uses requests that end at once.

/** Delay before a stream is opened again after an HTTP error, such as a proxy's during a failover. Browsers give up then. */
const RECONNECT_MS = 1000;
/** Time without news after which the tab that reads the stream counts as frozen or crashed. Keepalives come every 15 s. */
const SILENCE_MS = 40_000;
/** Longest delay before a tab replaces one that has closed. It is random, so that they don't all do it. */
const SUCCESSION_MS = 500;

/** Keep a stream open, and return the function that closes it. `onRefused` resolves to true if trying again is pointless. */
export function openStream(url, { onMessage, onLost, onRefused }) {
  let stream,
    isClosed = false;
  const open = () => {
    if (isClosed) return;
    stream = new EventSource(url);
    stream.onmessage = (message) => onMessage(JSON.parse(message.data));
    stream.onerror = async () => {
      onLost();
      if (stream.readyState !== EventSource.CLOSED) return; // EventSource reconnects automatically
      if (!(await onRefused())) setTimeout(open, RECONNECT_MS);
    };
  };
  open();
  return () => {
    isClosed = true;
    stream.close();
  };
}

/** Let one tab read a stream for all. `open(publish)` opens it and returns what closes it, and every tab gets to `receive`
 *  what is published. A tab takes over when it loads or comes into view, because a browser may freeze the others. It announces
 *  a new term then, and the highest term wins. Web Locks would do the same, but only on HTTPS and localhost. */
export function shareAmongTabs(open, receive) {
  const channel = new BroadcastChannel(location.pathname);
  let term = 0,
    close = null,
    timer;
  const stop = () => {
    clearTimeout(timer);
    close?.();
    close = null;
  };
  const lead = () => {
    stop();
    term = Math.max(Date.now(), term + 1) + Math.random();
    channel.postMessage({ term });
    const own = term;
    close = open((news) => {
      channel.postMessage({ term: own, news });
      receive(news);
    });
  };
  channel.onmessage = ({ data }) => {
    if (data.term < term) return;
    const hasMissedStart = data.term > term && data.news;
    term = data.term;
    if (hasMissedStart) return lead(); // news are changes, and this tab lacks the snapshot that they apply to
    stop();
    timer = setTimeout(lead, data.isLeaving ? Math.random() * SUCCESSION_MS : SILENCE_MS);
    if (data.news) receive(data.news);
  };
  addEventListener('pagehide', () => {
    if (close) channel.postMessage({ term, isLeaving: true });
    stop();
  });
  document.addEventListener('visibilitychange', () => document.hidden || close || lead());
  lead();
}

/** Keep what `open` opens only while `root` is in the document and its tab is in view. Return a function that reopens it. */
export function whileShown(root, open) {
  let close = null;
  const reopen = () => {
    close?.();
    close = root.isConnected && !document.hidden ? open() : null;
  };
  const removal = new MutationObserver(() => {
    if (root.isConnected) return;
    reopen();
    removal.disconnect();
    document.removeEventListener('visibilitychange', reopen);
  });
  removal.observe(document.body, { childList: true, subtree: true });
  document.addEventListener('visibilitychange', reopen);
  queueMicrotask(reopen); // a new element enters the document at the end of its render
  return reopen;
}
