"""Uses worker processes (`sql.bulk`) to copy a table's rows into new storage or into a new index.

`copy_by_files` serves table rewrites and CREATE INDEX, and `fill_by_files` serves CREATE INDEX CONCURRENTLY:

1. `source_of` picks a read timestamp and decides whether the table is large enough for workers.
2. `parts_of` splits the table's key range into one part per worker.
3. `_drive` runs each worker over its part. The worker reads copies of the shards (`sql.bulk.sources`), so this process
   does not decode the rows.
4. The worker writes the new keys to sorted files, which the shards ingest.

If workers cannot be used, both functions return False and the caller processes the rows one by one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import pairwise
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from shardforge import limits
from shardforge.ids import INFINITY, Bounds, Timestamp
from shardforge.scheduler.waiting import cancel_all
from shardforge.shard.calls.reads import Close
from shardforge.sql.bulk.adder import Adder, DuplicateKeyError, Ingest
from shardforge.sql.bulk.amounts import by_shard
from shardforge.sql.bulk.choice import SERIES_ROWS, Kind
from shardforge.sql.bulk.messages import Progress
from shardforge.sql.bulk.sources import engine_copies, estimated_rows, spans_from
from shardforge.sql.bulk.workers import Work, Workers
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.operator_classes import is_inverted
from shardforge.sql.catalog.progress import IndexProgress
from shardforge.sql.ddl.backfill.worker_evaluation import WorkerEvaluator
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.storage.estimation import split_keys_of_span
from shardforge.txn.bulk.ingest import moment, repeated
from shardforge.txn.coordinator import Isolation, Transaction

INTERRUPTIBLE = False  # this module assumes that the shard map changes only during an await

TERMS_PER_ROW: Final = 10
"""Weight of a row in the size estimate for an inverted index, which has one entry per term."""
ROWS_A_WORKER: Final = limits.declare(__name__, "ROWS_A_WORKER", 200_000, small=10)
"""One worker is used per this many rows, subject to availability."""
FETCH_BYTES: Final = limits.declare(__name__, "FETCH_BYTES", 32 << 20, small=1000)
"""Bytes that a concurrent index build fetches from other nodes before it moves to a later read timestamp."""


class Source(NamedTuple):
    """The rows of a table at a timestamp, for workers to read."""

    workers: Workers
    table: Table
    timestamp: Timestamp
    rows: int
    """An estimate of the row count, which may be only a lower bound."""


class _UnfitRowError(Exception):
    """A row is invalid for the new table. The row-by-row fallback finds it and raises the actual error."""


async def source_of(
    ddl: Ddl,
    kind: Kind,
    table: Table,
    reading: Transaction | None,
    indexes: Sequence[Index] = (),
    *,
    exact: bool = True,
) -> Source | None:
    """Decide whether workers should read the table. Returns None if the node must process it row by row.

    The source is the snapshot of `reading`, or else the latest commits. `indexes` are the indexes to be built from it.
    The caller passes `exact=False` to rule out workers.
    """
    chooser, coordinator, spans = ddl.ctx.bulk, ddl.store.coordinator, IndexSpace(table, table.indexes[0]).whole()
    if not exact or has_own_writes(ddl, spans) or any(i.state == "delete_only" or not i.is_computable for i in indexes):
        chooser.choose(kind, exact=False)
        return None
    timestamp = await (coordinator.oracle.next() if reading is None else reading.read_timestamp())
    # Close the timestamp in the table's shards, so that nothing more can commit at or below it. Wait for that, so that
    # the size estimate includes large commits.
    await coordinator.client.ask_over(spans, Close(timestamp, wait=True, spans=spans))
    least, spare = chooser.threshold(kind), 1 if ddl.ctx.workers is None else ddl.ctx.workers.spare
    rows = await rows_in(ddl, table, least=least, enough=max(least, ROWS_A_WORKER * spare))
    workers = chooser.choose(kind, rows * (TERMS_PER_ROW if any(is_inverted(index) for index in indexes) else 1))
    return None if workers is None else Source(workers, table, timestamp, rows)


def has_own_writes(ddl: Ddl, spans: Sequence[Bounds]) -> bool:
    """Whether the statement's transaction may have written to the spans. Workers would not see those writes."""
    transaction = ddl.transaction
    return transaction.streamed is not None or any(transaction.writes.touches(start, end) for start, end in spans)


