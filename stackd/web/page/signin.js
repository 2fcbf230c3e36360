// Exchanges the link's one-time code for a session cookie, then redirects to the dashboard. Served as /door.js.

const code = location.hash.slice(1);
const message = document.getElementById('message');
const MAX_ATTEMPTS = 5; // browsers abort requests whenever the host's network interfaces change

function say(text) {
  const asCode = (part) => Object.assign(document.createElement('code'), { textContent: part });
  message.replaceChildren(...text.split('`').map((part, at) => (at % 2 ? asCode(part) : part)));
}

async function signIn(remaining = MAX_ATTEMPTS) {
  const response = await fetch('/enter', { method: 'POST', body: code }).catch(() => null);
  if (response || remaining === 1) return response;
  await new Promise((resolve) => setTimeout(resolve, 300));
  return signIn(remaining - 1);
}

addEventListener('hashchange', () => location.reload()); // a link pasted into this tab loads nothing by itself

if (code.startsWith('/')) {
  // A link from a commit status. Browsers send the session cookie only with a request that this site has started.
  location.replace(`/page/#${code}`);
} else if (code) {
  const response = await signIn();
  if (response?.ok) location.replace(await response.text());
  else say(response ? await response.text() : 'Cannot reach the dashboard server. Check that `stackd ui` is still running.');
} else if (location.protocol !== 'https:') {
  const response = await fetch('/sign-in-hint').catch(() => null);
  say(response?.ok ? `To sign in, ${await response.text()}.` : 'Cannot reach the dashboard server.');
} else {
  const response = await fetch('/page/', { method: 'HEAD' }).catch(() => null);
  if (response?.status === 403) say('To sign in, run `stackd ui login`, or ask an admin for a link from `stackd ui invite`.');
  else location.replace('/page/');
}
