"""Wraps the DuckDB database that holds the columnar copy of tables: its file, connections and threads.

DuckDB's calls block, so each runs on a thread, and a cancelled query is interrupted. The file contains only derived
data. If it is unreadable, or was written by another format or DuckDB version, it is deleted and built again.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import shutil
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from shardforge import limits
from shardforge.config import ColumnsConfig
from shardforge.ports import Blocking
from shardforge.scheduler.cleanup import outlast
from shardforge.scheduler.waiting import shielded
from shardforge.sql.columnar import aggregates, averages, constant_arguments, functions
from shardforge.sql.columnar.overlays import NotCopiedError, Overlay
from shardforge.sql.columnar.table_copy import CATALOG, Stored, stored_tables
from shardforge.sql.types.collation.weights import WEIGHTS
from shardforge.storage.spill import SpillSpace

if TYPE_CHECKING:
    import duckdb
    import pyarrow as pa

type Cursor = duckdb.DuckDBPyConnection

FORMAT: Final = 2
"""Increment this when row conversion or row fingerprints (`filling`) change, or existing copies may hold wrong rows.

Files of other formats are deleted.
"""
BATCH_ROWS = limits.declare(__name__, "BATCH_ROWS", 8192, small=5)
"""The number of result rows per batch."""
RESULT_BYTES = limits.declare(__name__, "RESULT_BYTES", 32 * 1024 * 1024, small=200)
"""The part of a result that is buffered in memory. The rest is spilled to disk until the result is complete."""
SMALL_RESULT_BYTES = 1024 * 1024
"""A result up to this size is exempt from the result memory limit: a row executor batch would need as much."""
RESULTS_PART: Final = 4
"""Results that wait for clients may use 1/RESULTS_PART of DuckDB's memory limit, in addition to that limit."""
OUT_OF_MEMORY: Final = "a lack of memory"
INTERRUPT_SECONDS = 0.01
"""The interval at which a cancelled query is interrupted until it stops."""
IDLE_READERS_MAX: Final = 4
_SCHEMA: Final = averages.MACROS + constant_arguments.MACROS + functions.MACROS + aggregates.MACROS + CATALOG
_CORRUPTION_MESSAGES: Final = ("Corrupt database", "IO Error", "FATAL Error", "INTERNAL Error", "Serialization Error")
"""A DuckDB error message that has one of these near its start means that the file or state may be corrupt."""

log = logging.getLogger("shardforge.columns")


class Reader(NamedTuple):
    """A connection that holds one snapshot of the database."""

    cursor: Cursor
    writes: int
    """The database's write count at the snapshot, or -1 to prevent reuse.

    It is pooled only while that count is current.
    """


