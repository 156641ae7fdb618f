"""Merges adjacent shards that have stayed small and quiet for some time.

`cluster.merging` chooses the pairs, and `shard_map` executes the merges.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.cluster.merging import Limits, small_neighbours
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.host.host import Host
from shardforge.shard.host.idle import IdleSkipper
from shardforge.storage.space import Space
from shardforge.txn.shards.shardmap import sticky_of

if TYPE_CHECKING:
    from shardforge.node.controller.loop import ClusterController

ROUND_SECONDS = 3.0
DOUBLINGS_MAX = 8
"""The maximum number of times that the wait before a merge doubles.

It doubles after each failed merge of a pair, because an attempt may have copied gigabytes.
"""


Neighbours = tuple[ShardId, int, ShardId, int]
"""Two shards with their epochs, so that a split or merge of either makes it a different pair."""


class ShardMerger:
    """Merges small neighbouring shards, one pair at a time."""

    def __init__(self, controller: ClusterController, clock: Clock, host: Host) -> None:
        self._host = host
        self._controller = controller
        self._clock = clock
        self._idle_skipper = IdleSkipper()
        self._small_since: dict[Neighbours, float] = {}
        self._attempts: dict[Neighbours, int] = {}

    async def merge(self, left: ShardId) -> ShardId:
        """Merge the following shard into `left` now, and return its id. Raises QueryError, ConsensusError."""
        controller = self._controller
        absorbed = await controller.map.merge(left, self._should_abort)
        controller.event(f"shard {absorbed} is merged: it is a part of shard {left}")
        controller.usage.forget(absorbed)
        controller.rest(left)
        return absorbed

    def disks(self) -> dict[NodeId, Space]:
        """The disk space of each node that has a disk."""
        spaces = {node: report.space for node, report in self._controller.reports.items()}
        return {node: space for node, space in (spaces | {self._host.node: self._host.space}).items() if space.total}

    def _should_abort(self, shard: ShardId) -> bool:
        """Whether a merge should give way: the shard lacks a replica, has a corrupt one, or is low on disk space."""
        controller, disks = self._controller, self.disks()
        overview = controller.overview_of(shard)
        is_placed = controller.view().is_fully_placed(overview.state)
        is_damaged = any(shard in report.damaged for report in controller.reports.values())
        return not is_placed or is_damaged or any(disks[node].pressure for node in overview.nodes & disks.keys())

    def job(self) -> Job:
        """The job that merges shards."""
        return Job("merges", Lifetime.CONTROLLER, self._round, self._wait)

    async def _wait(self) -> None:
        await self._clock.sleep(ROUND_SECONDS)
        while self._idle_skipper.skips(self._controller.now(), self._controller.lull.since):
            await self._clock.sleep(ROUND_SECONDS)

    async def _round(self) -> None:
        if (left := self.due()) is not None:
            await self.merge(left)

    def due(self) -> ShardId | None:
        """Return the left shard of a pair that has been small for long enough to merge, or None if there is no such
        pair.

        The pair's timer restarts, so a failed merge is retried only after another, longer wait.
        """
        controller, config = self._controller, self._controller.config.sharding
        known, now = controller.map.shards, controller.now()
        if not config.merge_after_sec or len(known) - 1 <= config.initial_shard_count:
            self._small_since.clear()
            return None
        view, shards = controller.view(), [overview.state for overview in controller.shards()]
        if not controller.map.whole or len(shards) < len(known):
            return None
        busy = controller.history.moving() | {one.id for one in shards if one.occupied or not view.is_fully_placed(one)}
        free = {node: space.free for node, space in self.disks().items()}
        limits = Limits(controller.splitting.merging_limit(), config.max_shard_load, free)
        found = small_neighbours(view, shards, limits, busy, sticky_of(controller.map.rows.values()))
        epochs = {shard.id: shard.epoch for shard in known}
        pairs = [(left, epochs[left], right, epochs[right]) for left, right in found]
        self._small_since = {pair: self._small_since.get(pair, now) for pair in pairs}
        self._attempts = {pair: count for pair, count in self._attempts.items() if epochs.get(pair[0]) == pair[1]}
        for pair in pairs:
            attempts = self._attempts.get(pair, 0)
            if now - self._small_since[pair] >= config.merge_after_sec * 2 ** min(attempts, DOUBLINGS_MAX):
                self._attempts[pair] = attempts + 1
                del self._small_since[pair]
                return pair[0]
        return None
