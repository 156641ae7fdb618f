"""Aggregates the counters of tables, databases and logs. Each process has its own, and readers sum them.

A process that does not respond is omitted from the sums, and misses any reset.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from typing import Final, NamedTuple

from shardforge.rpc.calls import NOTHING
from shardforge.rpc.questions import Question
from shardforge.scheduler.yielding import each, wait_here
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import IndexRelation, Relation
from shardforge.sql.catalog.relations import ListedFile, SessionMetrics
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.instance import Instance
from shardforge.sql.statistics.renewal import TableActivity
from shardforge.telemetry.counters import NO_LOG, LogTotals
from shardforge.telemetry.usage import Counts, DatabaseCounts

_LOG_VIEW: Final = "wal"
_PARTIAL_FETCHES_MAX: Final = 4

type _Values = tuple[int, int, int, int, int]
type Others = Callable[[], Iterable[int] | None]
"""Returns the ids that a statement will probably request next, so that they can be prefetched. None means all."""


class Counters(NamedTuple):
    """One process's counters for relations and transactions."""

    relations: dict[int, _Values]
    """The counters of each relation, by oid, in the order of `Counts.values`."""
    committed: dict[str, int]
    rolled_back: dict[str, int]


class Totals(NamedTuple):
    """One process's counters for sessions, the Raft logs and subscriptions."""

    databases: dict[int, SessionMetrics]
    log: LogTotals
    views_reset_us: dict[str, int]
    subscription_errors: dict[int, int]


class Reset(NamedTuple):
    """Selects the counters to reset."""

    relations: list[int]
    database: int = 0
    views: Sequence[str] = ()
    """Cluster-wide views, by the names that pg_stat_reset_shared accepts."""


def _sums(rows: Iterable[Sequence[int]], zeros: Sequence[int]) -> list[int]:
    return [sum(column) for column in zip(zeros, *rows, strict=True)]


class _Fetched[V]:
    """A per-statement cache of counters by relation, which fetches only the relations that the statement needs.

    After `_PARTIAL_FETCHES_MAX` cache misses it fetches the counters of all relations, so that the statement does not
    wait for other processes on every row.
    """

    def __init__(self) -> None:
        self._partial_fetches_left = _PARTIAL_FETCHES_MAX
        self._values: dict[int, V | None] = {}
        self._has_all = False

    def get(self, number: int, others: Others, fetch: Callable[[list[int] | None], Mapping[int, V]]) -> V | None:
        """Return the value for an id, or None if there is none. `fetch` takes the ids to fetch, or None for all."""
        if not self._has_all and number not in self._values:
            prefetch = others() if self._partial_fetches_left else None
            if prefetch is None:
                self._values, self._has_all = {**fetch(None), **self._values}, True
            else:
                missing = [one for one in each([number, *prefetch]) if one not in self._values]
                found = fetch(missing)
                self._values.update((one, found.get(one)) for one in each(missing))
                self._partial_fetches_left -= 1
        return self._values.get(number)


def all_others() -> None:
    """Return None, which as an `Others` callback means that the statement reads the counters of all relations."""


class CounterSnapshot:
    """One reading of the counters of all processes. Each kind of counter is fetched on first use."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._relations: _Fetched[list[_Values]] = _Fetched()
        self._activity: _Fetched[TableActivity] = _Fetched()

    @cached_property
    def _counters(self) -> list[Counters]:
        return wait_here(_COUNTERS.ask_all(self._instance, None))

    def _fetch_relations(self, oids: list[int] | None) -> dict[int, list[_Values]]:
        if oids is None:
            responses = [one.relations for one in self._counters]
        else:
            responses = wait_here(_OF_RELATIONS.ask_all(self._instance, oids))
        found: dict[int, list[_Values]] = {}
        for response in responses:
            for oid, values in each(response.items()):
                found.setdefault(oid, []).append(values)
        return found

    def _fetch_activity(self, numbers: list[int] | None) -> dict[int, TableActivity]:
        renewer = self._instance.renewer
        return {} if renewer is None else wait_here(renewer.activity(numbers))

    @cached_property
    def _totals(self) -> list[Totals]:
        return wait_here(_TOTALS.ask_all(self._instance, None))

    def relations(self, oids: Iterable[int], others: Others) -> list[int]:
        """Return the sums for these tables or indexes, in the order of `Counts.values`."""
        found = [values for oid in oids for values in self._relations.get(oid, others, self._fetch_relations) or ()]
        return _sums(found, Counts().values())

    def activity(self, number: int, others: Others) -> TableActivity:
        """Return the change and ANALYZE counters of the table with this storage number."""
        return self._activity.get(number, others, self._fetch_activity) or TableActivity()

    def transactions(self, database: str) -> tuple[int, int]:
        """Return the numbers of committed and of rolled back transactions."""
        found = self._counters
        return sum(one.committed.get(database, 0) for one in found), sum(
            one.rolled_back.get(database, 0) for one in found
        )

    def sessions(self, database: int) -> SessionMetrics:
        """Return the sums for a database. For timestamps, the latest value is used."""
        found = [one.databases[database] for one in self._totals if database in one.databases]
        return SessionMetrics(*_sums(found, SessionMetrics()))._replace(
            last_damage_us=max((one.last_damage_us for one in found), default=0),
            reset_us=max((one.reset_us for one in found), default=0),
        )

    def log(self) -> LogTotals:
        """Return the totals that all replicas have written to their Raft logs."""
        return LogTotals(*_sums((one.log for one in self._totals), NO_LOG))

    def reset_us(self, view: str) -> int:
        """Return when a cluster-wide view was last reset, or 0 if it never was."""
        return max(one.views_reset_us.get(view, 0) for one in self._totals)

    def subscription_errors(self, subscription: int) -> int:
        """Return the number of failed attempts of a subscription's worker."""
        return sum(one.subscription_errors.get(subscription, 0) for one in self._totals)


