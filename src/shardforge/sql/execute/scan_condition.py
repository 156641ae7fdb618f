"""Evaluates a scan's condition while decoding as little of each stored row as possible.

Simple comparisons run first, directly on the stored bytes. The rest of the condition then runs on just the columns that
it references. Only the rows that pass are fully decoded.

Invariant: a predicate is moved earlier only if it cannot fail. Nothing is reordered if the condition has side effects.
"""

from __future__ import annotations

import operator
from typing import Any, Final, final

from shardforge.scheduler.yielding import parts
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.execute.expressions import Function, compile_condition, compile_expression, layout_of
from shardforge.sql.execute.expressions.calls import implementation_for
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.rows import may_wait
from shardforge.sql.plan.comparisons import without_relabel
from shardforge.sql.plan.nodes import TableScan
from shardforge.sql.plan.stored_rows import CarryingScan
from shardforge.sql.plan.table_forms import codec_of
from shardforge.storage.rows.fields import FieldReader, is_integer, is_text

_LEAST: Final = -(1 << 63)
_GREATEST: Final = (1 << 63) - 1
_OPERATORS: Final[dict[Any, str]] = {
    operator.eq: "=",
    operator.ne: "<>",
    operator.lt: "<",
    operator.le: "<=",
    operator.gt: ">",
    operator.ge: ">=",
}
_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_LEAVES: Final = (tree.Const, tree.Param, tree.ColumnRef, tree.Relabel)
_UNUSED_COLUMNS_MIN: Final = 3
"""The rest of the condition runs on a partial decoding if it leaves at least this many scanned columns unused."""


@final
class _Test:
    """A predicate that is evaluated on the stored bytes of one column."""

    def __init__(self, attnum: int, test: str, operand: Expression | None = None) -> None:
        self.attnum = attnum
        self._test = test
        """An operator, "null" or "not null"."""
        self._operand: Function | None = None if operand is None else compile_expression(operand, {})

    def passing(self, reader: FieldReader, place: int, pairs: Pairs, ctx: Any) -> Pairs:
        """Return the pairs that satisfy the predicate."""
        test, operand = self._test, self._operand
        if operand is None:
            return reader.null(pairs, place, test == "null")
        value = operand((), ctx)
        if value is None:
            return []
        if isinstance(value, str):
            return reader.equal(pairs, place, value, test == "=")
        number = int(value)
        low = _LEAST if test in ("<", "<=") else number + 1 if test == ">" else number
        high = _GREATEST if test in (">", ">=") else number - 1 if test == "<" else number
        return [] if low > high else reader.within(pairs, place, low, high, test != "<>")


def _test_of(part: Expression, attnums: dict[ColumnId, int], first: bool) -> _Test | None:
    """Convert a predicate to a `_Test`, if possible.

    `first` means that all earlier predicates were converted too. Only then can the operand be an expression that may
    fail.
    """
    if isinstance(part, tree.NullTest) and not part.row:
        attnum = _attnum(part.arg, attnums)
        return _Test(attnum, "not null" if part.negated else "null") if attnum else None
    if isinstance(part, tree.BoolOp) and part.op == "not":
        attnum = _attnum(part.args[0], attnums)
        return _Test(attnum, "=", tree.Const(False, part.type)) if attnum else None
    attnum = _attnum(part, attnums)
    if attnum:
        return _Test(attnum, "=", tree.Const(True, part.type))
    if not isinstance(part, tree.Call) or len(part.args) != 2 or part.proc >= FIRST_USER_OID or part.spread:
        return None
    test = _OPERATORS.get(implementation_for(part).call)
    if test is None:
        return None
    column, operand = part.args[0], part.args[1]
    if not _attnum(column, attnums):
        column, operand, test = operand, column, _MIRRORED.get(test, test)
    attnum = _attnum(column, attnums)
    if not attnum or not walk.references(operand).isdisjoint(attnums):
        return None
    if not first and not all(isinstance(node, _LEAVES) for node in walk.nodes(operand)):
        return None
    integers = is_integer(column.type) and is_integer(operand.type)
    texts = is_text(column.type) and is_text(operand.type) and test in ("=", "<>")
    return _Test(attnum, test, operand) if integers or texts else None


