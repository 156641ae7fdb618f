"""Computes the size above which a shard is split. PURE.

A few large shards are cheapest, so the limit is below `sharding.max_shard_size` only if a disk is small, or if there
are more machines than replicas. One limit applies to the whole cluster. A per-shard limit would change whenever the
shard moved, causing it to split and merge repeatedly.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from shardforge import limits
from shardforge.cluster.placement import ShardState, View
from shardforge.ids import META_SHARD, NodeId

FLOOR_BYTES = limits.declare(__name__, "FLOOR_BYTES", 1 << 30, small=20_000)
"""The lowest automatic limit. Only the configured size can split a smaller shard."""
DISK_PARTS: Final = 4
"""A shard is limited to a quarter of a disk, because a repair needs room for a second copy plus compactions."""
SHARE_PARTS: Final = 3
"""A machine's share of the bytes spans at least this many shards, so that moves can approximate that share."""
REMEMBERED_SECONDS: Final = 7 * 86_400


def size_limit(view: View, shards: Sequence[ShardState], configured: int, disks: Mapping[NodeId, int]) -> int:
    """The limit in bytes. `shards` lists all shards, or none if some are unknown. `disks` has the known disk sizes."""
    bounds = [total // DISK_PARTS for node, total in disks.items() if node in view.able]
    data = [shard for shard in shards if shard.id != META_SHARD]
    # Count dead machines too, or a failure would raise the limit and cause merges.
    machines = len({view.machine_of(node) for node in view.able})
    if data and machines > (copies := view.copies_wanted(data[0])):
        bounds.append(sum(shard.size_bytes for shard in data) * copies // machines // SHARE_PARTS)
    return min([configured, *(max(bound, FLOOR_BYTES) for bound in bounds)])


class LowestLimit:
    """Tracks the lowest size limit of the past week. Merges are decided by that limit instead of the current one.

    Otherwise a table that is repeatedly created and dropped would change the limit, and make other shards merge and
    split again and again.
    """

    def __init__(self) -> None:
        self._lows: deque[tuple[float, int]] = deque()
        """(time, limit) pairs, ascending in both."""

    def after(self, limit: int, now: float) -> int:
        """Record the current limit, and return the lowest one."""
        lows = self._lows
        while lows and lows[-1][1] >= limit:
            lows.pop()
        lows.append((now, limit))
        while lows[0][0] < now - REMEMBERED_SECONDS:
            lows.popleft()
        return lows[0][1]
