// The costliest statements with their plans, and the sessions.

import { ask } from "./api.js";
import { $, counted, duration, element, setText, showRows } from "./page.js";

const SESSIONS_SHOWN = 200;

export const selection = () => new URLSearchParams(new FormData($("#selection")));

export function showStatements(statements) {
  const chosen = selection();
  const isNarrowed = chosen.get("words").trim() || chosen.get("minutes") !== "0";
  const none = isNarrowed ? "No statement matches." : "No statement has run that this role may see.";
  setText($("#statements .note"), statements.length ? "" : none);
  showRows($("#statements .rows"), statements, (one) => JSON.stringify(one.identity), newStatement, (row, one) => {
    const [user, database] = one.identity;
    const mean = `${duration(one.mean_ms / 1000)} each`;
    const facts = [counted(one.calls, "call"), mean, counted(one.rows, "row")];
    if (one.keys_per_row) facts.push(`${counted(Number(one.keys_per_row.toPrecision(3)), "key")} read for each row`);
    facts.push(`${user} in ${database}`);
    const planned = Object.entries(one.planned).map(([reason, times]) => `${reason} ${times}`);
    if (planned.length) facts.push(`plans made: ${planned.join(", ")}`);
    setText($(".quiet", row), facts.join(" · "));
    setText($(".total", row), duration(one.total_ms / 1000));
    $("meter", row).value = one.share;
    $("meter", row).title = `${Math.round(one.share * 100)} % of the time of all statements`;
  });
}

function newStatement(one) {
  const button = element("button", "", "Plan");
  const plan = element("div", "wide plan");
  const side = element("div", "side", element("span", "total"), element("meter"), button);
  const row = element("div", "row", element("div", "", element("code", "", one.text), element("div", "quiet")), side, plan);
  plan.hidden = true;
  button.onclick = async () => {
    plan.hidden = !row.classList.toggle("open");
    if (plan.hidden) return;
    try {
      const found = await ask("plan", one.identity);
      const advice = (index) => element("p", "advice", "This index would help: ", element("code", "", index));
      plan.replaceChildren(element("pre", "", found.plan.join("\n")), ...found.indexes.map(advice));
    } catch (error) {
      plan.replaceChildren(element("p", "bad", error.message));
    }
  };
  return row;
}

export function showSessions(sessions) {
  const awaited = new Set(sessions.flatMap((one) => one.waits_for));
  const busy = sessions.filter((one) => one.state !== "idle" || awaited.has(one.pid));
  busy.sort((one, other) => awaited.has(other.pid) - awaited.has(one.pid) || one.began - other.began);
  setText($("#sessions .note"), `${busy.length} at work, ${sessions.length - busy.length} idle`);
  showRows($("#sessions .rows"), busy.slice(0, SESSIONS_SHOWN), (one) => one.pid, newSession, (row, one) => {
    const waiters = sessions.filter((other) => other.waits_for.includes(one.pid)).map((other) => other.pid);
    const facts = [
      `session ${one.pid}`,
      one.waits_for.length ? `waits for ${one.waits_for.join(", ")}` : one.state,
      waiters.length && `blocks ${waiters.join(", ")}`,
      `${one.user} in ${one.database}`,
      one.client,
      one.application,
    ];
    row.session = one;
    row.classList.toggle("waiting", one.waits_for.length > 0);
    setText($("code", row), one.text);
    setText($(".quiet", row), facts.filter(Boolean).join(" · "));
    setText($(".total", row), duration(one.seconds));
    setText($("button", row), one.state === "active" ? "Cancel" : "End session");
  });
}

function newSession() {
  const button = element("button");
  const side = element("div", "side", element("span", "total"), button);
  const row = element("div", "row", element("div", "", element("code"), element("div", "quiet")), side);
  button.onclick = async () => {
    const { pid, began, state } = row.session;
    const terminate = state !== "active";
    if (terminate && !confirm(`End session ${pid}, and roll its transaction back?`)) return;
    try {
      await ask("signal", { pid, began, terminate });
      setText($("#sessions .outcome"), "");
    } catch (error) {
      setText($("#sessions .outcome"), error.message);
    }
  };
  return row;
}
