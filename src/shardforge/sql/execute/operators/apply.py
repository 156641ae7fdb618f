"""Evaluates subqueries in expressions, by adding a column with the subquery's value for each row.

An uncorrelated subquery runs once per statement. A correlated one runs once per distinct set of outer values (cached up
to a limit), or every time if it has side effects. ANY and ALL over key equalities use a hash set, which spills to files
if memory is short.

`Apply` runs the subquery for a whole batch of rows. `LazyApply` is for a subquery that must run only if evaluation
reaches it, such as one in a CASE branch. It gives each row a *ticket*, which is the tuple of outer values that the
subquery needs, and the subquery runs when an expression evaluates that ticket. A ticket is plain data, so it can pass
through sorts, joins and spill files with its row.
"""

from __future__ import annotations

import operator
from collections.abc import Container, Sequence
from dataclasses import dataclass
from decimal import Decimal
from itertools import chain
from typing import Any

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.hashtables import key_set
from shardforge.scheduler.yielding import ROWS, each, parts, wait_here, yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import BatchLimiter, Cursor, Pace
from shardforge.sql.execute.expressions import Function, Layout, compile_condition, compile_expression, layout_of
from shardforge.sql.execute.expressions.calls import implementation_of
from shardforge.sql.execute.expressions.keyed import may_equal
from shardforge.sql.execute.operators.basic import Operator, spooled
from shardforge.sql.execute.operators.scans import Correlated
from shardforge.sql.execute.read_ahead import ReadAhead
from shardforge.sql.execute.rows import row_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import nodes
from shardforge.sql.plan.comparisons import without_relabel
from shardforge.sql.types.registry import is_array
from shardforge.sql.types.values import Array

REMEMBERED_MAX = limits.declare(__name__, "REMEMBERED_MAX", 10_000, small=2)
_UNKNOWN = object()


@dataclass(frozen=True, slots=True)
class Collected:
    """A subquery's rows, for a comparison such as `x > ANY (...)`. For IN and NOT IN, `members` is their set."""

    rows: Sequence[Row]
    members: Container[Any] | None = None
    with_nulls: Sequence[Row] = ()
    """The distinct rows that contain a NULL. They equal nothing, but can make the result NULL."""


