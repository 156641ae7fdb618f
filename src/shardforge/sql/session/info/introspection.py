"""A session as its catalog tables see it: the source of pg_stat_activity, pg_settings, pg_locks and similar views."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from typing import Any

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.catalog.codec import Position
from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.large_objects import LargeObject, tables_of
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.progress import Progress
from shardforge.sql.catalog.relations import (
    Activity,
    AdvisoryLock,
    AnalysisMetrics,
    DatabaseMetrics,
    RowLock,
    TableMetrics,
)
from shardforge.sql.catalog.roles import READ_ALL_STATS
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.execute.usage import Counts
from shardforge.sql.functions.system.system_columns import transaction_number
from shardforge.sql.session.gateway_work import GatewayWork, doing_of
from shardforge.sql.session.info.lock_view import advisory_locks, awaited_lock, row_locks
from shardforge.sql.session.large_objects import LargeObjects
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US, Process
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.statistics.changes import Tally
from shardforge.sql.virtual.few_relations import FewRelations


def _hidden(other: Process) -> Activity:
    """A session of another role."""
    name = other.settings.show("application_name")
    query = "<insufficient privilege>"
    return Activity(other.process_id, other.database, other.user, name, None, None, None, query, None, None, None, None)


class Introspection:
    """The `VirtualContext` of one session."""

    def __init__(self, session: SessionState, large_objects: LargeObjects) -> None:
        self.session = session
        self._objects = large_objects
        self._positions: dict[int, Position] = {}
        self._large_objects: list[LargeObject] | None = None
        self._gateway_work: list[GatewayWork] = []
        self._snapshot: CatalogSnapshot | None = None
        self.wanted: tuple[str, frozenset[Any]] | None = None

    def only(self, relations: Iterable[int], column: str, values: frozenset[Any]) -> Introspection:
        """See `VirtualContext`."""
        found = copy(self)
        found._snapshot, found.wanted = FewRelations(self.snapshot, relations), (column, values)
        return found

    @property
    def snapshot(self) -> CatalogSnapshot:
        """The catalog that the statement is bound to: one for all rows, though others run between two of them."""
        if self._snapshot is None:
            self._snapshot = self.session.catalog
        return self._snapshot

    @property
    def settings(self) -> Settings:
        """The session's parameters."""
        return self.session.settings

    @property
    def search_path(self) -> tuple[str, ...]:
        """Where names are looked up."""
        return self.session.search_path

    @property
    def access(self) -> Access | None:
        """The limits of the user."""
        return self.session.access

    @property
    def statement_us(self) -> int:
        """The statement's time, in microseconds since 2000."""
        return self.session.statement_us - UNIX_EPOCH_TO_2000_US

    def _gateways(self) -> list[GatewayWork]:
        """The answers of all nodes, which are asked once for a statement."""
        ask, answers = self.session.instance.ask_gateways, self._gateway_work
        if ask is not None and not answers:
            answers += wait_here(ask())
        return answers

    def activity(self) -> Iterator[Activity]:
        """Every session of the cluster."""
        instance = self.session.instance
        elsewhere = {pid: doing for work in self._gateways() for pid, doing in work.sessions.items()}
        for other in list(instance.sessions.values()):
            if not self._may_watch(other.user):
                yield _hidden(other)
                continue
            doing = elsewhere.get(other.process_id) or doing_of(other)
            began = None if doing.transaction_us is None else doing.transaction_us - UNIX_EPOCH_TO_2000_US
            yield Activity(
                pid=other.process_id,
                database=other.database,
                user=other.user,
                application_name=other.settings.show("application_name"),
                client_addr=other.client or None,
                client_port=None,
                state=doing.state,
                query=doing.query,
                backend_start=other.started_us - UNIX_EPOCH_TO_2000_US,
                xact_start=began,
                query_start=doing.statement_us - UNIX_EPOCH_TO_2000_US,
                state_change=doing.state_us - UNIX_EPOCH_TO_2000_US,
                number=None if began is None else transaction_number(began, other.process_id),
                ssl=other.settings.show("ssl") == "on",
                awaited_lock=awaited_lock(instance, other),
            )

    def progress(self) -> Iterator[tuple[int, Progress]]:
        """How far long statements are, of sessions that the user may watch."""
        instance = self.session.instance
        for pid, progress in list(instance.catalog.progress.items()):
            other = instance.sessions.get(pid)
            if other is not None and self._may_watch(other.user):
                yield pid, progress
        if instance.vectors is not None and self._may_watch(""):
            yield from ((0, progress) for progress in instance.vectors.progress())  # no session builds them

    def _may_watch(self, user: str) -> bool:
        """Whether the user may see what another's sessions do."""
        access = self.session.access
        if access is None or READ_ALL_STATS in access.roles:
            return True
        role = self.snapshot.role_named(user)
        return role is not None and role.id in access.roles

    def table_locks(self) -> Iterable[tuple[int, int, int, bool]]:
        """(pid, table oid, mode, granted) of every table lock and waiter."""
        for name, table, mode, granted in self.session.instance.catalog.locks.held():
            if isinstance(name, int):
                yield name, table, int(mode), granted

    def row_locks(self) -> Iterator[RowLock]:
        """Every row lock and waiter."""
        return row_locks(self.session.instance, self.snapshot)

    def advisory_locks(self) -> Iterator[AdvisoryLock]:
        """Every advisory lock and waiter."""
        return advisory_locks(self.session.instance)

    @property
    def started_us(self) -> int:
        """When the node started, in microseconds since 2000."""
        return self.session.instance.started_us - UNIX_EPOCH_TO_2000_US

    def _counts(self, *oids: int) -> list[int]:
        """The counters of tables or indexes, added up over them and over all nodes; see `Counts.values`."""
        usage, gateways = self.session.instance.usage, self._gateways()
        found = [usage.of(oid).values() for oid in oids]
        found += [work.counts[oid] for work in gateways for oid in oids if oid in work.counts]
        return [sum(column) for column in zip(Counts().values(), *found, strict=True)]

    def database_metrics(self, name: str) -> DatabaseMetrics:
        """The usage counters of a database."""
        instance = self.session.instance
        telemetry = instance.telemetry
        tables = [table.id for table in instance.catalog.current(name).tables()]
        used = [index.id for table in instance.catalog.current(name).tables() for index in table.indexes]
        _, _, inserted, updated, deleted = self._counts(*tables)
        return DatabaseMetrics(
            telemetry.committed_in.get(name, 0),
            telemetry.rolled_back_in.get(name, 0),
            self._counts(*tables, *used)[1],
            inserted,
            updated,
            deleted,
        )

    def table_metrics(self, table: Table) -> TableMetrics:
        """The usage counters of a table, and how many rows it has."""
        scans, rows_read, inserted, updated, deleted = self._counts(table.id)
        live, dead = self.session.instance.sizes(self.snapshot).rows(table)
        return TableMetrics(scans, rows_read, inserted, updated, deleted, live, dead)

    def analysis_metrics(self, table: Table) -> AnalysisMetrics:
        """When a table was sampled, and how much it has changed since."""
        renewer, stored = self.session.instance.renewer, self.snapshot.statistics_of(table)
        tally = Tally() if renewer is None else renewer.tally(table)
        analyzed_us, autoanalyzed_us = (0, 0) if stored is None else (stored.analyzed_us, stored.autoanalyzed_us)
        asked, unasked = (
            time - UNIX_EPOCH_TO_2000_US if time else None
            for time in (analyzed_us, max(autoanalyzed_us, tally.autoanalyzed_us))
        )
        return AnalysisMetrics(tally.count - tally.sampled, tally.analyses, tally.autoanalyses, asked, unasked)

    def index_scans(self, index: Index) -> tuple[int, int]:
        """How often an index was used, and how many rows it found."""
        scans, rows_read, *_ = self._counts(index.id)
        return scans, rows_read

    def sequence_positions(self, sequences: Sequence[SequenceDescriptor]) -> list[Position]:
        """Where these sequences are."""
        positions = self._positions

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
            async for some in store.all(session.transaction()):
                found += some
            self._large_objects = found

        if self._large_objects is None and tables_of(self.snapshot) is not None:
            wait_here(read())
        return self._large_objects or []

    def prepared_statements(self) -> Iterator[tuple[str, str, int, tuple[int, ...], bool]]:
        """(name, text, prepare time, parameter type oids, made by SQL) of the named ones."""
        for name, prepared in self.session.prepared.items():
            if name:
                yield (
                    name,
                    prepared.text,
                    self.statement_us,
                    prepared.described_types,
                    prepared.by_sql,
                )

    def cursors(self) -> Iterator[tuple[str, str, bool, bool, bool, int]]:
        """(name, text, holdable, binary, scrollable, creation time)."""
        for cursor in self.session.cursors.values():
            yield (
                cursor.name,
                cursor.statement,
                cursor.hold,
                False,
                cursor.scroll,
                self.statement_us,
            )
