"""Ingests sorted files of new row versions into the shards.

The keys belong to an object that no other transaction can access until a later commit: a new index, a rewritten table,
or a table that is being loaded or restored. So nothing is locked or validated. However, consumers that read versions by
timestamp (backups, change feeds, readers on other nodes) must not advance past the files' timestamp before the files
are *linked*, which means added to the shards' engines. A `Prewrite` without keys holds those consumers back, by leaving
a pending commit in each shard:

    Prewrite in each shard -> allocate the timestamp -> write files -> replicate pieces -> Ingest -> drop the commit

That pending commit does not block readers or writers of keys, so the versions are *backdated*: other transactions can
use their timestamp, and later ones, before the versions arrive. The context manager `moment` provides the safeguards
that backdating requires, so its callers need no others.

If a shard's leader changes meanwhile, the shard rejects its part and everything is retried with a new timestamp. Files
that were already linked remain, so the same rows then exist at two timestamps.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from shardforge import unpatched
from shardforge.errors import ConsensusError
from shardforge.ids import Bounds, Timestamp, TxnId
from shardforge.ports import Blocking
from shardforge.shard.calls.commits import Prewrite
from shardforge.shard.calls.locks import NO_LOCKS
from shardforge.shard.client.client import Shard, ask_all
from shardforge.shard.state.command import Commit, Ingest, KeyValue
from shardforge.shard.state.weights import chunks
from shardforge.txn.bulk.pieces import ATTEMPTS_MAX, RefusedError, SortedFile, order, remove, send
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.rows import Isolation

AGAIN_SECONDS: Final = 0.1

Write = Callable[[Timestamp, Sequence[bytes]], Awaitable[Sequence[SortedFile]]]
"""Writes the files for a timestamp. No file may cross any of the given shard boundaries."""


async def ingest(coordinator: Coordinator, blocking: Blocking, spans: Sequence[Bounds], write: Write) -> None:
    """Call `write` to produce files within `spans` (whose end keys are inclusive), link them, and delete them.

    Raises: ConsensusError 57P03, StorageError 53100.
    """

    async def attempt() -> None:
        async with moment(coordinator, spans) as allocated:
            await allocated.link(blocking, await write(allocated.timestamp, allocated.boundaries))

    await repeated(coordinator, attempt)


async def repeated[T](coordinator: Coordinator, attempt: Callable[[], Awaitable[T]]) -> T:
    """Retry `attempt` while it raises RefusedError, and return its result. Raises the same errors as `ingest`."""
    for number in range(ATTEMPTS_MAX):
        coordinator.check_disk_space()
        with suppress(RefusedError):
            return await attempt()
        coordinator.check_disk_space()  # check now, as the abandoned files free their space during the backoff
        await unpatched.sleep(AGAIN_SECONDS * number)
    raise ConsensusError("the shards repeatedly rejected the ingested rows", hint="Try again in a moment.")


class IngestTimestamp:
    """A timestamp at which versions can still be written to a set of shards."""

    def __init__(self, coordinator: Coordinator, txn: TxnId, timestamp: Timestamp, shards: Collection[Shard]) -> None:
        self.timestamp = timestamp
        self.boundaries = sorted(shard.descriptor.span.start for shard in shards)
        self._coordinator = coordinator
        self._txn = txn
        self._shards = shards

    async def link(self, blocking: Blocking, files: Sequence[SortedFile]) -> None:
        """Link files of versions at this timestamp into their shards, and delete them. Raises RefusedError."""
        for file in files:
            shard = self._coordinator.router.shard_of(file.first)
            if shard not in self._shards:
                raise RefusedError
            count = await send(shard, self._txn, blocking, file.path, file.first)
            await order(shard, self._txn, Ingest(0, file.first, file.last, count))
            await remove(blocking, file.path)

    async def write(self, writes: Sequence[KeyValue]) -> None:
        """Store sorted rows as versions at this timestamp, when they are too few for a file. Raises RefusedError."""
        for shard in self._shards:
            first, behind = (bisect_left(writes, (bound,)) for bound in shard.descriptor.span.bounds)
            if first < behind:
                pieces = chunks(writes[first:behind])
                commits = [Commit(self._txn, self.timestamp, 0, piece, backdated=True) for piece in pieces]
                await order(shard, self._txn, *commits)


@asynccontextmanager
async def moment(coordinator: Coordinator, spans: Sequence[Bounds]) -> AsyncIterator[IngestTimestamp]:
    """Allocate a timestamp. Until the context exits, readers by timestamp cannot advance past it in these spans.

    Every snapshot taken afterwards sees the written versions, at any replica. An earlier snapshot must not read them.
    """
    transaction, router = coordinator.begin(Isolation.READ_COMMITTED), coordinator.router
    transaction.row_locks.abandoned = True  # the statement may be cancelled during any call
    floor = coordinator.oracle.last
    coordinator.snapshots.pin(floor)  # retain later tombstones until the versions that they hide have arrived
    try:
        while True:
            shards = {part[0]: None for start, last in spans for part in router.shards_of(start, last + b"\x00")}
            for shard in shards:
                transaction.row_locks.enter(transaction, shard)
            if None not in await ask_all([(shard, Prewrite(transaction.id, NO_LOCKS, b"", ())) for shard in shards]):
                break
        yield IngestTimestamp(coordinator, transaction.id, await coordinator.oracle.next(), shards)
    finally:
        coordinator.snapshots.unpin(floor)
        await transaction.rollback()
    # Allocate a newer timestamp for statements to share as their snapshot. A follower replica may already be serving
    # reads at the previous shared timestamp, without the new versions (rule R10).
    await coordinator.oracle.next()
