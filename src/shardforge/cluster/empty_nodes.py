"""Explains why a machine holds no replica of any data shard, for the status document. PURE.

No placement rule is restated here. Each explanation comes from a trial run of the planner (`plan.plan_of`), either on
the cluster as it is or with one obstacle removed, such as the cooldowns or the failure domains.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from copy import deepcopy
from functools import cached_property
from typing import NamedTuple

from shardforge.cluster.goal import nodes_of, voters_of
from shardforge.cluster.manual_moves import scattering
from shardforge.cluster.placement import ShardState, View
from shardforge.cluster.plan import MoveTracker, Plan, Settings, plan_of
from shardforge.cluster.rebalance import movable
from shardforge.cluster.work import lone_shard
from shardforge.ids import META_SHARD, NodeId
from shardforge.storage.open_files import REMEDY

_WATCH = "`shardforge cluster events` shows the progress."
_SCATTER = "`shardforge shard scatter` moves replicas now."


class Note(NamedTuple):
    """Why some machines, each named by its first process, hold no data."""

    nodes: list[NodeId]
    reason: str
    """A stable name for scripts."""
    message: str


class Circumstances(NamedTuple):
    """The controller's state, beyond its view of the nodes and shards."""

    tracker: MoveTracker
    settings: Settings
    now: float
    size_limit: int
    """The size in bytes above which a shard is split."""
    splits_for_load: bool
    has_cut_links: bool


def placement_notes(view: View, shards: Sequence[ShardState], circumstances: Circumstances) -> list[Note]:
    """Return one note for each group of responsive machines that hold no data for the same reason.

    `shards` must list all shards. The tracker is not modified.
    """
    data = [shard for shard in shards if shard.id != META_SHARD]
    arriving = {(move.shard, move.target) for move in circumstances.tracker.under_way.values()}
    holding = {
        view.machine_of(node)
        for shard in data
        for node in nodes_of(shard.members)
        if node in voters_of(shard.members) or (shard.id, node) not in arriving
    }
    machines: dict[NodeId, set[NodeId]] = {}
    for node in sorted(view.able & view.sight.alive):
        if data and view.machine_of(node) not in holding:
            machines.setdefault(view.machine_of(node), set()).add(node)
    trials = _Trials(view, shards, circumstances)
    groups: dict[tuple[str, str], list[NodeId]] = {}
    for machine, processes in machines.items():
        groups.setdefault(trials.reason(processes), []).append(machine)
    return [Note(nodes, reason, f"{_subject(nodes)} no data. {why}") for (reason, why), nodes in groups.items()]


def _subject(nodes: Sequence[NodeId]) -> str:
    return f"Node {nodes[0]} holds" if len(nodes) == 1 else f"Nodes {', '.join(map(str, nodes))} hold"


def _receivers(plan: Plan) -> set[NodeId]:
    return {node for shard, goal in plan.goals.items() if shard != META_SHARD for node in goal.nodes}


def _size(count: int) -> str:
    return f"{count / 1e9:.1f} GB" if count >= 1e9 else f"{count / 1e6:.1f} MB"


class _Trials:
    """The planner's trial runs. Each runs only if it is needed, and only once for all machines."""

    def __init__(self, view: View, shards: Sequence[ShardState], circumstances: Circumstances) -> None:
        self._view = view
        self._shards = shards
        self._data = [shard for shard in shards if shard.id != META_SHARD]
        self._given = circumstances

    def _plan(self, view: View, tracker: MoveTracker) -> Plan:
        return plan_of(view, self._shards, tracker, self._given.settings, self._given.now)

    @cached_property
    def _next_round(self) -> set[NodeId]:
        return _receivers(self._plan(self._view, deepcopy(self._given.tracker)))

    @cached_property
    def _without_cooldowns(self) -> set[NodeId]:
        return _receivers(self._plan(self._view, MoveTracker()))

    @cached_property
    def _without_domains(self) -> set[NodeId]:
        return _receivers(self._plan(self._view.without_domains(), MoveTracker()))

    @cached_property
    def _scattered(self) -> set[NodeId]:
        small_bytes = self._given.settings.balance.small_bytes
        return {move.target for move in scattering(self._view, self._shards, {}, small_bytes).moves}

    def reason(self, processes: Collection[NodeId]) -> tuple[str, str]:
        """Return the name and the explanation of the first obstacle for the processes of one machine."""
        return self._unfit(processes) or self._waiting(processes) or self._not_chosen(processes)

    def _unfit(self, processes: Collection[NodeId]) -> tuple[str, str] | None:
        view = self._view
        if view.excluded.issuperset(processes):
            return "excluded", "A node that is sick or behind a cut link receives no replicas until it has recovered."
        if view.ready.isdisjoint(processes):
            return "disk_full", "A node whose disk is full receives no replicas. Free some space, or enlarge the disk."
        if view.roomless.issuperset(view.ready.intersection(processes)):
            return "open_files", f"A node at its open file limit receives no replicas. {REMEDY}"
        return None

    def _waiting(self, processes: Collection[NodeId]) -> tuple[str, str] | None:
        tracker = self._given.tracker
        moves = [move for move in (*tracker.under_way.values(), *tracker.asked) if move.shard != META_SHARD]
        if any(move.target in processes for move in moves):
            return "moving", f"The first replica is on its way. {_WATCH}"
        if self._given.has_cut_links:
            return "cut_links", "Replicas are not rebalanced while a network link is cut or on probation."
        if not self._next_round.isdisjoint(processes):
            return "moving", f"The first replica is about to be moved. {_WATCH}"
        if moves or self._next_round:
            return "moving", f"Other moves or repairs come first. {_WATCH}"
        if not self._without_cooldowns.isdisjoint(processes):
            return "resting", f"Shards stay in place for a while after a split, merge or move. {_SCATTER}"
        return None

    def _not_chosen(self, processes: Collection[NodeId]) -> tuple[str, str]:
        view, largest = self._view, max(self._data, key=lambda shard: (shard.size_bytes, -shard.id))
        free = {shard.id for shard in movable(view, self._data, ())}
        held = [shard for shard in self._data if shard.id not in free]
        if held and lone_shard(self._shards) is None:
            if held[0].occupied:
                return "shard_busy", f"Shard {held[0].id} cannot move during a bulk load or a large transaction."
            return "shard_unhealthy", (
                f"Shard {held[0].id} cannot move while it lacks a replica, or one of its nodes is down, sick or full."
            )
        split = (
            f"A shard is split above {_size(self._given.size_limit)}"
            f"{' or when it is overloaded' if self._given.splits_for_load else ''}, and the largest has "
            f"{_size(largest.size_bytes)}. `shardforge shard split --shard {largest.id}` splits it now."
        )
        if not self._scattered.isdisjoint(processes):
            return "balanced", f"The nodes differ too little for an automatic move. {_SCATTER}"
        if not self._without_domains.isdisjoint(processes):
            return "failure_domains", (
                "A move would put more replicas of a shard into one failure domain (cluster.locality), or would not "
                f"even out the nodes within a domain. Add nodes to the other domains, or split shards. {split}"
            )
        count = "only one data shard" if len(self._data) == 1 else f"only {len(self._data)} data shards"
        return "too_few_shards", f"With {count}, no move would make the nodes more even. {split}"
