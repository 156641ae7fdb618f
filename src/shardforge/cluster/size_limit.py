"""The size above which a shard is split. PURE.

Few, large shards are cheapest, so `sharding.max_shard_size` is lowered only for a small disk and for further machines.
One limit serves the whole cluster. A limit for each shard would change with its moves, and split and merge it by turns.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from shardforge import limits
from shardforge.cluster.placement import ShardState, View
from shardforge.ids import META_SHARD, NodeId

FLOOR_BYTES = limits.declare(__name__, "FLOOR_BYTES", 1 << 30, small=20_000)
"""Only the configured size splits a smaller shard."""
DISK_PARTS: Final = 4
"""A repair needs room for a second copy of the shard, beside its compactions."""
SHARE_PARTS: Final = 3
"""A machine's share of the bytes has at least this many shards, so that moves can bring it near that share."""
REMEMBERED_SECONDS: Final = 7 * 86_400


def size_limit(view: View, shards: Sequence[ShardState], configured: int, disks: Mapping[NodeId, int]) -> int:
    """The limit in bytes. `shards` are all shards, or none if some are unknown. `disks` are the known disks' sizes."""
    bounds = [total // DISK_PARTS for node, total in disks.items() if node in view.able]
    data = [shard for shard in shards if shard.id != META_SHARD]
    machines = len({view.machine_of(node) for node in view.able})  # the dead too, or their loss would merge shards
    if data and machines > (copies := view.copies_wanted(data[0])):
        bounds.append(sum(shard.size_bytes for shard in data) * copies // machines // SHARE_PARTS)
    return min([configured, *(max(bound, FLOOR_BYTES) for bound in bounds)])


class LowestLimit:
    """Merges go by the lowest limit of a week. Else a table that comes and goes would merge and split the others."""

    def __init__(self) -> None:
        self._lows: deque[tuple[float, int]] = deque()
        """Times and limits, which both rise."""

    def after(self, limit: int, now: float) -> int:
        """Note the present limit, and return the lowest one."""
        lows = self._lows
        while lows and lows[-1][1] >= limit:
            lows.pop()
        lows.append((now, limit))
        while lows[0][0] < now - REMEMBERED_SECONDS:
            lows.popleft()
        return lows[0][1]
