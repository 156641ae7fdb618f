"""Builds the status document that `shardforge cluster status --json` prints.

It consists of plain values and is a stable interface for scripts: keys may be added, but are never changed or removed.
docs/reference/metrics.md lists them.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

from msgspec.structs import asdict

from shardforge.cluster.empty_nodes import Note
from shardforge.cluster.events import Event
from shardforge.cluster.health import DAMAGED, QUARANTINED
from shardforge.cluster.links import Link, describe_faults
from shardforge.cluster.members import ACTIVE, DRAINING, Member, machine_count, odd
from shardforge.cluster.reserving import Reservations
from shardforge.cluster.sickness import Symptom
from shardforge.encoding.keys import without_values
from shardforge.ids import NodeId, ShardId
from shardforge.raft.messages import ConfState
from shardforge.shard.oracle.clocks import format_offset, is_far
from shardforge.shard.state.descriptor import Span
from shardforge.storage.space import Space
from shardforge.telemetry.jobs import JobStatus
from shardforge.versions import NEWEST, ClusterVersion

HEALTHY = "healthy"
DEGRADED = "degraded"
UNAVAILABLE = "unavailable"
CUTS_NAMED = 6
"""The maximum number of links that the summary names. Two machines with many processes have hundreds between them."""
_STANDBY_HIDDEN = {"place": None, "error": None}


class ShardStatus(NamedTuple):
    """One shard, as reported by its leader, or by any replica if it has no leader."""

    id: ShardId
    span: Span
    leader: NodeId | None
    term: int
    applied: int
    last: int
    members: ConfState
    match: Mapping[NodeId, int]
    size_bytes: int
    load: float = 0.0
    """Requests per second at its leader."""
    problems: Mapping[NodeId, str] = {}
    """A description of the problem of each unhealthy replica."""


class NodeStatus(NamedTuple):
    """One node, from its own report or from its membership row."""

    member: Member
    alive: bool
    is_controller: bool
    replicas: int
    leaders: int
    silent_seconds: float
    lag_ms: float
    space: Space | None = None
    repaired: Sequence[str] = ()
    """Corruption on its disk that was repaired without any loss."""
    holds_version: bool = False
    excluded: bool = False
    """Whether it must not serve, because of a cut link."""
    clock_offset_us: int = 0
    """How far its clock is ahead of the cluster's time."""
    sickness: Symptom | None = None
    jobs: Sequence[JobStatus] | None = None


class Known(NamedTuple):
    """The numbers of unhealthy shards and nodes."""

    under_replicated: int
    unavailable: int
    silent: int = 0
    """The number of unresponsive nodes, which only the controller knows."""


def counts(document: Mapping[str, Any]) -> Known:
    """Extract the problem counts from a status document."""
    silent = 0 if document["read_only"] else sum(not node["alive"] for node in document["nodes"])
    return Known(document["under_replicated_shards"], document["unavailable_shards"], silent)


def document(
    name: str,
    cluster_id: str,
    controller_node: NodeId | None,
    nodes: Sequence[NodeStatus],
    shards: Sequence[ShardStatus],
    factor: int,
    events: Iterable[Event],
    machines_ever: int = 0,
    version: ClusterVersion = NEWEST,
    links: Mapping[Link, bool] | None = None,
    backups: Mapping[str, Any] | None = None,
    notes: Iterable[Note] = (),
    reservations: Reservations | None = None,
) -> dict[str, Any]:
    """Build the status document. `links` maps each troubled link to whether it is cut now, or only was recently."""
    links = links or {}
    alive = {node.member.id for node in nodes if node.alive}
    staying = machine_count(node.member for node in nodes if node.member.state == ACTIVE)
    wanted = copies_wanted(factor, staying, machines_ever)
    described = [_shard(shard, alive, wanted) for shard in shards]
    found = {
        "cluster": name,
        "cluster_id": cluster_id,
        "cluster_version": version.label,
        "serving_node": controller_node,
        "read_only": controller_node is None,
        "replication_factor": factor,
        "copies_wanted": wanted,
        "nodes": [_node(node) | _reservation(node.member, nodes, reservations or Reservations()) for node in nodes],
        "shards": described,
        "under_replicated_shards": sum(not shard["replicated"] for shard in described),
        "unavailable_shards": sum(not shard["available"] for shard in described),
        "cut_links": [{**link._asdict(), "state": "cut" if cut else "probation"} for link, cut in links.items()],
        "events": [{"at_us": event.at_us, "node": event.node, "event": event.text} for event in events],
        "backups": backups,
        "placement_notes": [note._asdict() for note in notes],
    }
    health, summary = _health_summary(found, staying, describe_faults(links))
    return found | {"health": health, "summary": summary}


