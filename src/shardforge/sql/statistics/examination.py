"""Runs *examinations*: samples a table and computes its statistics, for the background job in `renewal.py`.

That job runs on the controller, the process that manages the cluster. The work is offloaded to another process on the
controller's machine if there is one. Reading and summarizing rows is nearly all the cost of renewing statistics, and a
busy controller delays every statement. Other machines are not used, because they may be far from the rows or unhealthy.
An examination stores nothing, so a lost or duplicated request is harmless.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final, NamedTuple

from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import NodeId
from shardforge.ports import Clock
from shardforge.rpc.calls import Method
from shardforge.rpc.retry import is_unanswered
from shardforge.scheduler.background import Background
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.statistics.landmarks import landmarks_of
from shardforge.sql.statistics.sampling import Sample, Sampler
from shardforge.txn.coordinator import Isolation, Transaction
from shardforge.txn.store import Store

_ROUGH_ROWS: Final = 600
"""The sample size for a rough row count."""

Summarize = Callable[[str, Table, Sample, Collection[int]], Awaitable[TableStatistics]]
"""Computes the statistics of a table in the named database from a sample, or only those of the given indexes."""


class Order(NamedTuple):
    """A request to examine a table."""

    database_id: int
    table_id: int
    version: int
    position: int
    """The position of the controller's catalog. The receiver waits for it, so that it knows this table version."""
    changed: list[bytes] | None
    """Keys that are spread evenly among the table's recent changes, or None to request only a rough row count."""
    only: tuple[int, ...] = ()
    """If not empty, the oids of the only indexes whose statistics are needed."""


class Finding(NamedTuple):
    """The result of an examination."""

    rows: float
    statistics: TableStatistics | None = None


EXAMINE: Final = Method("statistics.examine", Order, Finding, seconds=300.0)


class Examiner:
    """Sends examination requests, and serves those that this process receives."""

    def __init__(
        self,
        store: Store,
        catalog: CatalogStore,
        summarize: Summarize,
        further: Callable[[], Collection[NodeId]],
        clock: Clock,
        statements: Callable[[], int],
    ) -> None:
        """`further` returns the additional processes on this machine. `statements` counts this process's statements."""
        self._store = store
        self._catalog = catalog
        self._summarize = summarize
        self._further = further
        self._clock = clock
        self._statements = statements
        self._unanswered = 0
        """The number of unanswered requests. After each one, the next process is tried."""
        store.membership.calls.answer(EXAMINE, self._on_order)

    async def examine(
        self, database_id: int, table: Table, changed: list[bytes] | None, only: tuple[int, ...] = ()
    ) -> Finding:
        """Sample a table and return the result. The arguments are described in `Order`.

        Raises DatabaseError, for example if the table is altered before the work starts.
        """
        membership, further = self._store.membership, self._further()
        helpers = sorted(incarnation for incarnation, node in membership.roster.items() if node in further)
        if not helpers:
            return await self._examine_locally(database_id, table, changed, only)
        order = Order(database_id, table.id, table.version, self._catalog.position, changed, only)
        try:
            return await membership.calls.to_process(helpers[self._unanswered % len(helpers)], EXAMINE, order)
        except DatabaseError as error:
            self._unanswered += is_unanswered(error)
            raise

    async def _on_order(self, _sender: int, order: Order) -> Finding:
        await self._catalog.reach(order.position)
        snapshot = self._catalog.snapshot_of(order.database_id)
        table = None if snapshot is None else snapshot.table_by_id(order.table_id)
        if table is None or table.version != order.version:
            raise ConsensusError("the table has changed since its sample was requested", "40001")
        work = preemptible(self._examine_locally(order.database_id, table, order.changed, order.only))
        return await Background(work, self._clock, self._statements)

    async def _examine_locally(
        self, database_id: int, table: Table, changed: list[bytes] | None, only: tuple[int, ...]
    ) -> Finding:
        transaction = self._store.coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)
        sample = await followed_by(self._sample(transaction, table, changed), transaction.rollback)
        snapshot = self._catalog.snapshot_of(database_id)
        # Do not give an empty table its first statistics. "Empty" soon becomes wrong, so the planner's default for a
        # table without statistics is safer.
        if changed is None or snapshot is None or not (sample.rows or snapshot.statistics_of(table) is not None):
            return Finding(sample.rows)
        return Finding(sample.rows, await self._summarize(snapshot.database.name, table, sample, only))

    async def _sample(self, transaction: Transaction, table: Table, changed: list[bytes] | None) -> Sample:
        if changed is None:
            return await Sampler(transaction, table, _ROUGH_ROWS).take()
        return await Sampler(transaction, table).take(partial(landmarks_of, self._store.client, table, changed))
