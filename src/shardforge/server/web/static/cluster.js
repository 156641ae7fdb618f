// Renders the cluster's health, the map of nodes and shards, the events and the backups.

import { $, ago, bytes, counted, dateAndTime, duration, element, setText, showRows } from "./page.js";

const CAUGHT_UP_ENTRIES = 500;
const NUMBERED_SHARDS_MAX = 60;
const CHANGES_SHOWN = 8;
const SPANS_SHOWN = 3;

export let lastStatus = null;
let places = [];

export function showHealth(health, sentence) {
  $("#health").className = health;
  setText($("#health"), sentence);
}

export function showOverview(status) {
  lastStatus = status;
  showHealth(status.health, status.summary);
  showRole(status);
  setText($("#cluster"), `${status.cluster}, as seen by node ${status.node}`);
  const held = status.nodes.some((node) => node.holds_version) ? ", held by cluster.hold_version" : "";
  setText($("#version"), `Cluster version ${status.cluster_version}${held}`);
  setText($("#user"), status.user);
  $("#nodes .cards").classList.toggle("many", status.shards.length > NUMBERED_SHARDS_MAX);
  showRows($("#nodes .cards"), status.nodes, (node) => node.id, newCard, (card, node) => showNode(card, node, status));
  showChanges(status);
  showSchedule(status);
  showOtherPlaces(status);
  showMemory(status);
  const alone = "Without a majority, only this node's own view is shown.";
  for (const section of ["#nodes", "#events"]) setText($(`${section} .warning`), status.read_only ? alone : "");
  showRows(
    $("#events .rows"),
    [...status.events].reverse(),
    (event) => `${event.at_us} ${event.event}`,
    (event) => element("div", "row", event.event, element("span", "side quiet")),
    (row, event) => setText($(".side", row), `${event.node ? `seen by node ${event.node}, ` : ""}${ago(event.at_us, status.now_us)}`),
  );
}

function showMemory({ node, memory }) {
  const listed = (users) => Object.entries(users).filter(([, size]) => size).map(([user, size]) => `${user} ${bytes(size)}`).join(", ");
  const parts = `Reserved, whether used or not: ${listed(memory.reserved)}. Also in use: ${listed(memory.used) || "nothing"}.`;
  setText($("#memory"), `Node ${node} has a memory limit of ${bytes(memory.limit)}. ${parts}`);
}

function showRole({ role = "primary", standby }) {
  const sentences = [role === "demoted" ? "This cluster is demoted, and accepts no writes." : "This cluster is a standby, and accepts no writes."];
  if (standby) {
    const delay = standby.delay_seconds ? `, ${duration(standby.delay_seconds)} of which is the configured delay` : "";
    sentences.push(
      standby.place && `It follows ${standby.place}.`,
      standby.moment_us
        ? `It has the commits up to ${new Date(standby.moment_us / 1000).toISOString()}, and is ${duration(Math.max(1, standby.behind_seconds))} behind${delay}.`
        : "It has not applied a backup yet.",
      standby.state === "comparing" && "It is comparing all rows with the backups.",
      standby.promoting && "It is being promoted.",
      standby.failing && `It is failing: ${standby.error ?? "only superusers can see the error"}.`,
    );
  }
  $("#role").hidden = role === "primary";
  $("#role").className = standby?.failing ? "bad" : "";
  setText($("#role"), sentences.filter(Boolean).join(" "));
}

function roleOf(shard, node) {
  const votes = shard.voters.includes(node.id);
  const leaves = shard.voters_outgoing.includes(node.id) && !votes;
  if (!votes && !leaves && !shard.learners.includes(node.id)) return "";
  if (!node.alive || shard.problems[node.id]) return "broken";
  if (leaves || node.state === "draining") return "leaving";
  if (votes) return shard.leader === node.id ? "leader" : "voter";
  const lag = shard.lag[node.id] ?? 0;
  return lag > CAUGHT_UP_ENTRIES || lag >= shard.last ? "arriving" : "learner";
}

function newCard(node) {
  const parts = [element("span", "state"), element("strong"), element("div", "quiet facts")];
  return element("div", "", ...parts, element("div", "quiet caption"), element("div", "tiles"));
}