def _attnum(expression: Expression, attnums: dict[ColumnId, int]) -> int:
    """Return the column number if the expression is a reference to a stored column, or else 0."""
    found = without_relabel(expression)
    return max(attnums.get(found.column, 0), 0) if isinstance(found, tree.ColumnRef) else 0


@final
class ScanCondition:
    """Filters and decodes the rows of a scan."""

    def __init__(self, scan: TableScan) -> None:
        self.reader = RowReader(scan.table, scan.attnums, scan.carried if isinstance(scan, CarryingScan) else ())
        layout = layout_of(scan.columns)
        self._full_condition = None if scan.condition is None else compile_condition(scan.condition, layout)
        self._late_condition = self._full_condition
        """The part of the condition that is evaluated last, on fully decoded rows."""
        self._tests: list[_Test] = []
        self._fields: FieldReader | None = None
        self._early: tuple[RowReader, Function] | None = None
        """A reader for the columns that the rest of the condition references, and that compiled condition."""
        if scan.condition is None or may_wait(scan.condition):
            return
        attnums = dict(zip(scan.columns, scan.attnums, strict=True))
        others: list[Expression] = []
        for part in walk.conjuncts(scan.condition):
            test = _test_of(part, attnums, not others)
            if test is None:
                others.append(part)
            else:
                self._tests.append(test)
        if self._tests:
            position = stored_positions(scan.table)
            self._fields = codec_of(scan.table).reader([position[test.attnum] for test in self._tests])
        rest = walk.conjunction(others)
        self._late_condition = None
        if rest is None:
            return
        referenced = walk.references(rest)
        columns = tuple([column for column in scan.columns if column in referenced])
        if len(scan.columns) - len(columns) >= _UNUSED_COLUMNS_MIN and not self.reader.reads_versions:
            reader = RowReader(scan.table, [attnums[column] for column in columns])
            self._early = reader, compile_condition(rest, layout_of(columns))
        else:
            self._late_condition = compile_condition(rest, layout) if self._tests else self._full_condition

    def _prefiltered(self, pairs: Pairs, ctx: Any) -> Pairs:
        """Return the stored rows that pass the byte-level tests and the separately decoded part of the condition."""
        fields = self._fields
        if fields is not None:
            for field_index, test in enumerate(self._tests):
                if pairs:
                    pairs = test.passing(fields, field_index, pairs, ctx)
        if self._early is None:
            return pairs
        reader, passes = self._early
        return [pair for part in parts(pairs) for pair in part if passes(reader.row(pair[0], pair[1]), ctx)]

    def rows(self, pairs: Pairs, ctx: Any) -> list[Row]:
        """Decode the rows that satisfy the condition."""
        return _kept(self.reader.read(self._prefiltered(pairs, ctx), ctx), self._late_condition, ctx)

    def aligned_rows(self, pairs: Pairs, ctx: Any) -> list[Row | None]:
        """Return one element per pair: its row, or None if it fails the condition."""
        narrowed, late = self._prefiltered(pairs, ctx), self._late_condition
        rows: list[Any] = self.reader.read(narrowed, ctx)
        if late is not None:
            rows = [row if late(row, ctx) else None for part in parts(rows) for row in part]
        if len(narrowed) == len(pairs):
            return rows
        by_key = {pair[0]: row for pair, row in zip(narrowed, rows, strict=True)}
        return [by_key.get(pair[0]) for pair in pairs]

    def passing(self, rows: list[Row], ctx: Any) -> list[Row]:
        """Filter rows that `reader` has already decoded."""
        return _kept(rows, self._full_condition, ctx)


def _kept(rows: list[Row], test: Function | None, ctx: Any) -> list[Row]:
    return rows if test is None else [row for part in parts(rows) for row in part if test(row, ctx)]
