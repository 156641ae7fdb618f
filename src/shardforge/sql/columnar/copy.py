"""The tables of the columnar copy: each is filled in the background, and then kept current by a change feed.

A *watched* table is at one timestamp. Before a query reads it, what has changed since then is *folded* in: the old
rows go, the new ones come, in one transaction of DuckDB. A query that has begun keeps the state that it saw.

Added and dropped columns are followed in place (`shapes`), whether the table is watched or not.

A table that is not watched *rests*: it lies in DuckDB's file, costs nothing, and keeps no row versions. All tables
rest after a restart. A table *resumes* by folding in the changes since its bookmark. Where the shards refuse that, or
much has changed, it is filled again (`filling`), which keeps the rows that are right.

Invariant: whoever reads a table of the copy at timestamp T sees what a scan of its rows at T gives.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing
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
from shardforge.sql.columnar.database import LACKS_MEMORY, Database, Reader
from shardforge.sql.columnar.filling import Filled, Filling, ForeignRowsError, is_for_worker
from shardforge.sql.columnar.layout import number_of, wide_columns
from shardforge.sql.columnar.overlays import NotCopiedError, RecentChanges, Viewer, logged, overlay_of
from shardforge.sql.columnar.table_copy import Stored, TableCopy, definition_of, drop
from shardforge.sql.types import oids
from shardforge.storage.spill import SpillSpace
from shardforge.txn.feeds.bookmarks import Bookmark, check_bookmark, is_refusal, take_bookmark
from shardforge.txn.feeds.feed import Feed, NetChanges, UnknownChangesError

if TYPE_CHECKING:
    import pyarrow as pa

QUERIES_MAX = 4
"""Queries that run at once; others wait."""
QUERY_BYTES = 128 << 20
"""Fewer run where `columns.memory` has less than this for each."""
OVERHEAD_BYTES = 128 << 20
"""DuckDB's limit leaves out the libraries themselves, and results while they are being made."""
LEAST_BYTES = 64 << 20
"""Where the budget leaves DuckDB less than this, there is no copy."""
FILLINGS_MAX = 2
"""Tables that are filled at once; others wait."""
RESUMED_BYTES_MAX = 64 << 20
"""A resting table whose changed rows are larger is filled instead, because a fold holds them all in memory."""
RETRY_SECONDS = 10.0
"""A table that could not be filled is left alone for so long."""
SMALL_FILE_BYTES = 16 << 20
"""A file up to this size stays, however little of it is used."""
SHRUNK = 4
"""A table or the file has shrunk when less than one part in this many is left."""

log = logging.getLogger("shardforge.columns")


