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

from msgspec.structs import replace

from shardforge import limits
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.waiting import cancel_all
from shardforge.shard.calls.messages import Close
from shardforge.sql.bulk.amounts import by_shard
from shardforge.sql.bulk.convertible import CONVERTIBLE
from shardforge.sql.bulk.messages import MadeFile, Progress, Seen, ShardCopy, Sorted, Twice
from shardforge.sql.bulk.sources import engine_copies, estimated_rows, spans_from
from shardforge.sql.bulk.workers import Work, Workers
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Column, Index, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.progress import IndexProgress
from shardforge.sql.ddl.backfill.questions import Questions
from shardforge.sql.ddl.backfill.writer import BulkWriter, DuplicateKeyError
from shardforge.sql.ddl.context import Ddl
from shardforge.storage.estimation import cuts_of_span
from shardforge.txn.bulk.ingest import moment, repeated
from shardforge.txn.coordinator import Isolation, Transaction

INTERRUPTIBLE = False  # it relies on the map of shards staying as it is until it waits

ROWS_MIN: Final = limits.declare(__name__, "ROWS_MIN", 20_000, small=1)
"""Fewer are written one by one sooner than a worker has begun."""
WARM_ROWS_MIN: Final = max(1, ROWS_MIN // 20)
"""The same for a worker that waits for a job."""
TERMS_A_ROW: Final = 10
"""A row counts so many times where it has an entry for each of its terms."""
ROWS_A_WORKER: Final = limits.declare(__name__, "ROWS_A_WORKER", 200_000, small=10)
"""With this many more another worker begins, if there is one."""
FETCH_BYTES: Final = limits.declare(__name__, "FETCH_BYTES", 32 << 20, small=1000)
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
    if writer.inside or workers is None or not workers.available:
        return False
    if has_own_writes(ddl, IndexSpace(old, old.indexes[0]).whole()):
        return False
    written = [index for index in new.indexes if not indexes or index.number in indexes]
    if any(index.state == "delete_only" or not index.is_computable for index in written):
        return False
    timestamp = await ddl.store.coordinator.oracle.next() if reading is None else reading.as_of
    await await_commits(ddl, old, timestamp)
    numbered = not indexes and ROWID_COLUMN in dict(new.layouts[-1]) and ROWID_COLUMN not in dict(old.layouts[-1])
    questions = Questions(ddl, new, indexes)
    workers_max = 1 if numbered or questions.may_wait else workers.spare
    _, parts = await parts_of(ddl, workers, old, workers_max=workers_max, indexes=written)
    if not parts:
        return False
    copier = _Copier(writer, old, questions, timestamp, progress)
    async with AsyncExitStack() as stack:
        jobs = []
        for part in parts:
            work = await stack.enter_async_context(await workers.take())
            copies = await engine_copies(ddl.store.coordinator, old, part, timestamp, work)
            jobs.append((work, copies, part))
        await writer.begin()
        if not all(await together([copier.copy(*job) for job in jobs])):
            return False  # what was written stays behind the marker of the statement, which fails
        (first, _, _), *others = jobs
        seen = [await work.call("seen", kind=list[Seen]) for work, _, _ in others]
        if (twice := await first.call("twice", *seen, kind=Twice | None)) is not None:
            raise await copier.duplicate(first, twice, *seen)
    if numbered:
        await ddl.store.row_numbers.continue_rowids_after(new.storage_id, copier.rows)
    return True


def has_own_writes(ddl: Ddl, spans: Sequence[Bounds]) -> bool:
    """Whether the statement's transaction may have written keys of the spans. A worker would not see them."""
    transaction = ddl.transaction
    return transaction.streamed is not None or any(transaction.writes.touches(start, end) for start, end in spans)


async def await_commits(ddl: Ddl, table: Table, timestamp: Timestamp) -> None:
    """Wait for the commits on a table up to a timestamp. Else the rows of a large commit just now would not count."""
    spans = IndexSpace(table, table.indexes[0]).whole()
    await ddl.store.coordinator.client.ask_over(spans, Close(timestamp, wait=True, spans=spans))


def rows_before_asking() -> int:
    """So many rows are tested one by one before a table's size is estimated, which costs as much."""
    return ROWS_MIN // 200


async def rows_in(ddl: Ddl, table: Table, *, least: int, enough: int) -> int:
    """About how many rows a table has, or at least `enough`.

    A sample costs as much as a small index. So the statistics are believed if they say `least` rows or more, and the
    table is within one shard: then it does little harm if they are old.
    """
    known, coordinator = int(ddl.catalog.statistics.rows_of(table)), ddl.store.coordinator
    if (
        known >= max(least, WARM_ROWS_MIN)
        and len(by_shard(coordinator, IndexSpace(table, table.indexes[0]).whole())) == 1
    ):
        return known
    return await estimated_rows(coordinator, table, enough=enough) or 0


async def parts_of(
    ddl: Ddl, workers: Workers, table: Table, *, workers_max: int, indexes: Sequence[Index] = ()
) -> tuple[int, list[list[Bounds]]]:
    """At least about how many rows a table has, and their spans for each worker that is worth it.

    There are no spans where the rows are better taken one by one. `indexes` are those that are written.
    """
    workers_max = max(workers_max, 1)
    least = WARM_ROWS_MIN if workers.is_warm else ROWS_MIN
    rows = await rows_in(ddl, table, least=least, enough=ROWS_A_WORKER * workers_max)
    weight = rows * (TERMS_A_ROW if any(index.inverted for index in indexes) else 1)
    if weight < min(ROWS_MIN, WARM_ROWS_MIN) or not workers.is_worth(weight, ROWS_MIN):
        return rows, []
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
    return rows, [spans[at : at + size] for at in range(0, len(spans), size)]


async def together(work: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """The results of all coroutines. When one fails, the others are given up. A single one runs in this task."""
    if len(work) == 1:
        return [await work[0]]
    running = [asyncio.create_task(one) for one in work]
    try:
        return await asyncio.gather(*running)
    finally:
        await cancel_all(running)


async def are_distinct(ddl: Ddl, table: Table, index: Index) -> bool:
    """Whether a worker has found that no two rows have the same key in an index whose entries do not tell."""
    workers, spans = ddl.ctx.workers, IndexSpace(table, table.indexes[0]).whole()
    if workers is None or not workers.available or not index.is_computable or has_own_writes(ddl, spans):
        return False
    ddl.transaction.begin_statement()
    timestamp = await ddl.transaction.read_timestamp()
    await await_commits(ddl, table, timestamp)
    if not (await parts_of(ddl, workers, table, workers_max=1))[1]:
        return False
    unique = replace(index, unique=True)
    indexes = tuple(unique if one.id == index.id else one for one in table.indexes)
    return await _distinct_entries(ddl, workers, (replace(table, indexes=indexes), unique), timestamp) is not None


async def _distinct_entries(
    ddl: Ddl, workers: Workers, target: tuple[Table, Index], timestamp: Timestamp
) -> int | None:
    """How many entries the rows of a timestamp need in a unique index; None if two are the same. It writes none."""
    table, index = target
    questions, spans = Questions(ddl, table, (index.number,)), IndexSpace(table, table.indexes[0]).whole()
    async with await workers.take() as work:
        copies = await engine_copies(ddl.store.coordinator, table, spans, timestamp, work)
        await questions.begin(work, copies, table, spans, timestamp)
        found = Progress(0, full=False)
        while not found.done:
            found = await questions.gather(work)
            if found.full or found.done:
                await work.call("sort", kind=Sorted)
                await work.call("clear")
        if await work.call("twice", kind=Twice | None) is not None:
            return None
        count: int = await work.call("entries", kind=int)
        return count


async def fill_by_files(ddl: Ddl, table: Table, index: Index, progress: IndexProgress) -> bool:
    """Write the entries of the rows that are there, while others write both. False: that is to be done by rows.

    A run is the entries as they are at one moment, under that moment's timestamp: what others write later is newer.
    Nothing that they remove may be collected before the run is linked, or the entry would come back.
    """
    workers = ddl.ctx.workers
    if workers is None or not workers.available or not index.is_computable:
        return False
    if Questions(ddl, table, (index.number,)).may_wait:
        return False  # it may take any time, and a run holds up those who read versions by their time
    _, parts = await parts_of(ddl, workers, table, workers_max=workers.spare, indexes=[index])
    if not parts:
        return False
    try:
        await together([_fill(ddl, workers, (table, index), part, progress) for part in parts])
    except DuplicateKeyError:
        return False
    return not index.unique or await _all_have_entries(ddl, workers, table, index)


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
    questions = Questions(ddl, table, (index.number,))
    entries = IndexSpace(table, index).whole()
    async with await workers.take() as work, moment(coordinator, entries) as now:
        copies = await engine_copies(coordinator, table, spans, now.timestamp, work, FETCH_BYTES)
        await questions.begin(work, copies, table, spans, now.timestamp)
        found = Progress(0, full=False)
        while not (found.full or found.done):
            before, found = found, await questions.gather(work)
            progress.rows += found.rows - before.rows
        if found.rows:
            run: Sorted = await work.call("sort", kind=Sorted)
            if run.twice is not None:
                raise DuplicateKeyError
            await now.link(work.blocking, await work.call("write", now.timestamp, now.boundaries, kind=list[MadeFile]))
        return copies[-1].end if found.done else found.last + b"\x00"


async def _count_entries(reading: Transaction, space: IndexSpace) -> int:
    if space.place() is None:
        return sum([count async for count in reading.count(space.whole())])
    return sum([len(chunk) async for chunk in reading.scan_index(space)])  # its spans hold other tables too


async def _all_have_entries(ddl: Ddl, workers: Workers, table: Table, index: Index) -> bool:
    """Whether a unique index that others keep up has an entry for each row: of two rows with one key, one has none.

    Who looked for a key before its entry was there may not have committed yet, and so is waited for.
    """
    await ddl.outlast_writers(table)
    reading = ddl.store.coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)
    try:
        if index.predicate is None:
            rows: int | None = await _count_entries(reading, IndexSpace(table, table.indexes[0]))
        else:
            rows = await _distinct_entries(ddl, workers, (table, index), await reading.read_timestamp())
        return rows == await _count_entries(reading, IndexSpace(table, index))
    finally:
        await reading.rollback()


class _Copier:
    """Writes the rows of one table as those of another one, or entries of some indexes only; with several workers."""

    def __init__(
        self, writer: BulkWriter, old: Table, questions: Questions, timestamp: Timestamp, progress: IndexProgress | None
    ) -> None:
        self._writer = writer
        self._old = old
        self._questions = questions
        self._timestamp = timestamp
        self._progress = progress
        self.rows = 0
        """Read so far."""

    async def copy(self, work: Work, copies: tuple[ShardCopy, ...], spans: Sequence[Bounds]) -> bool:
        """The rows of some spans. False: one of them cannot be in the new table. Raises: DuplicateKeyError."""
        await self._questions.begin(work, copies, self._old, spans, self._timestamp)
        found = Progress(0, full=False)
        while not found.done:
            before, found = found, await self._questions.gather(work)
            self.rows += found.rows - before.rows
            if self._progress is not None:
                self._progress.rows = self.rows
            if found.doubtful:
                return False
            if (found.full or found.done) and found.rows and (twice := await self._writer.link(work)) is not None:
                raise await self.duplicate(work, twice)
        return True

    async def duplicate(self, work: Work, twice: Twice, *others: list[Seen]) -> DuplicateKeyError:
        """The error for a key that a worker has met twice. It names the entry, if one index is written."""
        if len(self._questions.numbers) != 1:
            return DuplicateKeyError()
        return DuplicateKeyError(*await work.call("entry_of", twice, *others, kind=tuple[bytes, bytes]))
