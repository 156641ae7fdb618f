"""One row by its primary key: the shortest way from parameters to a result row.

    key encode -> get -> decode of the wanted columns -> projection

A plan qualifies when it is a projection (or none) over a scan that reads one primary key. Everything is compiled
beforehand; when the outputs are plain columns, decoding yields them directly.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Protocol

from shardforge.sql.bind import tree
from shardforge.sql.execute.access import AccessReader, Pairs
from shardforge.sql.execute.context import ExecContext, Row, Run
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.rows import may_wait, row_function
from shardforge.sql.execute.scans import TableScanOperator
from shardforge.sql.execute.usage import Usage
from shardforge.sql.plan import nodes
from shardforge.storage.newest_cache import Entry

INTERRUPTIBLE = False  # it reads the newest rows, without a snapshot


class Newest(Protocol):
    """A source of rows that needs no waiting: a transaction, or the latest committed state."""

    def newest_now(self, key: bytes) -> Entry | None:
        """The newest version of a row; None when that is not known without waiting."""
        ...

    def newest_span_now(self, start: bytes, end: bytes, limit: int, *, reverse: bool) -> Pairs | None:
        """The same of so many rows of a span."""
        ...


class Parameters:
    """The evaluation context for the expressions of a statement about one row."""

    __slots__ = ("eval", "outer", "params")

    def __init__(self, context: ExecContext, params: Sequence[Any]) -> None:
        self.eval = context.eval
        self.params = params
        self.outer: dict[Any, Any] = {}


class PointRead:
    """A compiled point read."""

    __slots__ = ("_access", "_filter", "_project", "_reader", "_used")

    def __init__(self, scan: nodes.TableScan, outputs: Sequence[tree.Expression] | None) -> None:
        project: Function | None = None
        if outputs is not None:
            attnums = dict(zip(scan.columns, scan.attnums, strict=True))
            plain = [attnums.get(o.column) for o in outputs if isinstance(o, tree.ColumnRef)]
            if scan.condition is None and len(plain) == len(outputs) and None not in plain:
                columns = tuple(o.column for o in outputs if isinstance(o, tree.ColumnRef))
                scan = replace(scan, columns=columns, attnums=tuple(a for a in plain if a is not None))
            else:
                project = row_function(outputs, {c: at for at, c in enumerate(scan.columns)})
        operator = TableScanOperator(scan)
        self._access: AccessReader = operator.access
        self._reader: RowReader = operator.reader
        self._used: int = operator.access.used
        self._filter = operator.filter
        self._project = project

    def _result(self, key: bytes, data: bytes | None, ctx: Any, usage: Usage) -> Row | None:
        counts = usage.of(self._used)
        counts.scans += 1
        if data is None:
            return None
        counts.rows_read += 1
        row = self._reader.row(key, data)
        if self._filter is not None and not self._filter([row], ctx):
            return None
        return row if self._project is None else self._project(row, ctx)

    async def read(self, run: Run) -> Row | None:
        """The row in the run's transaction."""
        key = self._access.key((), run)
        if key is None:
            return None
        return self._result(key, await run.transaction.get(key), run, run.exec.usage)

    def rows_now(self, source: Newest, context: ExecContext, params: Sequence[Any]) -> list[Row] | None:
        """The row, for a statement that reads nothing else; None when that is not known without waiting."""
        ctx = Parameters(context, params)
        key = self._access.key((), ctx)
        if key is None:
            return []
        found = source.newest_now(key)
        if found is None:
            return None
        row = self._result(key, found[1], ctx, context.usage)
        return [] if row is None else [row]

    async def read_latest(self, context: ExecContext, params: Sequence[Any]) -> list[Row]:
        """The row as it is now, outside a transaction."""
        ctx = Parameters(context, params)
        key = self._access.key((), ctx)
        if key is None:
            return []
        row = self._result(key, await context.coordinator.read_latest(key), ctx, context.usage)
        return [] if row is None else [row]


def point_read(node: nodes.Node) -> PointRead | None:
    """The plan as a point read, if it is one."""
    outputs = None
    if isinstance(node, nodes.Project):
        outputs, node = node.outputs, node.input
    if not isinstance(node, nodes.TableScan) or may_wait((outputs, node.condition)):
        return None
    access = node.access
    if not access.point or not access.index.primary or any(match.many for match in access.equal):
        return None
    return PointRead(node, outputs)
