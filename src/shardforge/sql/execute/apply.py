"""Subqueries in expressions: a column with the subquery's value for each row.

A subquery that takes nothing from outside is run once a statement, another one once for each different set of
values that it takes (remembered up to a bound). ANY and ALL over equalities of keys are looked up in a set.
"""

from __future__ import annotations

import operator
from collections.abc import Container, Sequence
from dataclasses import dataclass
from decimal import Decimal
from itertools import chain
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.hashtables import key_set
from shardforge.scheduler.yielding import ROWS, each, parts, yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.context import Account, Row, Run
from shardforge.sql.execute.cursors import Cursor, Pace, Rationed
from shardforge.sql.execute.expressions import Failure, Function, compile_expression, layout_of
from shardforge.sql.execute.expressions.calls import implementation_of
from shardforge.sql.execute.operators import Operator
from shardforge.sql.execute.rows import row_function
from shardforge.sql.execute.scans import Correlated
from shardforge.sql.plan.comparisons import without_relabel
from shardforge.sql.types.registry import is_array
from shardforge.sql.types.values import Array

REMEMBERED_MAX = 10_000
_UNKNOWN = object()


@dataclass(frozen=True, slots=True)
class Collected:
    """The rows of an ANY or ALL subquery; `members` is set when the test is membership."""

    rows: list[Row]
    members: Container[Any] | None = None
    with_nulls: Sequence[Row] = ()
    """The different rows that have a NULL: they equal nothing, but may leave the answer unknown."""


class Apply(Operator):
    """The source's rows with one value more."""

    def __init__(
        self,
        columns: tuple[ColumnId, ...],
        source: Operator,
        inner: Operator,
        kind: str,
        test: Expression | None,
        outer: Sequence[ColumnId],
        lazy: bool,
        element_type: int,
        has_effects: bool,
    ) -> None:
        super().__init__(columns)
        self.has_effects = has_effects and bool(outer)
        self._source = source
        self._inner = inner
        self._kind = kind
        self._lazy = lazy
        self._nested = is_array(element_type) if element_type else False
        self._given = [(column, source.layout[column]) for column in outer if column in source.layout]
        self._enclosing = [column for column in outer if column not in source.layout]
        self.once = not outer
        self.subquery = Correlated(inner, self._given)
        self._test: Function | None = None
        self._probe: Function | None = None
        if test is not None:
            self._prepare_test(test, source, inner)

    def _prepare_test(self, test: Expression, source: Operator, inner: Operator) -> None:
        self._test = compile_expression(test, layout_of(source.columns + inner.columns))
        wanted, junction = (operator.eq, "and") if self._kind == "any" else (operator.ne, "or")
        pairs = test.args if isinstance(test, tree.BoolOp) and test.op == junction else (test,)
        if len(pairs) != len(inner.columns):
            return
        probed = []
        for pair, column in zip(pairs, inner.columns, strict=True):
            if not isinstance(pair, tree.Call) or len(pair.args) != 2:
                return
            left, right = pair.args[0], without_relabel(pair.args[1])
            if (
                not (isinstance(right, tree.ColumnRef) and right.column == column)
                or not walk.references(left).isdisjoint(inner.columns)
                or implementation_of(pair.proc, (left.type, pair.args[1].type), pair.type).call is not wanted
            ):
                return
            probed.append(left)
        self._probe = row_function(probed, source.layout)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Applied(self, self._source.open(run), run)

    def identity(self, row: Row, run: Run) -> tuple[Any, ...]:
        """The values that the subquery takes from outside, by which its result is remembered."""
        key = [_exactly(row[offset]) for _, offset in self._given]
        for column in self._enclosing:
            key.append(_exactly(run.outer[column]))  # noqa: PERF401 - there are hardly ever any
        return tuple(key)

    async def result(self, run: Run) -> Any:
        """The subquery's result for the current outer row."""
        yield_point()
        try:
            return await self._run(run)
        except QueryError as error:
            if not self._lazy:
                raise
            return Failure(error)

    async def _run(self, run: Run) -> Any:
        """The subquery's value, or for ANY and ALL what it is found from."""
        kind = self._kind
        if kind == "exists":
            return bool(await self._first_rows(1, run))
        if kind == "scalar":
            found = await self._first_rows(2, run)
            if len(found) > 1:
                raise QueryError("more than one row returned by a subquery used as an expression", "21000")
            return found[0][0] if found else None
        if kind == "array":
            with Account(run) as account:
                values = frozen(map(operator.itemgetter(0), await self._inner.all_rows(run, account)))
            return _stacked(values) if self._nested else Array(values)
        rows = await self._inner.all_rows(run)
        if self._probe is None:
            return Collected(rows)
        return Collected(rows, key_set(rows), frozen(key_set(row for row in each(rows) if None in row)))

    async def _first_rows(self, count: int, run: Run) -> list[Row]:
        found: list[Row] = []
        cursor = self._inner.open(run)
        try:
            while len(found) < count and (batch := await cursor.next(count - len(found))) is not None:
                found += batch
        finally:
            cursor.close()
        return found

    def value(self, found: Any, row: Row, run: Run) -> Any:
        """The new value of a row, from the subquery's result."""
        if type(found) is not Collected:
            return found
        use_or = self._kind == "any"
        if not found.rows:
            return not use_or
        rows: Sequence[Row] = found.rows
        if found.members is not None and self._probe is not None:
            key = self._probe(row, run)
            if None not in key:
                if key in found.members:
                    return use_or
                rows = found.with_nulls
            return None if any(_may_equal(key, other) for other in each(rows)) else not use_or
        assert self._test is not None, "ANY and ALL have a test"
        return quantified(self._test, row, rows, run, use_or=use_or)


