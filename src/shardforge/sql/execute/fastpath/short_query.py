"""Answers a query for few rows synchronously, without a task and usually without a snapshot.

A plan qualifies if it only reads tables, and none of its expressions can wait or return a different value when
reevaluated. No commit can run during a synchronous read, so the latest row versions are consistent without a snapshot.
The fast path *declines* (gives up) if it would have to wait, runs too long or finds many rows. The query then runs on
the general path. A read by key does not even need cursors, and can resume when its row arrives from another process.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.ids import Timestamp
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import run_or_decline
from shardforge.shard.client.client import Shard
from shardforge.sql.execute.context import ExecContext, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor
from shardforge.sql.execute.fastpath.parameters import MissingRow, Parameters
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan import nodes
from shardforge.sql.plan.joins.tenants import reads_by_primary_key
from shardforge.telemetry import execution_paths
from shardforge.txn.coordinator import Transaction
from shardforge.txn.newest import Newest

INTERRUPTIBLE = False  # it reads the latest row versions without a snapshot

ROWS_MAX: Final = 128
"""The maximum number of result rows. The limit is small because the result is sent in the same step."""
READ_MAX: Final = limits.declare(__name__, "READ_MAX", 1000, small=3)
"""The maximum number of rows that the query can read from tables."""
BACKOFF_EXECUTIONS: Final = 50
"""A query that finds too many rows skips this path for this many executions."""
_UNSUPPORTED_NODES: Final = (nodes.VirtualTableScan, nodes.FunctionScan, nodes.NearestScan, nodes.NearestVectors)


class ShortQuery:
    """The fast path of a query that is expected to find few rows."""

    def __init__(self, root: Operator, reads_one_row: bool) -> None:
        """`reads_one_row` means that the query is a single lookup by row key or by primary key."""
        self._root = root
        self.reads_one_row = reads_one_row
        scan = root.first_scan()
        self._by_key = scan if reads_one_row and isinstance(scan, TableScanOperator) else None
        self.reads_one_key: bool = self._by_key is not None and not self._by_key.access.guesses
        self.way: str = execution_paths.READ_BY_KEY if self.reads_one_key else execution_paths.SHORT_QUERY
        self._executions_to_skip = 0
        self._reads_follower = False
        """Whether the query has had to read a follower replica on this node before, which requires taking a snapshot
        first.
        """

    def try_rows(
        self, transaction: Transaction | None, context: ExecContext, params: Sequence[Any]
    ) -> list[Row] | MissingRow | Shard | None:
        """Run the query, inside or outside a transaction, and return its rows, or None to decline.

        A `MissingRow` means that the caller must fetch that row, and then call `rows_of`. A `Shard` means that the
        query could read that shard's local replica, once the caller has a snapshot and the Raft read index.
        """
        if self._executions_to_skip:
            self._executions_to_skip -= 1
            return None
        if transaction is not None and transaction.snapshot:
            return self._step_cursors(Run(context, params, transaction))
        if self._by_key is not None:
            try:
                found: list[Row] | MissingRow | None = run_or_decline(
                    _by_key, self, self._by_key, transaction, context, params
                )
            except DeclinedError:
                return None
            if found is not None or self.reads_one_key:
                return found
        snapshot = Timestamp(0)
        if self._reads_follower and _sees_newest(transaction):
            snapshot = context.coordinator.try_snapshot()
        return self.try_rows_at(snapshot, transaction, context, params)

    def try_rows_at(
        self, snapshot: Timestamp, transaction: Transaction | None, context: ExecContext, params: Sequence[Any]
    ) -> list[Row] | Shard | None:
        """Like `try_rows`, using cursors. A nonzero `snapshot` is allowed only if the transaction `sees_newest`."""
        newest = context.newest
        if newest is None:
            newest = context.newest = Newest(context.coordinator)
        newest.enter(transaction, snapshot)
        try:
            rows, missing = self._step_cursors(Run(context, params, newest)), newest.missing
        finally:
            newest.enter(None, Timestamp(0))
        if rows is not None or missing is None or not _sees_newest(transaction) or self._executions_to_skip:
            return rows
        follower = missing.copy
        if follower is None or not follower.is_usable or (snapshot and not follower.is_behind_read_index(snapshot)):
            return None
        self._reads_follower = True
        return missing

    def _step_cursors(self, run: Run) -> list[Row] | None:
        run.seen_max, run.has_seen = READ_MAX, _decline
        try:
            # Without a snapshot, no commit may run while the cursors do.
            rows: list[Row] = run_or_decline(_run_synchronously, self._root, run)
        except DeclinedError:
            if run.seen > ROWS_MAX:
                self._executions_to_skip = BACKOFF_EXECUTIONS
            return None
        if len(rows) <= ROWS_MAX:
            return rows
        self._executions_to_skip = BACKOFF_EXECUTIONS
        return None

    def rows_of(self, context: ExecContext, ctx: Parameters, key: bytes, value: bytes | None) -> list[Row] | None:
        """Return the result of a query that `reads_one_row`, given the value of its key, or None for a wrong guess."""
        assert self._by_key is not None, "it reads one row"
        access = self._by_key.access
        if access.discard_guess(key, context.hints, is_found=value is not None):
            return None
        context.usage.of(access.used).count_lookup(value)
        if value is not None and access.finder is not None:
            access.finder.note((key,), context.hints)
        return [] if value is None else self._root.rows_of_pair(key, value, ctx)


def _by_key(
    query: ShortQuery,
    scan: TableScanOperator,
    transaction: Transaction | None,
    context: ExecContext,
    params: Sequence[Any],
) -> list[Row] | MissingRow | None:
    ctx = Parameters(context, params)
    key = scan.row_key(ctx, context.hints)
    if key is None:
        return [] if query.reads_one_key else None
    entry = context.coordinator.try_newest(key) if transaction is None else transaction.try_newest(key)
    if entry is None:
        if transaction is not None and (not transaction.sees_newest or transaction.has_changed(key)):
            return None
        entry = context.coordinator.try_newest_in_copy(key)
    return MissingRow(context, ctx, key) if entry is None else query.rows_of(context, ctx, key, entry[1])


def _sees_newest(transaction: Transaction | None) -> bool:
    return transaction is None or transaction.sees_newest


def _decline(run: Run) -> None:
    raise DeclinedError


async def _collect(cursor: Cursor, rows: list[Row]) -> None:
    try:
        while len(rows) <= ROWS_MAX and (batch := await cursor.next(ALL_ROWS)) is not None:
            rows += batch
    finally:
        cursor.close()


def _run_synchronously(root: Operator, run: Run) -> list[Row]:
    """Run the cursor synchronously, stopping once it exceeds ROWS_MAX rows. Raises DeclinedError if it would wait."""
    rows: list[Row] = []
    collecting: Any = _collect(root.open(run), rows)
    for _ in collecting.__await__():
        collecting.throw(DeclinedError())
    return rows


def short_query_of(plan: nodes.Node, root: Operator) -> ShortQuery | None:
    """Return the fast path of a read-only query without locks, if it qualifies. `root` is the plan's operator."""
    plan_nodes = nodes.all_below(plan)
    scans = [node for node in plan_nodes if isinstance(node, nodes.TableScan)]
    scans += [node.scan for node in plan_nodes if isinstance(node, nodes.IndexJoin)]
    if not scans or any(isinstance(node, _UNSUPPORTED_NODES) for node in plan_nodes):
        return None
    # The planner's row estimate is ignored. A query that turns out large wastes little, and then backs off.
    limited = any(isinstance(node, nodes.Limit) for node in plan_nodes)
    is_unbounded = all(scan.access.whole for scan in scans) and not all(scan.table.replicated for scan in scans)
    if any(scan.access.searches for scan in scans) or (is_unbounded and not limited):
        return None
    if may_wait(plan):
        return None
    access = scans[0].access
    is_bare_scan = all(isinstance(node, nodes.Project) or node is scans[0] for node in plan_nodes)
    return ShortQuery(root, is_bare_scan and access.single and (access.index.primary or reads_by_primary_key(scans[0])))
