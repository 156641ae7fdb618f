"""A job that rebuilds stale indexes and generated columns. It runs on the controller, which manages the cluster.

A stored result is stale if the functions that computed it now return different results (docs/internals/semantics.md).
Each database has a semantics *revision*, which selects the release whose function behavior it uses. Once the cluster
version is the newest, the job does the following for each database:

1. It rebuilds the keys that are stored in an older format.
2. It raises the database's revision.
3. It recomputes the stale partition bounds, generated columns and indexes.

Catalog changes wake the job, because a new function body can also make results stale.

Invariant: the remaining work can be derived from the catalog alone, so a new controller resumes it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge.errors import DatabaseError
from shardforge.ids import TableId
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.jobs import FAILING_SECONDS, Job, Lifetime
from shardforge.scheduler.waiting import cancel_all
from shardforge.scheduler.yielding import each, preemptible
from shardforge.sql.catalog.descriptors import Column, Database, Routine, Table
from shardforge.sql.catalog.expressions.uses import routines_named
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import has_older_row_keys
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.sharing.libraries import stored_indexes
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes import concurrently, reindex, stale
from shardforge.sql.ddl.indexes.bounds import renew_bounds
from shardforge.sql.ddl.indexes.concurrently import IndexId
from shardforge.sql.session.background.upkeep import may_change_catalog, upkeep_session
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.instance import Instance
from shardforge.sql.stored.staleness import expressions_of, has_stale_key, missed_changes, misses_conflicts
from shardforge.versions import NEWEST

POLL_SECONDS: Final = 1.0
"""Interval at which the job checks whether pending work can start."""
RETRY_SECONDS: Final = 10.0
"""Minimum backoff after a failure caused by the data. The backoff is ten times the attempt's duration if longer."""
CALL_SECONDS: Final = 15.0
"""Interval for sampling the running user-defined function call. A call seen in two samples fails the attempt."""
_FIRST_TIMEOUT_MS: Final = 200
"""Initial lock timeout: the job gives up before deadlock detection could abort a user's DDL. Doubles per failure."""
_TIMEOUT_MS_MAX: Final = 600_000
_BLOCKING_TIMEOUT_MS_MAX: Final = 1_000
"""Maximum timeout for work that needs an exclusive lock, because statements queue behind the lock request."""
_PERSISTENT_CLASSES: Final = ("0A", "22", "23", "2B", "2F", "38", "39", "42", "54", "P0")
"""SQLSTATE classes of errors caused by rows or definitions. They persist until a user changes the data or schema."""
_NAMED_MAX: Final = 10

log = logging.getLogger("shardforge.catalog")


class _EndlessCallError(DatabaseError):
    """A call of a user-defined function ran for longer than `CALL_SECONDS`."""


class _Steps:
    """Runs the transactions of one attempt."""

    def __init__(self, instance: Instance, catalog: CatalogSnapshot, timeout_ms: int) -> None:
        self._open = partial(upkeep_session, instance, catalog, lock_timeout=f"{timeout_ms}ms")
        self._store, self._clock = instance.catalog, instance.clock
        self._seconds = timeout_ms / 1000

    async def run[T](self, work: Callable[[Ddl], Awaitable[T]]) -> T:
        """Run `work` in its own transaction.

        Aborts with 55P03 if its locks block a user's DDL, behind which other statements are queued. Aborts with 54000
        if a user-defined function does not return, so that the job can move on to the other tables.
        """
        session, locks = self._open(), self._store.locks

        async def step() -> T:
            session.begin_statement("")
            await self._store.catch_up()
            ddl = Ddl(begin_ddl(session))
            with ddl.transaction.as_of_now():
                result = await work(ddl)
            await session.commit()
            return result

        async def give_way() -> T:
            while True:
                await self._clock.sleep(self._seconds)
                if locks.delays_writers(session.lock_owner):
                    raise DatabaseError("the rebuild was aborted because it blocked a statement", "55P03")

        async def limit_calls() -> T:
            while True:
                call = session.routines.outermost_call
                await self._clock.sleep(CALL_SECONDS)
                if call is not None and call is session.routines.outermost_call:
                    raise _EndlessCallError("a function does not return", "54000")

        async def watch() -> T:
            tasks = [asyncio.create_task(one) for one in (preemptible(step()), give_way(), limit_calls())]  # noqa: TID251
            try:
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                return next(task for task in tasks if task.done()).result()
            finally:
                await cancel_all(tasks)

        return await followed_by(watch(), session.close)


class _Work(NamedTuple):
    """One object to bring up to date."""

    name: str
    run: Callable[[_Steps], Awaitable[object]]
    is_of_keys: bool = False
    """Whether it only rebuilds keys, and so can run before the database's revision is raised."""
    blocks: bool = False
    """Whether it takes an exclusive lock."""


