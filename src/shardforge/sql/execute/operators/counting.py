"""Computes count(*) of a whole table by counting its keys, without reading any row."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import aclosing

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, one_batch
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.plan import nodes


class CountRows(Operator):
    """Returns one row that has the table's row count in each column."""

    def __init__(self, columns: tuple[ColumnId, ...], scan: TableScanOperator) -> None:
        super().__init__(columns)
        self._scan = scan

    def open(self, run: Run) -> Cursor:
        return _Count(self, run)

    async def row(self, run: Run) -> Row:
        """Count the table's keys, and return the result row."""
        access, usage = self._scan.access, run.exec.usage
        usage.of(access.used).scans += 1
        total = 0
        async with aclosing(run.reader.count(access.spans((), run))) as counts:
            async for count in counts:
                total += count
                run.see(count)
                yield_point()
        usage.of(access.used).rows_read += total
        return (total,) * len(self.columns)


class _Count(Staged):
    def __init__(self, operator: CountRows, run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return one_batch([await self._operator.row(self._run)])


def counts_rows(node: nodes.Aggregate) -> bool:
    """Whether an aggregate computes only the row count of a whole table, which its stored keys can give."""
    scan = node.input
    return (
        isinstance(scan, nodes.TableScan)
        and scan.access.whole
        and scan.access.index.primary
        and not scan.table.replicated  # scanning its cache needs no snapshot, unlike counting a replica's keys
        and scan.condition is None
        and not node.keys
        and node.sets is None
        and not node.grouping
        and bool(node.calls)
        and all(call.star and call.name == "count" and call.filter is None for call in node.calls)
    )
