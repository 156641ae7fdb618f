"""Compiles aggregate calls into accumulators, which create, update and finalize the state of each group.

The aggregation operator calls `begin` for each new group, `add` for its rows, and `end` for the result. Aggregates with
DISTINCT or ORDER BY, ordered-set aggregates and hypothetical-set aggregates collect their input and compute the result
at the end. Most groups have few rows, so the cost of creating and finalizing a state matters as much as the cost per
row. A *narrow* type is one whose values are small enough that their memory need not be measured.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import compress
from operator import itemgetter
from typing import Any, Final, Protocol

from shardforge import limits
from shardforge.scheduler.yielding import ROWS, parts, yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.expressions import Layout, compile_expression, compile_optional
from shardforge.sql.execute.operators.sorting import order_key
from shardforge.sql.execute.ordering import sort_by_first
from shardforge.sql.execute.rows import is_narrow, values_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.merge_sort import MergeSort
from shardforge.sql.execute.spilling.sizes import size_of
from shardforge.sql.functions.aggregates.ordered_set import OrderedSet, hypothetical_set, ordered_set
from shardforge.sql.functions.aggregates.plain import AggregateImplementation, aggregate, extreme_in
from shardforge.sql.plan.lazy import is_delicate
from shardforge.sql.types.collation.values import Order
from shardforge.sql.types.registry import sort_key

_KEY = itemgetter(0)
NARROW_BYTES: Final = 56
"""The approximate memory used by a number or a date in a list."""
IN_SET_BYTES: Final = 100
"""The approximate memory used by a number or a date in a set."""
SET_MAX: Final = limits.declare(__name__, "SET_MAX", 256, small=2)
"""A group with more distinct values than this switches from a set to a sort, which can spill to disk."""


class Growth:
    """The memory that one batch has added to aggregate states.

    Retained rows are collected in lists and measured together afterwards, which is faster than measuring each one.
    """

    def __init__(self) -> None:
        self.size = 0
        """Bytes by which the states have grown, excluding the rows listed below. Negative if they have shrunk."""
        self.kept: list[Row] = []
        """Arguments that the states keep in memory."""
        self.collected: list[Row] = []
        """The keys and values of rows that the states can spill. Flat tuples are the fastest to measure."""


class Accumulator(Protocol):
    """A compiled aggregate call.

    A state that is a MergeSort can be spilled between two calls, to the file of `account`. If `growth` is None, the
    state's memory is not tracked.
    """

    def begin(self, ctx: Any, account: Account) -> Any: ...
    def add(self, state: Any, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> Any: ...
    def end(self, state: Any, ctx: Any) -> Any: ...


def accumulator(call: tree.AggregateCall, layout: Layout) -> Accumulator:
    """Compile an aggregate call."""
    if call.direct_args and hypothetical_set(call.name) is not None:
        return _Hypothetical(call, layout)
    direct = tuple(arg.type for arg in call.direct_args)
    if call.direct_args or (call.order_by and not call.args):
        types = direct + tuple(_sorted_value(key).type for key in call.order_by)
    else:
        types = tuple(arg.type for arg in call.args)
    ordered_set_function = ordered_set(call.name, types, _order_of(call.order_by[0]) if call.order_by else "")
    if ordered_set_function is not None:
        return _OrderedSet(call, ordered_set_function, layout)
    found = aggregate(call.name, types, call.type)
    if call.order:
        found = extreme_in(call.order, call.type, greatest=call.name == "max")
    assert found is not None, "every built-in aggregate is implemented"
    if call.filter is None:
        batched = _by_row(call, found, layout)
    else:
        # With subqueries or possible side effects, the filter and the arguments must alternate row by row.
        inner = None if is_delicate((call.filter, call.args)) else _by_row(replace(call, filter=None), found, layout)
        batched = None if inner is None else _Filtered(inner, call.filter, layout)
    if batched is not None:
        return batched
    return _Collected(call, found, layout) if call.distinct or call.order_by else _Plain(call, found, layout)


def _by_row(call: tree.AggregateCall, found: AggregateImplementation, layout: Layout) -> ByRow | None:
    """Return a batch accumulator for a call without FILTER, or None if the call is not of a simple kind."""
    if call.star and call.name == "count":
        return _CountRows()
    if len(call.args) != 1 or call.order_by:
        return None
    if call.distinct:
        oid = call.args[0].type
        return _Distinct(call, found, layout) if is_narrow(oid) and sort_key(oid) is None and not call.orders else None
    is_simple = found.strict and not found.needs_context and (found.folds or is_narrow(call.type))
    return _OneArgument(call, found, layout) if is_simple else None


def _sorted_value(key: tree.SortKey) -> tree.Expression:
    return key.expression.arg if isinstance(key.expression, tree.CollationKey) else key.expression


def _order_of(key: tree.SortKey) -> Order:
    value = key.expression
    return value.fields or value.order if isinstance(value, tree.CollationKey) else ""


class ByRow(ABC):
    """An accumulator that can process a batch whose rows belong to many groups in a single call."""

    @abstractmethod
    def begin(self, ctx: Any, account: Account) -> Any:
        """Return the initial state of a group."""

    @abstractmethod
    def add(self, state: Any, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> Any:
        """Add the rows to a group's state, and return the new state."""

    @abstractmethod
    def end(self, state: Any, ctx: Any) -> Any:
        """Return the final value of a group."""

    @abstractmethod
    def add_to_each(
        self, groups: list[list[Any]], place: int, rows: list[Row], ctx: Any, growth: Growth | None
    ) -> None:
        """Add each row to the corresponding group. `place` is this accumulator's index in a group's states."""


