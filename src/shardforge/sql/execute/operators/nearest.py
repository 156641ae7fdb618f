"""Finds the rows nearest to a value (`ORDER BY p <-> point LIMIT k`), using a sorted index whose class has a `Radius`.

The first step samples rows that are adjacent to the value in the index. The k-th smallest distance in the sample bounds
the distance of every result row. The second step reads the region within that distance, and a sort above picks the k
nearest. Among 100,000 points, this reads a few thousand.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator, Sequence
from contextlib import aclosing
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Listed, Staged, one_batch
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.operators.sorting import compiled_top, first_rows
from shardforge.sql.execute.pairs import Fetched, Spans
from shardforge.sql.opclasses.base import Radius
from shardforge.sql.opclasses.queries import Stretch, united
from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.nodes import NearestScan

_ROWS_ASSUMED: Final = 100_000
"""The assumed row count of a table that has no statistics."""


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

    def __init__(self, node: NearestScan, radius: Radius) -> None:
        super().__init__(node.columns)
        self._radius = radius
        self._full_scan = TableScanOperator(node.scan)
        self._top = compiled_top(node.top)
        self._around = compile_expression(node.search.value, {})
        self._leading = [compile_expression(value, {}) for value in node.leading]
        self._distance = compile_expression(node.search.condition, self.layout)
        self._index = AccessReader(node.scan.table, Access(node.index, not_null=True), {})
        self._space = self._index.space

    def open(self, run: Run) -> Cursor:
        return _Nearest(self, self._full_scan, run)

    async def candidates(self, run: Run) -> Cursor | None:
        """Open a cursor over stored (key, value) pairs that include the nearest rows.

        None means that no row matches.
        """
        spans = await self._spans_around(run)
        if spans is None:
            return self._full_scan.open_pairs(run, ALL_ROWS)
        run.exec.usage.of(self._index.used).scans += 1
        return Fetched(self._index, Spans(run, spans, False, None), run, True)

    async def _spans_around(self, run: Run) -> list[Bounds] | None:
        """Return the spans that contain the nearest rows, or None if they could be anywhere."""
        limit, origin = first_rows(self._top, run), try_evaluate(self._around, run)
        leading = [try_evaluate(value, run) for value in self._leading]
        if not limit or origin is None or None in leading or self._full_scan.may_wait:
            return None
        distances = await self._sample_distances(leading, origin, limit, run)
        farthest = heapq.nsmallest(limit, distances)[-1] if len(distances) >= limit else math.inf
        if math.isinf(farthest):
            return None
        return united(self._spans_in(leading, self._radius.within(origin, farthest).stretches))

    def _spans_in(self, leading: Sequence[Any], stretches: Sequence[Stretch]) -> list[Bounds]:
        space = self._space
        of_column = dict(zip([part.column_id for part in space.index.columns], leading, strict=False))
        return space.spans_in(leading, stretches, [of_column[attnum] for attnum in space.shard_key] or None)

    async def _sample_distances(self, leading: Sequence[Any], origin: Any, limit: int, run: Run) -> list[float]:
        """Return the distances of a sample of rows near `origin`, sized so that both steps cost about the same."""
        rows = run.exec.eval.catalog.snapshot.statistics.rows_of(self._space.table)
        count = limit + math.isqrt(int(max(rows, _ROWS_ASSUMED) * limit))
        spans = [
            (span, reverse)
            for stretch, reverse in self._radius.around(origin)
            for span in self._spans_in(leading, (stretch,))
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
