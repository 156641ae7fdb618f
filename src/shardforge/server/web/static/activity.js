// Renders the costliest statements with their plans, and the sessions.

import { ask } from "./api.js";
import { $, counted, dateAndTime, duration, element, setText, showRows } from "./page.js";

const SESSIONS_SHOWN = 200;
const QUESTION_CHARACTERS_MAX = 300;

// Plans are requested one at a time: a browser opens only six connections, and the overview must not wait for one.
let lastPlan = Promise.resolve();

export const selection = () => new URLSearchParams(new FormData($("#selection")));

export function showStatements(statements) {
  const chosen = selection();
  const isNarrowed = chosen.get("words").trim() || chosen.get("minutes") !== "0";
  const none = isNarrowed ? "No statement matches." : "There are no recorded statements that this role may see.";
  setText($("#statements .note"), statements.length ? countedSince(statements[0]) : none);
  showRows($("#statements .rows"), statements, (one) => JSON.stringify(one.identity), newStatement, (row, one) => {
    const [user, database] = one.identity;
    const mean = `${duration(one.mean_ms / 1000)} each`;
    const facts = [counted(one.calls, "call"), mean, counted(one.rows, "row")];
    if (one.keys_per_row) facts.push(`${counted(Number(one.keys_per_row.toPrecision(3)), "key")} read per row`);
    facts.push(`${user} in ${database}`);
    const planned = Object.entries(one.planned).map(([reason, times]) => `${reason} ${times}`);
    if (planned.length) facts.push(`plans made: ${planned.join(", ")}`);
    setText($(".quiet", row), facts.join(" · "));
    setText($(".total", row), duration(one.total_ms / 1000));
    $("meter", row).value = one.share;
    $("meter", row).title = `${Math.round(one.share * 100)} % of the time of all statements`;
    if (row.classList.contains("open")) showPlan(row, one);
  });
}

const countedSince = (one) => `A node that restarts loses its counts. They are complete since ${dateAndTime(one.counted_since_us / 1000)}.`;

// An open plan is requested again on each refresh, because an index or new statistics may have changed it.
async function showPlan(row, one) {
  if (row.isPlanning) return;
  row.isPlanning = true;
  let parts;
  try {
    const asked = lastPlan.then(() => ask("plan", one.identity));
    lastPlan = asked.catch(() => {});
    const found = await asked;
    const advice = (index) => element("p", "advice", "This index would help: ", element("code", "", index));
    parts = [element("pre", "", found.plan.join("\n")), ...found.indexes.map(advice)];
  } catch (error) {
    parts = [element("p", "bad", error.message)];
  }
  row.isPlanning = false;
  // Rewriting unchanged text would clear the user's selection.
  if ($(".plan", row).textContent !== parts.map((part) => part.textContent).join("")) $(".plan", row).replaceChildren(...parts);
}

function newStatement(one) {
  const button = element("button", "", "Plan");
  const plan = element("div", "wide plan");
  const side = element("div", "side", element("span", "total"), element("meter"), button);
  const row = element("div", "row", element("div", "", element("code", "", one.text), element("div", "quiet")), side, plan);
  plan.hidden = true;
  button.onclick = () => {
    plan.hidden = !row.classList.toggle("open");
    plan.replaceChildren();
    if (!plan.hidden) showPlan(row, one);
  };
  return row;
}

// Locks are held until the transaction ends, so its age matters more than that of its last statement.
const ageOf = (session) => session.transaction_seconds ?? session.seconds;

// Orders sessions by lock waits: root blockers come first, and each waiter follows all sessions that it waits for.
// Sessions that are not involved in any wait come last.
function depthsOf(sessions, awaited) {
  const blockers = new Map(sessions.map((one) => [one.pid, one.waits_for]));
  const depths = new Map();
  const depthOf = (pid) => {
    if (!depths.has(pid)) {
      depths.set(pid, 0); // the nodes respond at different times, so there may be a cycle
      depths.set(pid, Math.max(-1, ...(blockers.get(pid) ?? []).map(depthOf)) + 1);
    }
    return depths.get(pid);
  };
  return new Map(sessions.map((one) => [one.pid, awaited.has(one.pid) || one.waits_for.length ? depthOf(one.pid) : sessions.length]));
}

export function showSessions(sessions) {
  const awaited = new Set(sessions.flatMap((one) => one.waits_for));
  const busy = sessions.filter((one) => one.state !== "idle" || awaited.has(one.pid));
  const depths = depthsOf(sessions, awaited);
  busy.sort((one, other) => depths.get(one.pid) - depths.get(other.pid) || ageOf(other) - ageOf(one));
  setText($("#sessions .note"), `${busy.length} busy, ${sessions.length - busy.length} idle${busy.length > SESSIONS_SHOWN ? `. The first ${SESSIONS_SHOWN} are shown.` : ""}`);
  showRows($("#sessions .rows"), busy.slice(0, SESSIONS_SHOWN), (one) => one.pid, newSession, (row, one) => {
    const waiters = sessions.filter((other) => other.waits_for.includes(one.pid)).map((other) => other.pid);
    const facts = [
      `session ${one.pid}`,
      one.waits_for.length ? `waits for ${one.waits_for.join(", ")}` : one.state,
      waiters.length && `blocks ${waiters.join(", ")}`,
      ageOf(one) - one.seconds >= 0.1 && `${one.state === "active" ? "statement began" : "last statement"} ${duration(one.seconds)} ago`,
      `${one.user} in ${one.database}`,
      one.client,
      one.application,
    ];
    row.session = one;
    row.classList.toggle("waiting", one.waits_for.length > 0);
    setText($("code", row), one.text);
    setText($(".quiet", row), facts.filter(Boolean).join(" · "));
    setText($(".total", row), duration(ageOf(one)));
    $(".total", row).title = "Transaction age";
    setText($("button", row), one.state === "active" ? "Cancel" : "End session");
  });
}

function newSession() {
  const button = element("button");
  const side = element("div", "side", element("span", "total"), button);
  const row = element("div", "row", element("div", "", element("code"), element("div", "quiet")), side);
  button.onclick = async () => {
    const { pid, began, state, user, database, text } = row.session;
    const terminate = state !== "active";
    // Rows can move under the pointer, so the confirmation names the session that was clicked.
    const question = terminate ? `End session ${pid}, and roll its transaction back?` : `Cancel the statement of session ${pid}?`;
    if (!confirm(`${question}\n\n${user} in ${database}: ${text.slice(0, QUESTION_CHARACTERS_MAX)}`)) return;
    try {
      await ask("signal", { pid, began, terminate });
      setText($("#sessions .outcome"), "");
    } catch (error) {
      setText($("#sessions .outcome"), error.message);
    }
  };
  return row;
}
