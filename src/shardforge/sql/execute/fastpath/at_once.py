"""A query for few rows, answered in one step: its cursors run without a task, and mostly without a snapshot.

A plan qualifies when it only reads tables, and none of its expressions may wait or give another value the second time.
Whatever is not known without waiting, takes long, or turns out to be many rows is declined, and runs the ordinary way.
A query of one key needs no cursors either, and can go on when its row has come from elsewhere.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.scheduler.yielding import DeclinedError, run_or_decline
from shardforge.sql.execute.context import ExecContext, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor
from shardforge.sql.execute.fastpath.parameters import MissingRow, Parameters
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan import nodes
from shardforge.txn.coordinator import Transaction
from shardforge.txn.newest import Newest

INTERRUPTIBLE = False  # it reads the newest rows, without a snapshot

ROWS_MAX: Final = 128
"""The result is sent in the same step, so it has no more rows than this."""
READ_MAX: Final = 1000
"""It reads no more rows of tables than this."""
LEFT_OUT: Final = 50
"""After a statement has found more rows, it is not tried so for that many times."""
_READ_NO_TABLE: Final = (nodes.VirtualTableScan, nodes.FunctionScan, nodes.NearestScan, nodes.NearestVectors)


class AtOnce:
    """Such a query, compiled."""

    def __init__(self, root: Operator, reads_one_key: bool) -> None:
        self._root = root
        self.reads_one_key = reads_one_key
        scan = root.first_scan()
        self._by_key = scan if reads_one_key and isinstance(scan, TableScanOperator) else None
        self._left_out = 0

    def try_rows(
        self, transaction: Transaction | None, context: ExecContext, params: Sequence[Any]
    ) -> list[Row] | MissingRow | None:
        """The rows, in a transaction or outside any; None when it takes the ordinary way."""
        if self._left_out:
            self._left_out -= 1
            return None
        if transaction is not None and transaction.snapshot:
            return self._tried(Run(context, params, transaction))
        if self._by_key is not None:
            try:
                return run_or_decline(_by_key, self, self._by_key, transaction, context, params)
            except DeclinedError:
                return None
        newest = context.newest
        if newest is None:
            newest = context.newest = Newest(context.coordinator)
        newest.enter(transaction)
        try:
            return self._tried(Run(context, params, newest))
        finally:
            newest.enter(None)

    def _tried(self, run: Run) -> list[Row] | None:
        run.seen_max, run.has_seen = READ_MAX, _decline
        try:
            rows: list[Row] = run_or_decline(
                _stepped, self._root, run
            )  # without a snapshot, nobody may commit meanwhile
        except DeclinedError:
            if run.seen > ROWS_MAX:
                self._left_out = LEFT_OUT
            return None
        if len(rows) <= ROWS_MAX:
            return rows
        self._left_out = LEFT_OUT
        return None

    def rows_of(self, context: ExecContext, ctx: Parameters, key: bytes, value: bytes | None) -> list[Row]:
        """The result of a query that `reads_one_key`, for the value of that key."""
        assert self._by_key is not None, "it reads one key"
        context.usage.of(self._by_key.access.used).count_lookup(value)
        return [] if value is None else self._root.rows_of_pair(key, value, ctx)


def _by_key(
    query: AtOnce, scan: TableScanOperator, transaction: Transaction | None, context: ExecContext, params: Sequence[Any]
) -> list[Row] | MissingRow | None:
    ctx = Parameters(context, params)
    key = scan.row_key(ctx)
    if key is None:
        return []
    entry = context.coordinator.try_newest(key) if transaction is None else transaction.try_newest(key)
    if entry is not None:
        return query.rows_of(context, ctx, key, entry[1])
    if transaction is None or (transaction.sees_newest and not transaction.has_changed(key)):
        return MissingRow(context, ctx, key)
    return None


def _decline(run: Run) -> None:
    raise DeclinedError


async def _collect(cursor: Cursor, rows: list[Row]) -> None:
    try:
        while len(rows) <= ROWS_MAX and (batch := await cursor.next(ALL_ROWS)) is not None:
            rows += batch
    finally:
        cursor.close()


def _stepped(root: Operator, run: Run) -> list[Row]:
    """The rows, or more than ROWS_MAX of them. Raises: DeclinedError."""
    rows: list[Row] = []
    collecting: Any = _collect(root.open(run), rows)
    for _ in collecting.__await__():
        collecting.throw(DeclinedError())
    return rows


def at_once(plan: nodes.Node, root: Operator) -> AtOnce | None:
    """The plan of a query without locks or changes as such a query, if it is one. `root`: its operator."""
    below = nodes.all_below(plan)
    scans = [node for node in below if isinstance(node, nodes.TableScan)]
    scans += [node.scan for node in below if isinstance(node, nodes.IndexJoin)]
    if not scans or any(isinstance(node, _READ_NO_TABLE) for node in below):
        return None
    # How many rows a scan finds is not asked: a wrong guess costs less than it saves (`LEFT_OUT`).
    limited = any(isinstance(node, nodes.Limit) for node in below)
    if any(scan.access.searches for scan in scans) or (not limited and all(scan.access.whole for scan in scans)):
        return None
    if may_wait(plan):
        return None
    access = scans[0].access
    alone = all(isinstance(node, nodes.Project) or node is scans[0] for node in below)
    one_key = access.point and access.index.primary and not any(match.many for match in access.equal)
    return AtOnce(root, alone and one_key)