class _CountRows(ByRow):
    """count(*)."""

    def begin(self, ctx: Any, account: Account) -> Any:
        return 0

    def add(self, state: Any, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> Any:
        return state + len(rows)

    def add_to_each(
        self, groups: list[list[Any]], place: int, rows: list[Row], ctx: Any, growth: Growth | None
    ) -> None:
        for states in groups:
            states[place] += 1

    def end(self, state: Any, ctx: Any) -> Any:
        return state


class _OneArgument(ByRow):
    """A strict aggregate of one argument."""

    def __init__(self, call: tree.AggregateCall, implementation: AggregateImplementation, layout: Layout) -> None:
        self._found = implementation
        self._values = values_function(call.args[0], layout)
        self._is_wide = not is_narrow(call.type)

    def begin(self, ctx: Any, account: Account) -> Any:
        return self._found.init()

    def add(self, state: Any, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> Any:
        step, many, values = self._found.step, self._found.many, self._values(rows, ctx)
        values = [value for value in values if value is not None]
        before = state
        for part in parts(values):
            if many is not None:
                state = many(state, part) if part else state
                continue
            for value in part:
                state = step(state, value)
        if self._is_wide and growth is not None and state is not before:
            growth.size += size_of(state) - size_of(before)
        return state

    def add_to_each(
        self, groups: list[list[Any]], place: int, rows: list[Row], ctx: Any, growth: Growth | None
    ) -> None:
        step, measured = self._found.step, growth if self._is_wide else None
        for at, value in enumerate(self._values(rows, ctx)):
            if at % ROWS == ROWS - 1:
                yield_point()
            if value is not None:
                states = groups[at]
                before = states[place]
                state = states[place] = step(before, value)
                if measured is not None and state is not before:
                    measured.size += size_of(state) - size_of(before)

    def end(self, state: Any, ctx: Any) -> Any:
        return self._found.final(state)


class _Filtered(ByRow):
    """Wraps another accumulator, and passes it only the rows that satisfy a FILTER clause."""

    def __init__(self, inner: ByRow, condition: tree.Expression, layout: Layout) -> None:
        self._inner = inner
        self._passes = values_function(condition, layout)

    def begin(self, ctx: Any, account: Account) -> Any:
        return self._inner.begin(ctx, account)

    def add(self, state: Any, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> Any:
        return self._inner.add(state, list(compress(rows, self._passes(rows, ctx))), ctx, growth)

    def add_to_each(
        self, groups: list[list[Any]], place: int, rows: list[Row], ctx: Any, growth: Growth | None
    ) -> None:
        passes = self._passes(rows, ctx)
        self._inner.add_to_each(list(compress(groups, passes)), place, list(compress(rows, passes)), ctx, growth)

    def end(self, state: Any, ctx: Any) -> Any:
        return self._inner.end(state, ctx)


class _Plain:
    """The general accumulator for aggregates that process rows in input order."""

    def __init__(self, call: tree.AggregateCall, implementation: AggregateImplementation, layout: Layout) -> None:
        self._found = implementation
        self._arguments = [compile_expression(arg, layout) for arg in call.args]
        self._filter = compile_optional(call.filter, layout)
        is_wide = not is_narrow(call.type)
        self._folds_wide = is_wide and implementation.folds
        self._retains_input = is_wide and not implementation.folds
        self._retains_wide_input = self._retains_input and not all(is_narrow(arg.type) for arg in call.args)

    def begin(self, ctx: Any, account: Account) -> Any:
        return self._found.init(ctx.eval) if self._found.needs_context else self._found.init()

    def add(self, state: Any, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> Any:
        implementation, arguments, condition = self._found, self._arguments, self._filter
        before, row_count = state, 0
        retained = growth.kept if growth is not None and self._retains_wide_input else None
        for part in parts(rows):
            for row in part:
                if condition is None or condition(row, ctx):
                    values = [argument(row, ctx) for argument in arguments]
                    if not (implementation.strict and None in values):
                        state = implementation.step(state, *values)
                        row_count += 1
                        if retained is not None:
                            retained.append(tuple(values))
        if growth is not None:
            if self._retains_input and retained is None:
                growth.size += row_count * len(arguments) * NARROW_BYTES
            elif self._folds_wide and state is not before:
                growth.size += size_of(state) - size_of(before)
        return state

    def end(self, state: Any, ctx: Any) -> Any:
        return self._found.final(state)


def _collection(account: Account) -> MergeSort:
    """Return a sorter for collected rows, which are tuples whose first element is the sort key."""
    return MergeSort(sort_by_first, _KEY, account.file)


class _Direct:
    """The direct arguments, written before WITHIN GROUP. If they use columns, they are constant within a group."""

    def __init__(self, call: tree.AggregateCall, layout: Layout) -> None:
        self._functions = [compile_expression(arg, layout) for arg in call.direct_args]
        self._varies = bool(walk.references(call.direct_args) & layout.keys())

    def of_row(self, row: Row, ctx: Any) -> Row | None:
        """Return the values to store with a row, or None if they are the same for all groups."""
        return tuple([function(row, ctx) for function in self._functions]) if self._varies else None

    def of_group(self, direct_values: Row | None, ctx: Any) -> Row:
        """Return the values for a group. `direct_values` is the result of `of_row` for one of its rows."""
        if self._varies:
            return (None,) * len(self._functions) if direct_values is None else direct_values
        return tuple([function((), ctx) for function in self._functions])


class _Collected:
    """An aggregate with DISTINCT or ORDER BY, which sorts its input first."""

    def __init__(self, call: tree.AggregateCall, implementation: AggregateImplementation, layout: Layout) -> None:
        self._found = implementation
        self._distinct = call.distinct
        self._arguments = [compile_expression(arg, layout) for arg in call.args]
        order_by = call.order_by
        if call.distinct:  # sort by the arguments too, so that duplicates are adjacent
            compared = tuple(map(tree.keyed, call.args, call.orders)) or call.args
            order_by += tuple(tree.SortKey(value, descending=False, nulls_first=False) for value in compared)
        self._order = [order_key(key, layout) for key in order_by]
        self._argument_keys_start = len(call.order_by)
        self._filter = compile_optional(call.filter, layout)

    def begin(self, ctx: Any, account: Account) -> MergeSort:
        return _collection(account)

    def add(self, state: MergeSort, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> MergeSort:
        implementation, condition = self._found, self._filter
        for row in rows:
            yield_point()
            if condition is not None and not condition(row, ctx):
                continue
            values = [argument(row, ctx) for argument in self._arguments]
            if implementation.strict and None in values:
                continue
            keys = [order(row, ctx) for order in self._order]
            state.rows.append((keys, values))
            if growth is not None:
                growth.collected.append(tuple([key[-1] for key in keys] + values))
        return state

    def end(self, state: MergeSort, ctx: Any) -> Any:
        implementation = self._found
        result = implementation.init(ctx.eval) if implementation.needs_context else implementation.init()
        last: Any = None
        for rows in state.ordered():
            for keys, values in rows:
                yield_point()
                if self._distinct:
                    identity = keys[self._argument_keys_start :]
                    if identity == last:
                        continue
                    last = identity
                result = implementation.step(result, *values)
        return implementation.final(result)


class _FewValues:
    """The distinct values of a group, and the account to spill to if they become too many."""

    def __init__(self, account: Account) -> None:
        self.values: set[Any] = set()
        self.account = account


class _Distinct(ByRow):
    """DISTINCT over one narrow argument whose values are their own sort keys, such as an id.

    Each group starts with a set. If the set grows too large, the group switches to a `_Collected` state.
    """

    def __init__(self, call: tree.AggregateCall, implementation: AggregateImplementation, layout: Layout) -> None:
        self._found = implementation
        self._values = values_function(call.args[0], layout)
        value = tree.ColumnRef(ColumnId(-1), call.args[0].type)
        self._many = _Collected(replace(call, args=(value,)), implementation, {value.column: 0})

    def begin(self, ctx: Any, account: Account) -> Any:
        return _FewValues(account)

    def add(self, state: Any, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> Any:
        for part in parts(rows):
            for value in dict.fromkeys(self._values(part, ctx)):
                state = self._with(state, value, ctx, growth)
        return state

    def add_to_each(
        self, groups: list[list[Any]], place: int, rows: list[Row], ctx: Any, growth: Growth | None
    ) -> None:
        for at, value in enumerate(self._values(rows, ctx)):
            if at % ROWS == ROWS - 1:
                yield_point()
            states = groups[at]
            states[place] = self._with(states[place], value, ctx, growth)

    def _with(self, state: Any, value: Any, ctx: Any, growth: Growth | None) -> Any:
        """Add one value to a group's state, and return the new state."""
        if value is None and self._found.strict:
            return state
        if not isinstance(state, _FewValues):
            return self._many.add(state, [(value,)], ctx, growth)
        values = state.values
        if value not in values:
            values.add(value)
            if growth is not None:
                growth.size += IN_SET_BYTES
            if len(values) > SET_MAX:
                if growth is not None:
                    growth.size -= len(values) * IN_SET_BYTES
                return self._many.add(self._many.begin(ctx, state.account), [(one,) for one in values], ctx, growth)
        return state

    def end(self, state: Any, ctx: Any) -> Any:
        if not isinstance(state, _FewValues):
            return self._many.end(state, ctx)
        implementation = self._found
        result = implementation.init(ctx.eval) if implementation.needs_context else implementation.init()
        for value in sorted([one for one in state.values if one is not None]):
            result = implementation.step(result, value)
        return implementation.final(implementation.step(result, None) if None in state.values else result)


class _OrderedSet:
    """Percentiles and mode, which read their sorted input once."""

    def __init__(self, call: tree.AggregateCall, compute: OrderedSet, layout: Layout) -> None:
        self._compute = compute
        self._value = compile_expression(_sorted_value(call.order_by[0]), layout)
        self._order = order_key(call.order_by[0], layout)
        self._filter = compile_optional(call.filter, layout)
        self._direct = _Direct(call, layout)

    def begin(self, ctx: Any, account: Account) -> MergeSort:
        return _collection(account)

    def add(self, state: MergeSort, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> MergeSort:
        for row in rows:
            yield_point()
            if self._filter is None or self._filter(row, ctx):
                value = self._value(row, ctx)
                if value is not None:
                    key, direct_values = self._order(row, ctx), self._direct.of_row(row, ctx)
                    state.rows.append((key, value, direct_values))
                    if growth is not None:
                        growth.collected.append((None if key[-1] is value else key[-1], value, direct_values))
        return state

    def end(self, state: MergeSort, ctx: Any) -> Any:
        count, batches = state.count, state.ordered()
        first: list[Any] = next(batches) if count else []
        direct = self._direct.of_group(first[0][2] if first else None, ctx)
        return self._compute(_values_of(first, batches), count, *direct)


def _values_of(first: list[Any], others: Iterator[list[Any]]) -> Iterator[Any]:
    rows: list[Any] | None = first
    while rows is not None:
        for row in rows:
            yield_point()
            yield row[1]
        rows = next(others, None)


class _Hypothetical:
    """A hypothetical-set aggregate such as rank(args) WITHIN GROUP (ORDER BY ...), which ranks a row made of `args`."""

    def __init__(self, call: tree.AggregateCall, layout: Layout) -> None:
        compute = hypothetical_set(call.name)
        assert compute is not None, "checked by the caller"
        self._compute = compute
        self._order = [order_key(key, layout) for key in call.order_by]
        self._filter = compile_optional(call.filter, layout)
        probe = {ColumnId(-1 - position): position for position in range(len(call.direct_args))}
        self._direct = _Direct(call, layout)
        self._probe = [
            order_key(
                tree.SortKey(
                    tree.ColumnRef(ColumnId(-1 - position), key.expression.type),
                    key.descending,
                    key.nulls_first,
                ),
                probe,
            )
            for position, key in enumerate(call.order_by)
        ]

    def begin(self, ctx: Any, account: Account) -> MergeSort:
        return _collection(account)

    def add(self, state: MergeSort, rows: Sequence[Row], ctx: Any, growth: Growth | None) -> MergeSort:
        for row in rows:
            yield_point()
            if self._filter is None or self._filter(row, ctx):
                keys, direct_values = [order(row, ctx) for order in self._order], self._direct.of_row(row, ctx)
                state.rows.append((keys, direct_values))
                if growth is not None:
                    growth.collected.append((direct_values, *[key[-1] for key in keys]))
        return state

    def end(self, state: MergeSort, ctx: Any) -> Any:
        probe_key: Any = None
        count = before = peers = distinct = 0
        last: Any = None
        for rows in state.ordered():
            count += len(rows)
            for key, direct_values in rows:
                yield_point()
                if probe_key is None:
                    values = self._direct.of_group(direct_values, ctx)
                    probe_key = [order(values, ctx) for order in self._probe]
                if key == probe_key:
                    peers += 1
                elif key < probe_key:
                    before += 1
                    distinct += key != last
                    last = key
        return self._compute(count, before, peers, distinct)