class Database:
    """An open DuckDB database. Create it with `open`."""

    def __init__(self, connection: Cursor, blocking: Blocking, directory: Path | None, memory: int) -> None:
        self.memory = memory
        """DuckDB's memory limit."""
        self.damaged = False
        """Whether DuckDB has raised an error after which the database must not be used."""
        self.result_bytes = 0
        """The memory used by results that are being read."""
        self._result_bytes_max = memory // RESULTS_PART
        self._connection = connection
        self._blocking = blocking
        self._directory = directory
        self._writes = 0
        self._idle: list[Cursor] = []
        """Pooled connections on the current snapshot. A query that reuses one needs only one handoff to a thread."""

    @classmethod
    async def open(
        cls, blocking: Blocking, directory: Path | None, config: ColumnsConfig
    ) -> tuple[Database, dict[int, Stored]]:
        """Open the database in a directory or in memory, and return it with its tables. Raises NotCopiedError."""
        connection, stored = await _finished(blocking, partial(_open, directory, config), lambda made: made[0].close())
        return cls(connection, blocking, directory, config.memory), stored

    async def close(self, *, remove: bool) -> None:
        """Close the database to release its memory. With `remove`, also delete its file."""
        self._idle = []
        self._writes += 1
        await _finished(self._blocking, partial(_close, self._connection, self._directory if remove else None))

    async def run[T](self, call: Callable[[], T]) -> T:
        """Run a call on a thread. The call has finished when this returns or raises, even on cancellation."""
        return await _finished(self._blocking, partial(self._watched, call))

    def _watched[T](self, call: Callable[[], T]) -> T:
        try:
            return call()
        except Exception as error:
            self.damaged |= any(words in str(error)[:40] for words in _CORRUPTION_MESSAGES)
            raise

    # ---- writing ---------------------------------------------------------------------------------

    async def write[T](self, work: Callable[[Cursor], T]) -> T:
        """Run `work` in a write transaction."""
        with await self.begin() as cursor:
            return await self.commit(cursor, work)

    async def begin(self) -> Cursor:
        """Open a connection with a write transaction. The caller must close it."""
        return await self.run(lambda: self._connection.cursor().execute("BEGIN"))

    async def commit[T](self, cursor: Cursor, work: Callable[[Cursor], T]) -> T:
        """Run the final `work` of a transaction, and commit it."""
        idle, self._idle = self._idle, []

        def last() -> T:
            with cursor:
                for reader in idle:  # their old snapshots would make DuckDB retain old row versions
                    reader.close()
                found = work(cursor)
                cursor.execute("COMMIT")
                return found

        try:
            return await self.run(last)
        finally:
            self._writes += 1
            self._idle = []

    async def file_bytes(self) -> int:
        """Return the size of the database file and its log, or 0 in memory."""
        return 0 if self._directory is None else await self.run(partial(_file_bytes, self._directory))

    async def used_bytes(self) -> int:
        """Free the blocks of deleted rows, and return the bytes still in use. Propagates DuckDB's errors."""
        idle, self._idle = self._idle, []
        return await self.run(partial(_used_bytes, self._connection, idle))

    # ---- reading ---------------------------------------------------------------------------------

    async def reader(self, overlays: Sequence[Overlay]) -> Reader:
        """Return a connection on the current snapshot, valid for one call of `answer`.

        `overlays` adjust tables to the rows that the query's transaction sees.
        """
        writes = -1 if overlays else self._writes
        if self._idle and not overlays:
            return Reader(self._idle.pop(), writes)
        return Reader(await self.run(partial(_begin, self._connection, overlays)), writes)

    async def answer(self, reader: Reader, sql: str, spill: SpillSpace | None) -> AsyncGenerator[pa.RecordBatch | None]:
        """Run a query. Yields a single None once DuckDB has executed it, and then the result batches.

        With `spill`, the result is complete by then, and is spilled there if it is large. Raises NotCopiedError or
        DuckDB's errors.
        """
        cursor, reusable, reserved_bytes = reader.cursor, False, 0
        try:
            first_batches, remainder = await self._interruptible(cursor, partial(_first, cursor, sql))
            reusable = remainder is None
            reserved_bytes = self._admit(first_batches)
            with ExitStack() as files:
                pieces = []
                file = files.enter_context(spill.file()) if remainder and spill else None
                while file and (batch := await self._interruptible(cursor, partial(_next, remainder))) is not None:
                    pieces.append(file.write(batch.serialize().to_pybytes()))
                yield None
                while first_batches:
                    yield first_batches.popleft()
                if file is not None:
                    for piece in pieces:
                        yield _read_batch(file.read((piece,))[0], remainder.schema)
                elif remainder is not None:
                    while (batch := await self._interruptible(cursor, partial(_next, remainder))) is not None:
                        yield batch
        finally:
            self.result_bytes -= reserved_bytes
            if reusable and reader.writes == self._writes and len(self._idle) < IDLE_READERS_MAX:
                self._idle.append(cursor)
            else:
                await self._blocking.run(cursor.close)

    def _admit(self, batches: deque[pa.RecordBatch]) -> int:
        """Account for a result's memory, and return the amount.

        Raises NotCopiedError if other results leave no room.
        """
        size: int = sum(batch.nbytes for batch in batches)
        if size <= SMALL_RESULT_BYTES:
            return 0
        if self.result_bytes and self.result_bytes + size > self._result_bytes_max:
            raise NotCopiedError(OUT_OF_MEMORY)
        self.result_bytes += size
        return size

    async def _interruptible[T](self, cursor: Cursor, call: Callable[[], T]) -> T:
        """Run a call on a thread, and interrupt it if the caller is cancelled."""
        running = asyncio.ensure_future(self._blocking.run(partial(self._watched, call)))  # noqa: TID251
        try:
            return await shielded(running)
        except asyncio.CancelledError:
            while not running.done():  # DuckDB ignores an interrupt that arrives before execution starts
                cursor.interrupt()
                with suppress(asyncio.CancelledError):  # the first cancellation is re-raised below
                    await asyncio.wait([running], timeout=INTERRUPT_SECONDS)
            await outlast(running)
            raise


async def _finished[T](blocking: Blocking, call: Callable[[], T], discard: Callable[[T], None] | None = None) -> T:
    """Run a call on a thread. If cancelled, wait for the call to finish, and pass its result to `discard`.

    The wait is needed because DuckDB cannot close a connection that is in use.
    """
    running = asyncio.ensure_future(blocking.run(call))  # noqa: TID251
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        with suppress(asyncio.CancelledError):  # the first cancellation is re-raised below
            await outlast(running)
        if discard is not None and not running.cancelled() and running.exception() is None:
            discard(running.result())
        raise


# ---- on threads ----------------------------------------------------------------------------------


