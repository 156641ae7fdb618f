"""The leading node's watch over small neighbours: those that stay small together for a while become one shard.

Runs for one leader term. Which they are `cluster.merging` says, how it is done `txn.shards.merge`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence

from shardforge.cluster.merging import Limits, small_neighbours
from shardforge.config import ShardingConfig
from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD, ShardId
from shardforge.node.controller.overview import ShardSight
from shardforge.ports import Clock
from shardforge.txn.shards import merge as merging
from shardforge.txn.store import Store

log = logging.getLogger("shardforge.cluster")

Neighbours = tuple[ShardId, int, ShardId, int]
"""Two shards with their epochs: what was split or merged since is another pair."""


class ShardMerger:
    """Merges small neighbouring shards during one leader term."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        config: ShardingConfig,
        event: Callable[[str], None],
        rest: Callable[[ShardId], None],
    ) -> None:
        """`rest` is told which shard grew."""
        self._store = store
        self._clock = clock
        self._config = config
        self._limits = Limits(config.max_shard_size, config.max_shard_load, merging.MERGED_BYTES_MAX)
        self._event = event
        self._rest = rest
        self._small_since: dict[Neighbours, float] = {}
        self._under_way: asyncio.Task[None] | None = None

    async def merge(self, left: ShardId) -> ShardId:
        """Make the shard after `left` a part of it now; which that was. Raises QueryError, ConsensusError."""
        ended = await asyncio.shield(self._store.carry_out(merging.merge(self._store, self._clock, left)))
        self._event(f"shard {ended} is merged: it is a part of shard {left}")
        self._rest(left)
        return ended

    def look(self, shards: Sequence[ShardSight], busy: Collection[ShardId], now: float) -> None:
        """Begin a merge of two neighbours, if they are small for long enough: one at a time."""
        spare = sum(shard.descriptor.id != META_SHARD for shard in shards) - self._config.initial_shard_count
        if not self._config.merge_after_sec or spare <= 0:
            self._small_since.clear()
            return
        epochs = {shard.descriptor.id: shard.descriptor.epoch for shard in shards}
        found = small_neighbours([shard.state for shard in shards], self._limits, busy, self._store.sticky)
        pairs = [(left, epochs[left], right, epochs[right]) for left, right in found]
        self._small_since = {pair: self._small_since.get(pair, now) for pair in pairs}
        due = [pair for pair, since in self._small_since.items() if now - since >= self._config.merge_after_sec]
        if due and (self._under_way is None or self._under_way.done()):
            del self._small_since[due[0]]  # where it does not come to that, they rest as long again
            self._under_way = self._store.carry_out(self._try(due[0][0]))

    async def _try(self, left: ShardId) -> None:
        try:
            await self.merge(left)
        except DatabaseError as error:
            log.info("shard %d is not merged now: %s", left, error)
