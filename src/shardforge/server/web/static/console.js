// The login, the loops that keep each part of the page up to date, and the marks on what is not.

import { selection, showSessions, showStatements } from "./activity.js";
import { ask, askCluster, token } from "./api.js";
import { showRates } from "./charts.js";
import { lastStatus, showBackups, showHealth, showOverview } from "./cluster.js";
import { $, setText, timeOfDay } from "./page.js";

// Each view has a loop of its own, so that none waits for another. Its data is old once the next is overdue.
// A view that asks all nodes waits for a silent one, so it has more patience than the overview.
const VIEWS = {
  overview: { show: showOverview, everyMs: 1000, patienceMs: 3000 },
  sessions: { show: showSessions, everyMs: 1000, patienceMs: 6000, lacks: "sessions" },
  statements: { show: showStatements, everyMs: 4000, patienceMs: 6000, lacks: "statements" },
  rates: { show: showRates, everyMs: 5000, patienceMs: 6000, lacks: "newest readings" },
  backups: { show: showBackups, everyMs: 5000, patienceMs: 6000 },
};
const WATCH_MS = 250;
const TYPING_MS = 250;

function leave(reason) {
  if (!token.get()) return; // the first refusal has the reason, because it makes the node forget the token
  token.forget();
  sessionStorage.setItem("ended", reason);
  location.reload(); // nothing that one role saw stays for the next
}

const pathOf = (name) => (name === "statements" ? `${name}?${selection()}` : name);

async function refresh(name) {
  const [view, path] = [VIEWS[name], pathOf(name)];
  try {
    const { answer, missing } = await askCluster(path);
    if (path !== pathOf(name)) return; // the user has chosen something else meanwhile
    view.show(answer);
    Object.assign(view, { missing, error: null, shownAt: Date.now() });
  } catch (error) {
    if (error.status === 401) leave(error.message);
    view.error = error;
  }
  markOldData();
}

async function keepUp(name) {
  const view = VIEWS[name];
  view.begunAt = Date.now();
  for (let isFirst = true; token.get(); isFirst = false) {
    if (isFirst || !document.hidden) await refresh(name);
    await new Promise((resume) => setTimeout(resume, view.everyMs));
  }
}

// Date.now() goes on while the computer sleeps, which performance.now() may not.
const isOld = (view) => Boolean(view.error) || Date.now() - (view.shownAt ?? view.begunAt) > view.everyMs + view.patienceMs;

function dataOf(view) {
  const skewUs = lastStatus ? lastStatus.now_us - VIEWS.overview.shownAt * 1000 : 0;
  return view.shownAt ? `What is shown is from ${timeOfDay(view.shownAt * 1000 + skewUs)}.` : "";
}

function markOldData() {
  const { overview, ...others } = VIEWS;
  const isLost = isOld(overview);
  $("#console").classList.toggle("old", isLost);
  if (isLost) {
    const node = lastStatus ? `Node ${lastStatus.node} at ${location.host}` : `The node at ${location.host}`;
    const trouble = overview.error?.status ? `cannot report: ${overview.error.message}` : "does not answer.";
    showHealth("unknown", `${node}, which serves this page, ${trouble} The cluster's health is unknown. ${dataOf(overview)}`);
  }
  for (const [name, view] of Object.entries(others)) {
    const isRefused = view.error?.status === 403 && !view.shownAt;
    const old = isOld(view) && !isRefused;
    $(`#${name} .data`).classList.toggle("old", old && !isLost);
    const reason = view.error?.message ?? "The answer is overdue.";
    setText($(`#${name} .warning`), isLost ? "" : old ? `${reason} ${dataOf(view)}` : lackOf(view));
  }
}

function lackOf({ missing = [], lacks }) {
  if (missing.length === 0) return "";
  const [nodes, their] = missing.length === 1 ? ["node", "its"] : ["nodes", "their"];
  return `Incomplete: there is no answer from ${nodes} ${missing.join(", ")}, so ${their} ${lacks} are missing.`;
}

function open() {
  const known = Boolean(token.get());
  $("#login").hidden = known;
  $("#console").hidden = $("#account").hidden = !known;
  if (!known) return;
  Object.keys(VIEWS).forEach(keepUp);
  setInterval(markOldData, WATCH_MS);
  document.onvisibilitychange = () => document.hidden || Object.keys(VIEWS).forEach(refresh);
}

setText($("#login-error"), sessionStorage.getItem("ended") ?? "");
sessionStorage.removeItem("ended");
// The node would refuse the password, but only after the network has seen it. A disabled field is not sent.
if (!isSecureContext) {
  $("#login").elements.password.disabled = true;
  $("#login-error").append(" A password needs https://, or a tunnel to the node's loopback address.");
}
$("#login").onsubmit = async (event) => {
  event.preventDefault();
  $("#login button").disabled = true; // a second login would start the loops again
  try {
    token.set((await ask("login", Object.fromEntries(new FormData(event.target)))).token);
    event.target.reset();
    open();
  } catch (error) {
    setText($("#login-error"), error.message);
    $("#login button").disabled = false;
  }
};
let typing;
$("#selection").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(refresh, TYPING_MS, "statements");
};
$("#selection").onsubmit = (event) => event.preventDefault();
$("#logout").onclick = () => {
  ask("logout", {}).finally(() => location.reload());
  token.forget();
};
open();
