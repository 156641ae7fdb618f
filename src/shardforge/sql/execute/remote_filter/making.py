"""Builds a remote filter from a scan's condition, by choosing the predicates to push down and binding their values.

A remote filter lets a shard on another node omit rows that the scan would reject. It is a flat list of *terms*, one per
expression node (`terms.py`). Subexpressions that do not depend on the scanned row are evaluated here, once per
execution, and sent as values.

The filter ends before the first predicate that is not pushable, or in which such a subexpression raises an error. The
error is suppressed here, because the query must fail only if a row reaches that predicate.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from itertools import takewhile
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.missing import missing_values
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.expressions.membership import element_type_of
from shardforge.sql.execute.remote_filter import terms
from shardforge.sql.execute.remote_filter.pushable import is_like, is_pushable, is_quick_pattern
from shardforge.sql.execute.remote_filter.terms import (
    DEPTH_MAX,
    REMOTE_FILTER_BYTES_MAX,
    WEIGHT_MAX,
    Owner,
    RemoteFilter,
    Term,
    TermIndex,
)
from shardforge.sql.plan.lazy import LazyColumn, leaves, may_run_early
from shardforge.sql.plan.logical import Implied
from shardforge.sql.types.collation.orders import recorded
from shardforge.sql.types.values import Array
from shardforge.storage.rows.rowcodec import RowCodec
from shardforge.storage.rows.valuecodec import fixed, variable

ITEMS_MAX: Final = 4_096
"""The maximum number of elements in a list that is sent."""


class _UnfitError(Exception):
    """An expression cannot be pushed down to a remote shard."""


class RemoteFilterMaker:
    """Builds the remote filters for one scan of a plan."""

    def __init__(
        self, table: Table, attnum_of: Mapping[ColumnId, int], condition: Expression | None, owner: Owner | None
    ) -> None:
        """`attnum_of` maps the scan's columns to attnums. `owner` identifies the table's keys in shared spans."""
        self._table = table
        self._attnum_of = attnum_of
        self._conditions = walk.conjuncts(condition)
        self._owner = owner

    def make(self, run: Any) -> bytes:
        """Encode the filter for an execution (`ExecContext` or `Run`). An empty result means no filtering."""
        builder = _Terms(self._attnum_of, run)
        builder.add_conjunction(self._conditions)
        if len(builder.terms) > WEIGHT_MAX or not (builder.terms or self._owner):
            return b""
        layouts = self._table.layouts
        missing = missing_values(self._table)
        added_columns = [column for column in layouts[-1] if column[0] in missing]
        position = stored_positions(self._table)
        try:
            data = terms.encode(
                RemoteFilter(
                    layouts,
                    added_columns,
                    _as_row(added_columns, [missing[attnum] for attnum, _ in added_columns]),
                    [position[attnum] for attnum in builder.attnums],
                    builder.types,
                    _as_row(list(enumerate(builder.types)), builder.values),
                    builder.terms,
                    self._owner,
                )
            )
        except DatabaseError, ValueError, ArithmeticError, struct.error:
            return b""  # a value that cannot be stored, such as text with a lone surrogate
        return data if len(data) <= REMOTE_FILTER_BYTES_MAX else b""


def _as_row(columns: Sequence[tuple[int, int]], values: Sequence[Any]) -> bytes:
    return RowCodec([columns]).encode(values) if columns else b""


class _Terms:
    """Collects the terms of the filter for one execution."""

    def __init__(self, attnum_of: Mapping[ColumnId, int], run: Any) -> None:
        self.terms: list[Term] = []
        self.attnums: list[int] = []
        """The columns that the filter reads."""
        self.types: list[int] = []
        self.values: list[Any] = []
        self._attnum_of = attnum_of
        self._run = run
        self._columns: dict[int, TermIndex] = {}

    def add_conjunction(self, conditions: Sequence[Any]) -> None:
        """Add the longest pushable prefix of the conditions, followed by their conjunction.

        Adds nothing if the first condition is not pushable.
        """
        parts: list[TermIndex] = []
        tested = [one for one in conditions if not isinstance(one, Implied) or one.is_tested]
        for condition in takewhile(_may_be_prepared, tested):
            before = len(self.terms), len(self.attnums), len(self.types)
            try:
                parts.append(
                    self._term(condition.condition if isinstance(condition, Implied) else condition, DEPTH_MAX - 1)
                )
            except _UnfitError:
                self._cut(*before)
                if not isinstance(condition, Implied):  # that raises no error, so later conditions may overtake it
                    break
        if len(parts) > 1:
            self._add(terms.Logic("and", parts))

    def _cut(self, count: int, columns: int, values: int) -> None:
        del self.terms[count:], self.attnums[columns:], self.types[values:], self.values[values:]

    def _add(self, term: Term) -> TermIndex:
        self.terms.append(term)
        return len(self.terms) - 1

    def _term(self, expression: Expression, depth: int) -> TermIndex:
        if not depth:
            raise _UnfitError
        if walk.references(expression).isdisjoint(self._attnum_of):
            return self._value(self._evaluated(expression), expression.type)
        make = _MAKERS.get(type(expression))
        if make is None:
            raise _UnfitError
        return self._add(make(self, expression, depth - 1))

    def _all(self, expressions: Sequence[Expression], depth: int) -> list[TermIndex]:
        return [self._term(expression, depth) for expression in expressions]

    # ---- row-independent terms -------------------------------------------------------------------

    def _evaluated(self, expression: Expression) -> Any:
        if isinstance(expression, tree.Const):
            return expression.value
        if walk.is_volatile(expression):
            raise _UnfitError
        try:
            return compile_expression(expression, {})((), self._run)
        except DatabaseError as error:
            raise _UnfitError from error

    def _value(self, value: Any, oid: int) -> TermIndex:
        if not _has_storage_encoding(oid):
            raise _UnfitError
        self.types.append(oid)
        self.values.append(value)
        return self._add(terms.Value(len(self.types) - 1))

    # ---- row-dependent terms ---------------------------------------------------------------------

    def _column(self, expression: tree.ColumnRef, _depth: int) -> Term:
        attnum = self._attnum_of[expression.column]
        if attnum <= 0:  # the row's key, or a system column
            raise _UnfitError
        if attnum not in self.attnums:
            self.attnums.append(attnum)
        return terms.Column(self.attnums.index(attnum))

    def _call(self, expression: tree.Call, depth: int) -> Term:
        _check(expression.variant or expression.proc)
        args = self._all(expression.args, depth)
        if is_like(expression.proc):
            pattern = self.terms[args[1]]
            if not isinstance(pattern, terms.Value):
                raise _UnfitError
            value = self.values[pattern.number]
            if value is not None and not is_quick_pattern(value):
                raise _UnfitError
        return terms.Call(expression.proc, args, expression.type)

    def _relabel(self, expression: tree.Relabel, depth: int) -> Term:
        return terms.Relabel(self._term(expression.arg, depth), expression.type)

    def _key(self, expression: tree.CollationKey, depth: int) -> Term:
        if expression.fields:
            raise _UnfitError
        return terms.Key(self._term(expression.arg, depth), recorded(expression.order))

    def _logic(self, expression: tree.BoolOp, depth: int) -> Term:
        return terms.Logic(expression.op, self._all(expression.args, depth))

    def _null_test(self, expression: tree.NullTest, depth: int) -> Term:
        if expression.row:
            raise _UnfitError
        return terms.IsNull(self._term(expression.arg, depth), expression.negated)

    def _boolean_test(self, expression: tree.BooleanTest, depth: int) -> Term:
        arg = self._term(expression.arg, depth)
        return terms.IsTruth(arg, expression.test, expression.negated)

    def _distinct(self, expression: tree.DistinctTest, depth: int) -> Term:
        _check(expression.proc)
        left, right = self._all((expression.left, expression.right), depth)
        return terms.Distinct(expression.proc, left, right, expression.negated)

    def _any_of(self, expression: tree.ScalarArrayOp, depth: int) -> Term:
        _check(expression.proc)
        if is_like(expression.proc):
            raise _UnfitError
        left = self._term(expression.left, depth)
        array = self._list(expression.array, depth)
        return terms.AnyOf(expression.proc, left, array, expression.use_or)

    def _list(self, array: Expression, depth: int) -> TermIndex:
        """Add an array, as a list of individual values if possible, so that an equality test is one set lookup."""
        if depth < 2:
            raise _UnfitError
        if isinstance(array, tree.ArrayExpr) and not array.nested:
            return self._add(self._items(array, depth - 1))
        if not walk.references(array).isdisjoint(self._attnum_of):
            return self._term(array, depth)
        value = self._evaluated(array)
        if not isinstance(value, Array) or not value.elements:
            return self._value(value, array.type)
        _check_count(value.elements)
        element_type = element_type_of(array.type)
        indexes = [self._value(element, element_type) for element in value.elements]
        return self._add(terms.Items(indexes, array.type))

    def _items(self, expression: tree.ArrayExpr, depth: int) -> Term:
        if expression.nested:
            raise _UnfitError
        _check_count(expression.elements)
        return terms.Items(self._all(expression.elements, depth), expression.type)

    def _coalesce(self, expression: tree.Coalesce, depth: int) -> Term:
        return terms.Coalesce(self._all(expression.args, depth), expression.type)

    def _rows(self, expression: tree.RowCompare, depth: int) -> Term:
        for pair in expression.procs:
            for proc in pair:
                _check(proc)
        left, right = self._all(expression.left, depth), self._all(expression.right, depth)
        return terms.Rows(expression.op, left, right, expression.procs)


def _may_be_prepared(condition: Expression) -> bool:
    """Whether the condition's subqueries can run before any row is read, so that their values can be sent."""
    if not walk.has(condition, LazyColumn):
        return True
    skippable = [leaf for leaf, guards in leaves(condition) if guards]
    return may_run_early(condition) and not walk.has(skippable, LazyColumn)


def _check(proc: int) -> None:
    if not is_pushable(proc):
        raise _UnfitError


def _check_count(elements: Sequence[Any]) -> None:
    if len(elements) > ITEMS_MAX:
        raise _UnfitError


@cache
def _has_storage_encoding(oid: int) -> bool:
    """Whether values of the type have a storage encoding, which is needed to send them."""
    if fixed(oid) is not None:
        return True
    try:
        variable(oid)
    except DatabaseError:
        return False
    return True


_MAKERS: Final[dict[type, Callable[[_Terms, Any, int], Term]]] = {
    tree.ColumnRef: _Terms._column,
    tree.Call: _Terms._call,
    tree.Relabel: _Terms._relabel,
    tree.CollationKey: _Terms._key,
    tree.BoolOp: _Terms._logic,
    tree.NullTest: _Terms._null_test,
    tree.BooleanTest: _Terms._boolean_test,
    tree.DistinctTest: _Terms._distinct,
    tree.ScalarArrayOp: _Terms._any_of,
    tree.ArrayExpr: _Terms._items,
    tree.Coalesce: _Terms._coalesce,
    tree.RowCompare: _Terms._rows,
}
