"""Formats the status documents that nodes return as tables that fit a terminal."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from rich import box
from rich.table import Column, Table
from rich.text import Text

from shardforge.cli.standby import format_time_us

LISTED_MAX = 20
"""The maximum number of shards that `cluster status` lists."""
SPANS_LISTED = 3
SIMILAR_MAX = 3
"""If more replicas of one node than this have the same kind of problem, they are summarized in one row."""
_ROLES = {"observer": "observer", "reserved": "reserved", "stand_in": "stand-in"}


def whole(document: dict[str, Any]) -> list[Table]:
    """Return the tables of health, nodes and shards. If there are many shards, only unavailable ones are listed."""
    tables = [summary(document), nodes(document), *problems(document), *jobs(document, failing=True)]
    if len(document["shards"]) <= LISTED_MAX:
        return [*tables, shards(document)]
    if unavailable := [shard for shard in document["shards"] if not shard["available"]]:
        tables.append(shards({"shards": unavailable[:LISTED_MAX]}))
    note = Table.grid()
    note.add_row(f"There are {len(document['shards'])} shards. `shardforge cluster shards` lists them all.")
    return [*tables, note]


def summary(found: dict[str, Any]) -> Table:
    """Return a short summary of the cluster."""
    table = Table.grid(padding=(0, 2))
    controller_node = found["serving_node"]
    table.add_row("health", found["summary"])
    table.add_row("cluster", f"{found['cluster']} ({found['cluster_id']})")
    table.add_row("version", _version(found))
    table.add_row("controller", "none (read-only)" if controller_node is None else f"node {controller_node}")
    for row in (*_role(found), *_reservations(found)):
        table.add_row(*row)
    table.add_row("under-replicated shards", str(found["under_replicated_shards"]))
    table.add_row("unavailable shards", str(found["unavailable_shards"]))
    for note in found.get("placement_notes", ()):
        table.add_row("placement", Text(note["message"]))
    for name, text in _backups(found.get("backups")):
        table.add_row(name, Text(text))
    for link in found.get("cut_links", ()):
        table.add_row(f"link from {link['source']} to {link['target']}", link["state"])
    for node in found["nodes"]:
        if node.get("disk") in ("low", "full"):
            free = f"{node['disk_free_bytes'] / 1e6:.0f} of {node['disk_bytes'] / 1e6:.0f} MB free"
            table.add_row(f"disk of node {node['id']}", f"{node['disk']}: {free}")
        if count := len(node.get("repaired", ())):
            table.add_row(
                f"disk of node {node['id']}", f"corruption was repaired ({count}): see the node's logs/error.log"
            )
    return table


def _role(document: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the summary rows for a standby or demoted cluster."""
    role, standby = document.get("role", "primary"), document.get("standby")
    if role == "primary":
        return []
    if standby is None:
        return [("role", f"{role}: read-only until `shardforge standby promote`")]
    source = standby["place"] or "another cluster"
    rows = [("role", f"standby of {source}{', which is being promoted' if standby['promoting'] else ''}")]
    if standby["moment_us"] is None:
        rows.append(("has commits up to", "nothing yet"))
    else:
        delay = f" ({standby['delay_seconds']:.0f} s configured delay)" if standby["delay_seconds"] else ""
        rows.append(("has commits up to", format_time_us(standby["moment_us"])))
        rows.append(("behind", f"{standby['behind_seconds']:.0f} s{delay}"))
    if standby.get("state") == "comparing":
        rows.append(("state", "comparing all rows with the backups"))
    if compared := standby.get("last_comparison"):
        rows.append(("last comparison", f"at {format_time_us(compared['moment_us'])}, because {compared['reason']}"))
    if standby["failing"]:
        rows.append(("replication error", standby["error"] or "only superusers can see the error"))
    return rows


