"""The work that shards give to processes: its weight, the moves that even it out, and the shards that are too much.

A shard weighs its requests a second, and a little more, so that idle shards are spread by their number. The meta shard
also weighs a share of all the others, because its leader gives their timestamps.
Small shards are placed by work alone, and so are the loaded ones while some process is busy. The rest is placed by
bytes (`rebalance.py`). No shard is placed by both, so neither undoes the other's moves.
Neither gives a shard to a reserved process (`View.reserved`). These keep only a cluster's lone data shard.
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
"""The weight of an idle shard, in requests a second. Background work stays below it, and moves nothing."""
CONTROLLER_SHARE = 0.02
"""The controller's own work, as a share of the work of all leaders."""
DUES_MAX = 4 / 3
"""Only a shard with more than this many times a process's due of all requests is split for its load.

Its halves lie around one due, so each process gets about one busy shard. More would only cost log entries.
"""
PRESSED = 0.5
"""While a process is busy for this share of its time, the loaded shards are placed by their work."""
FULL = 0.85
IDLE_CORES_MIN = 2.0
"""A split needs this much idle time of the other processes: for a second leader, and for the clients that it serves."""
BUSY_LOAD_MIN = 250.0
"""Fewer requests a second take about a tenth of a leader's time at most, so a split would not relieve it.

Such a process is busy with its own clients, or waits for a core of an overloaded machine.
"""
OWN_SHARE = 0.75
"""A leader whose own clients send more of a shard's requests would only pay for messages if another led a part."""


def weights(shards: Sequence[ShardState]) -> dict[ShardId, float]:
    """The weight of leading each shard. The meta shard always has background work, which does not count."""
    found = {shard.id: shard.load + IDLE_LOAD for shard in shards if shard.id != META_SHARD}
    meta = sum(max(0.0, shard.load - IDLE_LOAD) for shard in shards if shard.id == META_SHARD)
    return found | {META_SHARD: meta + CONTROLLER_SHARE * sum(found.values())}


def lone_shard(shards: Sequence[ShardState]) -> tuple[ShardState, NodeId] | None:
    """The only data shard of a cluster, with the controller. Led there, it gets its timestamps without a message."""
    if len(shards) != 2:
        return None
    meta, data = sorted(shards, key=lambda shard: shard.id)
    return (data, meta.leader) if meta.id == META_SHARD and meta.leader is not None else None


def placed_by_work(view: View, shards: Sequence[ShardState], small_bytes: int) -> list[ShardState]:
    """The meta shard, which only counts, and the shards that move for their work."""
    pressed = any(use.busy >= PRESSED for use in view.use.values())
    loaded = max(IDLE_LOAD, sum(shard.load for shard in shards) / max(1, 2 * len(shards)))
    return [s for s in shards if s.id == META_SHARD or s.size_bytes < small_bytes or (pressed and s.load > loaded)]


def _final_voters(shard: ShardState, goals: Mapping[ShardId, Goal]) -> frozenset[NodeId]:
    return goals[shard.id].voters if shard.id in goals else frozenset(voters_of(shard.members))


def _voted_for(view: View, shards: Sequence[ShardState], goals: Mapping[ShardId, Goal]) -> dict[NodeId, float]:
    """The weight that each carrier votes for, once what is under way has ended."""
    weight, work = weights(shards), dict.fromkeys(sorted(view.carriers), 0.0)
    for shard in shards:
        if shard.id != META_SHARD:
            for node in view.carriers & _final_voters(shard, goals):
                work[node] += weight[shard.id]
        elif shard.leader in work:
            work[shard.leader] += weight[shard.id] * view.factor  # as every other shard counts once for each voter
    return work


