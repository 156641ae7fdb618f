"""Provides a read-only store over a node's replicas, at the newest closed timestamp that all of them have applied.

A *closed timestamp* is one at or below which no more commits can occur (`closed`). Each read requests a newer one from
the leaders, and the store advances to it once the local replicas have caught up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from shardforge.errors import ConsensusError
from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import spawn
from shardforge.shard.host.host import Host
from shardforge.shard.locks.waits import LockWaits
from shardforge.shard.replica.reader import ShardReader
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.numbers.client import NumberClient
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.stale.closed import ClosedTimestamps
from shardforge.txn.stale.reader import Replicas

WAIT_SECONDS: Final = 1.0
"""How long a statement waits for a closed timestamp that is recent enough."""


def holds_all(host: Host) -> bool:
    """Whether this node has a readable replica of every shard."""
    return host.whole and all(
        replica.machine.applied and replica.damage is None and not replica.files.quarantine for replica in host.live
    )


class StaleStore:
    """The store for stale reads. Its timestamp advances as the leaders close newer ones."""

    def __init__(self, services: ShardServices, closed: ClosedTimestamps) -> None:
        """Raises ConsensusError 57P03 if this node does not hold every shard."""
        host = self.host = services.host
        if not holds_all(host):
            raise ConsensusError(f"node {host.node} does not hold all shards")
        self.wanted: Callable[[], None] = lambda: None
        """Called on each read, to request a newer closed timestamp from the leaders."""
        self.moved: Callable[[Timestamp], None] = lambda timestamp: None
        """Called with each new timestamp just before reads start to use it."""
        self._closed = closed
        self._clock = services.clock
        self._replicas = Replicas(self._shards())
        self.router = self._replicas.router
        self.coordinator = Coordinator(
            services.client, services.oracle, services.copies, None, Snapshots(), LockWaits()
        )
        self.coordinator.stale = self._replicas
        self.numbers = NumberClient(self.coordinator, services.calls, services.clock)
        host.reshape_listeners.append(self._on_reshaping)
        self.advance()

    def _shards(self) -> list[ShardReader]:
        return [ShardReader(replica) for replica in self.host.live]

    def _has_versions_at(self, timestamp: Timestamp) -> bool:
        return all(timestamp >= shard.machine.gc_threshold for shard in self.router.shards)

    @property
    def whole(self) -> bool:
        """Whether this node still holds every shard."""
        return holds_all(self.host)

    def readable(self) -> bool:
        """Whether the router points to the current replicas, after rebuilding it if they have changed."""
        if all(shard.is_current() for shard in self.router.shards):
            return True
        if not self.whole or any(replica.machine.installing for replica in self.host.live):
            return False
        self.router.replace(self._shards())
        return True

    def _on_reshaping(self, _replica: Replica) -> None:
        """Rebuild the router after a split or merge.

        The old routing is wrong even for reads at earlier timestamps, because all versions of a key move with it.
        """
        if self.host.whole:
            self.router.replace(self._shards())

    async def end(self) -> None:
        """Stop listening to the shards."""
        self.host.reshape_listeners.remove(self._on_reshaping)

    # ---- freshness -------------------------------------------------------------------------------

    @property
    def timestamp(self) -> Timestamp:
        """The current read timestamp, or 0 if none has been closed yet."""
        return self._replicas.closed

    @property
    def time_us(self) -> int:
        """The wall-clock time of `timestamp`."""
        return self._closed.timeline.time_of(self._replicas.closed)

    def advance(self) -> None:
        """Advance to the newest closed timestamp that the replicas have applied. The timestamp never decreases."""
        if not self._closed.waiting or not self.readable():
            return
        newest = self._closed.usable({r.id: r.machine.applied for r in self.host.replicas})
        if newest > self._replicas.closed and self._has_versions_at(newest):
            self.moved(newest)
            self._replicas.closed = newest

    @property
    def age_us(self) -> int:
        """An upper bound on the staleness of current reads."""
        return self._clock.monotonic_ns() // 1000 - self._closed.asked_us

    def ready(self, age_us_max: int | None, least: int = 1) -> bool:
        """Whether a transaction can read now, at timestamp `least` or later and within any `age_us_max`."""
        self.advance()
        timestamp = self._replicas.closed
        return (
            timestamp >= least
            and self.readable()
            and self._has_versions_at(timestamp)
            and (age_us_max is None or self.age_us <= age_us_max)
        )

    async def wait_ready(self, age_us_max: int | None, min_timestamp: int = 1) -> bool:
        """Like `ready`, but wait up to `WAIT_SECONDS` while requesting newer closed timestamps from the leaders."""
        self.wanted()
        if self.ready(age_us_max, min_timestamp):
            return True
        # This needs its own task, because a connection's coroutine does not support timeouts.
        return await spawn(self._ready_in_time(age_us_max, min_timestamp))

    async def _ready_in_time(self, age_us_max: int | None, min_timestamp: int) -> bool:
        try:
            await asyncio.wait_for(self._become_ready(age_us_max, min_timestamp), WAIT_SECONDS)
        except TimeoutError:
            return False
        return True

    async def _become_ready(self, age_us_max: int | None, min_timestamp: int) -> None:
        while not self.ready(age_us_max, min_timestamp):
            self.wanted()
            await self.host.heard()
