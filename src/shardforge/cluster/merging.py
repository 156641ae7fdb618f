"""Chooses the neighbours that may become one shard. PURE.

Both together hold less than a quarter of what splits a shard, and are asked less than half of it: so the merged shard
is far from being split again. A boundary that was made by hand is sticky: it stays until it goes by hand.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import NamedTuple

from shardforge.cluster.placement import ShardState
from shardforge.ids import META_SHARD, ShardId

SMALL_SHARE = 0.25
"""A shard is small below this share of `max_shard_size`."""
QUIET_SHARE = 0.5
"""A shard is quiet below this share of the load at which it may be split."""
IDLE_SHARE = 0.1
"""A shard below this share of that load takes no work off its neighbour, however loaded that is."""


class Limits(NamedTuple):
    """The limits that a merge must stay within."""

    size: int
    """Bytes of one shard: `max_shard_size`."""
    load: float
    """Requests a second at which a shard may be split; 0: any."""
    copied: int
    """Bytes of the right one, which is copied."""


def small_neighbours(
    shards: Sequence[ShardState], limits: Limits, busy: Collection[ShardId], sticky: Collection[ShardId]
) -> list[tuple[ShardId, ShardId]]:
    """Pairs of shards that may become one, of all shards in the order of their keys.

    `busy` shards are moving, or on their way to another leader; `sticky` shards begin where somebody wanted it.
    """

    def free(shard: ShardState) -> bool:
        return shard.id != META_SHARD and shard.id not in busy and not shard.members.voters_outgoing

    def quiet(*loads: float) -> bool:
        return not limits.load or sum(loads) < QUIET_SHARE * limits.load or min(loads) < IDLE_SHARE * limits.load

    return [
        (left.id, right.id)
        for left, right in pairwise(shards)
        if free(left)
        and free(right)
        and right.id not in sticky
        and right.size_bytes <= limits.copied
        and left.size_bytes + right.size_bytes < SMALL_SHARE * limits.size
        and quiet(left.load, right.load)
    ]
