"""Loads one table into the columnar copy, with its rows as of a timestamp, in a single DuckDB transaction.

A worker process reads a large table from copies of its shards' storage (`bulk.sources`). The node itself reads a small
table.

A table that is already in DuckDB's file is *refilled* when its change feed cannot resume from the saved position (its
*bookmark*), or when much has changed. A refill avoids decoding unchanged rows again. Each row that a worker loads has a
*fingerprint*, a hash of its key and commit timestamp. The worker sends only the fingerprints of the rows that are
unchanged since the last fill, and all newer rows in full. Rows with any other fingerprint were updated or deleted, so
they are removed from the copy, and the newer rows are then inserted.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from shardforge import limits, unpatched
from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import finished
from shardforge.sql.bulk.choice import Chooser
from shardforge.sql.bulk.messages import FINGERPRINT, ColumnsRequest, Gathered
from shardforge.sql.bulk.sources import engine_copies, estimated_rows
from shardforge.sql.bulk.workers import Work, Workers
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.columnar.database import Cursor, Database
from shardforge.sql.columnar.overlays import NotCopiedError
from shardforge.sql.columnar.table_copy import Stored, TableCopy
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.feeds.bookmarks import take_bookmark

if TYPE_CHECKING:
    import pyarrow as pa

BLOCK_ROWS: Final = limits.declare(__name__, "BLOCK_ROWS", 60_000, small=50)
BLOCK_BYTES: Final = 32 << 20
"""The row and byte limits of one insert into DuckDB, when the node reads the rows itself."""

Step = Callable[[Cursor], None]


class Filled(NamedTuple):
    """The result of filling a table."""

    stored: Stored
    unchanged_since: Timestamp
    """Any snapshot between this timestamp and that of the copy sees the same rows."""


class ForeignRowsError(NotCopiedError):
    """Raised when a refill finds an unchanged row missing from DuckDB: the file is from another cluster or history."""

    def __init__(self) -> None:
        super().__init__("a copy of other rows")


async def should_use_worker(coordinator: Coordinator, workers: Workers, table: Table) -> bool:
    """Decide whether a worker should read a table."""
    chooser = Chooser(workers)
    rows = await estimated_rows(coordinator, table, enough=chooser.threshold("columns"))
    return chooser.choose("columns", rows or 0) is not None


class Filling:
    """One attempt to fill a table. The caller must protect the versions at `at` from garbage collection."""

    def __init__(self, database: Database, coordinator: Coordinator, copy: TableCopy, at: Timestamp) -> None:
        self._database = database
        self._coordinator = coordinator
        self._copy = copy
        self._at = at
        self._newest = at

    async def by_node(self) -> Filled:
        """Rebuild the table from scratch, reading its rows in the node. Raises OutOfRangeError or DuckDB's errors."""
        return await self._fill(self._read_here(), Timestamp(0))

    async def by_worker(self, work: Work, since: Timestamp) -> Filled:
        """Fill the table using a worker, keeping the rows that are unchanged since `since`, or none if `since` is 0.

        Raises the same errors as `by_node`, and also NotCopiedError and StorageError.
        """
        table, spans = self._copy.table, tuple(self._copy.space.whole())
        copies = await engine_copies(self._coordinator, table, spans, self._at, work)
        columns = tuple(self._copy.columns)
        await work.begin(ColumnsRequest(copies, table, columns, spans, since, self._at, str(work.folder)))
        return await self._fill(self._read_in_worker(work, since), self._at)

    async def _fill(self, steps: AsyncGenerator[Step], read_at: Timestamp) -> Filled:
        database = self._database
        bookmark = await take_bookmark(self._coordinator.client, self._copy.space, self._at)
        cursor = await database.begin()
        try:
            async with aclosing(steps):
                await self._take(steps, cursor)
            return Filled(await database.commit(cursor, partial(self._copy.note, read_at, bookmark)), self._newest)
        finally:
            await database.run(cursor.close)

    async def _take(self, steps: AsyncIterable[Step], cursor: Cursor) -> None:
        """Run each step on a thread while the next one is being read."""
        running: asyncio.Future[None] | None = None
        try:
            async for step in steps:
                if running is not None:
                    await running
                running = asyncio.ensure_future(self._database.run(partial(step, cursor)))  # noqa: TID251
            if running is not None:
                await running
        finally:
            await finished([running])

    async def _read_here(self) -> AsyncGenerator[Step]:
        yield self._copy.create
        transaction = self._coordinator.begin_past(self._at)
        rows: list[bytes] = []
        size = 0
        try:
            async with aclosing(transaction.scan_index(self._copy.space)) as chunks:
                async for chunk in chunks:
                    found = [value for _, value in chunk]
                    rows += found
                    size += sum(map(len, found))
                    if len(rows) >= BLOCK_ROWS or size >= BLOCK_BYTES:
                        yield partial(self._copy.insert, rows)
                        rows, size = [], 0
                    await unpatched.sleep(0.001)  # or each step of a concurrent commit would wait for a whole chunk
        finally:
            await transaction.rollback()
        if rows:
            yield partial(self._copy.insert, rows)

    async def _read_in_worker(self, work: Work, since: Timestamp) -> AsyncGenerator[Step]:
        from shardforge.storage.rows.rowcolumns import OutOfRangeError

        copy = self._copy
        if not since:
            yield copy.create
        fingerprint_files: list[str] = []
        row_files: list[str] = []
        gathered = Gathered()
        while not gathered.done:
            gathered = await work.call("gather", kind=Gathered)
            if gathered.unfit is not None:
                raise OutOfRangeError(gathered.unfit)
            if gathered.kept:
                fingerprint_files.append(gathered.kept)
            if gathered.added and since:
                row_files.append(gathered.added)  # added after the stale rows are removed
            elif gathered.added:
                yield partial(_add, copy, gathered.added)
        self._newest = Timestamp(gathered.newest)
        if since:
            yield partial(_keep_only, copy, fingerprint_files)
        for path in row_files:
            yield partial(_add, copy, path)


