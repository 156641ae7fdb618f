"""Chooses replica moves that spread shards over failure domains and balance the bytes on the nodes.

Nodes are compared as they will be after all changes in progress, so the same move is never chosen twice. Shards whose
replicas share a failure domain unnecessarily (crowding, see `placement.py`) move first. Bytes are balanced after that.

A node's fair share (its "due") is the mean, or more if its zone has few nodes, because each zone holds its share of
every shard. The tolerance band around the fair share is `threshold` times the mean. A move must not increase crowding
or push either node out of the band. It must also narrow the gap between the two nodes by more than the shard's size, so
that the reverse move is not worthwhile even after some growth.

A machine may run several processes, each of which is a node, and they share its disk. A few large shards cannot be
spread evenly over many processes, so bytes are also balanced between whole machines. A move that balances processes
never pushes machines further out of their band, so the two kinds of move cannot undo each other.

A move starts only if all voters respond. The meta shard never moves for its size, because its leader is the controller.

PURE. Source: the schedulers of CockroachDB and TiKV, for comparing projected states.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from shardforge.cluster.goal import Goal, nodes_of
from shardforge.cluster.placement import Move, ShardState, View
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.raft.messages import ConfState

TARGETS_PER_DOMAIN = 4
"""The number of emptiest nodes that are considered as targets in each top-level failure domain."""
BISECTIONS = 40
MIB = 1024 * 1024
SMALL_BYTES = 8 * MIB


class Balance(NamedTuple):
    """The thresholds for balancing by size."""

    threshold: float
    """How far a node may deviate from its fair share, as a fraction of the mean."""
    slack_bytes: int = MIB
    """The deviation that is always tolerated."""
    small_bytes: int = SMALL_BYTES
    """A smaller shard is placed by its load (`work.py`)."""


def projected_bytes(
    shards: Iterable[ShardState], goals: Mapping[ShardId, Goal], nodes: Iterable[NodeId]
) -> dict[NodeId, int]:
    """The bytes on each node once every shard has reached its goal. A shard without a goal stays where it is."""
    held = dict.fromkeys(nodes, 0)
    for shard in shards:
        goal = goals.get(shard.id)
        for node in nodes_of(shard.members) if goal is None else goal.nodes:
            if node in held:
                held[node] += shard.size_bytes
    return held


def worthwhile(gap: float, size: float) -> bool:
    """Whether moving `size` between two nodes narrows their gap by more than `size`."""
    return gap - abs(gap - 2 * size) > size


def spread_moves(view: View, shards: Iterable[ShardState], node_bytes: Mapping[NodeId, int], budget: int) -> list[Move]:
    """Choose at most `budget` moves that reduce crowding, at most one per shard."""
    moves: list[Move] = []
    projected = dict(node_bytes)
    for shard in shards:
        if len(moves) >= budget:
            break
        voters = [NodeId(node) for node in shard.members.voters]
        if view.crowding(voters) <= view.best[view.voters_wanted(shard)]:
            continue
        move = _least_crowded(view, shard, voters, projected)
        if move is not None:
            moves.append(move)
            projected[move.source] -= shard.size_bytes
            projected[move.target] += shard.size_bytes
    return moves


def _least_crowded(view: View, shard: ShardState, voters: Sequence[NodeId], held: Mapping[NodeId, int]) -> Move | None:
    targets = (view.ready if shard.id == META_SHARD else view.carriers) - set(voters)
    best = None
    for source in voters:
        other_voters = [node for node in voters if node != source]
        before = view.crowd(source, other_voters)
        for target in targets:
            after = view.crowd(target, other_voters)
            gain = tuple(a - b for a, b in zip(before, after, strict=True))
            if after < before and view.allows(shard, source, target):
                leads = source == shard.leader
                key = tuple(-g for g in gain), leads, held[target], -held[source], target, source
                best = key if best is None else min(best, key)
    return None if best is None else Move(shard.id, best[5], best[4])


def byte_moves(
    view: View,
    shards: Iterable[ShardState],
    node_bytes: Mapping[NodeId, int],
    balance: Balance,
    budget: int,
) -> list[Move]:
    """Choose at most `budget` moves that balance the bytes on the nodes, at most one per shard."""
    if len(view.carriers) <= view.factor or budget <= 0:
        return []
    balancer = _Scales(view, shards, node_bytes, balance)
    moves: list[Move] = []
    while len(moves) < budget:
        move = balancer.next_move() or balancer.next_move_for_machines()
        if move is None:
            break
        moves.append(move)
    return moves


def fair_shares(view: View) -> dict[NodeId, float]:
    """Each node's fair fraction of all bytes: equal for all, as far as spreading replicas over zones allows.

    Each top-level failure domain holds `level` or `level + 1` replicas of every shard, but no more than it has nodes.
    """
    zones: dict[str, list[NodeId]] = {}
    for node in sorted(view.carriers):
        zones.setdefault(next(iter(view.places[node]), ""), []).append(node)
    counts = [len(nodes) for nodes in zones.values()]
    count = min(view.factor, sum(counts))
    level = max(n for n in range(count + 1) if sum(min(n, c) for c in counts) <= count)

    def replicas(per_node: float, nodes: int) -> float:
        return min(max(per_node * nodes, min(level, nodes)), min(level + 1, nodes))

    low, high = 0.0, 1.0
    for _ in range(BISECTIONS):
        middle = (low + high) / 2
        enough = sum(replicas(middle, c) for c in counts) >= count
        low, high = (low, middle) if enough else (middle, high)
    return {node: replicas(high, len(nodes)) / len(nodes) / count for nodes in zones.values() for node in nodes}


class _Scales:
    """Tracks the bytes on each node while moves are being chosen."""

    def __init__(
        self,
        view: View,
        shards: Iterable[ShardState],
        held: Mapping[NodeId, int],
        balance: Balance,
    ) -> None:
        self._view = view
        self._held = {node: held.get(node, 0) for node in sorted(view.carriers)}
        total = sum(self._held.values())
        self._fair_bytes = {node: share * total for node, share in fair_shares(view).items()}
        self._band = max(balance.threshold * total / len(self._held), float(balance.slack_bytes))
        self._underfull = {node for node in self._held if self._surplus(node) < 0}
        self._machines: dict[NodeId, list[NodeId]] = {}
        for node in self._held:
            self._machines.setdefault(view.machine_of(node), []).append(node)
        self._machine_surplus = {first: sum(map(self._surplus, nodes)) for first, nodes in self._machines.items()}
        self._has_siblings = len(self._machines) < len(self._held)
        self._machine_band = max(balance.threshold * total / len(self._machines), float(balance.slack_bytes))
        self._legal_cache: dict[tuple[ConfState, NodeId, NodeId], bool] = {}
        self._shards: dict[NodeId, list[ShardState]] | None = None
        self._candidates = [shard for shard in shards if shard.id != META_SHARD and shard.size_bytes]

    def next_move(self) -> Move | None:
        """Choose the next move, and update the totals as if it had finished."""
        band = self._band
        nodes = sorted(self._held, key=lambda node: (self._surplus(node), node))
        if self._surplus(nodes[0]) >= -band and self._surplus(nodes[-1]) <= band:
            return None
        targets = self._emptiest(nodes)
        for source in reversed(nodes):
            surplus = self._surplus(source)
            for target in targets:
                deficit = -self._surplus(target)
                if surplus + deficit <= band or (surplus <= band and deficit <= band):
                    break
                shard = self._best_shard(source, target)
                if shard is not None:
                    return self._make(shard, source, target)
        return None

    def next_move_for_machines(self) -> Move | None:
        """Choose the next move that brings machines into their band, and update the totals as if it had finished."""
        if not self._has_siblings or self._view.up - self._view.ready:  # a silent process's bytes are not counted
            return None
        band, surplus = self._machine_band, self._machine_surplus
        machines = sorted(surplus, key=lambda first: (surplus[first], first))
        targets = [first for first in machines if not self._view.roomless.issuperset(self._machines[first])]
        for source in reversed(machines):
            for target in targets[: TARGETS_PER_DOMAIN * self._view.factor]:
                gap = surplus[source] - surplus[target]
                if gap <= band or max(surplus[source], -surplus[target]) <= band:
                    break
                if found := self._fitting_machines(source, target, gap):
                    return self._make(*found)
        return None

    def _fitting_machines(self, source: NodeId, target: NodeId, gap: float) -> tuple[ShardState, NodeId, NodeId] | None:
        """Find the shard whose move best balances two machines, its process, and the emptiest eligible target."""
        replicas = [(shard, node) for node in self._machines[source] for shard in self._shards_on(node)]
        reliefs = [(self._relief(source, target, shard.size_bytes), shard, node) for shard, node in replicas]
        targets = sorted(self._machines[target], key=lambda node: (self._surplus(node), node))
        for relief, shard, from_node in sorted(reliefs, key=lambda one: (-one[0], one[1].size_bytes, one[1].id)):
            if relief > 0 and worthwhile(gap, shard.size_bytes):
                for to_node in targets:
                    if self._legal(shard, from_node, to_node):
                        return shard, from_node, to_node
        return None

    def _relief(self, source: NodeId, target: NodeId, size: int) -> int:
        """The bytes by which a move brings the machines of two nodes closer to their band."""
        from_node, to_node = self._view.machine_of(source), self._view.machine_of(target)
        if not self._has_siblings or from_node == to_node:
            return 0
        source_surplus, target_surplus = self._machine_surplus[from_node], self._machine_surplus[to_node]

        def outside(*surpluses: float) -> float:
            return sum(max(0.0, abs(surplus) - self._machine_band) for surplus in surpluses)

        return round(outside(source_surplus, target_surplus) - outside(source_surplus - size, target_surplus + size))

    def _surplus(self, node: NodeId) -> float:
        return self._held[node] - self._fair_bytes[node]

    def _emptiest(self, nodes: Sequence[NodeId]) -> list[NodeId]:
        counts: dict[str, int] = {}
        chosen = []
        for node in nodes:
            widest = next(iter(self._view.places[node]), "")
            counts[widest] = counts.get(widest, 0) + 1
            if counts[widest] <= TARGETS_PER_DOMAIN:
                chosen.append(node)
        return chosen

    def _best_shard(self, source: NodeId, target: NodeId) -> ShardState | None:
        """Find the best shard to move: the largest one that does not overshoot, or else the smallest."""
        surplus = self._surplus(source)
        gap = surplus - self._surplus(target)
        limit = surplus if 0 < surplus < gap else gap / 2

        def preference(shard: ShardState) -> tuple[bool, int, float, int, ShardId]:
            size = shard.size_bytes
            # Give every shard one voter on an underfull node before any gets a second, so that leaders can move there
            # too.
            underfull_voters = len(self._underfull.intersection(shard.members.voters))
            # Moving a leader's replica changes the shard's leader, so prefer the least load per byte.
            load = shard.load / size if shard.leader == source else 0.0
            return size > limit, underfull_voters, load, size if size > limit else -size, shard.id

        for shard in sorted(self._shards_on(source), key=preference):
            useful = worthwhile(gap, shard.size_bytes)
            useful = useful and self._in_band(source, target, shard.size_bytes)
            if useful and self._relief(source, target, shard.size_bytes) >= 0 and self._legal(shard, source, target):
                return shard
        return None

    def _in_band(self, source: NodeId, target: NodeId, size: int) -> bool:
        """Whether moving `size` bytes pushes neither node out of the band."""
        source_surplus, target_surplus = self._surplus(source), self._surplus(target)
        empties = source_surplus - size < -self._band <= source_surplus
        overfills = target_surplus + size > self._band >= target_surplus
        return not (empties or overfills)

    def _legal(self, shard: ShardState, source: NodeId, target: NodeId) -> bool:
        key = shard.members, source, target
        if key not in self._legal_cache:
            self._legal_cache[key] = self._view.suits(shard, source, target)
        return self._legal_cache[key]

    def _shards_on(self, node: NodeId) -> list[ShardState]:
        if self._shards is None:
            self._shards = {}
            for shard in self._candidates:
                for voter in shard.members.voters:
                    self._shards.setdefault(NodeId(voter), []).append(shard)
        return self._shards.get(node, [])

    def _make(self, shard: ShardState, source: NodeId, target: NodeId) -> Move:
        self._held[source] -= shard.size_bytes
        self._held[target] += shard.size_bytes
        self._machine_surplus[self._view.machine_of(source)] -= shard.size_bytes
        self._machine_surplus[self._view.machine_of(target)] += shard.size_bytes
        assert self._shards is not None, "the shard was found there"
        for voter in shard.members.voters:
            self._shards[NodeId(voter)].remove(shard)
        return Move(shard.id, source, target)


def movable(view: View, shards: Iterable[ShardState], busy: Collection[ShardId]) -> list[ShardState]:
    """The shards that can start a move: all voters respond, no repair is needed, and the shard is not `busy`."""
    return [
        shard
        for shard in shards
        if shard.id not in busy
        and not shard.occupied
        and view.is_fully_placed(shard)
        and view.ready.issuperset(shard.members.voters)
    ]
