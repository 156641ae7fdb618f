"""Splits shards that are too large or too busy. It runs as a periodic job of the controller.

A shard that exceeds the `cluster.size_limit` is split at the midpoint of its bytes. A shard that stays overloaded
(`cluster.work`) is split if the predicted gain is high enough (`cluster.forecast`). `shard_map` executes the split.

A restore from a backup announces the keys and sizes that it is about to write, so the receiving shard is split while it
is still empty and no file has to be rewritten.

Every node that holds the parent shard also gets the child, so a split requires that all of those nodes are below their
open file limit.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING

from shardforge.cluster.goal import nodes_of
from shardforge.cluster.placement import ShardState
from shardforge.cluster.size_limit import LowestLimit, size_limit
from shardforge.cluster.splitpoint import before_filling
from shardforge.cluster.work import exceeds_max_load, overloaded
from shardforge.errors import ConsensusError, DatabaseError, QueryError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.node.controller.overview import ShardOverview
from shardforge.node.shard_leaders import CUT, FORECAST, SURVEY
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.host.idle import IdleSkipper
from shardforge.storage.open_files import no_room

if TYPE_CHECKING:
    from shardforge.node.controller.loop import ClusterController

ROUND_SECONDS = 2.0
AGAIN_SECONDS = 3.0
"""The delay before retrying a shard that could not be split."""
RETRY_SECONDS = 0.2
CHANGED_SHARE = 0.1
"""The relative change in size after which a shard is surveyed for a split key again, if the last survey found none."""
MANUAL_WAIT_SECONDS = 600.0
"""How long a manual split waits for large transactions."""
SPLIT_SECONDS = MANUAL_WAIT_SECONDS + SURVEY.seconds + CUT.seconds + 60
"""The maximum duration of a manual split."""
BUSY_TICKS = 4
"""A shard is split after it has been overloaded for this many rounds. Each round without overload subtracts one."""
FIRST_BUSY_TICKS = 15
"""Replaces `BUSY_TICKS` for a cluster's only data shard.

