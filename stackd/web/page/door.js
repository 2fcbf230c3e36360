// Trades the code in the link, which works once, for a cookie, and goes on to the page.

const code = location.hash.slice(1);
const said = document.getElementById('said');
const TRIES = 5; // a browser breaks off what it loads whenever the machine gets or loses a network

async function enter(left = TRIES) {
  const answer = await fetch('/enter', { method: 'POST', body: code }).catch(() => null);
  if (answer || left === 1) return answer;
  await new Promise((resolve) => setTimeout(resolve, 300));
  return enter(left - 1);
}

if (code) {
  const answer = await enter();
  if (answer?.ok) location.replace(await answer.text());
  else said.textContent = answer ? await answer.text() : 'Nobody answers: `stackd ui` has ended.';
} else {
  said.textContent = 'Open the link that `stackd ui` has printed.';
}
