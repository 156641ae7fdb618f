"""Infers the maximum scale of a query's numeric columns, where it is known before execution. PURE.

An Arrow or Parquet result needs this, because its schema must give each decimal column one scale before the first row.
`sum(price)` has the scale of `price numeric(10,2)`. A quotient's scale depends on its values, so it is unknown.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.columnar import functions
from shardforge.sql.columnar.layout import scale_of
from shardforge.sql.types import oids

_INTEGERS = (oids.INT2, oids.INT4, oids.INT8)


def scales_of(query: tree.Query | None, columns: Sequence[tree.OutputColumn]) -> list[int | None]:
    """Return the scale of each result column, or None if it is not a numeric or its scale is unknown."""
    if query is None or not any(column.type == oids.NUMERIC and column.typmod < 0 for column in columns):
        return [None] * len(columns)
    known = _Scales(query)
    return [known.of_column(c.column) if c.type == oids.NUMERIC else None for c in columns]


class _Scales:
    """Infers scales by following the columns of one query to their sources."""

    def __init__(self, query: tree.Query) -> None:
        self._sources: dict[ColumnId, list[Any]] = {}
        self._found: dict[ColumnId, int | None] = {}
        for node in walk.nodes(query):
            for column, source in _made(node):
                self._sources.setdefault(column, []).append(source)

    def of_column(self, column: ColumnId) -> int | None:
        """A column's scale."""
        if column not in self._found:
            self._found[column] = None  # guards against cycles in a recursive query
            self._found[column] = self._max_scale(self._sources.get(column, [None]))
        return self._found[column]

    def _max_scale(self, sources: Iterable[Any]) -> int | None:
        """Return the largest scale, or None if any is unknown."""
        scales = [self._scale_of(source) for source in sources if not _is_null(source)]
        return None if None in scales else max((scale for scale in scales if scale is not None), default=0)

    def _scale_of(self, source: Any) -> int | None:
        if isinstance(source, int):  # a column id, from a set operation or a WITH query
            return self.of_column(ColumnId(source))
        if source is None or source.type != oids.NUMERIC:
            return None
        if source.typmod >= 0:
            return scale_of(source.typmod)
        match source:
            case tree.Const(value=Decimal() as value):
                exponent = value.as_tuple().exponent
                return max(0, -exponent) if isinstance(exponent, int) else None
            case tree.ColumnRef(column=column):
                return self.of_column(column)
            case tree.Relabel(arg=arg):
                return self._scale_of(arg)
            case tree.Case(whens=whens, otherwise=otherwise):
                results = [result for _, result in whens]
                return self._max_scale(results if otherwise is None else [*results, otherwise])
            case tree.Coalesce(args=args) | tree.MinMax(args=args):
                return self._max_scale(args)
            case tree.NullIf(left=left):
                return self._scale_of(left)
            case tree.AggregateCall(name="sum" | "min" | "max", args=(arg,)):
                return 0 if arg.type in _INTEGERS else self._scale_of(arg)
            case tree.Call(args=args):
                return self._of_call(source, args)
        return None

    def _of_call(self, call: tree.Call, args: Sequence[Expression]) -> int | None:
        if call.proc in functions.integer_casts():
            return 0
        name = functions.numeric_functions().get(call.proc)
        if name in (functions.ADD, functions.SUBTRACT):
            return self._max_scale(args)
        if name == functions.MULTIPLY:
            scales = [self._scale_of(arg) for arg in args]
            return None if None in scales else sum(scale for scale in scales if scale is not None)
        return None


def _is_null(source: Any) -> bool:
    return isinstance(source, tree.Const) and source.value is None


def _made(node: Any) -> Iterable[tuple[ColumnId, Any]]:
    """Yield the columns that a relation defines, each with its source. A table column yields a typed reference."""
    match node:
        case tree.Project(outputs=outputs):
            yield from outputs
        case tree.Aggregate(keys=keys, calls=calls):
            yield from keys
            yield from calls
        case tree.Window(calls=calls):
            yield from ((column, call.aggregate) for column, call in calls)
        case tree.SetOperation(columns=columns, left_columns=left, right_columns=right):
            yield from zip(columns, left, strict=True)
            yield from zip(columns, right, strict=True)
        case tree.CteScan(columns=columns):
            yield from columns
        case tree.Values(columns=columns, rows=rows):
            for row in rows:
                yield from zip(columns, row, strict=True)
        case tree.Scan(table=table, columns=columns):
            by_id = {column.id: column for column in table.columns}
            for column, attnum in columns:
                stored = by_id.get(attnum)
                known = stored is not None and stored.type_oid == oids.NUMERIC and stored.typmod >= 0
                yield column, tree.ColumnRef(column, oids.NUMERIC, stored.typmod) if known and stored else None
