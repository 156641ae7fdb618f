"""Collects row counts and timings for each plan node, for EXPLAIN ANALYZE."""

from __future__ import annotations

from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.operators.basic import Expectant, Operator
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.plan.nodes import Node


class Counters:
    """The row counts, loop counts and timings of the nodes of one execution."""

    def __init__(self, evaluation: EvalContext) -> None:
        self._clock = evaluation.clock_us
        self._by_node: dict[int, Counted] = {}
        self.scans: list[TableScanOperator] = []

    def wrap(self, node: Node, operator: Operator) -> Operator:
        """Wrap an operator so that its rows and time are recorded."""
        counted = Counted(operator, self)
        self._by_node[id(node)] = counted
        return counted

    def now_us(self) -> int:
        """Return the current time in microseconds."""
        return self._clock()

    def annotation(self, node: Node) -> str:
        """Return the text that EXPLAIN ANALYZE appends to a node's line. It can span several lines."""
        read = [scan.access.read for scan in self.scans if scan.node is node]
        return self._times(node) + (f"\nRows Read: {sum(read)}" if read else "")

    def _times(self, node: Node) -> str:
        counted = self._by_node.get(id(node))
        if counted is None:
            return ""
        if not counted.loops:
            return " (never executed)"
        total_ms = counted.elapsed_us / 1000 / counted.loops
        rows = round(counted.rows / counted.loops)
        return f" (actual time={total_ms:.3f} rows={rows} loops={counted.loops})"


class Counted(Operator):
    """An operator with counters. Its time includes that of its inputs."""

    def __init__(self, inner: Operator, counters: Counters) -> None:
        super().__init__(inner.columns)
        self.inner = inner
        self._counters = counters
        self.rows = 0
        self.loops = 0
        self.elapsed_us = 0

    def first_scan(self) -> Operator | None:
        return self.inner.first_scan()

    def announce_to(self, expectant: Expectant) -> None:
        self.inner.announce_to(expectant)

    def open(self, run: Run) -> Cursor:
        return _Counting(self, self.inner.open(run), self._counters)


class _Counting(Cursor):
    def __init__(self, counted: Counted, source: Cursor, counters: Counters) -> None:
        self._counted = counted
        self._source = source
        self._counters = counters
        self._begun = False

    async def next(self, goal: int) -> list[Row] | None:
        counted, before = self._counted, self._counters.now_us()
        counted.loops += not self._begun
        self._begun = True
        batch = await self._source.next(goal)
        counted.elapsed_us += self._counters.now_us() - before
        counted.rows += len(batch or ())
        return batch

    def close(self) -> None:
        self._source.close()