@dataclass(slots=True)
class _Failure:
    """The retry state of a work item that has failed."""

    since: float
    retry_at: float = 0.0
    timeout_ms: int = _FIRST_TIMEOUT_MS
    report: str = ""
    """The text for the cluster status. Empty until the failure is reported."""
    is_lasting: bool = False
    """Whether a user must change rows or definitions. A lock wait, however long, is transient."""


class Rebuilds:
    """The rebuild job. It processes one table at a time, and continues with the others after a failure."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._store = instance.catalog
        self._due = asyncio.Event()
        self._databases = {database.id for database in self._store.databases()}
        """Databases whose tables must all be examined."""
        self._tables: set[tuple[int, TableId]] = set()
        self._callers: set[tuple[int, TableId]] = set()
        """Examined tables that store results of user-defined functions. A new function body can make them stale."""
        self._failures: dict[str, _Failure] = {}

    def job(self) -> Job:
        """Subscribe to catalog changes and return the job."""
        self._store.listeners.append(self._published)
        return Job(
            "rebuilds",
            Lifetime.CONTROLLER,
            lambda: preemptible(self._round()),
            self._due.wait,
            at_once=True,
            is_urgent=True,
        )

    def _published(self, revision: Revision) -> None:
        for change in revision.changes:
            if isinstance(change.descriptor, Database):
                self._databases.add(change.id)
            elif isinstance(change.descriptor, Table):
                self._tables.add((change.database_id, change.descriptor.id))
            elif isinstance(change.descriptor, Routine):
                self._tables |= self._callers
                self._callers.clear()
            elif change.kind == "relation":
                for tables in (self._tables, self._callers):
                    tables.discard((change.database_id, TableId(change.id)))
        if self._databases or self._tables:
            self._due.set()

    async def _round(self) -> None:
        """Run all pending work. Raises 55000, naming what cannot be rebuilt, for display in the cluster status."""
        while True:
            self._due.clear()
            while not (self._store.coordinator.cluster_version >= NEWEST and may_change_catalog(self._instance)):
                await self._instance.clock.sleep(POLL_SECONDS)
            pending = self._waiting()
            self._failures = {
                work.name: self._failures[work.name] for _, work in pending if work.name in self._failures
            }
            if not pending:
                return
            due = [(catalog, work) for catalog, work in pending if self._is_due(work)]
            for catalog, work in due:
                await self._attempt(catalog, work)
            if due:
                continue
            if reports := [failure.report for failure in self._failures.values() if failure.report]:
                more = [f"{len(reports) - _NAMED_MAX} more"] if reports[_NAMED_MAX:] else []
                raise DatabaseError("cannot rebuild " + "; ".join(reports[:_NAMED_MAX] + more), "55000")
            await self._instance.clock.sleep(POLL_SECONDS)

    def _waiting(self) -> list[tuple[CatalogSnapshot, _Work]]:
        """Return the work that can run next.

        Keys are rebuilt before their database's revision is raised, so that their indexes remain usable throughout.
        """
        while self._databases:
            if (catalog := self._store.snapshot_of(self._databases.pop())) is not None:
                self._tables.update((catalog.database.id, table.id) for table in catalog.tables())
        found: list[tuple[CatalogSnapshot, _Work]] = []
        for database, oid in each(sorted(self._tables)):
            catalog = self._store.snapshot_of(database)
            works = [] if catalog is None else list(_work_on(catalog, oid))
            if catalog is not None and works:
                found += [(catalog, work) for work in works if work.is_of_keys or catalog.database.revision >= NEWEST]
            elif self._store.snapshot_of(database) is catalog:  # otherwise the table may have changed meanwhile
                self._tables.discard((database, oid))
                if catalog is not None and _calls_routines(catalog.table_by_id(oid)):
                    self._callers.add((database, oid))
        busy = {catalog.database.id for catalog, work in found if not self._has_persistent_failure(work)}
        for descriptor in self._store.databases():
            if descriptor.revision < NEWEST and descriptor.id not in busy:
                work = _Work(f'database "{descriptor.name}"', partial(_step, partial(_raise_revision, descriptor)))
                found.append((self._store.current(descriptor.name), work))
        return found

    def _has_persistent_failure(self, work: _Work) -> bool:
        return work.name in self._failures and self._failures[work.name].is_lasting

    def _is_due(self, work: _Work) -> bool:
        return work.name not in self._failures or self._failures[work.name].retry_at <= self._now()

    async def _attempt(self, catalog: CatalogSnapshot, work: _Work) -> None:
        began = self._now()
        failure = self._failures.get(work.name) or _Failure(began)
        timeout_ms = min(failure.timeout_ms, _BLOCKING_TIMEOUT_MS_MAX if work.blocks else _TIMEOUT_MS_MAX)
        try:
            await work.run(_Steps(self._instance, catalog, timeout_ms))
        except DatabaseError as error:
            now, failure.is_lasting = self._now(), error.sqlstate.startswith(_PERSISTENT_CLASSES)
            if failure.is_lasting:
                failure.retry_at = now + max(RETRY_SECONDS, 10 * (now - began))
            else:  # statements may have queued behind the lock request, so let them run for ten times the timeout
                failure.retry_at = now + (10 * timeout_ms / 1000 if work.blocks else POLL_SECONDS)
            failure.timeout_ms = min(2 * failure.timeout_ms, _TIMEOUT_MS_MAX)
            if failure.is_lasting or now - failure.since >= FAILING_SECONDS:
                # Omit the error message, because it may contain row values.
                reason = "duplicate keys" if error.sqlstate == "23505" else "an error"
                reason = error.message if isinstance(error, _EndlessCallError) else reason
                report = f"{work.name}: {reason} ({error.sqlstate})"
                if report != failure.report:
                    log.warning("cannot rebuild %s", report)
                failure.report = report
            self._failures[work.name] = failure
        else:
            self._failures.pop(work.name, None)
            log.info("%s is up to date", work.name)

    def _now(self) -> float:
        return self._instance.clock.monotonic_ns() / 1e9


def _calls_routines(table: Table | None) -> bool:
    parts: tuple[Table | Column | Index, ...] = () if table is None else (table, *table.columns, *table.indexes)
    return any(routines_named(text) for part in parts for text in expressions_of(part))


def _work_on(catalog: CatalogSnapshot, oid: TableId) -> Iterator[_Work]:
    """Yield the work that a table needs. Table rewrites come first, because they leave the indexes unchanged."""
    table = catalog.table_by_id(oid)
    if table is None or table.temporary_session:  # a temporary table is accessible only to its own session
        return
    schema = catalog.schema_by_id(table.schema_id)
    name = f'table "{schema.name if schema else ""}.{table.name}" in database "{catalog.database.name}"'
    indexes = stored_indexes(table)
    for twin in (index for index in indexes if index.is_twin):
        run = partial(_drop, IndexId(table.id, twin.id))
        yield _Work(f'the leftover index "{twin.name}" of {name}', run, is_of_keys=True)
    if has_stale_key(catalog, table):
        yield _Work(f"the partition key of {name}", partial(_step, partial(renew_bounds, known=table)), blocks=True)
    if indexes and has_older_row_keys(table):
        run = partial(_step, partial(stale.renew_primary_key, known=table))
        yield _Work(f"the primary key of {name}", run, is_of_keys=True, blocks=True)
    if columns := stale.stale_columns(catalog, table):
        listed = ", ".join(f'"{column.name}"' for column in columns)
        run = partial(_step, partial(stale.recompute_columns, known=table))
        yield _Work(f"generated column {listed} of {name}", run, blocks=True)
    for index in indexes[1:]:
        has_older_keys = index.has_older_keys or misses_conflicts(table, index)
        is_stale = has_older_keys or missed_changes(catalog, table, index, index.semantics)
        if is_stale and index.state == "public" and not index.is_twin:
            run = partial(_rebuild, IndexId(table.id, index.id))
            yield _Work(f'index "{index.name}" of {name}', run, is_of_keys=has_older_keys)


async def _step(work: Callable[[Ddl], Awaitable[object]], steps: _Steps) -> None:
    await steps.run(work)


async def _raise_revision(known: Database, ddl: Ddl) -> None:
    database = await ddl.hold(known, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    await ddl.put(replace(database, revision=int(NEWEST)))


async def _rebuild(index: IndexId, steps: _Steps) -> None:
    """Build a second copy of the index (its twin), and swap the contents of the two.

    The twin is dropped even after a failure, so that writers do not have to maintain it.
    """
    twin = await steps.run(lambda ddl: reindex.declare_twin(ddl, index, in_background=True))
    if twin is None:
        return
    try:
        await steps.run(lambda ddl: concurrently.start_writing(ddl, twin))
        await steps.run(lambda ddl: stale.fill_and_exchange(ddl, index, twin))
    except DatabaseError:
        with suppress(DatabaseError):  # a later round drops the leftover twin
            await _drop(twin, steps)
        raise
    await _drop(twin, steps)


async def _drop(twin: IndexId, steps: _Steps) -> None:
    while not await steps.run(lambda ddl: concurrently.retire(ddl, twin)):
        pass
