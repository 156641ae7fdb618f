"""Finds the rows nearest to a point (`ORDER BY p <-> point LIMIT k`), using an index ordered by x coordinate.

The first step samples rows that are adjacent to the point in the index. The k-th smallest distance in the sample bounds
the distance of every result row. The second step reads the vertical strip that extends that far to the left and right
of the point, and a sort above picks the k nearest. In a table of 100,000 rows, this reads a few thousand.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator
from contextlib import aclosing
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.bind.tree import ColumnId, ColumnRef
from shardforge.sql.catalog.keyspace import IndexSpace, Limit
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Listed, Staged, one_batch
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.operators.sorting import compiled_top, first_rows
from shardforge.sql.execute.pairs import pairs
from shardforge.sql.functions.geometry.extents import EXTENTS, greatest, least
from shardforge.sql.plan.accesses import Access, Bound
from shardforge.sql.plan.nodes import NearestScan
from shardforge.sql.types import oids

_ROWS_ASSUMED: Final = 100_000
"""The assumed row count of a table that has no statistics."""
_LOW, _HIGH = ColumnId(-1), ColumnId(-2)


def try_evaluate(operand: Function, run: Run) -> Any:
    """Evaluate the value that distances are measured from, before reading any row. Returns None on an error.

    The sort above evaluates it again, and raises the error only if some row qualifies.
    """
    try:
        return operand((), run)
    except QueryError:
        return None


class NearestRows(Operator):
    """Returns a superset of the nearest rows, or all rows if the index cannot narrow the search."""

    def __init__(self, node: NearestScan) -> None:
        super().__init__(node.columns)
        self._full_scan = TableScanOperator(node.scan)
        self._top = compiled_top(node.top)
        self._around = compile_expression(node.around, {})
        self._extent = EXTENTS[node.around.type]
        self._distance = compile_expression(node.distance, self.layout)
        self._space = IndexSpace(node.scan.table, node.index)
        bounds = (Bound(ColumnRef(column, oids.FLOAT8), True) for column in (_LOW, _HIGH))
        access = Access(node.index, low=next(bounds), high=next(bounds))
        self._strip = AccessReader(node.scan.table, access, {_LOW: 0, _HIGH: 1})

    def open(self, run: Run) -> Cursor:
        return _Nearest(self, self._full_scan, run)

    async def candidates(self, run: Run) -> Cursor | None:
        """Open a cursor over stored (key, value) pairs that include the nearest rows.

        None means that no row matches.
        """
        strip = await self._strip_around(run)
        return self._full_scan.open_pairs(run, ALL_ROWS) if strip is None else pairs(self._strip, run, strip)

    async def _strip_around(self, run: Run) -> tuple[float, float] | None:
        """Return the x range that contains the nearest points, or None if it is unbounded."""
        limit, origin = first_rows(self._top, run), try_evaluate(self._around, run)
        if not limit or origin is None or self._full_scan.may_wait:
            return None
        left, right = self._extent(origin)
        if not math.isfinite(left) or not math.isfinite(right):
            return None
        distances = await self._sample_distances(left, limit, run)
        if len(distances) < limit:
            return None
        farthest = heapq.nsmallest(limit, distances)[-1]
        return None if math.isinf(farthest) else (least(left - farthest), greatest(right + farthest))

    async def _sample_distances(self, edge: float, limit: int, run: Run) -> list[float]:
        """Return the distances of a sample of rows adjacent to `edge`, sized so that both steps cost about the same."""
        rows = run.exec.eval.catalog.snapshot.statistics.rows_of(self._space.table)
        count = limit + math.isqrt(int(max(rows, _ROWS_ASSUMED) * limit))
        spans = [
            (span, reverse)
            for reverse in (False, True)
            for span in self._space.spans(
                (), None if reverse else Limit(edge, True), Limit(edge, False) if reverse else None, not_null=True
            )
        ]
        row_keys: list[bytes] = []
        for (start, end), reverse in spans:
            scan = run.reader.scan(start, end, reverse=reverse, limit=-(-count // len(spans)))
            async with aclosing(scan) as chunks:
                async for chunk in chunks:
                    row_keys += [value for _, value in chunk]
        stored = await run.reader.get_many(row_keys)
        found = [(key, value) for key, value in zip(row_keys, stored, strict=True) if value is not None]
        distances = [self._distance(row, run) for row in self._full_scan.rows(found, run)]
        return [math.inf if distance != distance else distance for distance in distances]


class _Nearest(Staged):
    def __init__(self, operator: NearestRows, scan: TableScanOperator, run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._scan = scan
        self._run = run
        self._pairs: Cursor | None = None

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        if self._pairs is None:
            self._pairs = self.hold(await self._operator.candidates(self._run) or Listed([]))
        found = await self._pairs.next(goal)
        self.ended = found is None
        return one_batch(self._scan.rows(found or [], self._run))
