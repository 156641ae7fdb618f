"""Supplies the session and cluster data behind pg_stat_activity, pg_settings, pg_locks and similar views."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from typing import Any

from shardforge.config.live import LiveConfig
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.catalog.codec import Position
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.large_objects import LargeObject, tables_of
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.progress import Progress
from shardforge.sql.catalog.relations import (
    Activity,
    AdvisoryLock,
    AnalysisMetrics,
    DatabaseMetrics,
    Details,
    RowLock,
    TableMetrics,
)
from shardforge.sql.catalog.replication.positions import (
    Applied,
    Receiving,
    applied_key,
    decode_applied,
    subscribed_tables,
)
from shardforge.sql.catalog.replication.slots import Sending, Slot, all_slots
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.session.cluster.activity import DETAILS, DOING, PROGRESSING, RECEIVING, SENDING
from shardforge.sql.session.cluster.lock_view import LockView
from shardforge.sql.session.cluster.statistics import CounterSnapshot, all_others, counted_oids
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US
from shardforge.sql.session.resources.large_objects import LargeObjects
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.virtual.few_relations import FewRelations
from shardforge.telemetry.counters import LogTotals


def _redacted(other: Activity) -> Activity:
    """Return a session's activity with the details removed, for a user who lacks the privilege to see them."""
    name, query = other.application_name, "<insufficient privilege>"
    return Activity(other.pid, other.database, other.user, name, None, None, None, query, None, None, None, None)


