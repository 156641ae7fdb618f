"""The controller's watch over small neighbours: those that stay small and quiet for a while become one shard.

`cluster.merging` says which they are, and `shard_map` merges them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.cluster.merging import Limits, small_neighbours
from shardforge.cluster.work import fair_load
from shardforge.ids import ShardId
from shardforge.node.controller.shard_map import MERGED_BYTES_MAX
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.host.rest import Lull
from shardforge.txn.shards.shardmap import sticky_of

if TYPE_CHECKING:
    from shardforge.node.controller.loop import ClusterController

ROUND_SECONDS = 3.0


Neighbours = tuple[ShardId, int, ShardId, int]
"""Two shards with their epochs: what was split or merged since is another pair."""


class ShardMerger:
    """Merges small neighbouring shards, one pair at a time."""

    def __init__(self, controller: ClusterController, clock: Clock) -> None:
        self._controller = controller
        self._clock = clock
        self._lull = Lull()
        self._small_since: dict[Neighbours, float] = {}

    async def merge(self, left: ShardId) -> ShardId:
        """Make the shard after `left` a part of it now; which that was. Raises QueryError, ConsensusError."""
        controller = self._controller
        ended = await controller.map.merge(left)
        controller.event(f"shard {ended} is merged: it is a part of shard {left}")
        controller.usage.forget(ended)
        controller.rest(left)
        return ended

    def job(self) -> Job:
        """The job that merges."""
        return Job("merges", Lifetime.CONTROLLER, self._round, self._wait)

    async def _wait(self) -> None:
        await self._clock.sleep(ROUND_SECONDS)
        while self._lull.skips(self._controller.now(), self._controller.lull.since):
            await self._clock.sleep(ROUND_SECONDS)

    async def _round(self) -> None:
        if (left := self.due()) is not None:
            await self.merge(left)

    def due(self) -> ShardId | None:
        """The left one of two neighbours that have been small for long enough. If they stay two, they wait again."""
        controller, config = self._controller, self._controller.config.sharding
        known, now = controller.map.shards, controller.now()
        if not config.merge_after_sec or len(known) - 1 <= config.initial_shard_count:
            self._small_since.clear()
            return None
        view, shards = controller.view(), [sight.state for sight in controller.shards()]
        if not controller.map.whole or len(shards) < len(known):
            return None
        load = fair_load(view, shards, config.max_shard_load) if config.max_shard_load and len(view.able) > 1 else 0
        busy = controller.history.moving() | {one.id for one in shards if one.occupied or not view.is_fully_placed(one)}
        limits = Limits(config.max_shard_size, load, MERGED_BYTES_MAX)
        found = small_neighbours(shards, limits, busy, sticky_of(controller.map.rows.values()))
        epochs = {shard.id: shard.epoch for shard in known}
        pairs = [(left, epochs[left], right, epochs[right]) for left, right in found]
        self._small_since = {pair: self._small_since.get(pair, now) for pair in pairs}
        for pair in pairs:
            if now - self._small_since[pair] >= config.merge_after_sec:
                del self._small_since[pair]
                return pair[0]
        return None
