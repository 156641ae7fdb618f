// Renders the busiest and the largest tenants. Sampling costs every node some work, so it runs only on request.

import { ask } from "./api.js";
import { $, bytes, counted, element, setText, timeOfDay } from "./page.js";

function rowOf(tenant, amount) {
  const places = tenant.shards.map(([shard, leader]) => `shard ${shard}, ${leader ? `led by node ${leader}` : "no leader"}`);
  const facts = tenant.table ? [`${tenant.table} in ${tenant.database}`, ...places] : places;
  const meter = Object.assign(element("meter"), { value: tenant.share });
  const side = element("div", "side", `${amount} · ${(100 * tenant.share).toFixed(1)} %`, meter);
  return element("div", "row", element("div", "", element("code", "", tenant.value), element("div", "quiet", facts.join(" · "))), side);
}

function showRanking(name, tenants, format, none) {
  const rows = tenants.map((tenant) => rowOf(tenant, format(tenant.amount)));
  $(`#${name}`).replaceChildren(...(rows.length ? rows : [element("p", "quiet", none)]));
}

function lackOf({ silent_nodes, unweighed_shards }) {
  const lacks = [
    ...silent_nodes.map((node) => `Node ${node} did not respond, so its load is missing.`),
    unweighed_shards.length && `The sizes in these shards are missing: ${unweighed_shards.join(", ")}.`,
  ].filter(Boolean);
  return lacks.length ? `Incomplete: ${lacks.join(" ")}` : "";
}

export async function sampleTenants() {
  const [button, data, warning] = [$("#tenants button"), $("#tenants .data"), $("#tenants .warning")];
  button.disabled = true;
  try {
    const top = await ask("tenants", {});
    showRanking("busiest", top.busiest, (rate) => `${counted(Math.round(rate), "request")}/s`, "No tenant had a request.");
    showRanking("largest", top.largest, bytes, "No table with a shard key has data.");
    setText($("#tenants .note"), `Estimated at ${timeOfDay(top.now_us)}.`);
    setText(warning, lackOf(top));
    data.hidden = false;
  } catch (error) {
    setText(warning, error.message);
    data.hidden = true;
  }
  button.disabled = false;
}