def counted_oids(relations: Iterable[Relation]) -> list[int]:
    """Return the oids of the tables among these relations, and of their indexes."""
    tables = [found for found in relations if isinstance(found, Table)]
    return [oid for table in each(tables) for oid in (table.id, *(index.id for index in table.indexes))]


def _in_schema_of(catalog: CatalogSnapshot, oid: int) -> list[int]:
    found = catalog.relation_by_id(oid)
    if not isinstance(found, (Table, IndexRelation)):
        return []
    return counted_oids(catalog.relations_of_schema(found.schema_id))


class Statistics:
    """Lets the SQL functions of one session read and reset the cluster's counters, and list its files."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._kept: tuple[int, CounterSnapshot] | None = None

    def relation(self, catalog: CatalogSnapshot, oid: int, statement_us: int) -> list[int]:
        """Return the sums for a table or index. A statement fetches the counters of a whole schema in one request."""
        if self._kept is None or self._kept[0] != statement_us:
            self._kept = statement_us, CounterSnapshot(self._instance)
        return self._kept[1].relations([oid], partial(_in_schema_of, catalog, oid))

    def forget(self) -> None:
        """Invalidate the counters cached by `relation`."""
        self._kept = None

    async def reset(self, *, relations: Sequence[int] = (), database: int = 0, views: Sequence[str] = ()) -> None:
        """Reset counters in all processes."""
        self.forget()
        await _RESET.ask_all(self._instance, Reset(list(relations), database, list(views)))

    async def log_files(self) -> list[ListedFile]:
        """The segments of all Raft logs."""
        return sorted(one for process in await _LOG_FILES.ask_all(self._instance, None) for one in process)

    async def spill_files(self) -> list[ListedFile]:
        """The temporary files that are open now."""
        return sorted(one for process in await _SPILL_FILES.ask_all(self._instance, None) for one in process)


# ---------------------------------------------------------------- request handlers


async def _counters(instance: Instance, _: None) -> Counters:
    relations = {oid: counts.values() for oid, counts in each(list(instance.usage.counts.items()))}
    known = instance.telemetry.databases
    named = [(one.name, known[one.id]) for one in instance.catalog.databases() if one.id in known]
    return Counters(
        relations, {name: one.committed for name, one in named}, {name: one.rolled_back for name, one in named}
    )


async def _relation_counters(instance: Instance, oids: list[int]) -> dict[int, _Values]:
    known = instance.usage.counts
    return {oid: known[oid].values() for oid in each(oids) if oid in known}


def _metrics(counts: DatabaseCounts, open_us: int) -> SessionMetrics:
    """Convert counters to metrics. `open_us` is the accumulated time of the sessions that are still open."""
    metrics = SessionMetrics(*(getattr(counts, name) for name in SessionMetrics._fields))
    return metrics._replace(session_us=metrics.session_us + open_us)


def _log_totals(instance: Instance) -> LogTotals:
    return instance.telemetry.log_at_reset if instance.logs is None else instance.logs.totals()


async def _totals(instance: Instance, _: None) -> Totals:
    telemetry, now_us = instance.telemetry, instance.clock.wall_us()
    open_us: dict[DatabaseCounts, int] = {}
    for session in instance.node_sessions().values():
        if session.origin.host:
            counts = session.counts
            open_us[counts] = open_us.get(counts, 0) + counts.time_since(session.started_us, now_us)
    return Totals(
        {oid: _metrics(counts, open_us.get(counts, 0)) for oid, counts in telemetry.databases.items()},
        LogTotals(*(now - then for now, then in zip(_log_totals(instance), telemetry.log_at_reset, strict=True))),
        telemetry.views_reset_us,
        {subscription: attempts.errors for subscription, attempts in instance.attempts.items()},
    )


async def _reset(instance: Instance, which: Reset) -> bool:
    telemetry, now_us = instance.telemetry, instance.clock.wall_us()
    for oid in each(which.relations):
        if (counts := instance.usage.counts.get(oid)) is not None:
            counts.reset()
    if which.database:
        instance.counts_of(which.database).reset(now_us)
    telemetry.views_reset_us.update(dict.fromkeys(which.views, now_us))
    if _LOG_VIEW in which.views:
        telemetry.log_at_reset = _log_totals(instance)
    return True


async def _log_files(instance: Instance, _: None) -> list[ListedFile]:
    return [] if instance.logs is None else await instance.logs.files()


async def _spill_files(instance: Instance, _: None) -> list[ListedFile]:
    process = 0 if instance.membership is None else instance.membership.incarnation
    return [ListedFile(f"pgsql_tmp{process}.{number}", size, at) for number, size, at in instance.spill.open_files()]


_COUNTERS: Final = Question("counters", NOTHING, Counters, _counters)
_OF_RELATIONS: Final = Question("relation_counters", list[int], dict[int, _Values], _relation_counters)
_TOTALS: Final = Question("totals", NOTHING, Totals, _totals)
_RESET: Final = Question("reset_counters", Reset, bool, _reset)
_LOG_FILES: Final = Question("log_files", NOTHING, list[ListedFile], _log_files)
_SPILL_FILES: Final = Question("spill_files", NOTHING, list[ListedFile], _spill_files)
QUESTIONS: Final = (_COUNTERS, _OF_RELATIONS, _TOTALS, _RESET, _LOG_FILES, _SPILL_FILES)
