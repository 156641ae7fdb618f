"""Balances load: computes shard weights, chooses moves that even out the load, and finds overloaded shards.

A shard's weight is its requests per second plus a small constant, so that idle shards are balanced by count. The meta
shard's weight also includes a fraction of all the others, because its leader allocates their timestamps.

Small shards are placed by load alone, and so are heavily loaded shards while any process is busy. The rest are placed
by size (`rebalance.py`). No shard is placed by both, so neither undoes the other's moves. Neither moves a shard to a
*reserved* process (`View.reserved`), which is kept free for the controller's work. Such a process holds
data only if the cluster has a single data shard. The processes over which data is spread are called *carriers*.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from shardforge.cluster.goal import Goal, voters_of
from shardforge.cluster.placement import Move, ShardState, View
from shardforge.cluster.rebalance import Balance, worthwhile
from shardforge.cluster.usage import BUSY, LOAD_MIN
from shardforge.ids import META_SHARD, NodeId, ShardId

IDLE_LOAD = 20.0
"""The weight of an idle shard, in requests per second. Background work stays below it, and so causes no moves."""
CONTROLLER_SHARE = 0.02
"""The controller's own load, as a fraction of the load of all leaders."""
FAIR_SHARE_MAX = 4 / 3
"""A shard is split for load only if it has more than this multiple of one process's fair share of all requests.

Each half then has roughly one fair share, so each process gets about one busy shard. More shards would only cost more
log entries.
"""
PRESSED = 0.5
"""While any process is at least this busy, heavily loaded shards are placed by load."""
FULL = 0.85
IDLE_CORES_MIN = 2.0
"""A split for load needs this many idle cores among the other processes, for a second leader and its clients."""
BUSY_LOAD_MIN = 250.0
"""The request rate below which a shard is not split for a saturated leader.

A lower rate uses at most about a tenth of the leader's time, so a split would not help. If that process is busy, it is
serving its own clients or waiting for a core on an overloaded machine.
"""
OWN_SHARE = 0.75
"""A shard is not split for a saturated leader if this fraction of its requests comes from the leader's own clients.

Moving a part of it away would only add messages.
"""


def weights(shards: Sequence[ShardState]) -> dict[ShardId, float]:
    """The weight of leading each shard. The meta shard always has background work, which does not count."""
    found = {shard.id: shard.load + IDLE_LOAD for shard in shards if shard.id != META_SHARD}
    meta = sum(max(0.0, shard.load - IDLE_LOAD) for shard in shards if shard.id == META_SHARD)
    return found | {META_SHARD: meta + CONTROLLER_SHARE * sum(found.values())}


def lone_shard(shards: Sequence[ShardState]) -> tuple[ShardState, NodeId] | None:
    """Return the only data shard and the controller's node, or None if the cluster has several data shards.

    That shard should be led by the controller, where its leader gets timestamps without a message.
    """
    if len(shards) != 2:
        return None
    meta, data = sorted(shards, key=lambda shard: shard.id)
    return (data, meta.leader) if meta.id == META_SHARD and meta.leader is not None else None


def placed_by_work(view: View, shards: Sequence[ShardState], small_bytes: int) -> list[ShardState]:
    """The shards that are placed by load, plus the meta shard, which adds weight but does not move."""
    pressed = any(use.busy >= PRESSED for use in view.use.values())
    loaded = max(IDLE_LOAD, sum(shard.load for shard in shards) / max(1, 2 * len(shards)))
    return [s for s in shards if s.id == META_SHARD or s.size_bytes < small_bytes or (pressed and s.load > loaded)]


def _final_voters(shard: ShardState, goals: Mapping[ShardId, Goal]) -> frozenset[NodeId]:
    return goals[shard.id].voters if shard.id in goals else frozenset(voters_of(shard.members))


def _voter_weights(view: View, shards: Sequence[ShardState], goals: Mapping[ShardId, Goal]) -> dict[NodeId, float]:
    """The total weight of each carrier's voting replicas, after all changes in progress have finished."""
    weight, work = weights(shards), dict.fromkeys(sorted(view.carriers), 0.0)
    for shard in shards:
        if shard.id != META_SHARD:
            for node in view.carriers & _final_voters(shard, goals):
                work[node] += weight[shard.id]
        elif shard.leader in work:
            work[shard.leader] += weight[shard.id] * view.factor  # because every other shard counts once per voter
    return work


