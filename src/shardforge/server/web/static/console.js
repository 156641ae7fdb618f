// The login, and the loops that keep each part of the page up to date.

import { selection, showSessions, showStatements } from "./activity.js";
import { ask, token } from "./api.js";
import { showRates } from "./charts.js";
import { showBackups, showHealth, showOverview } from "./cluster.js";
import { $, setText } from "./page.js";

// Each loop has [view, how it is shown, in every how many rounds]. Health must not wait for the others.
const LOOPS = [
  [["overview", showOverview, 1]],
  [["sessions", showSessions, 1], ["statements", showStatements, 4], ["rates", showRates, 5], ["backups", showBackups, 5]],
];
const ROUND_MS = 1000;
const TYPING_MS = 250;

function leave() {
  token.forget();
  location.reload(); // nothing that one role saw stays for the next
}

const pathOf = (view) => (view === "statements" ? `${view}?${selection()}` : view);

// An answer is dropped if the user has chosen something else meanwhile.
async function refresh(view, show) {
  const path = pathOf(view);
  try {
    const answer = await ask(path);
    if (path === pathOf(view)) show(answer);
  } catch (error) {
    if (error.status === 401) leave();
    else if (view === "overview") showHealth("unavailable", error.message);
    else setText($(`#${view} .note`), error.message);
  }
}

async function keepUp(views) {
  for (let round = 0; token.get(); round++) {
    for (const [view, show, every] of views) {
      if (round === 0 || (round % every === 0 && !document.hidden)) await refresh(view, show);
    }
    await new Promise((resume) => setTimeout(resume, ROUND_MS));
  }
}

function open() {
  const known = Boolean(token.get());
  $("#login").hidden = known;
  $("#console").hidden = $("#account").hidden = !known;
  if (known) LOOPS.forEach(keepUp);
}

// The node would refuse the password, but only after the network has seen it. A disabled field is not sent.
if (!isSecureContext) {
  $("#login").elements.password.disabled = true;
  setText($("#login-error"), "A password needs https://, or a tunnel to the node's loopback address.");
}
$("#login").onsubmit = async (event) => {
  event.preventDefault();
  try {
    token.set((await ask("login", Object.fromEntries(new FormData(event.target)))).token);
    event.target.reset();
    open();
  } catch (error) {
    setText($("#login-error"), error.message);
  }
};
let typing;
$("#selection").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(refresh, TYPING_MS, "statements", showStatements);
};
$("#selection").onsubmit = (event) => event.preventDefault();
$("#logout").onclick = () => ask("logout", {}).finally(leave);
open();
