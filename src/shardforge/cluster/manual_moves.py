"""Validates and plans operator-requested placement: moving one replica, or scattering shards evenly.

These moves run through the same mechanism as automatic ones (`plan.MoveTracker`), so the same concurrency limit and the
same cooldown apply. A move that the planner would undo is rejected: one that puts more voters in the same failure
domain, or a voter on an ineligible node.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.cluster.goal import nodes_of
from shardforge.cluster.leaders import Transfer, transfers_of
from shardforge.cluster.placement import Move, ShardState, View, shard_goal
from shardforge.cluster.rebalance import SMALL_BYTES, Balance, byte_moves, movable, projected_bytes
from shardforge.cluster.work import clearing_moves, lone_shard, placed_by_work, work_moves
from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.storage.open_files import no_room

PASSES_MAX = 5
"""The maximum number of passes over the shards. Each pass moves at most one replica per shard."""


class ScatterPlan(NamedTuple):
    """The moves and leader transfers that spread shards evenly. The moves of one shard run sequentially."""

    moves: list[Move]
    transfers: list[Transfer]


def check_move(view: View, shard: ShardState, move: Move, controller_node: NodeId, busy: Collection[ShardId]) -> None:
    """Raise unless the move can start now. `busy` lists the shards that are already moving.

    Raises: QueryError 42704 if the target is unknown or the source is not a voter, 42710 if the target already has a
    replica; ConsensusError 55006 while the shard's membership is changing, 55000 if the placement rules forbid the
    move; StorageError 53000 if the target cannot open more files.
    """
    name, source, target = f"shard {shard.id}", move.source, move.target
    if target not in view.known:
        raise QueryError(f"there is no node {target} in the cluster", "42704")
    if source not in shard.members.voters:
        raise QueryError(f"node {source} has no vote in {name}", "42704")
    if target in nodes_of(shard.members):
        raise QueryError(f"node {target} has a replica of {name} already", "42710")
    if shard.id in busy or not view.is_fully_placed(shard) or shard.leader is None:
        raise ConsensusError(f"{name} is changing its members, or has too few", "55006", hint="Try again.")
    if target not in view.able:
        raise ConsensusError(f"node {target} is not eligible to hold voting replicas", "55000")
    if shard.id == META_SHARD and source == controller_node:
        raise ConsensusError(
            f"node {source} is the controller, so the meta shard stays on it",
            "55000",
            hint="Move another of its replicas, or have the node leave.",
        )
    silent = ({NodeId(node) for node in shard.members.voters} | {target}) - view.ready
    if silent:
        raise ConsensusError(f"node {min(silent)} does not answer", "55000", hint="Try again.")
    if target in view.roomless:
        raise no_room([target])
    if not view.allows(shard, source, target):
        raise ConsensusError(
            f"{name} cannot have a replica on node {target}",
            "55000",
            hint="A machine holds at most one replica of a shard. Only its first process can hold the meta shard.",
        )
    other_voters = [NodeId(node) for node in shard.members.voters if node != source]
    if view.crowd(target, other_voters) > view.crowd(source, other_voters):
        raise ConsensusError(
            f"{name} would have more voters in one failure domain than it has now",
            "55000",
            hint="Choose a node in another failure domain; see cluster.locality.",
        )


def scattering(
    view: View, shards: Sequence[ShardState], under_way: Mapping[ShardId, Move], small_bytes: int = SMALL_BYTES
) -> ScatterPlan:
    """Plan an even spread of these shards, ignoring the balance thresholds and the cooldown.

    Afterwards the nodes differ by about one shard, as far as failure domains and moves in progress allow.
    """
    if lone_shard(shards) is not None:
        return ScatterPlan([], [])
    begun = dict.fromkeys(view.able, 0)
    goals = {shard.id: shard_goal(view, shard, begun, under_way[shard.id]) for shard in shards if shard.id in under_way}
    largest = max((shard.size_bytes for shard in shards if shard.id != META_SHARD), default=0)
    balance = Balance(0.0, largest // 2, small_bytes)
    free = {shard.id for shard in movable(view, shards, under_way)}
    work_placed = {shard.id for shard in placed_by_work(view, shards, small_bytes)}
    moves: list[Move] = []
    for _ in range(PASSES_MAX + (view.factor if view.reserved else 0)):  # extra passes empty the reserved processes
        large = [shard for shard in shards if shard.id not in work_placed]
        held = projected_bytes(large, goals, view.able)
        small = [shard for shard in shards if shard.id in work_placed]
        found = clearing_moves(view, small, goals, [shard for shard in shards if shard.id in free], held, len(free))
        if not found:
            found = byte_moves(view, [shard for shard in large if shard.id in free], held, balance, len(free))
            found += work_moves(view, small, goals, free, balance, len(free))
        moves += found
        by_shard = {move.shard: move for move in found}
        shards = [_moved(shard, by_shard[shard.id]) if shard.id in by_shard else shard for shard in shards]
    free -= {move.shard for move in moves}
    staying = [shard for shard in shards if shard.id in free]
    room = 0 if lone_shard(staying) else len(staying)
    return ScatterPlan(moves, transfers_of(view, staying, {}, threshold=0.0, resting=(), room=room))


def _moved(shard: ShardState, move: Move) -> ShardState:
    """The shard's state after the move has finished."""
    voters = {*shard.members.voters, move.target} - {move.source}
    return shard._replace(members=replace(shard.members, voters=tuple(sorted(voters))))
