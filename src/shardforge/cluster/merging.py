"""Chooses the neighbours that may become one shard. PURE.

Both together hold less than a quarter of what splits a shard, and their work is far from a split for load
(`work.overloaded`). A boundary that was made by hand is sticky: it stays until it goes by hand.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from shardforge.cluster.goal import nodes_of
from shardforge.cluster.placement import ShardState, View
from shardforge.cluster.work import PRESSED, fair_load
from shardforge.ids import META_SHARD, NodeId, ShardId

SMALL_SHARE = 0.25
"""A shard is small below this share of the size that splits it."""
QUIET_SHARE = 0.5
"""A shard is quiet below this share of the load at which it may be split."""
IDLE_SHARE = 0.1
"""A shard below this share of that load takes no work off its neighbour, however loaded that is."""
ROOM_TIMES = 2
"""The disks of the left shard must have this many times the right one's bytes free, for its log and compactions."""


class Limits(NamedTuple):
    """The limits that a merge must stay within."""

    size: int
    """The `size_limit`."""
    load: float
    """`sharding.max_shard_load`."""
    free: Mapping[NodeId, int]
    """The free bytes of the nodes that have disks."""


def small_neighbours(
    view: View, shards: Sequence[ShardState], limits: Limits, busy: Collection[ShardId], sticky: Collection[ShardId]
) -> list[tuple[ShardId, ShardId]]:
    """Pairs of shards that may become one, of all shards in the order of their keys.

    `busy` shards are moving, or on their way to another leader; `sticky` shards begin where somebody wanted it.
    """
    fair = fair_load(view, shards, limits.load)

    def free(shard: ShardState) -> bool:
        return shard.id != META_SHARD and shard.id not in busy and not shard.members.voters_outgoing

    def stay_whole(*both: ShardState) -> bool:
        loads = [shard.load for shard in both]
        if not limits.load or len(view.able) < 2 or sum(loads) < QUIET_SHARE * fair or min(loads) < IDLE_SHARE * fair:
            return True
        leaders = {shard.leader for shard in both if shard.leader is not None}
        return sum(loads) < QUIET_SHARE * limits.load and sum(view.use_of(node).busy for node in leaders) < PRESSED

    def has_room(left: ShardState, right: ShardState) -> bool:
        disks = nodes_of(left.members) & limits.free.keys()
        return all(limits.free[node] >= ROOM_TIMES * right.size_bytes for node in disks)

    return [
        (left.id, right.id)
        for left, right in pairwise(shards)
        if free(left)
        and free(right)
        and right.id not in sticky
        and left.size_bytes + right.size_bytes < SMALL_SHARE * limits.size
        and stay_whole(left, right)
        and has_room(left, right)
    ]