It is higher because the first split makes cross-shard commits necessary from then on, which a short burst does not
justify.
"""
PRESPLIT_BACKOFF_SECONDS = 60.0
"""How long splitting ahead of a restore is disabled after a failure. Each attempt may delay the restore by seconds."""
_ANY_SIZE = 1 << 60

ANNOUNCE = Method("shard.announce", list[tuple[bytes, int]], NOTHING, CUT.seconds)
"""Announces rows that are about to arrive. See `before_filling`."""

log = logging.getLogger("shardforge.cluster")


class ShardSplitter:
    """Splits large and busy shards, one at a time."""

    def __init__(self, controller: ClusterController, clock: Clock) -> None:
        self._controller = controller
        self._map = controller.map
        self._clock = clock
        self._idle_skipper = IdleSkipper()
        self._busy: dict[ShardId, int] = {}
        """The number of rounds for which each shard has been overloaded."""
        self._retry_at: dict[ShardId, float] = {}
        self._unsplittable: dict[ShardId, int] = {}
        """For each shard that a survey could not split, its size at that time.

        Such a shard holds a single row, or mostly deleted data.
        """
        self._presplit_retry_at = 0.0
        self._limits, self._lowest_limit = LowestLimit(), _ANY_SIZE

    @property
    def shards(self) -> list[ShardId]:
        """Every shard, in key order."""
        return [shard.id for shard in self._map.shards]

    def job(self) -> Job:
        """The job that splits shards."""
        return Job("splits", Lifetime.CONTROLLER, self.run, self._wait)

    async def _wait(self) -> None:
        await self._clock.sleep(ROUND_SECONDS)
        while not self._busy and self._idle_skipper.skips(self._controller.now(), self._controller.lull.since):
            await self._clock.sleep(ROUND_SECONDS)

    async def run(self) -> None:
        """Split the shards that are too large or too busy."""
        now = self._controller.now()
        self._retry_at = {shard: until for shard, until in self._retry_at.items() if until > now}
        while large := self._first_too_large(limit := self.size_limit()):
            await self._try(large.state.id, self._split_for_size(large.state, limit))
        shards = [overview.state for overview in self._controller.shards()]
        for busy in self._too_busy(shards):
            exceeds_max = exceeds_max_load(busy, shards, self._controller.config.sharding.max_shard_load)
            await self._try(busy.id, self._split_for_load(busy, is_ordered=exceeds_max))

    async def _try(self, shard: ShardId, work: Awaitable[None]) -> None:
        try:
            await work
        except DatabaseError as error:
            self._retry_at[shard] = self._controller.now() + AGAIN_SECONDS
            log.info("shard %d is not split now: %s", shard, error)

    def size_limit(self) -> int:
        """The size in bytes above which a shard is split."""
        controller = self._controller
        shards = [overview.state for overview in controller.shards()]
        disks = {node: space.total for node, space in controller.merging.disks().items()}
        every = shards if self._map.whole and len(shards) == len(self._map.shards) else []
        limit = size_limit(controller.view(), every, _ANY_SIZE, disks)
        self._lowest_limit = self._limits.after(limit, controller.now())
        return min(limit, controller.config.sharding.max_shard_size)

    def merging_limit(self) -> int:
        """Return the size limit that merges compare with: the lower of the current split threshold and its recent
        minimum.

        The minimum ignores `sharding.max_shard_size`, so raising that setting takes effect immediately.
        """
        return min(self.size_limit(), self._lowest_limit)

    def _first_too_large(self, limit: int) -> ShardOverview | None:
        return next((overview for overview in self._controller.shards() if self._too_large(overview, limit)), None)

    def _too_large(self, overview: ShardOverview, limit: int) -> bool:
        shard, size = overview.state.id, overview.state.size_bytes
        if (
            shard == META_SHARD
            or size <= limit
            or overview.tidying
            or shard in self._retry_at
            or self._map.is_merging(shard)
            or self._without_room(overview.state)
        ):
            return False
        return abs(size - self._unsplittable.get(shard, 0)) >= size * CHANGED_SHARE

    def _without_room(self, shard: ShardState) -> set[NodeId]:
        return self._controller.roomless() & nodes_of(shard.members)

    def _too_busy(self, shards: Sequence[ShardState]) -> list[ShardState]:
        found = overloaded(self._controller.view(), shards, self._controller.config.sharding.max_shard_load)
        found = [shard for shard in found if not self._without_room(shard)]
        decayed = {shard: count - 1 for shard, count in self._busy.items() if count > 1}
        self._busy = decayed | {shard.id: self._busy.get(shard.id, 0) + 1 for shard in found}
        ticks = BUSY_TICKS if len(shards) > 2 else FIRST_BUSY_TICKS
        waiting = {*self._retry_at, *self._controller.history.under_way, *filter(self._map.is_merging, self._busy)}
        return [one for one in found if self._busy[one.id] >= ticks and not one.occupied and one.id not in waiting]

    async def _split_for_size(self, shard: ShardState, limit: int) -> None:
        balance = await self._map.ask(shard.id, SURVEY, shard.id)
        if balance.total <= limit / 2 or not balance.at:
            self._unsplittable[shard.id] = shard.size_bytes
            return
        self._unsplittable.pop(shard.id, None)
        await self._split(shard.id, balance.at)

    async def _split_for_load(self, shard: ShardState, *, is_ordered: bool) -> None:
        del self._busy[shard.id]
        found = await self._map.ask(shard.id, FORECAST, shard.id)
        if found.pays(is_ordered=is_ordered):
            why = f" for its load, {shard.load:.0f} requests a second, with a predicted gain of {found.gain:.1f}"
            await self._split(shard.id, found.at, why=why)
        else:
            why = "its leader can batch more commits" if found.has_headroom else "no split would gain enough"
            log.info("shard %d is not split, because %s (the predicted gain is %.1f)", shard.id, why, found.gain)

    async def announce(self, marks: Sequence[tuple[bytes, int]]) -> None:
        """Split the shard that will receive the announced rows, if they would overfill it. This is best effort."""
        first = marks[0][0] if marks else b""
        shard = next((one for one in self._map.shards if one.span.start <= first < one.span.end), None)
        if shard is None or shard.id == META_SHARD or self._controller.now() < self._presplit_retry_at:
            return
        at = before_filling(marks, *shard.span.bounds, self.size_limit())
        try:
            if at is not None and not self._map.is_merging(shard.id):
                await self._split(shard.id, at)
        except DatabaseError as error:
            self._presplit_retry_at = self._controller.now() + PRESPLIT_BACKOFF_SECONDS
            log.info("shard %d is not split before its rows come: %s", shard.id, error)

    async def split(self, shard: ShardId, at: bytes | None) -> ShardId:
        """Split a shard manually, at a key or in the middle, and return the new shard.

        It waits for large transactions in the shard. The boundary is sticky: automatic merges do not remove it. Raises
        QueryError, ConsensusError, or StorageError 53000 if a node has no room.
        """
        controller, began = self._controller, self._controller.now()
        while True:
            try:
                self._map.check_splittable(shard)
                key = (await self._map.ask(shard, SURVEY, shard)).at
            except ConsensusError:  # a leader change is brief
                occupied = any(one.state.id == shard and one.state.occupied for one in controller.shards())
                if controller.now() - began > (MANUAL_WAIT_SECONDS if occupied else AGAIN_SECONDS):
                    raise
                await self._clock.sleep(RETRY_SECONDS)
                continue
            if at is None and not key:
                raise QueryError(f"shard {shard} has no two keys to be split between", "22023")
            return await self._split(shard, key if at is None else at, sticky=True)

    async def ensure_boundary(self, at: bytes) -> None:
        """Make a key of the tables' key space a sticky boundary, splitting its shard if necessary. This is idempotent.

        Raises ConsensusError, after which it can be retried, or StorageError 53000 if a node has no room.
        """
        shard = self._map.holding(at)
        if shard.span.start == at:
            await self._map.make_sticky(shard.id)
            return
        try:
            await self.split(shard.id, at)
        except QueryError as error:  # the shard no longer exists, or no longer contains the key
            raise ConsensusError(f"shard {shard.id} was split or merged meanwhile", hint="Try again.") from error

    async def _split(self, shard: ShardId, at: bytes, *, sticky: bool = False, why: str = "") -> ShardId:
        controller = self._controller
        if controller.roomless() and (nodes := self._without_room(controller.overview_of(shard).state)):
            raise no_room(nodes)
        child = await self._map.split(shard, at, sticky=sticky)
        controller.event(f"shard {shard} is split{why}: shard {child} has its upper part")
        controller.usage.divide(shard, child)
        if why:
            controller.history.release(shard)
        else:
            controller.rest(shard, child)
        await controller.poll_now()  # the last reports have the size before the split
        return child
