"""The tables of the columnar copy: each is built from rows once, and then follows its table by the change feed.

A table of the copy is at one timestamp. Before a query reads it, what has changed since then is *folded* in: the old
rows go, the new ones come, in one transaction of DuckDB. A query that has begun keeps the state that it saw.

Invariant: whoever reads a table of the copy at timestamp T sees what a scan of its rows at T gives.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakValueDictionary

from shardforge.config import ColumnsConfig
from shardforge.errors import DatabaseError, QueryError
from shardforge.ids import Timestamp
from shardforge.ports import Blocking, Clock
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar import aggregates, averages, constant_arguments, functions
from shardforge.sql.columnar.layout import number_of
from shardforge.sql.columnar.overlays import NotCopiedError, Overlay, RecentChanges, logged, overlay_of
from shardforge.sql.columnar.table_copy import TableCopy
from shardforge.sql.execute.spill import SpillSpace
from shardforge.sql.types import oids
from shardforge.txn.coordinator import Coordinator, Isolation, Transaction
from shardforge.txn.feed import NetChanges

if TYPE_CHECKING:
    import duckdb
    import pyarrow as pa

T = TypeVar("T")

BLOCK_ROWS = 60_000
"""Rows that go into DuckDB at once: some 50 ms on a thread."""
BATCH_ROWS = 8192
"""Rows of a result that come at once."""
RESULT_BYTES = 32 * 1024 * 1024
"""So much of a result is kept in memory, the rest on disk, until all is there."""
FOLD_SECONDS = 10.0
"""How often tables that nobody asks for are folded, so that old versions of their rows can go."""
IDLE_SECONDS = 3600.0
"""A table that nobody has asked for this long leaves the copy."""
INTERRUPT_SECONDS = 0.01
"""How often a cancelled query is interrupted, until it has ended."""
QUERIES_MAX = 4
"""Queries that run at once; others wait."""

log = logging.getLogger("shardforge.columns")


class ColumnarCopy:
    """One leader term's. `directory` None: in memory."""

    def __init__(
        self,
        catalog: CatalogStore,
        blocking: Blocking,
        clock: Clock,
        config: ColumnsConfig,
        directory: Path | None,
        spill: SpillSpace,
    ) -> None:
        """`spill`: where results wait that are large. When its disk is nearly full, there is no copy."""
        self.rows_min = config.rows_min
        self.lacks_space = spill.lacks_space
        self._spill = spill
        self._catalog = catalog
        self._coordinator = catalog.coordinator
        self._blocking = blocking
        self._clock = clock
        self._config = config
        self._directory = directory
        self._database: duckdb.DuckDBPyConnection | None = None
        self._opening = asyncio.Lock()
        self._loaded = False
        self._copies: dict[int, TableCopy] = {}
        self._locks: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        self._absent: dict[int, set[int]] = {}
        """Columns with values that DuckDB cannot hold."""
        self._running = asyncio.Semaphore(QUERIES_MAX)
        self._keeper: asyncio.Task[None] | None = None
        self._preparing: dict[int, asyncio.Task[None]] = {}

    async def close(self) -> None:
        """Forget everything."""
        preparing = list(self._preparing.values())
        for task in preparing:
            task.cancel()
        await asyncio.gather(*preparing, return_exceptions=True)
        if self._keeper is not None:
            self._keeper.cancel()
            await asyncio.gather(self._keeper, return_exceptions=True)
            self._keeper = None
        await self._empty()

    async def _empty(self) -> None:
        """Give back the memory and the disk space."""
        while self._copies:
            number = next(iter(self._copies))
            async with self._lock(number):
                self._release(number)
        async with self._opening:
            database, self._database = self._database, None
            if database is not None:
                await self._blocking.run(partial(_remove, database, self._directory))

    async def load_libraries(self) -> None:
        """Import DuckDB and what it needs before anybody else does, on a thread."""
        if not self._loaded:
            await self._blocking.run(_load_libraries)
            self._loaded = True

    def rows_of(self, table: Table) -> int:
        """How many rows of a table there are, as far as is known."""
        copy = self._copies.get(number_of(table))
        return max(int(table.row_estimate), 0 if copy is None else copy.rows)

    def has(self, table: Table) -> bool:
        """Whether a table is there."""
        copy = self._copies.get(number_of(table))
        return copy is not None and copy.changes is not None

    def prepare(self, table: Table) -> None:
        """Begin to copy a table, unless it is there."""
        if not self.lacks_space() and not self.has(table) and number_of(table) not in self._preparing:
            task = asyncio.create_task(self._prepare(table), name="columnar copy of a table")
            self._preparing[number_of(table)] = task
            task.add_done_callback(lambda _: self._preparing.pop(number_of(table), None))

    async def _prepared(self, tables: Sequence[Table]) -> None:
        """Return when the tables are there, or cannot be. Who gives up waiting leaves them to the next query."""
        for table in tables:
            self.prepare(table)
        under_way = [task for table in tables if (task := self._preparing.get(number_of(table))) is not None]
        if under_way:
            await asyncio.wait(under_way)

    async def _prepare(self, table: Table) -> None:
        await self.load_libraries()
        import duckdb

        try:
            await self._open()
            async with self._lock(number_of(table)):
                copy = self._copy_of(table)
                if copy.changes is None:
                    copy.asked_at = self._now()
                    at = await self._while_defined(copy)
                    if at is None:
                        self._release(number_of(table))
                    else:
                        await self._build(copy, at)
        except (DatabaseError, NotCopiedError, duckdb.Error) as error:
            log.info("table %s was not copied to columns: %s", table.name, logged(error))

    async def _while_defined(self, copy: TableCopy) -> Timestamp | None:
        """A timestamp for work that holds no lock on the table; None: it is not defined as the copy has it."""
        at = await self._coordinator.oracle.next()  # first: rows up to it have no newer definition than is seen next
        return at if any(map(copy.holds, self._catalog.tables_by(copy.table.id))) else None

    # ---- reading ---------------------------------------------------------------------------------

    async def answer(
        self, tables: Sequence[Table], transaction: Transaction, sql: str, *, surely: bool = False
    ) -> AsyncGenerator[pa.RecordBatch, None]:
        """The result of a query of the copy, as of the transaction's snapshot.

        It is complete before its first part comes, so that rows can still answer after an error; with `surely` there
        is none to come. Raises NotCopiedError, QueryError 53200, and what DuckDB raises.
        """
        async with AsyncExitStack() as resources:
            async with self._running:
                cursor = await self._begun(tables, transaction)
                resources.push_async_callback(self._blocking.run, cursor.close)
                begun, reader = await self._interruptible(cursor, partial(_first, cursor, sql))
                pieces = []
                file = resources.enter_context(self._spill.file()) if reader and not surely else None
                while (
                    file is not None
                    and (batch := await self._interruptible(cursor, partial(_next, reader))) is not None
                ):
                    pieces.append(file.write(batch.serialize().to_pybytes()))
            while begun:
                yield begun.popleft()
            if file is not None:
                schema = reader.schema
                for piece in pieces:
                    (data,) = file.read((piece,))
                    yield _read_batch(data, schema)
            elif reader is not None:
                while (batch := await self._interruptible(cursor, partial(_next, reader))) is not None:
                    yield batch

    async def _begun(self, tables: Sequence[Table], transaction: Transaction) -> duckdb.DuckDBPyConnection:
        """A connection to the copy whose state is the transaction's snapshot."""
        await self.load_libraries()
        database = await self._open()
        fixed = transaction.snapshot if transaction.isolation is not Isolation.READ_COMMITTED else Timestamp(0)
        if not fixed:
            await self._prepared(tables)
        async with AsyncExitStack() as locks:
            copies = []
            for table in sorted(tables, key=number_of):
                await locks.enter_async_context(self._lock(number_of(table)))
                copy = self._copy_of(table)
                if copy.changes is None:
                    await self._build(copy, fixed or await self._coordinator.oracle.next())
                copy.asked_at = self._now()
                copies.append(copy)
            transaction.begin_statement()
            at = await transaction.read_timestamp()
            overlays = []
            for copy in copies:
                position = await self._fold(copy, at)
                overlay = await overlay_of(copy, position, self._coordinator, transaction)
                if overlay is not None:
                    overlays.append(overlay)
                if transaction.reads is not None:  # a serializable transaction has read all of the table
                    space = IndexSpace(copy.table, copy.table.indexes[0])
                    transaction.reads.spans += [[start, end] for start, end in space.whole()]
            return await self._finished(partial(_begin, database, [copy.name for copy in copies], overlays))

    def _lock(self, number: int) -> asyncio.Lock:
        """Held while a table of the copy is made, changed or given up, and while a reader of it begins."""
        return self._locks.setdefault(number, asyncio.Lock())

    def _copy_of(self, table: Table) -> TableCopy:
        number = number_of(table)
        found = self._copies.get(number)
        if found is not None and found.holds(table):
            return found
        self._release(number)
        made = self._copies[number] = TableCopy(table, self._absent.get(number, ()))
        return made

    async def _finished(self, call: Callable[[], T]) -> T:
        """The result of a call on a thread, which has ended when this does, cancelled or not: DuckDB refuses to close
        a database that is being used."""
        running = asyncio.ensure_future(self._blocking.run(call))
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            await asyncio.gather(running, return_exceptions=True)
            raise

    async def _interruptible(self, cursor: duckdb.DuckDBPyConnection, call: Callable[[], T]) -> T:
        """The result of a call on a thread, which ends soon when the caller is cancelled."""
        running = asyncio.ensure_future(self._blocking.run(call))
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            while not running.done():  # DuckDB forgets an interrupt that comes before a query begins to execute
                cursor.interrupt()
                with suppress(asyncio.CancelledError):  # the first one is raised below
                    await asyncio.wait([running], timeout=INTERRUPT_SECONDS)
            await asyncio.gather(running, return_exceptions=True)
            raise

    # ---- the database ----------------------------------------------------------------------------

    async def _open(self) -> duckdb.DuckDBPyConnection:
        async with self._opening:
            if self._database is None:
                self._database = await self._blocking.run(partial(_connect, self._directory, self._config))
                if self._keeper is None:
                    self._keeper = asyncio.create_task(self._keep(), name="columnar copy")
            return self._database

    async def _write(self, work: Callable[[duckdb.DuckDBPyConnection], None]) -> None:
        """Change the copy, in one transaction of DuckDB, on a thread."""
        database = await self._open()

        def change() -> None:
            with database.cursor() as cursor:
                cursor.execute("BEGIN")
                work(cursor)
                cursor.execute("COMMIT")

        await self._finished(change)

    async def _build(self, copy: TableCopy, since: Timestamp) -> None:
        """Fill a table of the copy from rows as of a timestamp, and follow them from there on."""
        began, coordinator = self._now(), self._coordinator
        space = IndexSpace(copy.table, copy.table.indexes[0])
        database = await self._open()
        cursor = database.cursor()
        changes = NetChanges(coordinator, space.whole(), space.owner(), since)
        try:
            await self._finished(partial(_execute, cursor, f"BEGIN; {copy.create()}"))
            copy.rows = 0
            async with aclosing(_stored_rows(coordinator, space, since)) as chunks:
                await self._fill(copy, chunks, cursor)
            await self._finished(partial(_execute, cursor, "COMMIT"))
            if self._database is not database:
                raise NotCopiedError("the copy was given up meanwhile")
        except BaseException:
            changes.close()
            self._release(number_of(copy.table))
            raise
        else:
            copy.changes, copy.recent = changes, RecentChanges(since)
        finally:
            await self._blocking.run(cursor.close)
        log.info(
            "%d rows of table %s were copied to columns in %.1f s", copy.rows, copy.table.name, self._now() - began
        )

    async def _fill(
        self, copy: TableCopy, chunks: AsyncIterable[list[bytes]], cursor: duckdb.DuckDBPyConnection
    ) -> None:
        """Insert rows, a block on a thread while the next one is being read."""
        rows: list[bytes] = []
        inserting: asyncio.Future[None] | None = None
        try:
            async for chunk in chunks:
                rows += chunk
                if len(rows) >= BLOCK_ROWS:
                    if inserting is not None:
                        await inserting
                    inserting, rows = asyncio.ensure_future(self._insert(copy, rows, cursor)), []
            if inserting is not None:
                await inserting
            if rows:
                await self._insert(copy, rows, cursor)
        finally:
            if inserting is not None:
                await asyncio.gather(inserting, return_exceptions=True)

    async def _insert(self, copy: TableCopy, rows: Sequence[bytes], cursor: duckdb.DuckDBPyConnection) -> None:
        try:
            await self._finished(partial(copy.insert, rows, cursor))
        except Exception as error:
            self._give_up(copy, error)
            raise
        copy.rows += len(rows)

    def _give_up(self, copy: TableCopy, error: BaseException) -> None:
        """Where a value is none that DuckDB can hold, the copy does without its column from the next time on.

        Raises NotCopiedError.
        """
        import duckdb

        from shardforge.storage.rows.rowcolumns import OutOfRangeError

        absent = self._absent.setdefault(number_of(copy.table), set())
        if isinstance(error, OutOfRangeError):
            absent.add(error.column)
        elif isinstance(error, duckdb.ConversionException):  # NaN or infinity
            absent.update(column.id for column in copy.table.columns if column.type_oid == oids.NUMERIC)
        else:
            return
        raise NotCopiedError(f"a value of table {copy.table.name}", "a value that is not in the copy") from error

    async def _fold(self, copy: TableCopy, at: Timestamp) -> Timestamp:
        """Bring a table of the copy to a timestamp, unless it is there or further: where it is then."""
        changes = copy.changes
        assert changes is not None, "it was built"
        if changes.since >= at:
            return changes.since
        found = await changes.up_to(at)
        if found.old or found.new:
            try:
                await self._write(partial(copy.replace, found.old, found.new))
            except BaseException as error:
                self._release(number_of(copy.table))  # it is between two states
                self._give_up(copy, error)
                raise
        changes.taken()
        copy.rows += len(found.new) - len(found.old)
        copy.recent.note(changes.since, found.keys)
        return changes.since

    async def _keep(self) -> None:
        """Fold tables that are not asked for, and let those go that nobody has asked for."""
        import duckdb

        while True:
            await self._clock.sleep(FOLD_SECONDS)
            if self.lacks_space() and self._database is not None:
                log.info("the columnar copy is given up, because the disk is nearly full")
                await self._empty()
            for number in list(self._copies):
                if self._lock(number).locked():
                    continue
                async with self._lock(number):
                    try:
                        await self._keep_table(number)
                    except (DatabaseError, NotCopiedError, duckdb.Error) as error:
                        log.info("table %d left the columnar copy: %s", number, logged(error))
                        self._release(number)

    async def _keep_table(self, number: int) -> None:
        copy = self._copies.get(number)
        if copy is None or copy.changes is None:
            return
        at = await self._while_defined(copy)
        if at is not None and self._now() - copy.asked_at <= IDLE_SECONDS:
            await self._fold(copy, at)
        else:
            self._release(number)
            await self._write(partial(_execute, sql=f"DROP TABLE IF EXISTS {copy.name}"))

    def _release(self, number: int) -> None:
        """Give a table up, and let go of old versions of its rows."""
        copy = self._copies.pop(number, None)
        if copy is not None and copy.changes is not None:
            copy.changes.close()

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9