def _reservations(document: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the summary rows about reserved processes and their stand-ins."""
    meanings = (
        ("reserved", "reserved", "kept free of clients and data, because many processes may wait for timestamps there"),
        ("stand_in", "stand-ins", "started automatically, to do the work of a reserved process on the same machine"),
        ("lacks_stand_in", "no stand-in yet", "if this lasts, the machine's log says why"),
    )
    return [
        (title, f"{'node' if len(ids) == 1 else 'nodes'} {', '.join(ids)}: {meaning}")
        for key, title, meaning in meanings
        if (ids := [str(node["id"]) for node in document["nodes"] if node.get(key)])
    ]


def _backups(backups: dict[str, Any] | None) -> list[tuple[str, str]]:
    """Return the summary rows about backups. Only the controller reports them."""
    if backups is None:
        return []
    schedule = f"every {backups['every_seconds']} s" + (f" to {to}" if (to := backups["destination"]) else "")
    last = f"the latest is from {_time(backups['last_backup'])}" if backups["last_backup"] else "no backup yet"
    state = {
        "on": f"{schedule}; {last}",
        "failing": f"FAILING since {_time(backups['failing_since'])}: {schedule}; {last}",
        "off": f"not scheduled; {last}",
        "standby": "none while this cluster is a standby",
        "demoted": f"none while this cluster is demoted; {last}",
    }
    lines = [("backups", state[backups["state"]])]
    for span in backups["moments"][-SPANS_LISTED:]:
        end = "" if span["from"] == span["to"] else f" to {_time(span['to'])}"
        lines.append(("can be restored", f"{_time(span['from'])}{end}"))
    if backups["moments"][:-SPANS_LISTED]:
        lines.insert(1, ("can be restored", "also earlier times: see `shardforge backup list`"))
    if chores := backups["failing_chores"]:
        lines.append(("backup maintenance", f"FAILING: {', '.join(chores)}"))
    if error := backups["last_error"]:
        lines.append(("last backup error", f"{_time(error['at'])}: {error['message'] or error['sqlstate']}"))
    return lines


def _time(iso: str | None) -> str:
    return "" if iso is None else datetime.fromisoformat(iso).astimezone().isoformat(" ", "seconds")


def _version(document: dict[str, Any]) -> str:
    held = any(node["holds_version"] for node in document["nodes"])
    return f"{document['cluster_version']}{', held by cluster.hold_version' if held else ''}"


def nodes(found: dict[str, Any]) -> Table:
    """Return a table with one row per node. A machine's additional processes are listed below its first one."""
    table = _wide("node", "address", "release", "state", "role", "alive", "ctrl", "holds", "leads", "silent", gap=1)
    for node in sorted(found["nodes"], key=lambda node: (node.get("machine", node["id"]), node["id"])):
        machine = node.get("machine", node["id"])
        table.add_row(
            f"{node['id']} {node.get('name') or ''}".rstrip() if machine == node["id"] else f"└ {node['id']}",
            node["address"],
            node["version"] or "-",
            _state(node),
            next((name for key, name in _ROLES.items() if node.get(key)), "voter"),
            _yes_no(node["alive"]),
            _yes_no(node["serving"]),
            str(node["replicas"]),
            str(node["leaders"]),
            f"{node['silent_seconds']:.1f} s",
        )
    return table


def _state(node: dict[str, Any]) -> str:
    return "excluded" if node.get("excluded") else "sick" if node.get("sick") else str(node["state"])


def shards(found: dict[str, Any]) -> Table:
    """Return a table with one row per shard."""
    table = _wide("shard", "leader", "voters", "learners", "term", "applied", "lag", "MB", "healthy")
    for shard in found["shards"]:
        lag = max(shard["lag"].values(), default=0)
        table.add_row(
            str(shard["id"]),
            str(shard["leader"] or "-"),
            _list(shard["voters"]),
            _list(shard["learners"]),
            str(shard["term"]),
            str(shard["applied"]),
            str(lag),
            f"{shard['bytes'] / 1e6:.1f}",
            _yes_no(shard["replicated"]),
        )
    return table


def problems(document: dict[str, Any]) -> list[Table]:
    """Return a table of the replicas that have problems, ordered by node, or no table if there are none."""
    by_kind: dict[tuple[int, str], list[tuple[int, str]]] = {}
    for shard in document["shards"]:
        for node, problem in shard.get("problems", {}).items():
            kind = problem.partition(" ")[0]  # the rest of the text has figures and reasons
            by_kind.setdefault((int(node), kind), []).append((shard["id"], problem))
    table = Table("shard", "node", "problem", box=box.SIMPLE_HEAD, show_edge=False)
    for (node, _), replicas in sorted(by_kind.items()):
        number, example = replicas[0]
        if len(replicas) > 1 and all(problem == example for _, problem in replicas):
            table.add_row(f"{len(replicas)} shards", str(node), example)
        elif len(replicas) > SIMILAR_MAX:
            table.add_row(f"{len(replicas)} shards", str(node), f"such as shard {number}: {example}")
        else:
            for number, problem in replicas:
                table.add_row(str(number), str(node), problem)
    return [table] if table.row_count else []


def jobs(document: dict[str, Any], *, failing: bool = False) -> list[Table]:
    """Return a table of each node's background jobs, or only of the failing ones if `failing` is set."""
    table = Table("node", "job", "state", "last success", "last error", box=box.SIMPLE_HEAD, show_edge=False)
    for node in document["nodes"]:
        if node.get("jobs") is None and not failing:
            table.add_row(str(node["id"]), "-", "unknown")
        for job in node.get("jobs") or ():
            if job["failing"] or not failing:
                state = "FAILING" if job["failing"] else "running" if job["running"] else "ended"
                success = _format_time_us(job["succeeded_us"])
                error = f"{_format_time_us(job['failed_us'])}: {job['error'] or 'only superusers can see the error'}"
                table.add_row(str(node["id"]), job["name"], state, success, Text(error if job["failures"] else "-"))
    return [table] if table.row_count else []


def _format_time_us(us: int) -> str:
    return datetime.fromtimestamp(us // 1_000_000, UTC).astimezone().isoformat(" ") if us else "-"


def locks(document: dict[str, Any]) -> list[Table]:
    """Return one table each for table locks and row locks."""
    on_tables = Table("table", "session", "mode", "granted")
    for lock in document["tables"]:
        on_tables.add_row(lock["table"], str(lock["pid"] or "-"), lock["mode"], _yes_no(lock["granted"]))
    on_rows = Table("row of", Column("key", overflow="fold"), "session", "transaction", "mode", "granted")
    for lock in document["rows"]:
        on_rows.add_row(
            lock["table"] or "-",
            lock["key"],
            str(lock["pid"] or "-"),
            str(lock["transaction"]),
            lock["mode"],
            _yes_no(lock["granted"]),
        )
    return [on_tables, on_rows]


def events(document: dict[str, Any]) -> Table:
    """Return a table with one row per event. Ages are computed from this machine's clock."""
    table, now = Table("seconds ago", "event"), datetime.now(UTC).timestamp()
    for event in document["events"]:
        table.add_row(f"{max(0.0, now - event['at_us'] / 1e6):.0f}", event["event"])
    return table


def _wide(*headers: str, gap: int = 2) -> Table:
    """Return a table without vertical borders, to leave room for many columns."""
    columns = [Column(header, no_wrap=True) for header in headers]
    return Table(*columns, box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, gap - 1, 0, 0))


def _yes_no(value: bool) -> str:
    return "yes" if value else "no"


def _list(values: list[int]) -> str:
    return ",".join(map(str, values)) or "-"


def replicas(document: Sequence[dict[str, Any]]) -> Table:
    """Return a table with one row per verified shard."""
    table = Table("shard", "entry", "pairs", "MB", "digest", "equal", Column("replicas", no_wrap=True))
    for shard in document:
        digested = [replica for replica in shard["replicas"] if not replica["error"]]
        reference = next((replica for replica in digested if not replica["differs"]), None)
        pairs, size, digest = ("-", "-", "-")
        if reference is not None:
            pairs, size, digest = (str(reference["pairs"]), f"{reference['bytes'] / 1e6:.1f}", reference["digest"][:12])
        table.add_row(
            str(shard["id"]),
            str(shard["index"]),
            pairs,
            size,
            digest,
            _yes_no(shard["equal"]),
            ", ".join(_replica(replica) for replica in shard["replicas"]),
        )
    return table


def _replica(replica: dict[str, Any]) -> str:
    if replica["error"]:
        return f"{replica['node']}: not compared"
    return f"{replica['node']}: DIFFERS" if replica["differs"] else str(replica["node"])
