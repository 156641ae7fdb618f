// Handles the login, polls each part of the page, and marks the parts whose data is stale.

import { selection, showSessions, showStatements } from "./activity.js";
import { ask, askCluster, token } from "./api.js";
import { showRates } from "./charts.js";
import { lastStatus, showBackups, showHealth, showOverview } from "./cluster.js";
import { $, setText, timeOfDay } from "./page.js";
import { sampleTenants } from "./tenants.js";

// Each view has its own polling loop, so that none waits for another. Its data is stale once a refresh is overdue.
// A view that queries all nodes has to wait for an unresponsive one, so it has a longer timeout than the overview.
const VIEWS = {
  overview: { show: showOverview, everyMs: 1000, patienceMs: 3000 },
  sessions: { show: showSessions, everyMs: 1000, patienceMs: 6000, lacks: "sessions" },
  statements: { show: showStatements, everyMs: 4000, patienceMs: 6000, lacks: "statements" },
  rates: { show: showRates, everyMs: 5000, patienceMs: 6000, lacks: "newest samples" },
  backups: { show: showBackups, everyMs: 5000, patienceMs: 6000 },
};
const WATCH_MS = 250;
const TYPING_MS = 250;

function leave(reason) {
  if (!token.get()) return; // another request was refused first, or the user has logged out
  token.forget();
  sessionStorage.setItem("ended", reason);
  location.reload(); // clears everything that this role saw before the next login
}

const pathOf = (name) => (name === "statements" ? `${name}?${selection()}` : name);

async function refresh(name) {
  const [view, path] = [VIEWS[name], pathOf(name)];
  try {
    const { answer, missing } = await askCluster(path);
    if (path !== pathOf(name)) return; // the user has changed the selection in the meantime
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

// Date.now() keeps advancing while the computer sleeps, whereas performance.now() may not.
const isOld = (view) => Boolean(view.error) || Date.now() - (view.shownAt ?? view.begunAt) > view.everyMs + view.patienceMs;

function dataOf(view) {
  const skewUs = lastStatus ? lastStatus.now_us - VIEWS.overview.shownAt * 1000 : 0;
  return view.shownAt ? `The data shown is from ${timeOfDay(view.shownAt * 1000 + skewUs)}.` : "";
}

function markOldData() {
  const { overview, ...others } = VIEWS;
  const isLost = isOld(overview);
  $("#console").classList.toggle("old", isLost);
  if (isLost) {
    const node = lastStatus ? `Node ${lastStatus.node} at ${location.host}` : `The node at ${location.host}`;
    const trouble = overview.error?.status ? `cannot report its status: ${overview.error.message}` : "is not responding.";
    showHealth("unknown", `${node}, which serves this page, ${trouble} The cluster's health is unknown. ${dataOf(overview)}`);
  }
  for (const [name, view] of Object.entries(others)) {
    const isRefused = view.error?.status === 403 && !view.shownAt;
    const old = isOld(view) && !isRefused;
    $(`#${name} .data`).classList.toggle("old", old && !isLost);
    const reason = view.error?.message ?? "The response is overdue.";
    setText($(`#${name} .warning`), isLost ? "" : old ? `${reason} ${dataOf(view)}` : lackOf(view));
  }
}

function lackOf({ missing = [], lacks }) {
  if (missing.length === 0) return "";
  const [nodes, their] = missing.length === 1 ? ["node", "its"] : ["nodes", "their"];
  return `Incomplete: there is no response from ${nodes} ${missing.join(", ")}, so ${their} ${lacks} are missing.`;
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
$("#tenants button").onclick = sampleTenants;
$("#logout").onclick = () => {
  ask("logout", {}).finally(() => location.reload());
  token.forget();
};
open();