# ---- on threads ----------------------------------------------------------------------------------


def _mapped(path: str) -> pa.Table:
    """Memory-map a worker's file and unlink it. Its data stays on disk until the table is released."""
    import pyarrow as pa

    try:
        with pa.memory_map(path) as file:
            return pa.ipc.open_file(file).read_all()
    except (OSError, pa.ArrowException) as error:
        raise NotCopiedError("a worker's file that cannot be read") from error
    finally:
        with suppress(OSError):  # it is then removed with the worker's directory
            Path(path).unlink()


def _add(copy: TableCopy, path: str, cursor: Cursor) -> None:
    copy.insert_block(_mapped(path), cursor)


def _keep_only(copy: TableCopy, paths: Sequence[str], cursor: Cursor) -> None:
    """Delete all rows whose fingerprints are not in the files. Raises ForeignRowsError if a listed row is missing."""
    import pyarrow as pa

    if not paths:
        copy.create(cursor)
        return

    def digest(table: str) -> tuple[object, ...]:
        return cursor.execute(f"SELECT count({FINGERPRINT}), bit_xor({FINGERPRINT}) FROM {table}").fetchall()[0]

    cursor.register("kept", pa.concat_tables([_mapped(path) for path in paths]))
    cursor.execute(f"DELETE FROM {copy.name} WHERE {FINGERPRINT} IS NULL")
    expected = digest("kept")
    if digest(copy.name) != expected:
        cursor.execute(f"DELETE FROM {copy.name} WHERE {FINGERPRINT} NOT IN (SELECT {FINGERPRINT} FROM kept)")
        if digest(copy.name) != expected:
            raise ForeignRowsError
    cursor.unregister("kept")