class ColumnarCopy:
    """The copy as one membership of its process uses it. `directory` None: in memory."""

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
        """`spill`: where results wait that are large. When its disk is nearly full, there is no copy."""
        self.config = config
        self.was_stored = directory is not None and directory.exists()
        """Whether an earlier run has left a copy."""
        self._directory = directory
        self.lacks_space = spill.lacks_space
        self.watched: dict[int, TableCopy] = {}
        self.stored: dict[int, Stored] = {}
        """The tables in the database, whether they are watched or rest."""
        self.asked_at: dict[int, float] = {}
        """When a query has last asked for each table."""
        self._used: dict[int, frozenset[int]] = {}
        """The columns of each table that queries have asked for."""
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
        self._filling = asyncio.Semaphore(FILLINGS_MAX)
        self._preparing: dict[int, asyncio.Task[None]] = {}
        self._failed_at: dict[int, float] = {}
        self._answering = 0
        self._freed = self.was_stored
        """Whether many rows may have left the file since it was last measured."""

    def now(self) -> float:
        """Seconds of the monotonic clock."""
        return self._clock.monotonic_ns() / 1e9

    @property
    def is_open(self) -> bool:
        """Whether DuckDB is loaded, and has the database."""
        return self._database is not None

    @property
    def memory(self) -> int:
        """The bytes that DuckDB may take, and those of its results."""
        return 0 if self._database is None else self._database.memory + OVERHEAD_BYTES + self._database.result_bytes

    def _allowed_memory(self) -> int:
        """The limit for DuckDB that fits the budget, or 0. It goes by halves, as a new limit takes a new start."""
        size, room = self.config.memory, self._budget.room_for_columns - OVERHEAD_BYTES
        while size > room:
            size //= 2
            if size < LEAST_BYTES:
                return 0
        return size

    @property
    def is_too_large(self) -> bool:
        """Whether others need the memory with which it was opened."""
        return self._database is not None and self._database.memory > self._allowed_memory()

    @property
    def damaged(self) -> bool:
        """Whether the database is to be removed before anything else happens."""
        return self._database is not None and self._database.damaged

    async def open(self) -> Database:
        """The database. Raises NotCopiedError."""
        async with self._opening:
            if self._database is None:
                config = replace(self.config, memory=self._allowed_memory())
                if not config.memory:
                    raise NotCopiedError(LACKS_MEMORY)
                self._database, self.stored = await Database.open(self._blocking, self._directory, config)
            return self._database

    async def close(self, *, remove: bool = False) -> None:
        """Give back the memory, and with `remove` the disk space."""
        async with self._opening, AsyncExitStack() as held:
            await cancel_all(self._preparing.values())
            for _ in range(self._queries_max):
                await held.enter_async_context(self._running)
            for number in list(self.watched):
                await self.rest(number)
            self._failed_at.clear()
            database, self._database, self.stored = self._database, None, {}
            if database is not None:
                self.was_stored &= not remove
                await database.close(remove=remove)

    async def takes_space(self) -> bool:
        """Whether its file is large enough to be looked after."""
        return self._database is not None and await self._database.file_bytes() > SMALL_FILE_BYTES

    async def shrink(self) -> None:
        """Remove a file that is mostly unused, at a moment when nobody needs it. Its tables are copied again.

        DuckDB fills free blocks again, but gives back only those at the file's end.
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
            log.debug("the columnar copy is not measured now: %s", logged(error))
            self._freed = True
            return
        if await database.file_bytes() > max(SMALL_FILE_BYTES, SHRUNK * used):
            self._freed = self._is_in_use()
            if not self._freed:
                log.info("the columnar copy is given up, because most of its rows are gone")
                await self.close(remove=True)

    def _is_in_use(self) -> bool:
        return bool(self._answering or self._preparing)

    def _lock(self, number: int) -> asyncio.Lock:
        """Held while a table is folded, put to rest or dropped, and while a reader of it begins."""
        return self._locks.setdefault(number, asyncio.Lock())

    # ---- preparing tables ------------------------------------------------------------------------

    def asked(self, table: Table, columns: Iterable[int]) -> None:
        """Note that a query wants some columns of a table."""
        number = number_of(table)
        self.asked_at[number] = self.now()
        self._used[number] = self._used.get(number, frozenset()).union(columns)

    def rows_of(self, table: Table) -> int:
        """How many rows a table has, by its copy or by its statistics; 0: nobody knows."""
        copy = self.watched.get(number_of(table))
        if copy is not None:
            return copy.rows
        return int(max(0, self._catalog.estimated_rows(table)))

    def may_have(self, table: Table) -> bool:
        """Whether a table lies in the database, or may lie in a file that is not open yet."""
        if self._database is None:
            return self.was_stored
        return number_of(table) in self.stored

    def is_alterable(self, table: Table) -> bool:
        """Whether a table is watched under an earlier definition, so that it is ready a moment after `prepare`."""
        number = number_of(table)
        copy = self.watched.get(number)
        if copy is None or copy.holds(table) or not copy.unused.isdisjoint(self._used.get(number, ())):
            return False
        return self.stored[number].shape.becomes(table)

    def backlog(self, table: Table) -> int | None:
        """How many changes a query of the table has to fold in first; None: it cannot be read."""
        copy = self.watched.get(number_of(table))
        if copy is None or copy.changes is None or not copy.holds(table) or self.damaged:
            return None
        return copy.changes.backlog if copy.unused.isdisjoint(self._used.get(number_of(table), ())) else None

    def prepare(self, table: Table, snapshot: Timestamp | None = None) -> asyncio.Task[None] | None:
        """The task that brings a table up to date in the background; None: it cannot be now.

        `snapshot`: that of a transaction which would like to read it.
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
        """The table as the catalog has it, unless its rows are read otherwise there."""
        found = [one for one in self._catalog.tables_by(table.id) if number_of(one) == number_of(table)]
        return next((one for one in found if one is table or definition_of(one) == definition_of(table)), None)

    async def _prepare(self, table: Table, snapshot: Timestamp | None) -> None:
        number = number_of(table)
        try:
            await self._alter(table)
            if self.backlog(table) is None or not await self.catch_up(number):
                await self.rest(number)
                async with self._filling:
                    if not (self.may_have(table) and await self._resume(table, snapshot)):
                        await self._fill(table, snapshot)
        except Exception as error:
            self._failed_at[number] = self.now()
            if not is_expected(error):
                raise
            log.info("table %s was not copied to columns: %s", table.name, logged(error))

    async def follow(self, table: Table) -> bool:
        """Alter a table of the database for its committed definition. Return False if it has to be made anew."""
        return number_of(table) in self._preparing or await self._alter(table)

    async def _alter(self, table: Table) -> bool:
        """Return whether the database has the table with that definition now. One that is watched stays so."""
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
                self._release(number)  # nobody knows which columns it has
                self.stored.pop(number, None)
                if not isinstance(error, Exception) or not (is_expected(error) or _unfit_columns(table, error)):
                    raise
                log.info("the columns of table %s are not altered: %s", table.name, logged(error))
                return False
            self._freed |= not stored.shape.columns.keys() <= self.stored[number].shape.columns.keys()
            if (before := self.watched.get(number)) is not None:
                copy.changes, copy.recent, before.changes = before.changes, before.recent, None
                self.watched[number] = copy
            return True

    async def _resume(self, table: Table, snapshot: Timestamp | None) -> bool:
        """Watch a resting table from its bookmark on. Return False if it has to be filled instead."""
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
            filling_helps = is_refusal(error) if isinstance(error, DatabaseError) else is_expected(error)
            if not filling_helps or database.damaged:
                raise
            log.debug("the columns of table %s do not resume: %s", table.name, logged(error))
            return False
        return True

    async def _watch_from(
        self, database: Database, copy: TableCopy, bookmark: Bookmark, snapshot: Timestamp | None
    ) -> None:
        await check_bookmark(self._coordinator.client, copy.space, bookmark)
        changes = NetChanges(await Feed.open(self._coordinator, copy.space, self._spill, bookmark.timestamp))
        try:
            copy.changes, copy.recent = changes, RecentChanges(bookmark.timestamp)
            now = await self._while_defined(copy)
            # One fold past the snapshot would put all changes since the bookmark into its overlay.
            for at in (snapshot, now) if snapshot else (now,):
                await self._fold(database, copy, at, renew=True, bytes_max=RESUMED_BYTES_MAX)
        except BaseException:
            changes.close()
            raise
        self.watched[number_of(copy.table)] = copy
        log.info("the columns of table %s have caught up with its changes", copy.table.name)

    async def _fill(self, table: Table, snapshot: Timestamp | None) -> None:
        number, began = number_of(table), self.now()
        TableCopy(table, (), ())  # nothing is loaded for a table whose key cannot be in the copy
        by_worker = await is_for_worker(self._coordinator, self._workers, table)
        if by_worker:
            await asyncio.gather(self.open(), self._workers.warm())  # both load their libraries
        database = await self.open()
        await self._alter(table)  # the file may have been closed until now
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
                await self._watch(database, copy, since if by_worker else None, snapshot)
                break
            except ForeignRowsError:
                log.info("the columns of table %s were made of other rows, and are made anew", table.name)
            except Exception as error:
                if (unfit := _unfit_columns(table, error)) <= absent:
                    raise
                absent |= unfit
            since = Timestamp(0)
        done = "were compared with their columns" if since and by_worker else "were copied to columns"
        log.info("%d rows of table %s %s in %.1f s", copy.rows, table.name, done, self.now() - began)

    async def _watch(
        self, database: Database, copy: TableCopy, since: Timestamp | None, snapshot: Timestamp | None
    ) -> None:
        """Fill a table, and watch its changes from there on. `since`: see `Filling.by_worker`; None: by the node."""
        coordinator, number = self._coordinator, number_of(copy.table)
        feed = await Feed.open(coordinator, copy.space, self._spill, (snapshot or None) if since is None else None)
        changes, at = NetChanges(feed), feed.position
        try:
            now = await self._while_defined(copy)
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

    async def _while_defined(self, copy: TableCopy) -> Timestamp:
        """A timestamp for work that holds no lock on the table. Raises NotCopiedError if it is defined otherwise."""
        at = await self._coordinator.oracle.next()  # first: rows up to it have no newer definition than is seen next
        await self._catalog.catch_up()
        if self.committed(copy.table) is None:
            raise NotCopiedError("a table that is defined anew")
        return at

    # ---- watching --------------------------------------------------------------------------------

    async def catch_up(self, number: int) -> bool:
        """Fold in what has changed. False: the table rests instead."""
        async with self._lock(number):
            copy, database = self.watched.get(number), self._database
            if copy is None or database is None:
                return False
            try:
                await self._fold(database, copy, await self._while_defined(copy), renew=True)
            except Exception as error:
                if not is_expected(error):
                    raise
                log.debug("the columns of table %s rest: %s", copy.table.name, logged(error))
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
        """Bring a table of the copy to a timestamp, unless it is there or further: where it is then.

        Changed rows are written with their bookmark. `renew` writes one in any case, as an old one would be refused.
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
                self._release(number_of(copy.table))  # nobody knows in which state it is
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
        """Watch a table no more."""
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
                log.info("table %d stays in the columnar copy: %s", number, logged(error))
            finally:
                self._freed = True  # only now, or a measurement meanwhile would count the table, and be the last

    # ---- reading ---------------------------------------------------------------------------------

    async def answer(
        self, tables: Sequence[Table], viewer: Viewer, sql: str, *, surely: bool = False
    ) -> AsyncGenerator[pa.RecordBatch]:
        """The result of a query of the copy, in a transaction's view.

        It is complete before its first part comes, so that rows can still answer after an error; with `surely` there
        is none to come. Raises NotCopiedError, and what DuckDB raises.
        """
        async with AsyncExitStack() as resources:
            self._answering += 1
            resources.callback(self._answered)
            async with self._running:
                database, reader = await self._begun(tables, viewer)
                batches = database.answer(reader, sql, None if surely else self._spill)
                await resources.enter_async_context(aclosing(batches))
                await anext(batches)
            async for batch in batches:
                yield batch

    def _answered(self) -> None:
        self._answering -= 1

    async def _begun(self, tables: Sequence[Table], viewer: Viewer) -> tuple[Database, Reader]:
        """A connection to the copy whose state is a transaction's view."""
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


def is_expected(error: Exception) -> bool:
    """Whether an error is one that the copy may meet, and no bug."""
    if isinstance(error, DatabaseError | NotCopiedError):
        return True
    import duckdb

    return isinstance(error, duckdb.Error)


def _unfit_columns(table: Table, error: BaseException) -> frozenset[int]:
    """The columns that may have a value which DuckDB cannot hold, if that is the error."""
    import duckdb

    from shardforge.storage.rows.rowcolumns import OutOfRangeError

    if isinstance(error, OutOfRangeError):
        return frozenset((error.column,))
    if isinstance(error, duckdb.ConversionException):  # NaN or infinity
        return frozenset(column.id for column in table.columns if column.type_oid == oids.NUMERIC)
    return frozenset()
