"""Every shard of a node as of the newest closed timestamp that its replicas have applied. Nothing is written.

A leader removes versions that readers below its replica's `gc_threshold` need, so these are refused (72000). A replica
that was split, merged, replaced or removed is another one (57P03).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, TypeVar

from shardforge.errors import ConsensusError
from shardforge.ids import ShardId, Timestamp
from shardforge.ports import Clock
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.client import Shard, ShardClient
from shardforge.shard.host import Host
from shardforge.shard.leader.messages import Call, Describe, Description, Found, ReadKeys
from shardforge.shard.leader.waits import LockWaits
from shardforge.shard.oracle.authority import Authority
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.peers import NoPeers
from shardforge.shard.reader import ShardReader, too_old
from shardforge.shard.replica import Replica
from shardforge.shard.replies import Awaited, Later, Reply
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Pair
from shardforge.storage.newest_cache import Entry
from shardforge.storage.version_scan import rows_of
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.past.closed import ClosedTimestamps
from shardforge.txn.point_reads import try_version
from shardforge.txn.rows import Isolation
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.transaction import Transaction

WAIT_SECONDS: Final = 1.0
"""How long a statement waits for a timestamp that it may read at."""

T = TypeVar("T")


def holds_all(host: Host) -> bool:
    """Whether every key's shard has a replica here, with a state in it that can be read."""
    return host.whole and all(replica.applied and replica.damage is None for replica in host.live)


def being_replaced(shard: ShardId) -> ConsensusError:
    """57P03: this node is about to have another replica of the shard."""
    return ConsensusError(f"shard {shard} is being replaced on this node", hint="Try again in a moment.")


class FollowedShard(Shard):
    """The handle of a replica that is read without its leader."""

    def __init__(self, client: ShardClient, replica: Replica) -> None:
        super().__init__(client, replica.descriptor, 0, replica.lead or 0)
        self.replica = replica
        self.copy = ShardReader(replica)

    @property
    def gc_threshold(self) -> Timestamp:
        """Readers below it may miss what was removed."""
        return self.replica.gc_threshold

    @property
    def applied(self) -> int:
        """The last entry that the replica applied."""
        return self.replica.applied

    def reader(self, timestamp: int) -> ShardReader:
        """The replica. Raises 57P03, 72000."""
        if not self.copy.is_current():
            raise being_replaced(self.id)
        if timestamp < self.gc_threshold:
            raise too_old()
        return self.copy

    def call(self, call: Call[Any], reply: Reply[Any]) -> Awaited | None:
        """Give `reply` the outcome of `ask`."""
        later: Later[Any] = Later()
        later.settle_by(Tasks().spawn(self.ask(call)))
        return later.then(reply)

    async def ask(self, call: Call[Any]) -> Any:
        """Read a large row, or describe the shard. Any other call is made for damaged files: another node answers."""
        if isinstance(call, Describe):
            return Description(self.replica.members, self.replica.size_bytes, self.gc_threshold)
        if isinstance(call, ReadKeys):
            with suppress(DamageError):
                return Found([await self.reader(call.timestamp).read_slowly(call.keys[0], call.timestamp)], 0)
        raise being_replaced(self.id)

    def engine_at(self, timestamp: Timestamp) -> Engine:
        """The engine, for what a reader at `timestamp` opens before it yields. Raises 57P03, 72000."""
        return self.reader(timestamp).engine

    def whole(self, rows: Iterator[T]) -> Iterator[T]:
        """The rows; where files are damaged, 57P03: another node answers."""
        try:
            yield from rows
        except DamageError as error:
            raise being_replaced(self.id) from error

    def open_scan(self, start: bytes, end: bytes, timestamp: Timestamp, *, reverse: bool) -> Iterator[Pair]:
        """(key, value) in key order, or against it, of the state at this call."""
        return self.whole(rows_of(self.engine_at(timestamp), self.copy.gaps, start, end, timestamp, reverse=reverse))


class _ClosedOracle(Oracle):
    """Gives the closed timestamp, which the store moves on."""

    def try_next(self) -> Timestamp | None:
        return self.last


class _NoMember:
    """Stale reads need no lease: their timestamp says how old they are."""

    start = 0

    def check(self) -> None:
        """Nobody declares them dead."""

    def held(self) -> bool:
        return True

    async def wait(self) -> None:
        """They wait for nobody."""


class _PastCoordinator(Coordinator):
    """Transactions that read one closed timestamp each."""

    def begin(self, isolation: Isolation, *, read_only: bool = False) -> Transaction:
        return super().begin(isolation, read_only=True)

    def try_newest(self, key: bytes) -> Entry | None:
        return try_version(self.router.shard_of(key), key, self.oracle.last)

    def newest_timestamp(self) -> Timestamp:
        return Timestamp(0)

    async def newest(self, key: bytes) -> Entry:
        found: Found = await self.client.ask_at(key, ReadKeys((key,), self.oracle.last))
        return found.versions[0]