class _Subquery:
    """A subquery and its *test*, which compares an outer row with a subquery row, as `x = y` does for IN."""

    def __init__(self, node: nodes.Apply, inner: Operator, columns: tuple[ColumnId, ...]) -> None:
        layout = layout_of(columns)
        self._inner = inner
        self._kind = node.kind
        self._nested = is_array(node.element_type) if node.element_type else False
        self._outer_offsets = [(column, layout[column]) for column in node.outer if column in layout]
        self._enclosing = [column for column in node.outer if column not in layout]
        self.correlated = Correlated(inner, self._outer_offsets)
        self._test: Function | None = None
        self._probe: Function | None = None
        if node.test is not None:
            self._test = compile_expression(node.test, layout_of(columns + inner.columns))
            self._prepare_probe(node.test, layout, inner)

    def _prepare_probe(self, test: Expression, layout: Layout, inner: Operator) -> None:
        expected_operator, junction = (operator.eq, "and") if self._kind == "any" else (operator.ne, "or")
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
                or implementation_of(pair.proc, (left.type, pair.args[1].type), pair.type).call is not expected_operator
            ):
                return
            probed.append(left)
        self._probe = row_function(probed, layout)

    def identity(self, row: Row, run: Run) -> tuple[Any, ...]:
        """Return the outer values that the subquery uses, as the cache key for its result."""
        key = [_exact_key(row[offset]) for _, offset in self._outer_offsets]
        for column in self._enclosing:
            key.append(_exact_key(run.outer[column]))  # noqa: PERF401 - there are rarely any
        if run.singly and key:
            key.append(run.moment())
        return tuple(key)

    async def result(self, run: Run) -> Any:
        """Run the subquery for the current outer row. Return its value, or for ANY and ALL the rows to test."""
        yield_point()
        kind = self._kind
        if kind == "exists":
            return bool(await self._first_rows(1, run))
        if kind in ("scalar", "row"):
            found = await self._first_rows(2, run)
            if len(found) > 1:
                raise QueryError("more than one row returned by a subquery used as an expression", "21000")
            if not found:
                return None
            return found[0][0] if kind == "scalar" else Collected(found)
        if kind == "array":
            with Account(run) as account:
                values = frozen(map(operator.itemgetter(0), await self._inner.all_rows(run, account)))
            return _stacked(values) if self._nested else Array(values)
        rows = await spooled(self._inner.open(run), run)
        if self._probe is None:
            return Collected(rows)
        if isinstance(rows, Spool) and rows.on_disk:
            return _collected_on_disk(rows, run)
        return Collected(rows, key_set(rows), frozen(key_set(row for row in each(rows) if None in row)))

    async def decided(self, row: Row, run: Run) -> bool | None:
        """Evaluate ANY or ALL for a row, stopping the subquery at the first row that decides the result."""
        assert self._test is not None, "ANY and ALL have a test"
        use_or = self._kind == "any"
        result: bool | None = not use_or
        cursor = self._inner.open(run)
        try:
            while result is not use_or and (batch := await cursor.next(1)) is not None:
                value = quantified(self._test, row, batch, run, use_or=use_or)
                if value is None or value is use_or:
                    result = value
        finally:
            cursor.close()
        return result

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
        """Compute the added column of a row from the subquery's result."""
        if type(found) is not Collected:
            return found
        use_or = self._kind == "any"
        rows: Sequence[Row] = found.rows
        if found.members is not None and self._probe is not None:
            key = self._probe(row, run)
            if None not in key:
                if key in found.members:
                    return use_or
                rows = found.with_nulls
            elif len(key) == 1 and rows:
                return None
            return None if any(may_equal(key, other) for other in each(rows)) else not use_or
        assert self._test is not None, "ANY and ALL have a test"
        return quantified(self._test, row, rows, run, use_or=use_or)


class Apply(Operator):
    """Appends the subquery's value to each source row."""

    def __init__(self, node: nodes.Apply, source: Operator, inner: Operator, has_effects: bool) -> None:
        super().__init__(node.columns)
        self._source = source
        self.once = not node.outer
        self.has_effects = has_effects and not self.once
        self.subquery = _Subquery(node, inner, source.columns)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Applied(self, self._source.open(run), run)


class _Applied(Cursor):
    def __init__(self, apply: Apply, source: Cursor, run: Run) -> None:
        self._apply = apply
        self._source = source if apply.once else BatchLimiter(source, run.singly and apply.has_effects)
        self._run = run
        self._pace = Pace()
        self._ahead = apply.subquery.correlated.read_ahead()

    async def next(self, goal: int) -> list[Row] | None:
        apply, subquery, run = self._apply, self._apply.subquery, self._run
        batch = await self._source.next(goal if run.stops or apply.once else self._pace.size(goal))
        if batch is None:
            return None
        cache: dict[tuple[Any, ...], Any] = run.subqueries.setdefault(apply, {})
        if apply.once:
            if not cache:
                cache[()] = await subquery.result(run)
            once = cache[()]
            return [(*row, subquery.value(once, row, run)) for part in parts(batch) for row in part]
        keys = [subquery.identity(row, run) for row in batch]
        fresh: dict[tuple[Any, ...], Any] = {}  # results that do not fit in the cache
        uncached_rows: list[Row] = []
        for key, row in zip(keys, batch, strict=True):
            if key not in cache and key not in fresh:
                fresh[key] = _UNKNOWN
                uncached_rows.append(row)
        out: list[Row] = []
        executed = 0
        for key, row in zip(keys, batch, strict=True):
            found = cache.get(key, _UNKNOWN)
            if found is _UNKNOWN:
                found = fresh[key]
            if found is _UNKNOWN:
                if self._ahead is not None:
                    await self._ahead.prepare(uncached_rows, executed, run)
                executed += 1
                subquery.correlated.enter(row, run)
                found = await subquery.result(run)
                (cache if _has_room(cache, found, run) else fresh)[key] = found
            elif len(out) % ROWS == ROWS - 1:
                yield_point()
            out.append((*row, subquery.value(found, row, run)))
        return out

    def close(self) -> None:
        self._source.close()