async def _stored_rows(coordinator: Coordinator, space: IndexSpace, at: Timestamp) -> AsyncGenerator[list[bytes], None]:
    """A table's rows as of a timestamp, which the feed pins."""
    transaction, owns = coordinator.begin_past(at), space.owner()
    try:
        async with aclosing(transaction.scan_spans(space.whole())) as chunks:
            async for chunk in chunks:
                yield [value for key, value in chunk if owns is None or owns(key)]
                await asyncio.sleep(0.001)  # a commit is a chain of turns: after only one, each would wait for a chunk
    finally:
        await transaction.rollback()


# ---- on threads ----------------------------------------------------------------------------------


def _load_libraries() -> None:
    """Import what most nodes need late, on a thread: it takes a tenth of a second, in which others have their turns."""
    import duckdb  # noqa: F401
    import pyarrow as pa  # noqa: F401

    import shardforge.storage.rows.rowcolumns  # noqa: F401


def _connect(directory: Path | None, config: ColumnsConfig) -> duckdb.DuckDBPyConnection:
    import duckdb

    settings: dict[str, Any] = {
        "threads": config.threads_used,
        "memory_limit": f"{config.memory_bytes // 1024}KiB",
        "allow_unsigned_extensions": False,
        "autoinstall_known_extensions": False,
        "autoload_known_extensions": False,
    }
    file = ":memory:"
    if directory is not None:
        shutil.rmtree(directory, ignore_errors=True)  # what an earlier leader term left
        directory.mkdir(parents=True)
        file = str(directory / "copy.duckdb")
        settings["temp_directory"] = str(directory / "spill")
        settings["max_temp_directory_size"] = f"{config.spill_size // 1024}KiB"
    database = duckdb.connect(file, config=settings)
    for macros in (averages.MACROS, constant_arguments.MACROS, functions.MACROS, aggregates.MACROS):
        database.execute(macros)
    # It makes sum(a) + b * count(*) of sum(a + b), in which an integer out of range goes unnoticed.
    database.execute("SET disabled_optimizers = 'aggregate_function_rewriter'")
    database.execute("SET enable_external_access = false")
    database.execute("SET lock_configuration = true")
    return database