def clearing_moves(
    view: View,
    work_placed: Sequence[ShardState],
    goals: Mapping[ShardId, Goal],
    free: Sequence[ShardState],
    held: Mapping[NodeId, int],
    budget: int,
) -> list[Move]:
    """Choose at most `budget` moves of `free` shards off reserved processes, within each machine, heaviest first.

    A shard in `work_placed` goes to the process with the least load, and any other to the one with the fewest bytes.
    The leader's replica moves last, so that the leadership is transferred only once.
    """
    if not view.reserved:
        return []
    weight, work, node_bytes = weights(work_placed), _voter_weights(view, work_placed, goals), dict(held)
    moves: list[Move] = []
    for shard in sorted(free, key=lambda shard: (-shard.load, shard.id)):
        if len(moves) >= budget:
            break
        sources = [] if shard.id == META_SHARD else sorted(view.reserved & voters_of(shard.members))
        cost = work if shard.id in weight else node_bytes
        options = [
            (source == shard.leader, source, cost[target], target)
            for source in sources
            for target in view.carriers
            if view.machine_of(target) == source and view.suits(shard, source, target)
        ]
        if options:
            _, source, _, target = min(options)
            moves.append(Move(shard.id, source, target))
            work[target] += weight.get(shard.id, 0.0)
            node_bytes[target] += shard.size_bytes
    return moves


def work_moves(
    view: View,
    shards: Sequence[ShardState],
    goals: Mapping[ShardId, Goal],
    free: Collection[ShardId],
    balance: Balance,
    budget: int,
) -> list[Move]:
    """Choose at most `budget` moves of `free` shards that balance the total weight of each node's voting replicas.

    A node can lead only the shards in which it votes, so this is what allows the leaders to be balanced.
    """
    weight = weights(shards)
    work = _voter_weights(view, shards, goals)
    offers: dict[NodeId, list[ShardState]] = {node: [] for node in work}
    for shard in sorted(shards, key=lambda shard: (-weight[shard.id], shard.id)):
        if shard.id != META_SHARD and shard.id in free:
            for node in view.carriers & _final_voters(shard, goals) - shard.arrived:
                if not stays_with_user(view, shard, node):
                    offers[node].append(shard)
    band = balance.threshold * sum(work.values()) / max(1, len(work))
    controller_weight = {shard.leader: weight[META_SHARD] * view.factor for shard in shards if shard.id == META_SHARD}
    moves: dict[ShardId, Move] = {}

    def is_useful(shard: ShardState, source: NodeId, gap: float) -> bool:
        # Ignore the controller's own load when moving a large shard, because size balancing would undo that move. A
        # leader transfer relieves the controller instead.
        if shard.size_bytes >= balance.small_bytes and len(shard.members.voters) > 1:
            gap -= controller_weight.get(source, 0.0)
        return shard.id not in moves and gap > band and worthwhile(gap, weight[shard.id])

    def best() -> Move | None:
        nodes = sorted(work, key=work.__getitem__)
        for source in reversed(nodes):
            for target in nodes:
                gap = work[source] - work[target]
                useful = [shard for shard in offers[source] if is_useful(shard, source, gap)]
                if not useful:
                    break
                for shard in useful:
                    if view.suits(shard, source, target):
                        return Move(shard.id, source, target)
        return None

    while len(moves) < budget and (move := best()) is not None:
        moves[move.shard] = move
        work[move.source] -= weight[move.shard]
        work[move.target] += weight[move.shard]
    return list(moves.values())


def stays_with_user(view: View, shard: ShardState, node: NodeId) -> bool:
    """Whether the node leads the shard, sends most of its requests, and is not busy."""
    return shard.user == shard.leader == node and view.use_of(node).busy < BUSY


def fair_load(view: View, shards: Sequence[ShardState], load_max: float) -> float:
    """The request rate above which a shard carries too large a share of the cluster's load."""
    total = sum(shard.load for shard in shards if shard.id != META_SHARD)
    return max(min(LOAD_MIN, load_max), FAIR_SHARE_MAX * total / max(1, len(view.carriers)))


def overloaded(view: View, shards: Sequence[ShardState], load_max: float) -> list[ShardState]:
    """The shards whose leaders are saturated while other nodes have spare capacity, heaviest first.

    Their `Forecast` decides whether they are split. `load_max` is `sharding.max_shard_load`.
    """
    fair = fair_load(view, shards, load_max)
    found = []
    for shard in shards:
        leader = shard.leader
        if shard.id == META_SHARD or leader is None or not load_max or shard.load <= fair:
            continue
        others = view.carriers - {leader}
        is_saturated = (
            shard.load > BUSY_LOAD_MIN
            and shard.own_share < OWN_SHARE
            and view.use_of(leader).busy >= FULL
            and sum(1 - view.use_of(node).busy for node in others) >= IDLE_CORES_MIN
        )
        has_target = any(node in shard.members.voters or view.allows(shard, leader, node) for node in others)
        if has_target and (is_saturated or exceeds_max_load(shard, shards, load_max)):
            found.append(shard)
    return sorted(found, key=lambda shard: -shard.load)


def exceeds_max_load(shard: ShardState, shards: Sequence[ShardState], load_max: float) -> bool:
    """Whether a shard exceeds `sharding.max_shard_load`. A sole data shard that the controller leads is exempt."""
    return shard.load > load_max and lone_shard(shards) != (shard, shard.leader)