def _open(directory: Path | None, config: ColumnsConfig) -> tuple[Cursor, dict[int, Stored]]:
    # Most nodes never need these imports. They take a third of a second, during which other tasks keep running.
    import duckdb

    import shardforge.storage.rows.rowcolumns  # noqa: F401

    try:
        if directory is None:
            return connect(None, config), {}
        file = (
            directory / f"copy-{hashlib.sha256(f'{FORMAT} {duckdb.__version__} {_SCHEMA}'.encode()).hexdigest()[:16]}"
        )
        if file.exists():
            with ExitStack() as cleanup:
                try:
                    connection = cleanup.enter_context(connect(file, config, new=False))
                    stored = stored_tables(connection)
                except duckdb.Error as error:
                    log.info("rebuilding the columnar copy because its file is unreadable: %s", type(error).__name__)
                else:
                    cleanup.pop_all()
                    return connection, stored
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(mode=0o700, parents=True)
        return connect(file, config), {}
    except (duckdb.Error, OSError) as error:
        raise NotCopiedError(str(error), "its file cannot be made") from error


def connect(file: Path | None, config: ColumnsConfig, *, new: bool = True) -> Cursor:
    """Connect to the database in a file, or in memory."""
    import duckdb
    from duckdb.func import ARROW

    settings: dict[str, Any] = {
        "threads": config.threads_used,
        "memory_limit": f"{config.memory // 1024}KiB",
        "allow_unsigned_extensions": False,
        "autoinstall_known_extensions": False,
        "autoload_known_extensions": False,
    }
    if file is not None:
        shutil.rmtree(file.with_name("spill"), ignore_errors=True)  # left over from a killed process
        settings["temp_directory"] = str(file.with_name("spill"))
        settings["max_temp_directory_size"] = f"{config.spill_size // 1024}KiB"
    database = duckdb.connect(":memory:" if file is None else str(file), config=settings)
    if new:
        database.execute(f"BEGIN; {_SCHEMA} COMMIT")
    database.create_function("sort_key", _sort_keys, ["VARCHAR", "VARCHAR"], "BLOB", type=ARROW)
    # This optimizer rewrites sum(a + b) to sum(a) + b * count(*), which hides an integer overflow.
    database.execute("SET disabled_optimizers = 'aggregate_function_rewriter'")
    database.execute("SET enable_external_access = false")
    database.execute("SET lock_configuration = true")
    return database


def _sort_keys(texts: Any, orders: Any) -> Any:
    """Compute the collation keys of texts that share one collation. This is the function `sort_key` in DuckDB's SQL.

    DuckDB evaluates the type annotations, so they are `Any`.
    """
    from shardforge.sql.types.collation.columns import column_keys

    return column_keys(texts.combine_chunks(), orders[0].as_py() if len(orders) else WEIGHTS)


def _close(connection: Cursor, removed: Path | None) -> None:
    connection.close()
    if removed is not None:
        shutil.rmtree(removed, ignore_errors=True)


def _file_bytes(directory: Path) -> int:
    size = 0
    for file in directory.glob("copy-*"):
        with suppress(OSError):  # the log may be deleted at any time
            size += file.stat().st_size
    return size


def _used_bytes(connection: Cursor, idle: Sequence[Cursor]) -> int:
    for reader in idle:
        reader.close()
    with connection.cursor() as cursor:
        cursor.execute("CHECKPOINT; SELECT sum(used_blocks * block_size) FROM pragma_database_size()")
        return int(cursor.fetchall()[0][0])


def _begin(connection: Cursor, overlays: Sequence[Overlay]) -> Cursor:
    cursor = connection.cursor()
    cursor.execute("BEGIN; SELECT 1 FROM copied LIMIT 0")  # the first read fixes the snapshot for all tables
    if overlays:
        ((name,),) = cursor.execute("SELECT current_database()").fetchall()
        for overlay in overlays:
            overlay.lay(cursor, f'"{name}"')
    return cursor


def _first(cursor: Cursor, sql: str) -> tuple[deque[pa.RecordBatch], Any]:
    """Run a query. Returns its first batches, and a reader for the rest if there is more."""
    import duckdb

    try:
        reader = cursor.sql(sql).to_arrow_reader(BATCH_ROWS)
    except duckdb.OutOfMemoryException as error:
        raise NotCopiedError(str(error), OUT_OF_MEMORY) from error
    batches: deque[pa.RecordBatch] = deque()
    size = 0
    while size < RESULT_BYTES:
        batch = _next(reader)
        if batch is None:
            return batches, None
        batches.append(batch)
        size += batch.nbytes
    return batches, reader


def _next(reader: pa.RecordBatchReader) -> pa.RecordBatch | None:
    """Return the next batch of a result, or None at its end. Raises NotCopiedError."""
    try:
        return reader.read_next_batch()
    except StopIteration:
        return None
    except OSError as error:  # DuckDB's errors in the middle of a result have this type
        kind = OUT_OF_MEMORY if str(error).startswith("Out of Memory") else "an error in DuckDB"
        raise NotCopiedError(str(error), kind) from error


def _read_batch(data: bytes, schema: pa.Schema) -> pa.RecordBatch:
    import pyarrow as pa

    return pa.ipc.read_record_batch(data, schema)
