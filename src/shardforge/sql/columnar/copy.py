"""Manages the columnar copy: DuckDB copies of tables, on which large analytical queries run (`queries`).

A table is first *filled*, which loads its rows in the background (`filling`). It is then *watched*: a change feed
collects its committed changes. Before a query reads it, those changes are *folded* in: one DuckDB transaction deletes
the old rows and inserts the new ones. A running query keeps its snapshot. Added and dropped columns are applied in
place (`shapes`), whether or not the table is watched.

A table that is not watched *rests* (is paused): it stays in DuckDB's file, but has no feed, so it adds no work to
commits and does not delay garbage collection. All tables rest after a restart. A table *resumes* by folding in the
changes since its *bookmark*, its saved feed position. If the shards reject the bookmark, or much has changed, the table
is filled again, keeping the rows that are still valid.

Invariant: reading a table of the copy at timestamp T returns the same rows as a scan of the table at T.
"""

from __future__ import annotations

import asyncio
import logging
import math
import shutil
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from shardforge.config import ColumnsConfig
from shardforge.errors import DatabaseError
from shardforge.ids import Timestamp
from shardforge.ports import Blocking, Clock
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.database import OUT_OF_MEMORY, Database, Reader
from shardforge.sql.columnar.filling import Filled, Filling, ForeignRowsError, should_use_worker
from shardforge.sql.columnar.layout import number_of, wide_columns
from shardforge.sql.columnar.overlays import NotCopiedError, RecentChanges, Viewer, logged, overlay_of
from shardforge.sql.columnar.table_copy import Stored, TableCopy, definition_of, drop
from shardforge.sql.types import oids
from shardforge.storage.spill import SpillSpace
from shardforge.txn.feeds.bookmarks import Bookmark, check_bookmark, is_history_lost, take_bookmark
from shardforge.txn.feeds.feed import Feed, NetChanges, UnknownChangesError

if TYPE_CHECKING:
    import pyarrow as pa

QUERIES_MAX = 4
"""The maximum number of concurrent queries. Others wait."""
QUERY_BYTES = 128 << 20
"""The memory per query. Fewer queries run concurrently if `columns.memory` cannot provide this for each."""
OVERHEAD_BYTES = 128 << 20
"""Memory outside DuckDB's limit: the libraries themselves, and results that are being produced."""
MEMORY_MIN_BYTES = 64 << 20
"""If the memory budget leaves DuckDB less than this, the copy is disabled."""
FILLINGS_MAX = 2
"""The maximum number of tables that are filled concurrently. Others wait."""
RESUMED_BYTES_MAX = 64 << 20
"""A resting table with more changed data than this is refilled, because a fold holds all changes in memory."""
RETRY_SECONDS = 10.0
"""The backoff after a table could not be filled."""
SMALL_FILE_BYTES = 16 << 20
"""A file up to this size is kept, however little of it is used."""
SHRUNK = 4
"""A table or the file counts as shrunk when less than 1/SHRUNK of it remains."""

log = logging.getLogger("shardforge.columns")