function showNode(card, node, status) {
  setText($("strong", card), node.name ? `Node ${node.id} (${node.name})` : `Node ${node.id}`);
  const failing = (node.jobs ?? []).filter((job) => job.failing);
  const short = node.disk === "low" || node.disk === "full";
  card.className = `node ${node.alive && !node.excluded ? node.state : status.read_only && !node.excluded ? "unknown" : "down"}${short || (status.read_only && node.alive) || node.clock_wrong || node.sick || failing.length ? " short" : ""}`;
  const role = node.state === "draining" ? "leaving" : node.serving ? "controller" : node.observer ? "observer" : node.reserved ? "reserved" : node.stand_in ? "stand-in" : "up";
  setText($(".state", card), node.excluded ? "excluded" : node.sick ? "sick" : node.alive ? role : status.read_only ? "unknown" : "not responding");
  const facts = [
    node.address,
    node.version && `release ${node.version}`,
    node.locality,
    node.sickness,
    ...failing.map((job) => `the job "${job.name}" keeps failing: ${job.error ?? "only superusers can see the error"}`),
    node.machine !== node.id && `a process of node ${node.machine}`,
    node.alive && node.disk && `${bytes(node.disk_free_bytes)} free`,
    node.alive && node.clock_wrong && `clock is off by ${(node.clock_offset_us / 1e6).toFixed(1)} s`,
  ];
  setText($(".facts", card), facts.filter(Boolean).join(" · "));
  // Without a majority, the state of the other nodes' replicas is unknown.
  const shards = status.read_only && !node.alive ? [] : status.shards.filter((shard) => roleOf(shard, node)).sort((one, other) => one.id - other.id);
  const byNumber = status.shards.length > NUMBERED_SHARDS_MAX ? "" : ", by number";
  setText($(".caption", card), shards.length ? `${counted(shards.length, "shard")}${byNumber}:` : "");
  showRows(
    $(".tiles", card),
    shards,
    (shard) => shard.id,
    (shard) => element("span", "", String(shard.id)),
    (tile, shard) => {
      tile.className = `tile ${roleOf(shard, node)}`;
      tile.title = `Shard ${shard.id}: ${bytes(shard.bytes)}, ${shard.load} requests per second`;
    },
  );
}

function showChanges(status) {
  const changes = status.cut_links.map(
    (link) => `The link from node ${link.source} to node ${link.target} is ${link.state === "cut" ? "cut" : "on probation"}`,
  );
  for (const node of status.nodes.filter((one) => one.alive)) {
    for (const shard of status.shards) {
      const words = {
        broken: `on node ${node.id} is ${shard.problems[node.id]}`,
        arriving: `is being copied to node ${node.id}`,
        leaving: `is moving away from node ${node.id}`,
      }[roleOf(shard, node)];
      if (words) changes.push(`Shard ${shard.id} ${words}`);
    }
  }
  if (changes.length > CHANGES_SHOWN) changes.splice(CHANGES_SHOWN, Infinity, `and ${changes.length - CHANGES_SHOWN} more`);
  changes.push(...(status.placement_notes ?? []).map((note) => note.message));
  showRows($("#nodes .changes"), changes, (change) => change, (change) => element("li", "", change), () => {});
}

// The current destination is shown first. The cluster knows the others only by their ids.
function showSchedule({ backups, now_us }) {
  const lines = [];
  if (!backups) lines.push(["bad", "The state of the backups is unknown, because no controller reports it."]);
  else if (backups.state === "off") lines.push(["", "Not scheduled. Use ALTER SYSTEM SET backup.destination to start backups."]);
  else if (backups.state === "standby" || backups.state === "demoted") lines.push(["quiet", "This cluster schedules no backups until it is promoted."]);
  else {
    const error = backups.last_error;
    lines.push(["destination", `Every ${duration(backups.every_seconds)} to ${backups.destination ?? "a destination that only superusers can see"}`]);
    lines.push(["", backups.last_backup ? `Last backup ${duration(Math.max(1, backups.age_seconds))} ago` : "No backup has finished there yet"]);
    if (backups.failing_since) lines.push(["bad", `Failing since ${dateAndTime(backups.failing_since)}`]);
    if (backups.failing_chores.length) lines.push(["bad", `Failing background tasks: ${backups.failing_chores.join(", ")}`]);
    for (const span of backups.moments.slice(-SPANS_SHOWN)) {
      lines.push(["quiet", `Can be restored: ${dateAndTime(span.from)}${span.from === span.to ? "" : ` to ${dateAndTime(span.to)}`}`]);
    }
    if (error) lines.push([backups.failing_since ? "quiet bad" : "quiet", `Last error, ${dateAndTime(error.at)}: ${error.message ?? error.sqlstate}`]);
    const current = places.find((place) => place.place === backups.place);
    if (current) lines.push(["quiet", factsOf(current, now_us).join(" · ")]);
  }
  showRows($("#backups .schedule"), lines, (line) => line.join(), ([kind, text]) => element("p", kind, text), () => {});
}

function factsOf(place, nowUs) {
  const facts = [
    place.running && `${counted(place.running, "backup")} in progress`,
    place.full_us && `last full backup ${ago(place.full_us, nowUs)}`,
    place.continuous && "every change is retained",
  ];
  return facts.filter(Boolean);
}

function showOtherPlaces({ backups, now_us }) {
  // Without a controller, or with one of release 0.6.0, the current destination is unknown.
  const others = backups?.place === undefined ? [] : places.filter((place) => place.place !== backups.place);
  $("#backups .others").hidden = others.length === 0;
  showRows($("#backups .rows"), others, (place) => place.place, () => element("div", "row quiet"), (row, place) => {
    const last = place.last_us ? `newest backup ${ago(place.last_us, now_us)}` : "no backup has finished";
    setText(row, [`Id ${place.place.slice(0, 8)}: ${last}`, ...factsOf(place, now_us)].join(" · "));
  });
}

export function showBackups(found) {
  places = found;
  if (lastStatus) showOtherPlaces(lastStatus);
}
