"""Reads this node's replicas at a closed timestamp. Such reads encounter no pending commit and make no calls.

A *closed timestamp* is one at or below which no more commits can occur.

Versions that are needed only below a replica's `gc_threshold` may have been collected, so reads below it are rejected
(72000). If a replica was split, merged, replaced or found corrupt, another node has to serve the read (57P03).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING

from shardforge.errors import ConsensusError
from shardforge.ids import Bounds, Timestamp, TxnId
from shardforge.scheduler.yielding import each, yield_now, yield_point
from shardforge.shard.client.router import Router
from shardforge.shard.replica.reader import LargeRowError, ShardReader, too_old
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import Entry
from shardforge.storage.version_scan import Interleaved, VersionScan
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.rows import Isolation
from shardforge.txn.scan import UNLIMITED, Chunk, Scan
from shardforge.txn.spans import SEEK_STEPS
from shardforge.txn.transaction import Transaction

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator


def being_replaced(shard: ShardReader) -> ConsensusError:
    """Return error 57P03 for a shard whose replica on this node is being replaced."""
    return ConsensusError(f"shard {shard.descriptor.id} is being replaced on this node", hint="Try again in a moment.")


def checked(shard: ShardReader, timestamp: Timestamp) -> ShardReader:
    """Validate and return the replica for a read at `timestamp`. Valid until the next yield. Raises 57P03 and 72000."""
    if not shard.is_current():
        raise being_replaced(shard)
    if timestamp < shard.machine.gc_threshold:
        raise too_old()
    return shard


class Replicas:
    """This node's replicas, one for every shard."""

    def __init__(self, shards: list[ShardReader]) -> None:
        self.router: Router[ShardReader] = Router(shards)
        self.closed = Timestamp(0)
        """The newest closed timestamp that all the replicas have applied, or 0 if there is none yet."""

    def try_version(self, key: bytes, timestamp: Timestamp) -> Entry | None:
        """Return the version of a key at a timestamp, or None if the caller has to use `version`."""
        try:
            return checked(self.router.shard_of(key), timestamp).try_version(key, timestamp)
        except DamageError, LargeRowError:
            return None

    async def version(self, key: bytes, timestamp: Timestamp) -> Entry:
        """Return the version of a key at a timestamp."""
        found, shard = self.try_version(key, timestamp), self.router.shard_of(key)
        try:
            return await checked(shard, timestamp).read_slowly(key, timestamp) if found is None else found
        except DamageError as error:
            raise being_replaced(shard) from error


class StaleTransaction(Transaction):
    """A read-only transaction that reads the local replicas. Each of its snapshots is the newest closed timestamp."""

    def __init__(self, coordinator: Coordinator, txn: TxnId, isolation: Isolation, replicas: Replicas) -> None:
        super().__init__(coordinator, txn, isolation, read_only=True)
        self.replicas = replicas

    async def read_timestamp(self) -> Timestamp:
        if not self.snapshot:
            self.snapshot, self.has_read = self.replicas.closed, True
            self.snapshots.pin(self.snapshot)
        return self.snapshot

    async def get(self, key: bytes) -> bytes | None:
        self.coordinator.client.note_read(key)
        return (await self.replicas.version(key, self.snapshot or await self.read_timestamp()))[1]

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        found: list[bytes | None] = []
        for key in each(keys):
            found.append(await self.get(key))  # noqa: PERF401  # mypyc rejects await in a comprehension here
        return found

    def open_scan(
        self, spans: list[Bounds], most: int = UNLIMITED, *, reverse: bool, remote_filter: RemoteFilter | None = None
    ) -> Scan:
        return _ReplicaScan(self, spans, most, reverse, None if remote_filter is None else remote_filter.interleaved)

    def replica_of(self, start: bytes, end: bytes, timestamp: Timestamp) -> ShardReader | None:
        shard, _, high = self.replicas.router.part(start, end)
        return checked(shard, timestamp) if start < end == high else None


class _ReplicaScan(Scan):
    def __init__(
        self, reader: StaleTransaction, spans: list[Bounds], most: int, reverse: bool, interleaved: Interleaved | None
    ) -> None:
        super().__init__(spans, most, reverse)
        self._interleaved = interleaved
        self._reader = reader
        self._timestamp = Timestamp(0)
        self._number, self._start, self._end, self._rows_left = -1, b"", b"", 0
        """The index of the current span, the bounds of its unread part, and its remaining row limit."""

    async def next(self, goal: int) -> Chunk | None:
        self._timestamp = self._timestamp or await self._reader.read_timestamp()
        versions = VersionScan(self._timestamp, self.reverse, self._interleaved)
        found: Chunk = []
        self.numbers = []
        while len(found) < goal and not (found and versions.is_due):
            yield_point()
            if versions.is_due:
                versions.looked = versions.size = 0
                await yield_now()
            if self._rows_left and self._start < self._end:
                found += self._read(versions, min(goal - len(found), self._rows_left))
            elif self._number + 1 < len(self.spans):
                self._number, self._rows_left = self._number + 1, self.most
                self._start, self._end = self.spans[self._number]
                versions.looked += SEEK_STEPS
            else:
                break
        return found or None

    def _read(self, versions: VersionScan, count: int) -> Chunk:
        shard, low, high = self._reader.replicas.router.part(self._start, self._end, reverse=self.reverse)
        engine = checked(shard, self._timestamp).engine
        versions.aim(low, high)
        try:
            with closing(engine.walk(mvcc.history_span(low, high)[1], thorough=versions.stuck)) as walk:
                rows = versions.read(walk, shard.gaps, count)
        except DamageError as error:
            raise being_replaced(shard) from error
        self._start, self._end = (self._start, versions.end) if self.reverse else (versions.start, self._end)
        self._reader.coordinator.client.note_scan(low, rows)
        self._rows_left -= len(rows)
        self.numbers += [self._number] * len(rows)
        return rows

    def close(self) -> None:
        """Do nothing, because the scan holds no resources between chunks."""
