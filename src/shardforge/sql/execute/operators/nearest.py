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
from shardforge.sql.plan.table_forms import space_of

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


class NearestOperator(Operator):
    """Returns a superset of the nearest rows and their ties, or all rows if the index cannot narrow the search."""

    def __init__(self, node: NearestScan) -> None:
        super().__init__(node.columns)
        self.full_scan = TableScanOperator(node.scan)
        self.distance = compile_expression(node.search.condition, self.layout)
        self.space = space_of(node.scan.table, node.index)
        self._top = compiled_top(node.top)
        self._operands = [compile_expression(value, {}) for value in (node.search.value, *node.leading)]

    def arguments(self, run: Run) -> tuple[int, Any, list[Any]] | None:
        """Return the number of rows wanted, the origin and the leading values, or None if the index is of no use."""
        limit, values = first_rows(self._top, run), [try_evaluate(value, run) for value in self._operands]
        return None if not limit or None in values or self.full_scan.may_wait else (limit, values[0], values[1:])


class NearestRows(NearestOperator):
    """Finds the nearest rows by a `Radius`."""

    def __init__(self, node: NearestScan, radius: Radius) -> None:
        super().__init__(node)
        self._radius = radius
        self._index = AccessReader(node.scan.table, Access(node.index, not_null=True), {})

    def open(self, run: Run) -> Cursor:
        return _Nearest(self, self.full_scan, run)

    async def candidates(self, run: Run) -> Cursor | None:
        """Open a cursor over stored (key, value) pairs that include the nearest rows.

        None means that no row matches.
        """
        spans = await self._spans_around(run)
        if spans is None:
            return self.full_scan.open_pairs(run, ALL_ROWS)
        run.exec.usage.of(self._index.used).scans += 1
        return Fetched(self._index, Spans(run, spans, False, None), run, True)

    async def _spans_around(self, run: Run) -> list[Bounds] | None:
        """Return the spans that contain the nearest rows, or None if they could be anywhere."""
        if (arguments := self.arguments(run)) is None:
            return None
        limit, origin, leading = arguments
        distances = await self._sample_distances(leading, origin, limit, run)
        farthest = heapq.nsmallest(limit, distances)[-1] if len(distances) >= limit else math.inf
        if math.isinf(farthest):
            return None
        return united(self._spans_in(leading, self._radius.within(origin, farthest).stretches))

    def _spans_in(self, leading: Sequence[Any], stretches: Sequence[Stretch]) -> list[Bounds]:
        space = self.space
        of_column = dict(zip([part.column_id for part in space.index.columns], leading, strict=False))
        return space.spans_in(leading, stretches, [of_column[attnum] for attnum in space.shard_key] or None)

    async def _sample_distances(self, leading: Sequence[Any], origin: Any, limit: int, run: Run) -> list[float]:
        """Return the distances of a sample of rows near `origin`, sized so that both steps cost about the same."""
        rows = run.exec.eval.catalog.snapshot.statistics.rows_of(self.space.table)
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
        distances = [self.distance(row, run) for row in self.full_scan.rows(found, run)]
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