def copies_wanted(factor: int, machines: int, machines_ever: int) -> int:
    """How many working voters a healthy shard has."""
    return odd(min(factor, max(machines, machines_ever)))


def _health_summary(status: Mapping[str, Any], machines: int, cuts: Sequence[str]) -> tuple[str, str]:
    """Return the cluster's health as one word and as one sentence."""
    nodes, shards, copies_target = status["nodes"], len(status["shards"]), status["copies_wanted"]
    faults = [*cuts[:CUTS_NAMED], *([f"so are {len(cuts) - CUTS_NAMED} more"] if cuts[CUTS_NAMED:] else [])]
    if excluded := [node["id"] for node in nodes if node["excluded"]]:
        faults.append(f"{_named(excluded)} {'serves' if len(excluded) == 1 else 'serve'} no clients")
    if status["read_only"]:
        return UNAVAILABLE, f"The cluster is unavailable: {', and '.join(['this node reaches no majority', *faults])}."
    if silent := [node["id"] for node in nodes if not node["alive"]]:
        faults.append(f"{_named(silent)} {'does' if len(silent) == 1 else 'do'} not answer")
    faults += [f"node {node['id']} is sick ({node['sick']}: {node['sickness']})" for node in nodes if node["sick"]]
    failing = sorted((job["name"], node["id"]) for node in nodes for job in node["jobs"] or () if job["failing"])
    for name, entries in groupby(failing, itemgetter(0)):
        faults.append(f'the job "{name}" keeps failing at {_named([node for _, node in entries])}')
    if full := [node["id"] for node in nodes if node["alive"] and node["disk"] == "full"]:
        faults.append(f"the disk is full at {_named(full)}")
    wrong_clocks = {node["id"]: node["clock_offset_us"] for node in nodes if node["alive"] and node["clock_wrong"]}
    faults += [f"the clock of node {node} is {format_offset(offset)}" for node, offset in wrong_clocks.items()]
    faults += _blocked_drains(nodes, status["shards"])
    if status["backups"] is not None and status["backups"]["state"] == "failing":
        faults.append("the scheduled backups fail")
    if status["unavailable_shards"]:
        quarantined = [shard["id"] for shard in status["shards"] if shard["quarantined"]]
        faults += [f"shard {shard} is quarantined, because its rows may be wrong" for shard in quarantined]
        if count := status["unavailable_shards"] - len(quarantined):
            faults.append(f"{count} of {shards} shards {'has' if count == 1 else 'have'} no leader")
        return UNAVAILABLE, f"The cluster is unavailable in part: {', and '.join(faults)}."
    if count := status["under_replicated_shards"]:
        remedy = ". Add a node, or lower replication.factor" if machines < copies_target else ""
        lack = f"fewer than {copies_target} working copies" if copies_target > 1 else "a replica that does not work"
        faults.append(f"{count} of {shards} shards {'has' if count == 1 else 'have'} {lack}{remedy}")
    if faults:
        return DEGRADED, f"The cluster is degraded: {', and '.join(faults)}."
    who = "its node answers" if len(nodes) == 1 else f"all {len(nodes)} nodes answer"
    copies = "one copy" if copies_target == 1 else f"{copies_target} copies"
    return HEALTHY, f"The cluster is healthy: {who}, and every shard has {copies}."


def _blocked_drains(nodes: Sequence[Mapping[str, Any]], shards: Sequence[Mapping[str, Any]]) -> list[str]:
    """Describe drains that are blocked because a corrupt leader will not remove what may be the last intact replica."""
    draining = {node["id"] for node in nodes if node["state"] == DRAINING}
    return [
        f"{_named(waiting)} cannot leave while the leader of shard {shard['id']} is {state}"
        for shard in shards
        for state in (DAMAGED, QUARANTINED)
        if shard["problems"].get(str(shard["leader"]), "").startswith(state)
        and (waiting := sorted(draining.intersection((*shard["voters"], *shard["learners"]))))
    ]