class _Applied(Cursor):
    def __init__(self, apply: Apply, source: Cursor, run: Run) -> None:
        self._apply = apply
        self._source = source if apply.once else Rationed(source)
        self._run = run
        self._pace = Pace()
        self._ahead = apply.subquery.read_ahead()

    async def next(self, goal: int) -> list[Row] | None:
        apply, run = self._apply, self._run
        batch = await self._source.next(goal if run.stops or apply.once else self._pace.size(goal))
        if batch is None:
            return None
        memory: dict[tuple[Any, ...], Any] = run.memo.setdefault(apply, {})
        if apply.once:
            if not memory:
                memory[()] = await apply.result(run)
            once = memory[()]
            return [(*row, apply.value(once, row, run)) for part in parts(batch) for row in part]
        keys = [apply.identity(row, run) for row in batch]
        fresh: dict[tuple[Any, ...], Any] = {}  # for the results that there is no room to remember
        unknown: list[Row] = []
        for key, row in zip(keys, batch, strict=True):
            if key not in memory and key not in fresh:
                fresh[key] = _UNKNOWN
                unknown.append(row)
        out: list[Row] = []
        done = 0
        for key, row in zip(keys, batch, strict=True):
            found = memory.get(key, _UNKNOWN)
            if found is _UNKNOWN:
                found = fresh[key]
            if found is _UNKNOWN:
                if self._ahead is not None:
                    await self._ahead.prepare(unknown, done, run)
                done += 1
                apply.subquery.enter(row, run)
                found = await apply.result(run)
                (memory if len(memory) < REMEMBERED_MAX else fresh)[key] = found
            elif len(out) % ROWS == ROWS - 1:
                yield_point()
            out.append((*row, apply.value(found, row, run)))
        return out

    def close(self) -> None:
        self._source.close()


def _may_equal(one: Row, other: Row) -> bool:
    """Whether no two values tell the rows apart."""
    return all(ours is None or theirs is None or ours == theirs for ours, theirs in zip(one, other, strict=True))


def _exactly(value: Any) -> Any:
    """A key that tells 1.0 from 1.00: equal numerics may still give different results."""
    return value.as_tuple() if type(value) is Decimal else value


def quantified(test: Function, row: Row, rows: Sequence[Row], ctx: Any, *, use_or: bool) -> bool | None:
    """Whether the test holds for some row, or for every one, in three-valued logic."""
    result: bool | None = not use_or
    for inner in rows:
        yield_point()
        value: bool | None = test(row + inner, ctx)
        if value is None:
            result = None
        elif value is use_or:
            return use_or
    return result


def _stacked(arrays: Sequence[Array | None]) -> Array:
    """Arrays of a subquery as one array with a dimension more."""
    present = frozen(array for array in arrays if array is not None and array.dims)
    if len(present) != len(arrays):
        raise QueryError("cannot accumulate null arrays", "22004")
    if not present:
        return Array(())
    first = present[0]
    if any(array.dims != first.dims for array in present):
        raise QueryError("cannot accumulate arrays of different dimensionality", "2202E")
    elements = chain.from_iterable(map(operator.attrgetter("elements"), present))
    return Array(elements, (len(present), *first.dims), (1, *first.lower))