class ColumnarCopy:
    """The columnar copy, which lasts while its process is in the cluster. It is in memory if `directory` is None."""

    def __init__(
        self,
        catalog: CatalogStore,
        workers: Workers,
        blocking: Blocking,
        clock: Clock,
        config: ColumnsConfig,
        directory: Path | None,
        spill: SpillSpace,
        budget: Budget,
    ) -> None:
        """`spill` buffers large results. The copy is disabled while the spill disk is nearly full."""
        self.config = config
        self.was_stored = directory is not None and directory.exists()
        """Whether an earlier run left a copy on disk."""
        self._directory = directory
        self.lacks_space = spill.lacks_space
        self.watched: dict[int, TableCopy] = {}
        self.stored: dict[int, Stored] = {}
        """The tables in the database, both watched and resting."""
        self.asked_at: dict[int, float] = {}
        """The time at which a query last requested each table."""
        self._used: dict[int, frozenset[int]] = {}
        """The columns of each table that queries have requested."""
        self._spill = spill
        self._budget = budget
        self._catalog = catalog
        self._coordinator = catalog.coordinator
        self._workers = workers
        self._blocking = blocking
        self._clock = clock
        self._database: Database | None = None
        self._opening = asyncio.Lock()
        self._locks: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        self._queries_max = min(max(config.memory // QUERY_BYTES, 1), QUERIES_MAX)
        self._running = asyncio.Semaphore(self._queries_max)
        self._fill_slots = asyncio.Semaphore(FILLINGS_MAX)
        self._preparing: dict[int, asyncio.Task[None]] = {}
        self._failed_at: dict[int, float] = {}
        self._active_queries = 0
        self._freed = self.was_stored
        """Whether many rows may have been removed from the file since it was last measured."""

    def now(self) -> float:
        """Return the monotonic clock in seconds."""
        return self._clock.monotonic_ns() / 1e9

    @property
    def is_open(self) -> bool:
        """Whether DuckDB is loaded and the database is open."""
        return self._database is not None

    @property
    def memory(self) -> int:
        """The bytes reserved for DuckDB and for its results."""
        return 0 if self._database is None else self._database.memory + OVERHEAD_BYTES + self._database.result_bytes

    def _allowed_memory(self) -> int:
        """Return the largest DuckDB memory limit within the budget, or 0 if that would be below `MEMORY_MIN_BYTES`.

        The configured limit is halved until it fits. The steps are coarse because each change requires reopening
        DuckDB.
        """
        size, available = self.config.memory, self._budget.room_for_columns - OVERHEAD_BYTES
        while size > available:
            size //= 2
            if size < MEMORY_MIN_BYTES:
                return 0
        return size

    @property
    def is_too_large(self) -> bool:
        """Whether the memory limit with which DuckDB was opened now exceeds the budget."""
        return self._database is not None and self._database.memory > self._allowed_memory()

    @property
    def damaged(self) -> bool:
        """Whether the database may be corrupt, and must be removed before any further use."""
        return self._database is not None and self._database.damaged

    async def open(self) -> Database:
        """Return the database, opening it if necessary. Raises NotCopiedError."""
        async with self._opening:
            if self._database is None:
                config = replace(self.config, memory=self._allowed_memory())
                if not config.memory:
                    raise NotCopiedError(OUT_OF_MEMORY)
                self._database, self.stored = await Database.open(self._blocking, self._directory, config)
            return self._database

    async def close(self, *, remove: bool = False) -> None:
        """Close the database to release its memory. With `remove`, also delete its file."""
        async with self._opening, AsyncExitStack() as held:
            await cancel_all(self._preparing.values())
            for _ in range(self._queries_max):
                await held.enter_async_context(self._running)
            for number in list(self.watched):
                await self.rest(number)
            self._failed_at.clear()
            database, self._database, self.stored = self._database, None, {}
            if database is not None:
                await database.close(remove=remove)
            if remove and self._directory is not None:  # an earlier run's file may not have been opened
                await self._blocking.run(partial(remove_copy, self._directory))
            self.was_stored &= not remove

    async def is_worth_shrinking(self) -> bool:
        """Whether the file is large enough to be worth shrinking."""
        return self._database is not None and await self._database.file_bytes() > SMALL_FILE_BYTES

    async def shrink(self) -> None:
        """Delete the file if it is mostly empty and not in use. Its tables are then copied again.

        DuckDB reuses free blocks, but returns only those at the end of the file to the file system.
        """
        database = self._database
        if database is None or not self._freed or self._is_in_use():
            return
        self._freed = False
        try:
            used = await database.used_bytes()
        except Exception as error:
            if not is_expected(error):
                raise
            log.debug("could not measure the columnar copy: %s", logged(error))
            self._freed = True
            return
        if await database.file_bytes() > max(SMALL_FILE_BYTES, SHRUNK * used):
            self._freed = self._is_in_use()
            if not self._freed:
                log.info("discarding the columnar copy because most of its rows are gone")
                await self.close(remove=True)

    def _is_in_use(self) -> bool:
        return bool(self._active_queries or self._preparing)

    def _lock(self, number: int) -> asyncio.Lock:
        """Return the lock that is held while a table is folded, paused or dropped, and while a reader starts."""
        return self._locks.setdefault(number, asyncio.Lock())

    # ---- preparing tables ------------------------------------------------------------------------

    def asked(self, table: Table, columns: Iterable[int]) -> None:
        """Record that a query uses some columns of a table."""
        number = number_of(table)
        self.asked_at[number] = self.now()
        self._used[number] = self._used.get(number, frozenset()).union(columns)

    def rows_of(self, table: Table) -> int:
        """Return a table's row count from its copy or its statistics, or 0 if it is unknown."""
        copy = self.watched.get(number_of(table))
        if copy is not None:
            return copy.rows
        return int(max(0, self._catalog.estimated_rows(table)))

    def may_have(self, table: Table) -> bool:
        """Whether a table is in the database, or may be in a file that is not open yet."""
        if self._database is None:
            return self.was_stored
        return number_of(table) in self.stored

    def is_alterable(self, table: Table) -> bool:
        """Whether a table is watched under an earlier definition that `prepare` can quickly alter in place."""
        number = number_of(table)
        copy = self.watched.get(number)
        if copy is None or copy.holds(table) or not copy.unused.isdisjoint(self._used.get(number, ())):
            return False
        return self.stored[number].shape.becomes(table)

    def backlog(self, table: Table) -> int | None:
        """Return the number of changes that a query must fold in first, or None if the table is not readable."""
        copy = self.watched.get(number_of(table))
        if copy is None or copy.changes is None or not copy.holds(table) or self.damaged:
            return None
        return copy.changes.backlog if copy.unused.isdisjoint(self._used.get(number_of(table), ())) else None

    def prepare(self, table: Table, snapshot: Timestamp | None = None) -> asyncio.Task[None] | None:
        """Return the background task that brings a table up to date, or None if that is not possible now.

        `snapshot` is the snapshot of a transaction that wants to read the table.
        """
        number = number_of(table)
        if number in self._preparing:
            return self._preparing[number]
        retry_at = self._failed_at.get(number, -RETRY_SECONDS) + RETRY_SECONDS
        has_room = self._allowed_memory() and not self.lacks_space()
        if not has_room or self.damaged or self.now() < retry_at or self.committed(table) is None:
            return None
        self._failed_at.pop(number, None)
        snapshots = self._coordinator.snapshots

        def ended(_: object) -> None:
            del self._preparing[number]
            if snapshot:
                snapshots.unpin(snapshot)

        if snapshot:
            snapshots.pin(snapshot)
        task = self._preparing[number] = spawn(self._prepare(table, snapshot), name="columnar table")
        task.add_done_callback(ended)
        return task

    def committed(self, table: Table) -> Table | None:
        """Return the table's committed descriptor, or None if that decodes the rows differently."""
        found = [one for one in self._catalog.tables_with_oid(table.id) if number_of(one) == number_of(table)]
        return next((one for one in found if one is table or definition_of(one) == definition_of(table)), None)

    async def _prepare(self, table: Table, snapshot: Timestamp | None) -> None:
        number = number_of(table)
        try:
            await self._alter(table)
            if self.backlog(table) is None or not await self.catch_up(number):
                await self.rest(number)
                async with self._fill_slots:
                    if not (self.may_have(table) and await self._resume(table, snapshot)):
                        await self._fill(table, snapshot)
        except Exception as error:
            self._failed_at[number] = self.now()
            if not is_expected(error):
                raise
            log.info("could not build the columnar copy of table %s: %s", table.name, logged(error))

    async def follow(self, table: Table) -> bool:
        """Alter a copied table to match its committed definition. Returns False if it has to be rebuilt."""
        return number_of(table) in self._preparing or await self._alter(table)

    async def _alter(self, table: Table) -> bool:
        """Alter a table, and return whether it now has this definition. A watched table stays watched."""
        number = number_of(table)
        async with self._lock(number):
            stored, database = self.stored.get(number), self._database
            if stored is None or database is None:
                return False
            if stored.definition == definition_of(table):
                return True
            if not stored.shape.becomes(table):
                return False
            copy = TableCopy(table, stored.absent, stored.unused)
            try:
                self.stored[number] = await database.write(partial(copy.alter, stored))
            except BaseException as error:
                self._release(number)  # its columns are now unknown
                self.stored.pop(number, None)
                if not isinstance(error, Exception) or not (is_expected(error) or _unfit_columns(table, error)):
                    raise
                log.info("could not alter the columnar copy of table %s: %s", table.name, logged(error))
                return False
            self._freed |= not stored.shape.columns.keys() <= self.stored[number].shape.columns.keys()
            if (before := self.watched.get(number)) is not None:
                copy.changes, copy.recent, before.changes = before.changes, before.recent, None
                self.watched[number] = copy
            return True

    async def _resume(self, table: Table, snapshot: Timestamp | None) -> bool:
        """Resume watching a resting table from its bookmark. Returns False if it has to be refilled instead."""
        number, database = number_of(table), await self.open()
        if not await self._alter(table):
            return False
        copy = TableCopy(table, self.stored[number].absent, self.stored[number].unused)
        if not copy.unused.isdisjoint(self._used.get(number, ())):
            return False
        with await database.begin() as cursor:
            bookmark = await database.run(partial(copy.stored_bookmark, copy.definition, cursor))
            await database.run(partial(copy.count, cursor))
        if bookmark is None or (snapshot and snapshot < bookmark.timestamp):
            return False
        try:
            await self._watch_from(database, copy, bookmark, snapshot)
        except Exception as error:
            filling_helps = is_history_lost(error) if isinstance(error, DatabaseError) else is_expected(error)
            if not filling_helps or database.damaged:
                raise
            log.debug("could not resume the columnar copy of table %s: %s", table.name, logged(error))
            return False
        return True

    async def _watch_from(
        self, database: Database, copy: TableCopy, bookmark: Bookmark, snapshot: Timestamp | None
    ) -> None:
        await check_bookmark(self._coordinator.client, copy.space, bookmark)
        changes = NetChanges(await Feed.open(self._coordinator, copy.space, self._spill, bookmark.timestamp))
        try:
            copy.changes, copy.recent = changes, RecentChanges(bookmark.timestamp)
            now = await self._timestamp_if_unchanged(copy)
            # Fold up to the waiting transaction's snapshot first, so that its query undoes only later changes
            # (`overlays`).
            for at in (snapshot, now) if snapshot else (now,):
                await self._fold(database, copy, at, renew=True, bytes_max=RESUMED_BYTES_MAX)
        except BaseException:
            changes.close()
            raise
        self.watched[number_of(copy.table)] = copy
        log.info("the columnar copy of table %s has caught up with its changes", copy.table.name)

    async def _fill(self, table: Table, snapshot: Timestamp | None) -> None:
        number, began = number_of(table), self.now()
        TableCopy(table, (), ())  # raises before anything is loaded if the key cannot be copied
        by_worker = await should_use_worker(self._coordinator, self._workers, table)
        if by_worker:
            await asyncio.gather(self.open(), self._workers.warm())  # both load their libraries
        database = await self.open()
        await self._alter(table)  # the file may only just have been opened
        stored = self.stored.get(number)
        absent, since = frozenset[int](), Timestamp(0)
        unused = wide_columns(table, self._catalog.statistics_of(table))
        used = self._used.get(number, frozenset())
        if stored is not None and stored.definition == definition_of(table):
            absent, unused = stored.absent, stored.unused
            since = stored.read_at if unused.isdisjoint(used) else since
        unused -= used
        while True:
            copy = TableCopy(table, absent, unused)
            try:
                await self._fill_and_watch(database, copy, since if by_worker else None, snapshot)
                break
            except ForeignRowsError:
                log.info("rebuilding the columnar copy of table %s, which does not match its rows", table.name)
            except Exception as error:
                if (unfit := _unfit_columns(table, error)) <= absent:
                    raise
                absent |= unfit
            since = Timestamp(0)
        done = "were reconciled with the columnar copy" if since and by_worker else "were loaded into the columnar copy"
        log.info("%d rows of table %s %s in %.1f s", copy.rows, table.name, done, self.now() - began)

    async def _fill_and_watch(
        self, database: Database, copy: TableCopy, since: Timestamp | None, snapshot: Timestamp | None
    ) -> None:
        """Fill a table and start watching it. If `since` is None the node reads the rows, otherwise a worker does."""
        coordinator, number = self._coordinator, number_of(copy.table)
        feed = await Feed.open(coordinator, copy.space, self._spill, (snapshot or None) if since is None else None)
        changes, at = NetChanges(feed), feed.position
        try:
            now = await self._timestamp_if_unchanged(copy)
            filling = Filling(database, coordinator, copy, at)
            filled: Filled
            if since is None:
                filled = await filling.by_node()
            else:
                async with await self._workers.take() as work:
                    filled = await filling.by_worker(work, since)
            self._freed |= number in self.stored
            self.stored[number] = filled.stored
            copy.changes, copy.recent = changes, RecentChanges(filled.unchanged_since)
            if at == snapshot:
                await self._fold(database, copy, now, any_number=True)
        except BaseException:
            changes.close()
            raise
        self.watched[number] = copy

    async def _timestamp_if_unchanged(self, copy: TableCopy) -> Timestamp:
        """Allocate a timestamp at which the table still has the copy's definition, or raise NotCopiedError."""
        at = await self._coordinator.oracle.next()  # before the catalog read, which then sees all DDL up to it
        await self._catalog.catch_up()
        if self.committed(copy.table) is None:
            raise NotCopiedError("a table that is defined anew")
        return at

    # ---- watching --------------------------------------------------------------------------------

    async def catch_up(self, number: int) -> bool:
        """Fold in the pending changes. Returns False if the table is not watched, or an error has paused it."""
        async with self._lock(number):
            copy, database = self.watched.get(number), self._database
            if copy is None or database is None:
                return False
            try:
                await self._fold(database, copy, await self._timestamp_if_unchanged(copy), renew=True)
            except Exception as error:
                if not is_expected(error):
                    raise
                log.debug("pausing the columnar copy of table %s: %s", copy.table.name, logged(error))
                self._release(number)
            return number in self.watched

    async def _fold(
        self,
        database: Database,
        copy: TableCopy,
        at: Timestamp,
        *,
        any_number: bool = False,
        renew: bool = False,
        bytes_max: float = math.inf,
    ) -> Timestamp:
        """Advance a table to at least timestamp `at`, and return the timestamp that it has reached.

        `renew` writes a new bookmark even if no row has changed, because the shards reject old bookmarks.
        """
        changes = copy.changes
        assert changes is not None, "it is watched"
        if changes.since >= at:
            return changes.since
        try:
            found = await changes.up_to(at, any_number=any_number, bytes_max=bytes_max)
        except UnknownChangesError:
            raise NotCopiedError("many changes that are not in the copy yet") from None
        has_rows = bool(found.old or found.new)
        bookmark = await take_bookmark(self._coordinator.client, copy.space, found.until) if has_rows or renew else None
        if has_rows or (bookmark is not None and bookmark.supersedes(copy.bookmark)):
            try:
                await database.write(partial(copy.replace, found.old, found.new, bookmark))
            except BaseException as error:
                self._release(number_of(copy.table))  # its state is now unknown
                if _unfit_columns(copy.table, error):
                    raise NotCopiedError(str(error), "a value that is not in the copy") from error
                raise
        changes.taken()
        copy.rows += len(found.new) - len(found.old)
        copy.recent.note(changes.since, found.keys)
        self._note_rows(number_of(copy.table), copy.rows)
        return changes.since

    def _note_rows(self, number: int, rows: int) -> None:
        stored = self.stored[number]
        shrunk = SHRUNK * rows < stored.rows
        if shrunk or rows > stored.rows:
            self.stored[number] = stored._replace(rows=rows)
            self._freed |= shrunk

    async def rest(self, number: int) -> None:
        """Stop watching a table."""
        async with self._lock(number):
            self._release(number)

    def _release(self, number: int) -> None:
        copy = self.watched.pop(number, None)
        if copy is not None and copy.changes is not None:
            copy.changes.close()
            copy.changes = None

    async def drop(self, number: int) -> None:
        """Remove a table from the database, unless it is being filled."""
        async with self._lock(number):
            if self._database is None or number in self._preparing:
                return
            self._release(number)
            self.stored.pop(number, None)
            self.asked_at.pop(number, None)
            self._used.pop(number, None)
            try:
                await self._database.write(partial(drop, number))
            except Exception as error:
                if not is_expected(error):
                    raise
                log.info("could not drop table %d from the columnar copy: %s", number, logged(error))
            finally:
                self._freed = True  # set last, or a concurrent measurement would count the table and clear it

    # ---- reading ---------------------------------------------------------------------------------

    async def answer(
        self, tables: Sequence[Table], viewer: Viewer, sql: str, *, surely: bool = False
    ) -> AsyncGenerator[pa.RecordBatch]:
        """Run a query on the copy, over the rows that a transaction sees. Raises NotCopiedError or DuckDB's errors.

        The result is complete before its first batch is yielded, so the row executor can take over after an error.
        `surely` means that no such fallback is needed, and the result is streamed.
        """
        async with AsyncExitStack() as resources:
            self._active_queries += 1
            resources.callback(self._answered)
            async with self._running:
                database, reader = await self._open_reader(tables, viewer)
                batches = database.answer(reader, sql, None if surely else self._spill)
                await resources.enter_async_context(aclosing(batches))
                await anext(batches)
            async for batch in batches:
                yield batch

    def _answered(self) -> None:
        self._active_queries -= 1

    async def _open_reader(self, tables: Sequence[Table], viewer: Viewer) -> tuple[Database, Reader]:
        """Open a DuckDB connection that sees exactly a transaction's snapshot and its own writes."""
        async with AsyncExitStack() as locks:
            copies = []
            for table in sorted(tables, key=number_of):
                await locks.enter_async_context(self._lock(number_of(table)))
                if self.backlog(table) is None:
                    raise NotCopiedError("a table that is not in the copy yet")
                copies.append(self.watched[number_of(table)])
            database = self._database
            assert database is not None, "its tables are watched"
            view, overlays = await viewer(), []
            for copy in copies:
                position = await self._fold(database, copy, view.snapshot)
                overlay = await overlay_of(copy, position, self._coordinator, view)
                if overlay is not None:
                    overlays.append(overlay)
            return database, await database.reader(overlays)


def remove_copy(directory: Path) -> None:
    """Delete the files of a copy that is not open, if there are any. Blocks. Raises OSError."""
    with suppress(FileNotFoundError):
        shutil.rmtree(directory)


def is_expected(error: Exception) -> bool:
    """Whether an error can occur in normal operation of the copy, and is therefore not a bug."""
    if isinstance(error, DatabaseError | NotCopiedError):
        return True
    import duckdb

    return isinstance(error, duckdb.Error)


def _unfit_columns(table: Table, error: BaseException) -> frozenset[int]:
    """Return the columns that may hold a value which DuckDB cannot represent, if that caused the error."""
    import duckdb

    from shardforge.storage.rows.rowcolumns import OutOfRangeError

    if isinstance(error, OutOfRangeError):
        return frozenset((error.column,))
    if isinstance(error, duckdb.ConversionException):  # NaN or infinity
        return frozenset(column.id for column in table.columns if column.type_oid == oids.NUMERIC)
    return frozenset()