def clearing_moves(
    view: View,
    working: Sequence[ShardState],
    goals: Mapping[ShardId, Goal],
    free: Sequence[ShardState],
    held: Mapping[NodeId, int],
    room: int,
) -> list[Move]:
    """At most `room` moves of `free` shards from reserved processes to others of their machines, the heaviest first.

    One of the `working` shards goes where there is least work, and another where there are fewest bytes. A leader's
    replica goes last, so that its shard is handed over only once.
    """
    if not view.reserved:
        return []
    weight, work, full = weights(working), _voted_for(view, working, goals), dict(held)
    moves: list[Move] = []
    for shard in sorted(free, key=lambda shard: (-shard.load, shard.id)):
        if len(moves) >= room:
            break
        sources = [] if shard.id == META_SHARD else sorted(view.reserved & voters_of(shard.members))
        burden = work if shard.id in weight else full
        ways = [
            (source == shard.leader, source, burden[target], target)
            for source in sources
            for target in view.carriers
            if view.machine_of(target) == source and view.suits(shard, source, target)
        ]
        if ways:
            _, source, _, target = min(ways)
            moves.append(Move(shard.id, source, target))
            work[target] += weight.get(shard.id, 0.0)
            full[target] += shard.size_bytes
    return moves


def work_moves(
    view: View,
    shards: Sequence[ShardState],
    goals: Mapping[ShardId, Goal],
    free: Collection[ShardId],
    balance: Balance,
    room: int,
) -> list[Move]:
    """At most `room` moves of `free` shards, which even out the weight that nodes vote for, and so can lead."""
    weight = weights(shards)
    work = _voted_for(view, shards, goals)
    offers: dict[NodeId, list[ShardState]] = {node: [] for node in work}
    for shard in sorted(shards, key=lambda shard: (-weight[shard.id], shard.id)):
        if shard.id != META_SHARD and shard.id in free:
            for node in view.carriers & _final_voters(shard, goals) - shard.arrived:
                if not stays_with_user(view, shard, node):
                    offers[node].append(shard)
    band = balance.threshold * sum(work.values()) / max(1, len(work))
    own = {shard.leader: weight[META_SHARD] * view.factor for shard in shards if shard.id == META_SHARD}
    moves: dict[ShardId, Move] = {}

    def is_useful(shard: ShardState, source: NodeId, gap: float) -> bool:
        # The controller is relieved of a large shard by another leader. If its replicas left, bytes would refill it.
        if shard.size_bytes >= balance.small_bytes and len(shard.members.voters) > 1:
            gap -= own.get(source, 0.0)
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

    while len(moves) < room and (move := best()) is not None:
        moves[move.shard] = move
        work[move.source] -= weight[move.shard]
        work[move.target] += weight[move.shard]
    return list(moves.values())


def stays_with_user(view: View, shard: ShardState, node: NodeId) -> bool:
    """Whether a node leads a shard that it uses most, and has the time for it."""
    return shard.user == shard.leader == node and view.use_of(node).busy < BUSY


def fair_load(view: View, shards: Sequence[ShardState], load_max: float) -> float:
    """The requests a second above which a shard is too large a piece of the cluster's work."""
    total = sum(shard.load for shard in shards if shard.id != META_SHARD)
    return max(min(LOAD_MIN, load_max), DUES_MAX * total / max(1, len(view.carriers)))


def overloaded(view: View, shards: Sequence[ShardState], load_max: float) -> list[ShardState]:
    """The shards whose leaders are full while others could help, the heaviest first.

    Their `Forecast` decides whether they are split. `load_max` is `sharding.max_shard_load`.
    """
    fair = fair_load(view, shards, load_max)
    found = []
    for shard in shards:
        leader = shard.leader
        if shard.id == META_SHARD or leader is None or not load_max or shard.load <= fair:
            continue
        others = view.carriers - {leader}
        is_full = (
            shard.load > BUSY_LOAD_MIN
            and shard.own_share < OWN_SHARE
            and view.use_of(leader).busy >= FULL
            and sum(1 - view.use_of(node).busy for node in others) >= IDLE_CORES_MIN
        )
        has_taker = any(node in shard.members.voters or view.allows(shard, leader, node) for node in others)
        if has_taker and (is_full or is_beyond(shard, shards, load_max)):
            found.append(shard)
    return sorted(found, key=lambda shard: -shard.load)


def is_beyond(shard: ShardState, shards: Sequence[ShardState], load_max: float) -> bool:
    """Whether a shard counts as full by `sharding.max_shard_load`. The controller's only one never does."""
    return shard.load > load_max and lone_shard(shards) != (shard, shard.leader)