class LazyApply(Operator):
    """Appends a ticket to each source row. The `_TicketEvaluator` in `run.subqueries[column]` evaluates the tickets."""

    def __init__(self, node: nodes.Apply, source: Operator, inner: Operator, has_effects: bool) -> None:
        super().__init__(node.columns)
        self._source = source
        self.has_effects = has_effects
        self.outer = node.outer
        self.pure = node.pure
        self.per_row = any(column in source.layout for column in node.outer)
        """Whether the subquery uses columns of the source rows. If not, it runs at most once per execution."""
        tested = sorted(walk.references(node.test).difference(node.outer, inner.columns))
        ticket_columns = (*node.outer, *tested)
        self.ticket = row_function([tree.ColumnRef(column, 0) for column in ticket_columns], source.layout)
        self.stops_early = self.per_row and not node.pure and node.kind in ("any", "all")
        self.tests_anew = walk.is_volatile(node.test)
        """Whether equal tickets can have different values, even though the subquery's rows are the same."""
        self.reached = None if node.reached is None else compile_condition(node.reached, source.layout)
        self.subquery = _Subquery(node, inner, ticket_columns)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        evaluator: _TicketEvaluator | None = run.subqueries.get(self)
        if evaluator is None:
            evaluator = run.subqueries[self] = _TicketEvaluator(self)
        elif self.outer and not self.pure:
            evaluator.results.clear()
        run.subqueries[self.columns[-1]] = evaluator
        return _Ticketed(self, evaluator, self._source.open(run), run)


class _Ticketed(Cursor):
    def __init__(self, apply: LazyApply, evaluator: _TicketEvaluator, source: Cursor, run: Run) -> None:
        self._apply = apply
        self._evaluator = evaluator
        self._source = BatchLimiter(source) if apply.per_row else apply.as_needed(source, run)
        self._run = run
        self._pace = Pace()

    async def next(self, goal: int) -> list[Row] | None:
        apply, run = self._apply, self._run
        batch = await self._source.next(goal if run.stops or not apply.per_row else self._pace.size(goal))
        if batch is None:
            return None
        ticket = apply.ticket
        rows: list[Row] = [(*row, ticket(row, run)) for part in parts(batch) for row in part]
        self._evaluator.expect(rows)
        return rows

    def close(self) -> None:
        self._source.close()