class Introspection:
    """The `VirtualContext` of one session, from which the tables in `sql.virtual` build their rows."""

    def __init__(self, session: SessionState, large_objects: LargeObjects) -> None:
        self.session = session
        self._objects = large_objects
        self._positions: dict[int, Position] = {}
        self._large_objects: list[LargeObject] | None = None
        self._reading: CounterSnapshot | None = None
        self._lock_view: LockView | None = None
        self._snapshot: CatalogSnapshot | None = None
        self.wanted: tuple[str, frozenset[Any]] | None = None

    def only(self, relations: Iterable[int], wanted: tuple[str, frozenset[Any]] | None) -> Introspection:
        """Return a context limited to these relations. `wanted` optionally names a column and the values needed."""
        found = copy(self)
        found._snapshot, found.wanted = FewRelations(self.snapshot, relations), wanted
        return found

    @property
    def snapshot(self) -> CatalogSnapshot:
        """The catalog snapshot of the statement. It does not change if other sessions commit DDL between rows."""
        if self._snapshot is None:
            self._snapshot = self.session.catalog
        return self._snapshot

    @property
    def settings(self) -> Settings:
        """The session's parameters."""
        return self.session.settings

    @property
    def search_path(self) -> tuple[str, ...]:
        """The schemas in which names are looked up."""
        return self.session.search_path

    @property
    def access(self) -> Access | None:
        """The user's privileges, or None if the user is unrestricted."""
        return self.session.access

    @property
    def statement_us(self) -> int:
        """The statement's time, in microseconds since 2000."""
        return self.session.statement_us - UNIX_EPOCH_TO_2000_US

    def activity(self) -> Iterator[Activity]:
        """Yield every session in the cluster. Details are hidden unless the user is allowed to see them."""
        processes = wait_here(DOING.ask_all(self.session.instance, self.session.process_id))
        waits: dict[int | None, str] = {txn: kind for doing in processes for txn, kind in doing.waits.items()}
        for doing in processes:
            for other, txn in doing.sessions:
                watched = self.session.may_watch(other.user)
                yield other._replace(awaited_lock=waits.get(txn)) if watched else _redacted(other)

    def details(self) -> dict[int, Details]:
        """Return additional details of all sessions, by process id."""
        found = wait_here(DETAILS.ask_all(self.session.instance, None))
        return {pid: one for process in found for pid, one in process.items()}

    def number_of(self, activity: Activity) -> int:
        """Return the id of a session's transaction as shown to SQL. This session's own id is allocated on first use."""
        if activity.pid == self.session.process_id and activity.xact_start is not None:
            return self.session.function_host.numbers.own()
        return activity.number or 0

    def progress(self) -> Iterator[tuple[int, Progress]]:
        """Yield the progress of COPY and of index builds, for the sessions that the user is allowed to see."""
        for process in wait_here(PROGRESSING.ask_all(self.session.instance, None)):
            found: list[tuple[int, str, Progress]] = [*process.copies, *process.builds]
            yield from ((pid, progress) for pid, user, progress in found if self.session.may_watch(user))

    def slots(self) -> list[Slot]:
        """The replication slots of all databases."""
        return wait_here(all_slots(self.session.coordinator))

    def age_us(self, timestamp: int) -> int:
        """Return the age of a timestamp, in microseconds."""
        return self.session.coordinator.oracle.age_us(timestamp)

    def sending(self) -> list[Sending]:
        """Return the replication slots that sessions are using, in all processes."""
        return [one for process in wait_here(SENDING.ask_all(self.session.instance, None)) for one in process]

    def receiving(self) -> list[Receiving]:
        """Return the subscription workers of all processes."""
        return [one for process in wait_here(RECEIVING.ask_all(self.session.instance, None)) for one in process]

    def applied(self, subscription: int) -> Applied:
        """Return the persisted progress of a subscription."""
        return decode_applied(wait_here(self.session.coordinator.read_latest(applied_key(subscription))))

    def subscribed(self, subscription: int) -> dict[int, int | None]:
        """Return, for each table of a subscription, the source position at which the table was copied."""
        return wait_here(subscribed_tables(self.session.coordinator, subscription))

    @property
    def live(self) -> LiveConfig:
        """The node's configuration."""
        return self.session.instance.live

    def _locks(self) -> LockView:
        if self._lock_view is None:
            self._lock_view = LockView(self.session.instance)
        return self._lock_view

    def table_locks(self) -> Iterable[tuple[int, int, int, bool]]:
        """Return (pid, table oid, mode, granted) for every table lock that is held or awaited."""
        return self._locks().tables()

    def row_locks(self) -> Iterator[RowLock]:
        """Return every row lock that is held or awaited."""
        return self._locks().rows(self.snapshot)

    def advisory_locks(self) -> Iterator[AdvisoryLock]:
        """Return every advisory lock that is held or awaited."""
        return self._locks().advisory()

    @property
    def started_us(self) -> int:
        """When the node started, in microseconds since 2000."""
        return self.session.instance.started_us - UNIX_EPOCH_TO_2000_US

    @property
    def _counters(self) -> CounterSnapshot:
        if self._reading is None:
            self._reading = CounterSnapshot(self.session.instance)
        return self._reading

    def log_totals(self) -> LogTotals:
        """Return the totals that all replicas have written to their Raft logs."""
        return self._counters.log()

    def reset_us(self, view: str) -> int:
        """Return when a cluster-wide view was last reset, in microseconds since 1970, or 0 if it never was."""
        return self._counters.reset_us(view)

    def subscription_errors(self, subscription: int) -> int:
        """Return the number of failed attempts of a subscription's worker."""
        return self._counters.subscription_errors(subscription)

    def database_metrics(self, name: str) -> DatabaseMetrics:
        """The usage counters of a database."""
        catalog, counters = self.session.instance.catalog.current(name), self._counters
        tables = [table.id for table in catalog.tables()]
        used = [index.id for table in catalog.tables() for index in table.indexes]
        _, _, inserted, updated, deleted = counters.relations(tables, all_others)
        rows_read, sessions = counters.relations(tables + used, all_others)[1], counters.sessions(catalog.database.id)
        return DatabaseMetrics(*counters.transactions(name), rows_read, inserted, updated, deleted, sessions)

    def _listed_oids(self) -> list[int] | None:
        return counted_oids(self.snapshot.tables()) if isinstance(self.snapshot, FewRelations) else None

    def _listed_storages(self) -> Iterable[int] | None:
        return map(storage_number, self.snapshot.tables()) if isinstance(self.snapshot, FewRelations) else None

    def table_metrics(self, table: Table) -> TableMetrics:
        """Return a table's usage counters and row counts."""
        scans, rows_read, inserted, updated, deleted = self._counters.relations([table.id], self._listed_oids)
        live, dead = self.session.instance.sizes(self.snapshot).rows(table)
        return TableMetrics(scans, rows_read, inserted, updated, deleted, live, dead)

    def analysis_metrics(self, table: Table) -> AnalysisMetrics:
        """Return when a table was last analyzed, and how much it has changed since."""
        stored = self.snapshot.statistics_of(table)
        tally = self._counters.activity(storage_number(table), self._listed_storages)
        analyzed_us, autoanalyzed_us = (0, 0) if stored is None else (stored.analyzed_us, stored.autoanalyzed_us)
        last_analyze, last_autoanalyze = (
            time - UNIX_EPOCH_TO_2000_US if time else None
            for time in (analyzed_us, max(autoanalyzed_us, tally.autoanalyzed_us))
        )
        return AnalysisMetrics(tally.changes, tally.analyses, tally.autoanalyses, last_analyze, last_autoanalyze)

    def index_scans(self, index: Index) -> tuple[int, int]:
        """Return the number of scans of an index, and the number of rows that they found."""
        scans, rows_read, *_ = self._counters.relations([index.id], self._listed_oids)
        return scans, rows_read

    def sequence_positions(self, sequences: Sequence[SequenceDescriptor]) -> list[Position]:
        """Return the current positions of these sequences."""
        positions = self._positions
        if sequences and self.session.stale is not None:
            self.session.stale.check_standby()

        async def read() -> None:
            for sequence in sequences:
                positions[sequence.id] = await self.session.instance.catalog.sequences.position(sequence)

        if not all(sequence.id in positions for sequence in sequences):
            wait_here(read())
        return [positions[sequence.id] for sequence in sequences]

    def large_objects(self) -> list[LargeObject]:
        """The large objects of the database."""
        session = self.session

        async def read() -> None:
            found: list[LargeObject] = []
            store = await self._objects.store(TableLockMode.ACCESS_SHARE)
            async for chunk in store.all(session.transaction()):
                found += chunk
            self._large_objects = found

        if self._large_objects is None and tables_of(self.snapshot) is not None:
            wait_here(read())
        return self._large_objects or []

    def prepared_statements(self) -> Iterator[tuple[str, str, int, tuple[int, ...], tuple[int, ...] | None, bool]]:
        """Yield (name, text, time, parameter types, result types, from SQL) for each named prepared statement."""
        for name, prepared in self.session.prepared.items():
            if name:
                yield (
                    name,
                    prepared.text,
                    self.statement_us,
                    prepared.described_types,
                    None if prepared.columns is None else tuple(column.type for column in prepared.columns),
                    prepared.by_sql,
                )

    def cursors(self) -> Iterator[tuple[str, str, bool, bool, bool, int]]:
        """Yield (name, text, holdable, binary, scrollable, creation time) for each open cursor."""
        for cursor in self.session.cursors.values():
            yield (
                cursor.name,
                cursor.statement,
                cursor.hold,
                cursor.binary,
                cursor.scroll,
                self.statement_us,
            )