class PastStore:
    """The store of stale reads. Its timestamp moves on while leaders close newer ones."""

    def __init__(self, host: Host, closed: ClosedTimestamps, clock: Clock) -> None:
        """Raises ConsensusError 57P03 when not every shard is here."""
        if not holds_all(host):
            raise ConsensusError(f"node {host.node} does not hold all shards")
        self.host = host
        self.wanted: Callable[[], None] = lambda: None
        """Called when somebody reads: the leaders are to be asked for a newer closed timestamp."""
        self.moved: Callable[[Timestamp], None] = lambda timestamp: None
        """Called with the next timestamp just before it is read at."""
        self._closed = closed
        self._clock = clock
        self.client = ShardClient(host, NoPeers(), lambda: (), clock)
        self.router = self.client.router
        self.router.replace(self._shards())
        self._oracle = _ClosedOracle(Authority(host, clock), self.client, Tasks())
        self.snapshots = Snapshots()
        self.coordinator: Coordinator = _PastCoordinator(
            self.client, self._oracle, _NoMember(), self.snapshots, LockWaits()
        )
        host.listen_to_splits(self._on_reshaping)
        host.listen_to_merges(self._on_reshaping)
        self.advance()

    def _shards(self) -> Iterable[FollowedShard]:
        return [FollowedShard(self.client, replica) for replica in self.host.live]

    def _followed(self) -> Iterator[FollowedShard]:
        for shard in self.router.shards:
            assert isinstance(shard, FollowedShard), "the router has no others"
            yield shard

    @property
    def whole(self) -> bool:
        """Whether this node still holds every shard."""
        return holds_all(self.host)

    def readable(self) -> bool:
        """Whether the router leads to replicas as they are; it is made again where they have changed."""
        if all(shard.copy.is_current() for shard in self._followed()):
            return True
        if not self.whole or any(replica.installing for replica in self.host.live):
            return False
        self.router.replace(self._shards())
        return True

    def _on_reshaping(self, *_replicas: Replica) -> None:
        """A split or a merge: what was found in one shard is another's from here on, at every earlier timestamp too."""
        if self.host.whole:
            self.router.replace(self._shards())

    def metrics(self) -> dict[str, int | float | dict[ShardId, int]]:
        """Metrics for monitoring."""
        return {"transactions_active": self.coordinator.active}

    async def end(self) -> None:
        """Stop to follow the shards."""
        self.host.unlisten_to_splits(self._on_reshaping)
        self.host.unlisten_to_merges(self._on_reshaping)

    # ---- how far it is ---------------------------------------------------------------------------

    @property
    def timestamp(self) -> Timestamp:
        """The timestamp that is read at now; 0: none was closed yet."""
        return self._oracle.last

    @property
    def time_us(self) -> int:
        """The time of that timestamp."""
        return self._closed.timeline.time_of(self._oracle.last)

    def advance(self) -> None:
        """Read at the newest closed timestamp whose state is here. Never goes back."""
        if not self._closed.waiting or not self.readable():
            return
        newest = self._closed.usable({r.id: r.applied for r in self.host.replicas})
        if newest > self._oracle.last and all(newest >= shard.gc_threshold for shard in self._followed()):
            self.moved(newest)
            self._oracle.last = newest

    @property
    def age_us(self) -> int:
        """How old at most what is read now is."""
        return self._clock.monotonic_ns() // 1000 - self._closed.asked_us

    def ready(self, age_us_max: int | None) -> bool:
        """Whether a transaction may read now, and, unless any age will do, at most so far back."""
        self.advance()
        timestamp = self._oracle.last
        return (
            timestamp > 0
            and self.readable()
            and all(timestamp >= shard.gc_threshold for shard in self._followed())
            and (age_us_max is None or self.age_us <= age_us_max)
        )

    async def wait_ready(self, age_us_max: int | None) -> bool:
        """`ready`, awaited for a moment in which the leaders are asked for more."""
        self.wanted()
        if self.ready(age_us_max):
            return True
        # A task: a connection's flow has no timeouts.
        return await asyncio.ensure_future(self._ready_in_time(age_us_max))

    async def _ready_in_time(self, age_us_max: int | None) -> bool:
        try:
            await asyncio.wait_for(self._become_ready(age_us_max), WAIT_SECONDS)
        except TimeoutError:
            return False
        return True

    async def _become_ready(self, age_us_max: int | None) -> None:
        while not self.ready(age_us_max):
            self.wanted()
            await self.host.heard()
