"""The placement that operators ask for: moving one replica now, or making all nodes as even as they can be.

It is carried out as what the plan decides is (`plan.History`), so it is bounded alike, and the shard rests afterwards.
What the plan would undo is refused: more crowding, or a voter on a node that is not to have any.
PURE.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.cluster.goal import nodes_of
from shardforge.cluster.leaders import Transfer, transfers_of
from shardforge.cluster.placement import Move, ShardState, View, shard_goal
from shardforge.cluster.rebalance import SMALL_BYTES, Balance, byte_moves, movable, will_hold
from shardforge.cluster.work import clearing_moves, lone_shard, placed_by_work, work_moves
from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.storage.open_files import no_room

PASSES_MAX = 5
"""A shard is examined at most this often. In each pass, at most one of its replicas moves."""


class ScatterPlan(NamedTuple):
    """The moves and leader transfers that spread shards evenly. Moves of one shard are made one after the other."""

    moves: list[Move]
    transfers: list[Transfer]


def check_move(view: View, shard: ShardState, move: Move, controller_node: NodeId, busy: Collection[ShardId]) -> None:
    """Raise unless the move may begin now; `busy` shards move already.

    Raises: QueryError 42704 for a node without a vote in the shard or that is not there, 42710 where there is a replica
    already; ConsensusError 55006 while the shard changes, 55000 where the rules of placement do not allow it;
    StorageError 53000 where the target can open no more files.
    """
    name, source, target = f"shard {shard.id}", move.source, move.target
    if target not in view.known:
        raise QueryError(f"there is no node {target} in the cluster", "42704")
    if source not in shard.members.voters:
        raise QueryError(f"node {source} has no vote in {name}", "42704")
    if target in nodes_of(shard.members):
        raise QueryError(f"node {target} has a replica of {name} already", "42710")
    if shard.id in busy or not view.is_fully_placed(shard) or shard.leader is None:
        raise ConsensusError(f"the members of {name} are changing, or too few", "55006", hint="Try again.")
    if target not in view.able:
        raise ConsensusError(f"node {target} is not to hold replicas that vote", "55000")
    if shard.id == META_SHARD and source == controller_node:
        raise ConsensusError(
            f"node {source} serves, so the meta shard stays on it",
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
            hint="A machine holds one replica of a shard, and that of the meta shard in its first process.",
        )
    rest = [NodeId(node) for node in shard.members.voters if node != source]
    if view.crowd(target, rest) > view.crowd(source, rest):
        raise ConsensusError(
            f"{name} would have more voters in one place than it has now",
            "55000",
            hint="Choose a node in another place; see cluster.locality.",
        )


def scattering(
    view: View, shards: Sequence[ShardState], under_way: Mapping[ShardId, Move], small_bytes: int = SMALL_BYTES
) -> ScatterPlan:
    """Plan how to spread these shards evenly, whatever the thresholds and however lately they changed.

    Nodes differ afterwards by about one shard, as far as places and moves under way allow.
    """
    if lone_shard(shards) is not None:
        return ScatterPlan([], [])
    begun = dict.fromkeys(view.able, 0)
    goals = {shard.id: shard_goal(view, shard, begun, under_way[shard.id]) for shard in shards if shard.id in under_way}
    largest = max((shard.size_bytes for shard in shards if shard.id != META_SHARD), default=0)
    balance = Balance(0.0, largest // 2, small_bytes)
    free = {shard.id for shard in movable(view, shards, under_way)}
    working = {shard.id for shard in placed_by_work(view, shards, small_bytes)}
    moves: list[Move] = []
    for _ in range(PASSES_MAX + (view.factor if view.reserved else 0)):  # a pass clears one replica of each shard
        large = [shard for shard in shards if shard.id not in working]
        held = will_hold(large, goals, view.able)
        small = [shard for shard in shards if shard.id in working]
        found = clearing_moves(view, small, goals, [shard for shard in shards if shard.id in free], held, len(free))
        if not found:
            found = byte_moves(view, [shard for shard in large if shard.id in free], held, balance, len(free))
            found += work_moves(view, small, goals, free, balance, len(free))
        moves += found
        made = {move.shard: move for move in found}
        shards = [_moved(shard, made[shard.id]) if shard.id in made else shard for shard in shards]
    free -= {move.shard for move in moves}
    staying = [shard for shard in shards if shard.id in free]
    room = 0 if lone_shard(staying) else len(staying)
    return ScatterPlan(moves, transfers_of(view, staying, {}, threshold=0.0, resting=(), room=room))


def _moved(shard: ShardState, move: Move) -> ShardState:
    """The shard when the move has ended."""
    voters = {*shard.members.voters, move.target} - {move.source}
    return shard._replace(members=replace(shard.members, voters=tuple(sorted(voters))))