async def rows_in(ddl: Ddl, table: Table, *, least: int, enough: int) -> int:
    """Estimate a table's row count, stopping once it reaches `enough`.

    Sampling costs as much as building a small index. So the statistics are trusted if they report at least `least` rows
    and the table is in a single shard, where stale statistics do little harm.
    """
    known, coordinator = int(ddl.catalog.statistics.rows_of(table)), ddl.store.coordinator
    if (
        known >= max(least, SERIES_ROWS)
        and len(by_shard(coordinator, IndexSpace(table, table.indexes[0]).whole())) == 1
    ):
        return known
    return await estimated_rows(coordinator, table, enough=enough) or 0


def parts_of(ddl: Ddl, source: Source, *, alone: bool = False) -> list[list[Bounds]]:
    """Split the table's spans into one list per worker, using only as many workers as the size justifies."""
    spans = IndexSpace(source.table, source.table.indexes[0]).whole()
    count = 1 if alone else min(source.workers.spare, max(1, source.rows // ROWS_A_WORKER))
    if count > 1 and len(spans) == 1:
        [(start, end)] = spans
        first, *others = by_shard(ddl.store.coordinator, spans)
        cuts = [shard.descriptor.span.start for shard in others]
        replica = ddl.store.coordinator.client.host.find(first.id)
        if not cuts and replica is not None and replica.is_whole:
            cuts = split_keys_of_span(replica.machine.engine, start, end, count)
        spans = list(pairwise([start, *cuts, end]))
    size = -(-len(spans) // count)
    return [spans[at : at + size] for at in range(0, len(spans), size)]


async def together[T](work: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """Run coroutines concurrently, cancelling the rest if one fails. A single coroutine runs in this task."""
    if len(work) == 1:
        return [await work[0]]
    running = [asyncio.create_task(one) for one in work]  # noqa: TID251
    try:
        return await asyncio.gather(*running)
    finally:
        await cancel_all(running)


async def _drive(
    ddl: Ddl,
    source: Source,
    spans: Sequence[Bounds],
    evaluator: WorkerEvaluator,
    adder: Adder,
    progress: IndexProgress | None,
    *,
    one_run: bool = False,
) -> bytes:
    """Run a worker over the rows in ascending `spans` and pass its output to `adder`. Returns the resume key.

    `evaluator` evaluates the expressions that the worker cannot. With `one_run`, the worker stops after one batch.
    """
    work, table, timestamp = adder.work, source.table, source.timestamp
    fetch_bytes = FETCH_BYTES if one_run else INFINITY
    copies = await engine_copies(ddl.store.coordinator, table, spans, timestamp, work, fetch_bytes)
    await evaluator.begin(work, copies, table, spans, timestamp)
    report = Progress(0, full=False)
    while not (report.done or (one_run and report.full)):
        before, report = report, await evaluator.gather(work)
        if report.doubtful:
            raise _UnfitRowError
        if progress is not None:
            progress.rows += report.rows - before.rows
        await adder.add(report)
    return copies[-1].end if report.done else report.last + b"\x00"


async def _run_workers(
    ddl: Ddl,
    source: Source,
    evaluator: WorkerEvaluator,
    ingest: Ingest | None,
    progress: IndexProgress | None,
    *,
    alone: bool,
) -> int:
    """Run one worker per part of the table, or just one if `alone`. Raises: DuplicateKeyError.

    Returns the number of keys produced for the first index.
    """
    parts = parts_of(ddl, source, alone=alone or evaluator.may_wait)
    async with AsyncExitStack() as stack:
        adders = [Adder(await stack.enter_async_context(await source.workers.take()), ingest) for _ in parts]
        jobs = zip(parts, adders, strict=True)
        await together([_drive(ddl, source, part, evaluator, adder, progress) for part, adder in jobs])
        await adders[0].finish(*adders[1:])
        return sum([await adder.work.call("entries", kind=int) for adder in adders])


async def copy_by_files(
    ddl: Ddl,
    old: Table,
    new: Table,
    indexes: tuple[int, ...],
    writer: BulkWriter,
    reading: Transaction | None = None,
    progress: IndexProgress | None = None,
    *,
    exact: bool = True,
) -> bool:
    """Use workers to write the rows of `old` as rows of `new`, or only the entries of `indexes` if any are given.

    Reads the snapshot of `reading`, or else the latest state of the table, which must then be locked. Returns False if
    the caller must fall back to the row-by-row path. Raises: DuplicateKeyError.
    """
    written = [index for index in new.indexes if not indexes or index.number in indexes]
    exact = exact and not writer.inside
    source = await source_of(ddl, "index" if indexes else "rewrite", old, reading, written, exact=exact)
    if source is None:
        return False
    numbered = not indexes and ROWID_COLUMN in dict(new.layouts[-1]) and ROWID_COLUMN not in dict(old.layouts[-1])
    await writer.begin()  # otherwise each part would write its own cleanup marker
    try:
        rows = await _run_workers(
            ddl, source, WorkerEvaluator(ddl, new, indexes), writer.ingest, progress, alone=numbered
        )
    except _UnfitRowError:
        return False  # the fallback will fail the statement, and the cleanup marker covers what was written
    if numbered:
        await ddl.store.row_numbers.continue_rowids_after(new.storage_id, rows)
    return True


async def are_distinct(ddl: Ddl, table: Table, index: Index) -> bool:
    """Whether workers proved the keys distinct, for an index whose entries do not enforce uniqueness."""
    ddl.transaction.begin_statement()
    source = await source_of(ddl, "check", table, ddl.transaction, [index])
    return source is not None and await _count_distinct_entries(ddl, source, index) is not None


async def _count_distinct_entries(ddl: Ddl, source: Source, index: Index) -> int | None:
    """Count the entries that the rows need in an index, without writing any. Returns None on a duplicate."""
    indexes = tuple(replace(one, unique=True) if one.id == index.id else one for one in source.table.indexes)
    evaluator = WorkerEvaluator(ddl, replace(source.table, indexes=indexes), (index.number,))
    try:
        return await _run_workers(ddl, source, evaluator, None, None, alone=False)
    except DuplicateKeyError:
        return None


async def fill_by_files(ddl: Ddl, table: Table, index: Index, progress: IndexProgress) -> bool:
    """Use workers to backfill an index while other transactions write to the table and the index.

    The work is split into runs. Each run reads a batch of rows at one timestamp and ingests their entries at that same
    timestamp, so later writes supersede them. A run in progress blocks readers that consume changes in timestamp order,
    so it must finish promptly. Workers are therefore not used if the index calls a user-defined function, which might
    block.

    Returns False if the caller must fall back to the row-by-row path.
    """
    evaluator = WorkerEvaluator(ddl, table, (index.number,))
    source = await source_of(ddl, "index", table, None, [index], exact=not evaluator.may_wait)
    if source is None:
        return False

    async def fill(spans: Sequence[Bounds]) -> None:
        while spans:
            run = partial(_fill_run, ddl, source, spans, evaluator, progress)
            spans = spans_from(spans, await repeated(ddl.store.coordinator, run))

    try:
        await together([fill(part) for part in parts_of(ddl, source)])
    except DuplicateKeyError:
        return False
    return not index.unique or await _all_have_entries(ddl, source, index)


async def _fill_run(
    ddl: Ddl, source: Source, spans: Sequence[Bounds], evaluator: WorkerEvaluator, progress: IndexProgress
) -> bytes:
    """Backfill one run at a new timestamp and return the resume key. Raises: RefusedError, DuplicateKeyError."""
    entries = IndexSpace(source.table, evaluator.indexes[0]).whole()
    async with await source.workers.take() as work, moment(ddl.store.coordinator, entries) as now:

        async def ingest(work: Work, _spans: Sequence[Bounds]) -> None:
            await now.link(work.blocking, await work.write(now.timestamp, now.boundaries))

        source = source._replace(timestamp=now.timestamp)
        return await _drive(ddl, source, spans, evaluator, Adder(work, ingest), progress, one_run=True)


async def _count_entries(reading: Transaction, space: IndexSpace) -> int:
    if space.place() is None:
        return sum([count async for count in reading.count(space.whole())])
    # The index's spans also contain keys of other tables.
    return sum([len(chunk) async for chunk in reading.scan_index(space)])


async def _all_have_entries(ddl: Ddl, source: Source, index: Index) -> bool:
    """Whether a concurrently built unique index has one entry per row.

    Rows with equal keys share an entry, so a missing entry reveals a duplicate. The count first waits for the current
    writers, because an uncommitted writer may have checked a key before that key was backfilled.
    """
    table = source.table
    await ddl.outlast_writers(table)
    reading = ddl.store.coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)
    try:
        if index.predicate is None:
            rows: int | None = await _count_entries(reading, IndexSpace(table, table.indexes[0]))
        else:
            rows = await _count_distinct_entries(ddl, source._replace(timestamp=await reading.read_timestamp()), index)
        return rows == await _count_entries(reading, IndexSpace(table, index))
    finally:
        await reading.rollback()
