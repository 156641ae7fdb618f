"""Determines in the background which ICU library built the keys of older indexes (`sql.ddl.indexes.libraries`).

The index keys of collated text depend on the version of ICU, so an index works only with a library that produces the
same keys. A table is *unchecked* while the catalog does not record the library for some of its keys. Every process
watches the catalog for unchecked tables, because each process may have different libraries. The first process that
finds a matching library records it in the catalog for all processes.

Invariant: as soon as a process sees an unchecked table, its statements on that table wait for the check. They wait on a
process-local lock (`check_lock`), so `lock_timeout` and deadlock detection apply. The lock is not needed for
correctness: an unchecked index is never read, and rejects writes.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD, TableId
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import each, preemptible
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import is_misplaced
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.sharing.libraries import check_lock, is_unchecked, stored_indexes
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.libraries import record_libraries
from shardforge.sql.session.background.upkeep import upkeep_session
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.sql.types.collation.orders import is_available, is_current

CONCURRENT_CHECKS_MAX: Final = 8
_INITIAL_BACKOFF_SECONDS: Final = 0.05
_PAUSE_SECONDS_MAX: Final = 600.0

log = logging.getLogger("shardforge.catalog")


class LibraryChecks:
    """Runs the checks of one process. They are stopped together with the catalog's other background tasks."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._catalog = instance.catalog
        self._running_limit = asyncio.Semaphore(CONCURRENT_CHECKS_MAX)
        self._running: set[TableId] = set()
        self._unmatched: dict[TableId, tuple[object, ...]] = {}
        """The tables whose keys match no ICU library of this process, each with its `_keys_of` at the time of the
        check.

        A table is checked again only after that value changes.
        """
        self._reported: dict[TableId, list[str]] = {}
        self._misplaced: set[int] = set()
        """Tables already reported for indexes in which conflicting rows can be stored apart (see `is_misplaced`)."""

    async def begin(self) -> None:
        """Start checking the existing tables and any table that changes later. Call this before serving clients."""
        self._catalog.listeners.append(self._published)
        await preemptible(self._consider_all())

    async def _consider_all(self) -> None:
        catalogs = [self._catalog.current(database.name) for database in self._catalog.databases()]
        for catalog in catalogs:
            for table in each(list(catalog.tables())):
                self._maybe_check(catalog.database.id, table.id)

    def _published(self, revision: Revision) -> None:
        for change in revision.changes:
            if change.kind == "relation":
                self._maybe_check(change.database_id, TableId(change.id))

    def _table(self, database: int, oid: TableId) -> Table | None:
        catalog = self._catalog.snapshot_of(database)
        return None if catalog is None else catalog.table_by_id(oid)

    def _is_due(self, table: Table) -> bool:
        """Whether the table needs a check and the result can be stored."""
        may_store = META_SHARD not in self._catalog.coordinator.frozen
        return may_store and is_unchecked(table) and self._unmatched.get(table.id) != _keys_of(table)

    def _maybe_check(self, database: int, oid: TableId) -> None:
        """Start a check of the table if it needs one and none is running."""
        table = self._table(database, oid)
        if oid in self._running:
            return
        if table is None:
            self._unmatched.pop(oid, None)
            self._reported.pop(oid, None)
            self._misplaced.discard(oid)
        elif self._is_due(table):
            self._running.add(oid)
            _ = self._catalog.peers.tasks.spawn(preemptible(self._check(database, oid, self._block_statements(oid))))
        else:
            self._report(table)

    def _block_statements(self, oid: TableId) -> LockOwner:
        """Block statements on the table until the returned owner releases its lock."""
        barrier = LockOwner()
        self._catalog.locks.grant(barrier, check_lock(oid), TableLockMode.ACCESS_EXCLUSIVE)
        return barrier

    async def _check(self, database: int, oid: TableId, barrier: LockOwner) -> None:
        backoff = _INITIAL_BACKOFF_SECONDS
        while not await self._attempt(database, oid, barrier):
            await self._instance.clock.sleep(backoff)
            backoff, barrier = min(2 * backoff, _PAUSE_SECONDS_MAX), self._block_statements(oid)
        self._running.remove(oid)
        self._maybe_check(database, oid)  # the table may have changed during the check

    async def _attempt(self, database: int, oid: TableId, barrier: LockOwner) -> bool:
        """Check a table once, and then unblock its statements. Returns False if the check failed."""
        try:
            async with self._running_limit:
                catalog, table = self._catalog.snapshot_of(database), self._table(database, oid)
                if catalog is not None and table is not None and self._is_due(table):
                    session = upkeep_session(self._instance, catalog, lock_timeout="0")
                    await followed_by(self._record(session, table, barrier), session.close)
        except DatabaseError as error:
            # Log only the SQLSTATE, because the message may contain row values.
            log.warning("could not check the keys of table %d, will retry: %s", oid, error.sqlstate)
            return False
        finally:
            self._catalog.locks.release_all(barrier)
        return True

    async def _record(self, session: Session, table: Table, barrier: LockOwner) -> None:
        """Find the libraries of the table's indexes, and commit them to the catalog."""
        session.begin_statement("")
        ddl = Ddl(begin_ddl(session))
        barrier.transaction, barrier.began_us = ddl.transaction.id, session.transaction_us
        with ddl.transaction.as_of_now():
            checked = await record_libraries(ddl, table)
        await session.commit()
        if is_unchecked(checked):
            self._unmatched[table.id] = _keys_of(checked)
        elif not all(is_current(order) for index in stored_indexes(checked) for order in index.recorded_orders):
            log.warning('table "%s" depends on a system ICU library until REINDEX', checked.name)

    def _report(self, table: Table) -> None:
        """Warn the operator about a table that this node cannot write correctly, before a client runs into it."""
        if table.id not in self._misplaced and any(is_misplaced(table, index) for index in stored_indexes(table)):
            self._misplaced.add(table.id)
            log.warning('indexes of table "%s" miss conflicts between different shard keys until REINDEX', table.name)
        unusable = [f'index "{index.name}"' for index in stored_indexes(table) if not index.is_usable]
        if table.partitioning and not all(is_available(part.recorded_order) for part in table.partitioning.columns):
            unusable.append("the bounds of its partitions")
        if unusable != self._reported.get(table.id, []):
            self._reported[table.id] = unusable
            if unusable:
                message = 'table "%s" cannot be written on this node, which lacks the ICU library used by %s'
                log.warning(message, table.name, " and ".join(unusable))


def _keys_of(table: Table) -> tuple[object, ...]:
    """Return a value that changes whenever any of the table's keys are rebuilt."""
    return table.storage_id, table.partitions, [index.number for index in table.indexes]
