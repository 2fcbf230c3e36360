// Event streams. Over HTTP/1.1, all tabs of a browser share six connections to a server, and each stream occupies one.

/** Delay before a stream is opened again after an HTTP error, such as a proxy's during a failover. Browsers give up then. */
const RECONNECT_MS = 1000;

/** Keep a stream open, and return the function that closes it. `onRefused` resolves to true if trying again is pointless. */
export function openStream(url, { onOpen, onMessage, onLost, onRefused }) {
  let stream,
    isClosed = false;
  const open = () => {
    if (isClosed) return;
    stream = new EventSource(url);
    stream.onopen = onOpen;
    stream.onmessage = (message) => onMessage(JSON.parse(message.data));
    stream.onerror = async () => {
      onLost?.();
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
 *  what is published. A tab takes over when it loads or comes into view, because a browser may freeze the others. */
export function shareAmongTabs(open, receive) {
  if (!navigator.locks) return open(receive); // browsers have locks only on HTTPS and localhost
  const name = location.pathname,
    channel = new BroadcastChannel(name);
  let close = null,
    queued = null; // the request for the lock, while another tab has it
  const publish = (news) => {
    channel.postMessage(news);
    receive(news);
  };
  const lead = () => {
    close ??= open(publish);
    return new Promise(() => {}); // the lock is held until the tab closes, or another one takes it
  };
  const queue = () => {
    close?.();
    close = null;
    queued = new AbortController();
    const { signal } = queued;
    navigator.locks.request(name, { signal }, lead).catch(() => signal.aborted || queue());
  };
  const takeOver = () => {
    queued?.abort();
    queued = null;
    navigator.locks.request(name, { steal: true }, lead).catch(queue);
  };
  channel.onmessage = ({ data }) => close || receive(data);
  document.addEventListener('visibilitychange', () => !document.hidden && queued && !close && takeOver());
  takeOver();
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
