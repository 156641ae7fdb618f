"""Finds unhealthy replicas and describes why: quarantined, corrupt, stopped, silent, stuck, or far behind.

To measure lag, a check samples the leader's applied index, and times how long the replica takes to reach it. Only then
is the next sample taken. A replica that keeps up under load is therefore never behind for long, however many entries it
lacks.

PURE: the caller passes in the time.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from shardforge.ids import NodeId, ShardId

BEHIND_SECONDS = 10.0
"""A replica that has been behind for this long is reported as unhealthy."""
SILENT = "the node does not answer"
QUARANTINED = "quarantined"
DAMAGED = "damaged"
"""The prefixes of the corresponding problem descriptions."""

type Problems = dict[ShardId, dict[NodeId, str]]
"""Problem descriptions, by shard and node."""


class ReplicaState(NamedTuple):
    """The state of one replica, as its node reports it."""

    applied: int
    failure: str = ""
    damage: str = ""
    last: int = 0
    """The index of the last entry in its log."""
    quarantine: str = ""


class GroupState(NamedTuple):
    """The state of one shard's Raft group."""

    applied: int
    """The index that the group's leader has applied."""
    voters: Collection[NodeId]
    replicas: Mapping[NodeId, ReplicaState]
    """The replicas that their nodes have reported."""


class _Awaited(NamedTuple):
    entry: int
    since: float


class Health:
    """The health of all replicas. All times are in seconds of one monotonic clock."""

    def __init__(self) -> None:
        self.problems: Problems = {}
        """The problems that the last check found."""
        self.working: dict[ShardId, set[NodeId]] = {}
        """For each shard, the nodes whose replicas respond and can vote, including corrupt ones."""
        self._awaited: dict[tuple[ShardId, NodeId], _Awaited] = {}
        self._stuck: dict[tuple[ShardId, NodeId], _Awaited] = {}
        """The replicas with unapplied entries: their applied index, and since when it has not advanced."""
        self._silent: set[NodeId] = set()
        self._with_node: set[tuple[ShardId, NodeId]] = set()
        """Replicas that have been unhealthy ever since their node went silent. Only the node's silence is reported."""

    def tick(self, groups: Mapping[ShardId, GroupState], alive: Collection[NodeId], now: float) -> list[str]:
        """Check every replica, and return descriptions of what has changed since the last check."""
        self.working = {
            shard: {node for node, replica in group.replicas.items() if node in alive and not replica.failure}
            for shard, group in groups.items()
        }
        targets, self._awaited = self._awaited, {}
        stuck, self._stuck = self._stuck, {}
        problems: Problems = {}
        for shard, group in groups.items():
            for node, replica in group.replicas.items():
                target = targets.get((shard, node))
                if target is None or replica.applied >= target.entry:
                    target = _Awaited(group.applied, now)
                self._awaited[shard, node] = target
                lone = set(group.replicas) | set(group.voters) == {node}
                problem = _problem(replica, group.applied, now - target.since, lone=lone) if node in alive else ""
                if node in alive and 0 < replica.applied < replica.last:
                    stall = stuck.get((shard, node))
                    stall = self._stuck[shard, node] = (
                        stall if stall and stall.entry == replica.applied else _Awaited(replica.applied, now)
                    )
                    problem = problem or _stuck(replica, now - stall.since)
                if problem:
                    problems.setdefault(shard, {})[node] = problem
            for node in set(group.voters) - set(alive):
                problems.setdefault(shard, {})[node] = SILENT
        previous, self.problems = _by_replica(self.problems), problems
        return self._changes(previous, _by_replica(problems), alive)

    def _changes(
        self,
        old: Mapping[tuple[ShardId, NodeId], str],
        new: Mapping[tuple[ShardId, NodeId], str],
        alive: Collection[NodeId],
    ) -> list[str]:
        """Describe new and resolved problems. A change in how far a replica lags is not reported."""
        silent = {node for (_, node), problem in new.items() if problem == SILENT}
        lost, recovered = silent - self._silent, self._silent.intersection(alive)
        self._silent = (self._silent | lost) - recovered
        resolved = old.keys() - new.keys() - self._with_node
        self._with_node = {one for one, problem in new.items() if problem == SILENT or one in self._with_node}
        appeared = new.keys() - old.keys() - self._with_node
        return [
            *(f"node {node} does not answer" for node in sorted(lost)),
            *(f"node {node} answers again" for node in sorted(recovered)),
            *(f"shard {shard}, node {node}: {new[shard, node]}" for shard, node in sorted(appeared)),
            *(f"shard {shard}, node {node}: healthy again" for shard, node in sorted(resolved)),
        ]


def _problem(replica: ReplicaState, applied: int, behind_seconds: float, *, lone: bool) -> str:
    if replica.quarantine:
        return f"{QUARANTINED}: {replica.quarantine}"
    if replica.damage:
        return f"{DAMAGED}, {'and there is no other copy' if lone else 'to be rebuilt'}: {replica.damage}"
    if replica.failure:
        return f"stopped: {replica.failure}"
    if replica.applied and behind_seconds > BEHIND_SECONDS:  # an empty replica is still receiving its snapshot
        return f"behind for {behind_seconds:.0f} s, by {applied - replica.applied} entries"
    return ""


def _stuck(replica: ReplicaState, seconds: float) -> str:
    """Describe a replica that has stopped applying its log. This also covers a leader, which is never behind."""
    if seconds <= BEHIND_SECONDS:
        return ""
    return f"has applied nothing for {seconds:.0f} s; {replica.last - replica.applied} entries wait"


def _by_replica(problems: Problems) -> dict[tuple[ShardId, NodeId], str]:
    return {(shard, node): problem for shard, nodes in problems.items() for node, problem in nodes.items()}
