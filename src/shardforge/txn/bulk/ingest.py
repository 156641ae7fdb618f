"""Sorted files of new versions on their way into the shards.

The versions are of keys that nobody can name before a later commit: a new index, a rewritten table, a table that is
being loaded or restored. So nothing is locked or validated. But whoever reads versions by their time (backups,
change feeds, readers on other nodes) must not pass the files' timestamp before they are linked: a pending commit
without keys stands for them.

    Prewrite in each shard -> timestamp -> files are written -> pieces through the logs -> Ingest -> it goes

Readers and writers of keys pass that commit, so the versions are *backdated*: others have their timestamp, and later
ones, before they arrive. `moment` has the guards that this needs, so its callers need none.

When a shard changes hands meanwhile its part is refused, and all is done again with another timestamp. What was linked
already stays: the same rows at two moments.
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
"""Writes the files for a timestamp, none of which has keys on both sides of a boundary."""


async def ingest(coordinator: Coordinator, blocking: Blocking, spans: Sequence[Bounds], write: Write) -> None:
    """Have files written whose keys are in `spans` (the last key included), and link them. They are removed then.

    Raises: ConsensusError 57P03, StorageError 53100.
    """

    async def attempt() -> None:
        async with moment(coordinator, spans) as now:
            await now.link(blocking, await write(now.timestamp, now.boundaries))

    await repeated(coordinator, attempt)


async def repeated[T](coordinator: Coordinator, attempt: Callable[[], Awaitable[T]]) -> T:
    """The result of the first attempt that raises no RefusedError. Raises: as `ingest`."""
    for number in range(ATTEMPTS_MAX):
        coordinator.check_room()
        with suppress(RefusedError):
            return await attempt()
        coordinator.check_room()  # before the pause, in which the files that are given up make room
        await unpatched.sleep(AGAIN_SECONDS * number)
    raise ConsensusError("the shards did not take the rows", hint="Try again in a moment.")


class Moment:
    """A timestamp that versions may still get, in some shards."""

    def __init__(self, coordinator: Coordinator, txn: TxnId, timestamp: Timestamp, shards: Collection[Shard]) -> None:
        self.timestamp = timestamp
        self.boundaries = sorted(shard.descriptor.span.start for shard in shards)
        self._coordinator = coordinator
        self._txn = txn
        self._shards = shards

    async def link(self, blocking: Blocking, files: Sequence[SortedFile]) -> None:
        """Link files of versions of that time, and remove them. Raises: RefusedError."""
        for file in files:
            shard = self._coordinator.router.shard_of(file.first)
            if shard not in self._shards:
                raise RefusedError
            count = await send(shard, self._txn, blocking, file.path, file.first)
            await order(shard, self._txn, Ingest(0, file.first, file.last, count))
            await remove(blocking, file.path)

    async def write(self, writes: Sequence[KeyValue]) -> None:
        """Store sorted rows as versions of that time, where they are too few for a file. Raises: RefusedError."""
        for shard in self._shards:
            first, behind = (bisect_left(writes, (bound,)) for bound in shard.descriptor.span.bounds)
            if first < behind:
                pieces = chunks(writes[first:behind])
                commits = [Commit(self._txn, self.timestamp, 0, piece, backdated=True) for piece in pieces]
                await order(shard, self._txn, *commits)


@asynccontextmanager
async def moment(coordinator: Coordinator, spans: Sequence[Bounds]) -> AsyncIterator[Moment]:
    """Allocate a timestamp. As long as this lasts, nobody who reads versions by their time passes it in these spans.

    Every snapshot that is taken afterwards sees what was written, at any replica. An earlier one must not read it.
    """
    transaction, router = coordinator.begin(Isolation.READ_COMMITTED), coordinator.router
    transaction.row_locks.abandoned = True  # the statement may be cancelled amid any call
    floor = coordinator.oracle.last
    coordinator.snapshots.pin(floor)  # a later deletion must not be collected before the version that it hides has come
    try:
        while True:
            shards = {part[0]: None for start, last in spans for part in router.shards_of(start, last + b"\x00")}
            for shard in shards:
                transaction.row_locks.enter(transaction, shard)
            if None not in await ask_all([(shard, Prewrite(transaction.id, NO_LOCKS, b"", ())) for shard in shards]):
                break
        yield Moment(coordinator, transaction.id, await coordinator.oracle.next(), shards)
    finally:
        coordinator.snapshots.unpin(floor)
        await transaction.rollback()
    # Statements share the last timestamp, and a follower without the versions may be open at that one (rule R10).
    await coordinator.oracle.next()
