// Health, the picture of nodes and shards, events and backups.

import { $, bytes, counted, duration, element, setText, showRows } from "./page.js";

const CAUGHT_UP_ENTRIES = 500;
const NUMBERED_SHARDS_MAX = 60;
const CHANGES_SHOWN = 8;
const SPANS_SHOWN = 3;

export function showHealth(health, sentence) {
  $("#health").className = health;
  setText($("#health"), sentence);
}

export function showOverview(status) {
  showHealth(status.health, status.summary);
  showRole(status);
  setText($("#cluster"), status.cluster);
  const held = status.nodes.some((node) => node.holds_version) ? ", held by cluster.hold_version" : "";
  setText($("#version"), `Cluster version ${status.cluster_version}${held}`);
  setText($("#user"), status.user);
  $("#nodes .cards").classList.toggle("many", status.shards.length > NUMBERED_SHARDS_MAX);
  showRows($("#nodes .cards"), status.nodes, (node) => node.id, newCard, (card, node) => showNode(card, node, status));
  showChanges(status);
  showSchedule(status.backups);
  const users = Object.entries(status.memory.users).map(([user, size]) => `${user} ${bytes(size)}`);
  setText($("#memory"), `This process has ${bytes(status.memory.limit)} of memory. Held or reserved: ${users.join(" · ")}`);
  const events = status.events.map((event, place) => ({ ...event, place })).reverse();
  showRows(
    $("#events .rows"),
    events,
    (event) => `${event.at_us} ${event.event}`,
    (event) => element("div", "row", event.event, element("span", "side quiet")),
    (row, event) => setText($(".side", row), `${duration(Math.max(1, (status.now_us - event.at_us) / 1e6))} ago`),
  );
}

function showRole({ role = "primary", standby }) {
  const sentences = [role === "demoted" ? "This cluster is demoted, and takes no writes." : "This cluster is a standby, and takes no writes."];
  if (standby) {
    const delay = standby.delay_seconds ? `, ${duration(standby.delay_seconds)} of it on purpose` : "";
    sentences.push(
      standby.place && `It follows ${standby.place}.`,
      standby.moment_us
        ? `It has the commits up to ${new Date(standby.moment_us / 1000).toISOString()}, and is ${duration(Math.max(1, standby.behind_seconds))} behind${delay}.`
        : "It has applied no backup yet.",
      standby.state === "comparing" && "It compares all rows with the backups.",
      standby.promoting && "It is being promoted.",
      standby.failing && `It fails: ${standby.error ?? "a superuser sees why"}.`,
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
  return element("div", "", ...parts, element("div", "tiles"));
}

function showNode(card, node, status) {
  setText($("strong", card), node.name ? `Node ${node.id} (${node.name})` : `Node ${node.id}`);
  const failing = (node.jobs ?? []).filter((job) => job.failing);
  const short = node.disk === "low" || node.disk === "full";
  card.className = `node ${node.alive && !node.excluded ? node.state : "down"}${short || node.clock_wrong || node.sick || failing.length ? " short" : ""}`;
  const role = node.state === "draining" ? "leaves" : node.serving ? "controller" : node.observer ? "observer" : "up";
  setText($(".state", card), node.excluded ? "excluded" : node.sick ? "sick" : node.alive ? role : "does not answer");
  const facts = [
    node.address,
    node.version && `release ${node.version}`,
    node.locality,
    node.sickness,
    ...failing.map((job) => `the job "${job.name}" keeps failing: ${job.error ?? "a superuser sees why"}`),
    node.machine !== node.id && `a process of node ${node.machine}`,
    node.alive && node.disk && `${bytes(node.disk_free_bytes)} free`,
    node.alive && node.clock_wrong && `wrong clock, by ${(node.clock_offset_us / 1e6).toFixed(1)} s`,
  ];
  setText($(".facts", card), facts.filter(Boolean).join(" · "));
  showRows(
    $(".tiles", card),
    status.shards.filter((shard) => roleOf(shard, node)),
    (shard) => shard.id,
    (shard) => element("span", "", String(shard.id)),
    (tile, shard) => {
      tile.className = `tile ${roleOf(shard, node)}`;
      tile.title = `Shard ${shard.id}: ${bytes(shard.bytes)}, ${shard.load} requests a second`;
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
        leaving: `moves away from node ${node.id}`,
      }[roleOf(shard, node)];
      if (words) changes.push(`Shard ${shard.id} ${words}`);
    }
  }
  if (changes.length > CHANGES_SHOWN) changes.splice(CHANGES_SHOWN, Infinity, `and ${changes.length - CHANGES_SHOWN} more`);
  showRows($("#nodes .changes"), changes, (change) => change, (change) => element("li", "", change), () => {});
}

function showSchedule(backups) {
  const time = (iso) => new Date(iso).toLocaleString();
  const lines = [];
  if (backups?.state === "on" || backups?.state === "failing") {
    const error = backups.last_error;
    const to = backups.destination ? ` to ${backups.destination}` : "";
    lines.push(["", `Every ${duration(backups.every_seconds)}${to}`]);
    if (backups.failing_since) lines.push(["bad", `Failing since ${time(backups.failing_since)}`]);
    if (backups.failing_chores.length) lines.push(["bad", `Failing beside the backups: ${backups.failing_chores.join(", ")}`]);
    for (const span of backups.moments.slice(-SPANS_SHOWN)) {
      lines.push(["quiet", `Can be restored: ${time(span.from)}${span.from === span.to ? "" : ` to ${time(span.to)}`}`]);
    }
    if (error) lines.push([backups.failing_since ? "bad" : "quiet", `Last error, ${time(error.at)}: ${error.message ?? error.sqlstate}`]);
  }
  const rests = backups?.state === "standby" || backups?.state === "demoted";
  if (rests) lines.push(["quiet", "This cluster schedules no backups until it is promoted."]);
  $("#backups .note").hidden = rests;
  showRows($("#backups .schedule"), lines, (line) => line.join(), ([kind, text]) => element("p", kind, text), () => {});
}

export function showBackups(places) {
  const ago = (us) => `${duration(Math.max(1, (Date.now() * 1000 - us) / 1e6))} ago`;
  setText($("#backups .note"), places.length ? "" : "This cluster knows of no backup. ALTER SYSTEM SET backup.destination has it make them.");
  showRows(
    $("#backups .rows"),
    places,
    (place) => place.place,
    () => element("div", "row", element("strong", "wide"), element("span", "wide quiet")),
    (row, place) => {
      setText($("strong", row), place.last_us ? `Last backup ${ago(place.last_us)}` : "No backup has finished yet");
      const facts = [
        place.running && `${counted(place.running, "backup")} under way`,
        place.full_us && `last full one ${ago(place.full_us)}`,
        place.continuous && "every change is kept",
        `place ${place.place.slice(0, 8)}`,
      ];
      setText($(".quiet", row), facts.filter(Boolean).join(" · "));
    },
  );
}