def _named(nodes: Sequence[int]) -> str:
    return f"node {nodes[0]}" if len(nodes) == 1 else f"nodes {', '.join(map(str, nodes))}"


def _node(node: NodeStatus) -> dict[str, Any]:
    member = node.member
    return {
        "id": member.id,
        "name": member.name or None,
        "address": member.address,
        "state": member.state,
        "alive": node.alive,
        "serving": node.is_controller,
        "excluded": node.excluded,
        "sick": None if node.sickness is None else node.sickness.cause.value,
        "sickness": None if node.sickness is None else node.sickness.words,
        "observer": member.observer,
        "version": member.version,
        "holds_version": node.holds_version,
        "replicas": node.replicas,
        "leaders": node.leaders,
        "silent_seconds": round(node.silent_seconds, 1),
        "disk": None if node.space is None else node.space.pressure.name.lower(),
        "disk_free_bytes": None if node.space is None else node.space.free,
        "disk_bytes": None if node.space is None else node.space.total,
        "repaired": list(node.repaired),
        "loop_lag_ms": round(node.lag_ms, 1),
        "clock_offset_us": node.clock_offset_us,
        "clock_wrong": is_far(node.clock_offset_us),
        "joined_us": member.joined_us,
        "locality": member.locality,
        "machine": member.machine or member.id,
        "jobs": None if node.jobs is None else [asdict(job) for job in node.jobs],
    }


def _reservation(member: Member, nodes: Sequence[NodeStatus], reservations: Reservations) -> dict[str, bool]:
    stand_ins = (node.member for node in nodes if node.member.id in reservations.stand_ins)
    return {
        "reserved": member.id in reservations.reserved,
        "stand_in": member.is_stand_in or member.id in reservations.stand_ins,
        "lacks_stand_in": member.id in reservations.hosts and all(one.machine != member.id for one in stand_ins),
    }


def _shard(shard: ShardStatus, alive: Collection[NodeId], wanted: int) -> dict[str, Any]:
    voters = [NodeId(node) for node in shard.members.voters]
    live_voters = [node for node in voters if node in alive]
    quarantined = shard.leader is not None and shard.problems.get(shard.leader, "").startswith(QUARANTINED)
    available = shard.leader is not None and len(live_voters) * 2 > len(voters) and not quarantined
    broken = shard.problems.keys() & alive
    lags = {node: max(0, shard.last - index) for node, index in shard.match.items()}
    return {
        "id": shard.id,
        "start": shard.span.start.hex(),
        "end": shard.span.end.hex(),
        "leader": shard.leader,
        "voters": voters,
        "voters_outgoing": list(shard.members.voters_outgoing),
        "learners": list(shard.members.learners),
        "term": shard.term,
        "applied": shard.applied,
        "last": shard.last,
        "lag": {str(node): lag for node, lag in sorted(lags.items())},
        "bytes": shard.size_bytes,
        "load": round(shard.load, 1),
        "available": available,
        "quarantined": quarantined,
        "replicated": available and len(live_voters) >= wanted and not shard.members.voters_outgoing and not broken,
        "problems": {str(node): problem for node, problem in sorted(shard.problems.items())},
    }


def for_anybody(status: dict[str, Any]) -> dict[str, Any]:
    """Redact the document for unprivileged callers: no row values, job errors or backup locations."""
    backups = status.get("backups")
    if backups is not None:
        error = backups["last_error"]
        backups = backups | {"destination": None, "place": None, "last_error": error and error | {"message": None}}
    standby = status.get("standby")
    nodes = [
        node | {"jobs": (jobs := node.get("jobs")) and [job | {"error": None} for job in jobs]}
        for node in status["nodes"]
    ]
    return without_row_keys(status) | {
        "nodes": nodes,
        "backups": backups,
        "standby": standby and standby | _STANDBY_HIDDEN,
    }


def without_row_keys(status: dict[str, Any]) -> dict[str, Any]:
    """Redact the shard bounds so that they identify tables and indexes but contain no row values."""
    shards = [
        shard | {edge: without_values(bytes.fromhex(shard[edge])).hex() for edge in ("start", "end")}
        for shard in status["shards"]
    ]
    return status | {"shards": shards}
