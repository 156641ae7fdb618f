"""Copying the rows of a table into new storage, or into a new index, by a worker: see `sql.bulk`.

The worker reads copies of the shards (`sql.bulk.sources`), so this process decodes no row.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import pairwise
from typing import Any, Final, TypeVar

from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.waiting import cancel_all
from shardforge.shard.calls.messages import Close
from shardforge.sql.bulk.amounts import by_shard
from shardforge.sql.bulk.convertible import CONVERTIBLE
from shardforge.sql.bulk.messages import CopyRequest, MadeFile, Progress, Seen, ShardCopy, Sorted, Twice
from shardforge.sql.bulk.sources import engine_copies, estimated_rows, spans_from
from shardforge.sql.bulk.workers import Work, Workers
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Column, Index, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.progress import IndexProgress
from shardforge.sql.ddl.backfill.writer import BulkWriter, DuplicateKeyError
from shardforge.sql.ddl.context import Ddl
from shardforge.storage.estimation import cuts_of_span
from shardforge.txn.bulk.ingest import moment, repeated
from shardforge.txn.coordinator import Isolation, Transaction

INTERRUPTIBLE = False  # it relies on the map of shards staying as it is until it waits

ROWS_MIN: Final = 20_000
"""Fewer are written one by one sooner than a worker has begun."""
ROWS_A_WORKER: Final = 200_000
"""With this many more another worker begins, if there is one."""
FETCH_BYTES: Final = 32 << 20
"""A run of a concurrent build fetches so much from other nodes. The next run reads at a later timestamp."""

T = TypeVar("T")


def is_convertible(old: Column, new: Column) -> bool:
    """Whether whole columns can be converted, from one type to another without a length."""
    return (old.type_oid, new.type_oid) in CONVERTIBLE and old.typmod < 0 and new.typmod < 0 and not new.domain


async def copy_by_files(
    ddl: Ddl,
    old: Table,
    new: Table,
    indexes: tuple[int, ...],
    writer: BulkWriter,
    reading: Transaction | None = None,
    progress: IndexProgress | None = None,
) -> bool:
    """Write the rows of `old` as those of `new`, or entries of these indexes only. False: that is to be done by rows.

    What is read is what is newest, of a table that is locked, or what `reading` sees.
    Raises: DuplicateKeyError.
    """
    workers = ddl.ctx.workers
    written = [index for index in new.indexes if not indexes or index.number in indexes]
    if writer.inside or workers is None or not workers.available or not all(index.plain for index in written):
        return False
    space = IndexSpace(old, old.indexes[0])
    spans = space.whole()
    transaction = ddl.transaction
    if transaction.streamed is not None or any(transaction.writes.touches(start, end) for start, end in spans):
        return False
    timestamp = await ddl.store.coordinator.oracle.next() if reading is None else reading.as_of
    # Else the rows of a large commit just now would not count.
    await ddl.store.coordinator.client.ask_over(spans, Close(timestamp, wait=True, spans=spans))
    numbered = not indexes and ROWID_COLUMN in dict(new.layouts[-1]) and ROWID_COLUMN not in dict(old.layouts[-1])
    parts = await _parts(ddl, old, workers_max=1 if numbered else workers.spare)
    if not parts:
        return False
    copier = _Copier(ddl, writer, (old, new), indexes, timestamp, progress)
    async with AsyncExitStack() as stack:
        jobs = []
        for part in parts:
            work = await stack.enter_async_context(await workers.take())
            copies = await engine_copies(ddl.store.coordinator, old, part, timestamp, work)
            jobs.append((work, copies, part))
        await writer.begin()
        if not all(await _together([copier.copy(*job) for job in jobs])):
            return False  # what was written stays behind the marker of the statement, which fails
        (first, _, _), *others = jobs
        seen = [await work.call("seen", kind=list[Seen]) for work, _, _ in others]
        if await first.call("twice", *seen, kind=Twice | None) is not None:
            raise DuplicateKeyError
    if numbered:
        await ddl.store.row_numbers.continue_rowids_after(new.storage_id, copier.rows)
    return True


async def _parts(ddl: Ddl, table: Table, *, workers_max: int) -> list[list[Bounds]]:
    """The spans of a table's rows, for each worker that is worth it; none where rows are better written one by one."""
    rows = await estimated_rows(ddl.store.coordinator, table, enough=ROWS_A_WORKER * workers_max) or 0
    if rows < ROWS_MIN:
        return []
    spans, count = IndexSpace(table, table.indexes[0]).whole(), min(workers_max, max(1, rows // ROWS_A_WORKER))
    if count > 1 and len(spans) == 1:
        [(start, end)] = spans
        first, *others = by_shard(ddl.store.coordinator, spans)
        cuts = [shard.descriptor.span.start for shard in others]
        replica = ddl.store.coordinator.client.host.find(first.id)
        if not cuts and replica is not None and replica.is_whole:
            cuts = cuts_of_span(replica.machine.engine, start, end, count)
        spans = list(pairwise([start, *cuts, end]))
    size = -(-len(spans) // count)
    return [spans[at : at + size] for at in range(0, len(spans), size)]


async def _together(work: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """The results of all coroutines. When one fails, the others are given up."""
    running = [asyncio.create_task(one) for one in work]
    try:
        return await asyncio.gather(*running)
    finally:
        await cancel_all(running)


async def fill_by_files(ddl: Ddl, table: Table, index: Index, progress: IndexProgress) -> bool:
    """Write the entries of the rows that are there, while others write both. False: that is to be done by rows.

    A run is the entries as they are at one moment, under that moment's timestamp: what others write later is newer.
    Nothing that they remove may be collected before the run is linked, or the entry would come back.
    """
    workers = ddl.ctx.workers
    if workers is None or not workers.available or not index.plain:
        return False
    if index.unique and table.sharding.kind == "colocated":  # whose entries cannot be counted quickly
        return False
    parts = await _parts(ddl, table, workers_max=workers.spare)
    if not parts:
        return False
    try:
        await _together([_fill(ddl, workers, (table, index), part, progress) for part in parts])
    except DuplicateKeyError:
        return False
    return not index.unique or await _all_have_entries(ddl, table, index)


async def _fill(
    ddl: Ddl, workers: Workers, target: tuple[Table, Index], spans: Sequence[Bounds], progress: IndexProgress
) -> None:
    while spans:
        run = partial(_fill_run, ddl, workers, target, spans, progress)
        spans = spans_from(spans, await repeated(ddl.store.coordinator, run))


async def _fill_run(
    ddl: Ddl, workers: Workers, target: tuple[Table, Index], spans: Sequence[Bounds], progress: IndexProgress
) -> bytes:
    """One run of entries, of rows in the spans, which ascend. Where the next one begins.

    Raises: RefusedError, DuplicateKeyError.
    """
    table, index = target
    coordinator = ddl.store.coordinator
    pinned = coordinator.oracle.last  # below the moment's timestamp
    coordinator.snapshots.pin(pinned)
    try:
        entries = IndexSpace(table, index).whole()
        async with await workers.take() as work, moment(coordinator, entries) as now:
            copies = await engine_copies(coordinator, table, spans, now.timestamp, work, FETCH_BYTES)
            numbers = (index.number,)
            await work.begin(
                CopyRequest(copies, table, table, numbers, tuple(spans), now.timestamp, str(work.folder), work.plain)
            )
            found = Progress(0, full=False)
            while not (found.full or found.done):
                before, found = found, await work.call("gather", kind=Progress)
                progress.rows += found.rows - before.rows
            if found.rows:
                run: Sorted = await work.call("sort", kind=Sorted)
                if run.twice is not None:
                    raise DuplicateKeyError
                await now.link(
                    work.blocking, await work.call("write", now.timestamp, now.boundaries, kind=list[MadeFile])
                )
            return copies[-1].end if found.done else found.last + b"\x00"
    finally:
        coordinator.snapshots.unpin(pinned)


async def _all_have_entries(ddl: Ddl, table: Table, index: Index) -> bool:
    """Whether a unique index that others keep up has an entry for each row: of two rows with one key, one has none.

    Who looked for a key before its entry was there may not have committed yet, and so is waited for.
    """
    await ddl.outlast_writers(table)
    reading = ddl.store.coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)
    try:
        rows, entries = [
            sum([count async for count in reading.count(IndexSpace(table, one).whole())])
            for one in (table.indexes[0], index)
        ]
    finally:
        await reading.rollback()
    return rows == entries


class _Copier:
    """Writes the rows of one table as those of another one, or entries of some indexes only; with several workers."""

    def __init__(
        self,
        ddl: Ddl,
        writer: BulkWriter,
        tables: tuple[Table, Table],
        indexes: tuple[int, ...],
        timestamp: Timestamp,
        progress: IndexProgress | None,
    ) -> None:
        self._ddl = ddl
        self._writer = writer
        self._tables = tables
        self._indexes = indexes
        self._timestamp = timestamp
        self._progress = progress
        self.rows = 0
        """Read so far."""

    async def copy(self, work: Work, copies: tuple[ShardCopy, ...], spans: Sequence[Bounds]) -> bool:
        """The rows of some spans. False: one of them cannot be in the new table. Raises: DuplicateKeyError."""
        old, new = self._tables
        folder = str(work.folder)
        await work.begin(
            CopyRequest(copies, old, new, self._indexes, tuple(spans), self._timestamp, folder, work.plain)
        )
        found = Progress(0, full=False)
        while not found.done:
            before, found = found, await work.call("gather", kind=Progress)
            self.rows += found.rows - before.rows
            if self._progress is not None:
                self._progress.rows = self.rows
            if found.doubtful:
                return False
            if (found.full or found.done) and found.rows and await self._writer.link(work) is not None:
                raise DuplicateKeyError
        return True