def _remove(database: duckdb.DuckDBPyConnection, directory: Path | None) -> None:
    database.close()
    if directory is not None:
        shutil.rmtree(directory, ignore_errors=True)


def _execute(cursor: duckdb.DuckDBPyConnection, sql: str) -> None:
    cursor.execute(sql)


def _begin(
    database: duckdb.DuckDBPyConnection, tables: Sequence[str], overlays: Sequence[Overlay]
) -> duckdb.DuckDBPyConnection:
    """A connection that keeps the present state of the tables, under overlays."""
    cursor = database.cursor()
    cursor.execute("BEGIN")
    for table in tables:
        cursor.execute(f"SELECT 1 FROM {table} LIMIT 0")
    if overlays:
        ((name,),) = cursor.execute("SELECT current_database()").fetchall()
        for overlay in overlays:
            overlay.lay(cursor, name)
    return cursor


def _first(cursor: duckdb.DuckDBPyConnection, sql: str) -> tuple[deque[pa.RecordBatch], Any]:
    """The first part of a result, and what reads the rest, if there is any."""
    import duckdb

    try:
        reader = cursor.sql(sql).to_arrow_reader(BATCH_ROWS)
    except duckdb.OutOfMemoryException as error:
        raise _out_of_memory(error) from error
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
    """The next part of a result; None: there is none. Raises NotCopiedError, QueryError 53200."""
    try:
        return reader.read_next_batch()
    except StopIteration:
        return None
    except OSError as error:  # what DuckDB raises in the midst of a result
        if str(error).startswith("Out of Memory"):
            raise _out_of_memory(error) from error
        raise NotCopiedError(str(error), "an error in DuckDB") from error


def _read_batch(data: bytes, schema: pa.Schema) -> pa.RecordBatch:
    import pyarrow as pa

    return pa.ipc.read_record_batch(data, schema)


def _out_of_memory(error: Exception) -> QueryError:
    return QueryError("out of memory", "53200", detail=str(error), hint="See columns.memory.")
