"""Chooses adjacent shards to merge. PURE.

Their combined size must be below a quarter of the split threshold, and their load far below what triggers a load-based
split (`work.overloaded`), so that the result is not split again. A manually created boundary is *sticky*: it remains
until it is removed manually.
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
"""Shards are small enough to merge below this fraction of the split size."""
QUIET_SHARE = 0.5
"""Shards are quiet enough to merge below this fraction of the load that can trigger a split."""
IDLE_SHARE = 0.1
"""A shard below this fraction of the split-triggering load can be merged however loaded its neighbour is."""
FREE_SPACE_FACTOR = 2
"""The left shard's disks need this many times the right shard's size free, for its log and compactions."""


class Limits(NamedTuple):
    """The limits that a merge must stay within."""

    size: int
    """The size in bytes above which a shard is split (`size_limit.py`)."""
    load: float
    """`sharding.max_shard_load`."""
    free: Mapping[NodeId, int]
    """The free bytes of the nodes that have disks."""


def small_neighbours(
    view: View, shards: Sequence[ShardState], limits: Limits, busy: Collection[ShardId], sticky: Collection[ShardId]
) -> list[tuple[ShardId, ShardId]]:
    """Return the pairs of shards that can be merged. `shards` lists all shards in key order.

    `busy` shards are moving or changing their leader. `sticky` shards start at a manually created boundary.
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
        return all(limits.free[node] >= FREE_SPACE_FACTOR * right.size_bytes for node in disks)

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
