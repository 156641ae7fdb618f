"""The few rows that an index has for some values: read, joined, sorted and cut at once, without operators.

    spans or keys -> entries -> rows -> condition -> rows of other tables by their keys -> count, sum and their kin
        -> outputs -> ORDER BY -> LIMIT

A plan qualifies when it is a scan with these steps over it, in this order, none of which may wait or give another value
the second time. Whatever is not known without waiting, or turns out to be many rows, is left to the operators.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.scheduler.yielding import DeclinedError, tried
from shardforge.sql.bind import tree
from shardforge.sql.execute.access import AccessReader, Pairs
from shardforge.sql.execute.accumulators import Accumulator, accumulator, keeps_nothing
from shardforge.sql.execute.context import ExecContext, Row
from shardforge.sql.execute.expressions import Function, Layout
from shardforge.sql.execute.expressions.core import compile_optional, layout_of
from shardforge.sql.execute.fastpath.point import Newest, Parameters
from shardforge.sql.execute.joins import Pairing, kept_of, matching
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.rows import RowsFunction, may_wait, row_function
from shardforge.sql.execute.scans import TableScanOperator
from shardforge.sql.execute.sorting import sorter
from shardforge.sql.plan import nodes

INTERRUPTIBLE = False  # it reads the newest rows, without a snapshot

ROWS_MAX: Final = 100
SPANS_MAX: Final = 4
LEFT_OUT: Final = 50
"""After a statement has found more rows, it is not tried so for that many times."""


class ManyError(Exception):
    """There are more rows."""


class UnknownError(Exception):
    """The requested data is not available without waiting."""


class _Scan:
    """The rows of one table, for the values of a row of those before it."""

    __slots__ = ("_access", "_filter", "_reader", "_reverse")

    def __init__(self, scan: nodes.TableScan, layout: Layout) -> None:
        operator = TableScanOperator(scan, layout)
        self._access: AccessReader = operator.access
        self._reader: RowReader = operator.reader
        self._filter: RowsFunction | None = operator.filter
        self._reverse = scan.access.reverse

    def rows(self, source: Newest, row: Row, ctx: Parameters, context: ExecContext) -> list[Row]:
        """Raises: ManyError, UnknownError."""
        access = self._access
        if access.access.point:
            keys = access.keys(row, ctx)
            if len(keys) > ROWS_MAX:
                raise ManyError
            pairs = _found(source, keys if access.primary else [value for _, value in _found(source, keys)])
        else:
            entries = self._entries(source, row, ctx)
            pairs = entries if access.primary else _found(source, [row_key for _, row_key in entries])
        counts = context.usage.of(access.used)
        counts.scans += 1
        counts.rows_read += len(pairs)
        rows = self._reader.rows(pairs)
        return rows if self._filter is None else self._filter(rows, ctx)

    def _entries(self, source: Newest, row: Row, ctx: Parameters) -> Pairs:
        spans = self._access.spans(row, ctx)
        if len(spans) > SPANS_MAX or (len(spans) > 1 and self._access.access.merged):
            raise ManyError
        entries: Pairs = []
        for start, end in spans:
            found = source.newest_span_now(start, end, ROWS_MAX + 1, reverse=self._reverse)
            if found is None:
                raise UnknownError
            entries += found
            if len(entries) > ROWS_MAX:
                raise ManyError
        return entries


def _found(source: Newest, keys: Sequence[bytes]) -> Pairs:
    """The stored pairs under these keys."""
    found = []
    for key in keys:
        entry = source.newest_now(key)
        if entry is None:
            raise UnknownError
        if entry[1] is not None:
            found.append((key, entry[1]))
    return found


class _Join:
    """Rows of another table for each row."""

    __slots__ = ("_kind", "_matching", "_nulls", "_scan")

    def __init__(self, join: nodes.IndexJoin) -> None:
        left, right = join.left.columns, join.scan.columns
        self._kind = join.kind
        self._scan = _Scan(join.scan, layout_of(left))
        self._matching: Pairing = matching(join.condition, layout_of(left + right))
        self._nulls = (None,) * len(right)

    def rows(self, source: Newest, lefts: list[Row], ctx: Parameters, context: ExecContext) -> list[Row]:
        """Raises: ManyError, UnknownError."""
        out: list[Row] = []
        for left in lefts:
            rights = self._scan.rows(source, left, ctx, context)
            found = self._matching(left, rights, ctx) if rights else []
            out += kept_of(self._kind, left, found, self._nulls)
            if len(out) > ROWS_MAX:
                raise ManyError
        return out


class FewRows:
    """Such a query, compiled."""

    __slots__ = ("_calls", "_joins", "_left_out", "_limit", "_offset", "_project", "_scan", "_sort")

    def __init__(
        self,
        scan: nodes.TableScan,
        joins: Sequence[nodes.IndexJoin],
        aggregate: nodes.Aggregate | None,
        project: nodes.Project | None,
        sort: nodes.Sort | None,
        limit: nodes.Limit | None,
    ) -> None:
        """`joins`: the first one first."""
        self._scan = _Scan(scan, {})
        self._joins = [_Join(join) for join in joins]
        columns = joins[-1].columns if joins else scan.columns
        self._calls: list[Accumulator] | None = None
        """The aggregate calls that reduce all rows to one."""
        if aggregate is not None:
            self._calls = [accumulator(call, layout_of(columns)) for call in aggregate.calls]
            columns = aggregate.columns
        self._project: Function | None = None if project is None else row_function(project.outputs, layout_of(columns))
        if project is not None:
            columns = project.columns
        self._sort = None if sort is None else sorter(sort.keys, layout_of(columns))
        self._limit = None if limit is None else compile_optional(limit.limit, {})
        self._offset = None if limit is None else compile_optional(limit.offset, {})
        self._left_out = 0

    def rows_now(self, source: Newest, context: ExecContext, params: Sequence[Any]) -> list[Row] | None:
        """The rows; None when it takes the operators."""
        if self._left_out:
            self._left_out -= 1
            return None
        ctx = Parameters(context, params)
        limit = None if self._limit is None else self._limit((), ctx)
        offset = 0 if self._offset is None else self._offset((), ctx) or 0
        if (limit is not None and limit < 0) or offset < 0:
            return None
        try:
            rows = tried(self._joined, source, ctx, context)  # without a snapshot, nobody may commit meanwhile
        except ManyError:
            self._left_out = LEFT_OUT
            return None
        except (UnknownError, DeclinedError):
            return None
        if self._calls is not None:
            states = [call.add(call.begin(ctx, None), rows, ctx) for call in self._calls]
            rows = [tuple([call.end(state, ctx) for call, state in zip(self._calls, states, strict=True)])]
        project = self._project
        if project is not None:
            rows = [project(row, ctx) for row in rows]
        if self._sort is not None:
            self._sort(rows, ctx)
        return rows[offset : None if limit is None else offset + limit] if offset or limit is not None else rows

    def _joined(self, source: Newest, ctx: Parameters, context: ExecContext) -> list[Row]:
        rows = self._scan.rows(source, (), ctx, context)
        for join in self._joins:
            rows = join.rows(source, rows, ctx, context)
        return rows


def few_rows(plan: nodes.Node) -> FewRows | None:
    """The plan as such a query, if it is one."""
    node, limit, sort, project = plan, None, None, None
    values: list[Any] = []
    if isinstance(node, nodes.Limit) and not node.ties:
        limit, node = node, node.input
        values += [limit.limit, limit.offset]
    if isinstance(node, nodes.Sort):
        sort, node = node, node.input
        values += [key.expression for key in sort.keys]
    if isinstance(node, nodes.Project):
        project, node = node, node.input
        values += project.outputs
    aggregate = None
    if isinstance(node, nodes.Aggregate) and _makes_one_row(node):
        aggregate, node = node, node.input
        values += aggregate.calls
    joins: list[nodes.IndexJoin] = []
    while isinstance(node, nodes.IndexJoin) and _is_narrow(node.scan):
        joins.insert(0, node)
        values += [node.condition, node.scan.condition, *node.scan.access.conditions]
        node = node.left
    if not isinstance(node, nodes.TableScan) or not _is_narrow(node):
        return None
    values += [node.condition, *node.access.conditions]
    if may_wait(values) or any(isinstance(value, tree.Subquery) for value in values):
        return None
    return FewRows(node, joins, aggregate, project, sort, limit)


def _makes_one_row(node: nodes.Aggregate) -> bool:
    return not node.keys and node.sets is None and not node.grouping and all(map(keeps_nothing, node.calls))


def _is_narrow(scan: nodes.TableScan) -> bool:
    """Whether it may find few rows. How many is not asked: a wrong guess costs less than it saves (`LEFT_OUT`)."""
    return bool(scan.access.equal) and not scan.access.searches