class _TicketEvaluator:
    """Runs a subquery for each ticket that is evaluated, and prefetches for the tickets that are likely to follow."""

    def __init__(self, apply: LazyApply) -> None:
        self._apply = apply
        self._subquery = apply.subquery
        self._caches_results = apply.pure or not apply.per_row
        self.results: dict[tuple[Any, ...], Any] = {}
        self._last: Row | None = None
        self._last_value: Any = None
        self._ahead: ReadAhead | None = apply.subquery.correlated.read_ahead() if apply.per_row else None
        self._batch: list[Row] = []
        self._upcoming: list[Row] = []
        self._places: dict[int, int] = {}
        """The position of each upcoming ticket in `_upcoming`, by its id()."""
        self._next_position = 0

    def expect(self, batch: list[Row]) -> None:
        """Announce the next tickets, which are the last values of these rows."""
        self._batch = batch

    def call(self, arguments: Row, run: Run) -> Any:
        """Return the subquery's value for a row that an expression has built, in place of one from the source."""
        return self.value(self._apply.ticket(arguments, run), run, shared=False)

    def value(self, ticket: Row, run: Run, shared: bool) -> Any:
        """Return the subquery's value for a ticket. If `shared`, repeated uses for one row get the same value."""
        apply, subquery = self._apply, self._subquery
        if ticket is self._last and (shared or self._caches_results) and not apply.tests_anew:
            return self._last_value
        if apply.stops_early:
            self._last_value = wait_here(self._result(ticket, run))
        else:
            key = subquery.identity(ticket, run) if apply.per_row or apply.pure else ()
            found = self.results.get(key, _UNKNOWN)
            if found is _UNKNOWN:
                found = wait_here(self._result(ticket, run))
                if self._caches_results and _has_room(self.results, found, run):
                    self.results[key] = found
            self._last_value = subquery.value(found, ticket, run)
        self._last = ticket
        return self._last_value

    async def _result(self, ticket: Row, run: Run) -> Any:
        outer = run.outer
        # A lateral join in the source can be partway through a row whose values are in `run.outer`, so restore them.
        before = {column: outer[column] for column in self._apply.outer if column in outer}
        try:
            run.ahead = None
            if self._ahead is not None and (position := self._place(ticket, run)) is not None:
                await self._ahead.prepare(self._upcoming, position, run)
            self._subquery.correlated.enter(ticket, run)
            return await (
                self._subquery.decided(ticket, run) if self._apply.stops_early else self._subquery.result(run)
            )
        finally:
            outer.update(before)

    def _place(self, ticket: Row, run: Run) -> int | None:
        """Return a ticket's position among the upcoming ones, or None if it is out of order, as it is after a sort."""
        if self._batch:
            self._collect_upcoming(run)
        position = self._places.get(id(ticket), -1)
        if position < self._next_position:
            return None
        self._next_position = position + 1
        return position

    def _collect_upcoming(self, run: Run) -> None:
        """Find the tickets of the last batch for which the subquery may need to run."""
        upcoming: dict[Any, Row] = {}
        for row in each(self._batch):
            ticket: Row = row[-1]
            key = self._subquery.identity(ticket, run)
            if key not in self.results and self._is_reached(row, run):
                upcoming.setdefault(key if self._caches_results else id(ticket), ticket)
        self._batch, self._upcoming, self._next_position = [], list(upcoming.values()), 0
        self._places = {id(ticket): position for position, ticket in enumerate(self._upcoming)}

    def _is_reached(self, row: Row, run: Run) -> bool:
        reached = self._apply.reached
        try:
            return reached is None or bool(reached(row, run))
        except QueryError:  # only prefetching is skipped: evaluating the row raises the error later
            return False


def _collected_on_disk(rows: Spool, run: Run) -> Collected:
    """Build the member set of a subquery result that does not fit in memory."""
    members = KeySet(run.spools)
    with_nulls: Sequence[Row] = []
    for batch in rows.batches():
        members.update([row for row in batch if None not in row])
        with_nulls = run.spools.extended(with_nulls, members.fresh([row for row in batch if None in row]))
    return Collected(rows, members, with_nulls)


def _has_room(results: dict[tuple[Any, ...], Any], found: Any, run: Run) -> bool:
    """Whether another result can be cached. If so, its memory is accounted for. The first result always fits."""
    if len(results) >= REMEMBERED_MAX:
        return False
    if type(found) is Collected and results:
        if run.account.is_full or (isinstance(found.rows, Spool) and found.rows.on_disk):
            return False
        run.account.keep(found.rows)
    return True


def _exact_key(value: Any) -> Any:
    """Return a key that distinguishes 1.0 from 1.00, because equal numerics can still give different results."""
    return value.as_tuple() if type(value) is Decimal else value


def quantified(test: Function, row: Row, rows: Sequence[Row], ctx: Any, *, use_or: bool) -> bool | None:
    """Whether the test is true for any row (`use_or`) or for all rows, in three-valued logic."""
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
    """Combine a subquery's arrays into one array with an additional dimension."""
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
