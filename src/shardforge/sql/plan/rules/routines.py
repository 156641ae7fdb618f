"""Moves expensive or side-effecting expressions below aggregates and windows, to run once per row that passes FILTER.

    sum(f(a)) FILTER (WHERE p) over t   ->   sum(x) FILTER (WHERE p) over Project(CASE WHEN p THEN f(a) END as x) over t

This is needed because these operators may evaluate an expression any number of times and in any order. Window function
arguments that modify something are an exception: they stay in their call, and the window operator evaluates them itself
(`execute/operators/window_arguments.py`).

When a user-defined aggregate is used as a window function, the window only collects each frame's values into a column,
and a separate call, the *fold*, runs the aggregate over them. A fold with side effects is moved directly above its
window, so it runs for every row and before any sort.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import CHANGES, of_node, summary
from shardforge.sql.bind.equality import same
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression
from shardforge.sql.plan.lazy import LazyColumn, is_delicate
from shardforge.sql.plan.logical import ColumnIds, Relation, columns_of, with_inputs
from shardforge.sql.types import oids


def compute_routines_first(relation: Relation, ids: ColumnIds) -> Relation:
    """Apply the rule throughout a relation."""
    return _rewritten(_move_folds_down(relation, ids), ids) if is_delicate(relation) else relation


def _move_folds_down(relation: Relation, ids: ColumnIds) -> Relation:
    """Move the folds that have side effects down to their windows.

    In their original position, a LIMIT could skip some of them, or a spill to disk could evaluate them twice.
    """
    frames: set[ColumnId] = set()
    _add_frames(relation, frames)
    if not frames:
        return relation
    folds: dict[ColumnId, tree.Call] = {}

    def taken_out(node: Any) -> ColumnRef | None:
        if isinstance(node, tree.Call) and node.args and of_node(node) & CHANGES:
            frame = node.args[0]
            if isinstance(frame, ColumnRef) and frame.column in frames:
                folds[frame.column] = node
                return ColumnRef(frame.column, node.type, node.typmod)
        return None

    return _with_folds(walk.transformed(relation, taken_out), folds, ids)


def _add_frames(relation: Relation, frames: set[ColumnId]) -> Relation:
    """Collect the frames that `_with_folds` reaches. A data-modifying WITH query is planned separately."""
    if isinstance(relation, tree.Window):
        frames.update(column for column, call in relation.calls if call.type == oids.INTERNAL)
    return with_inputs(relation, lambda inner: _add_frames(inner, frames))


def _with_folds(relation: Relation, folds: dict[ColumnId, tree.Call], ids: ColumnIds) -> Relation:
    """Replace each frame column by the value of its fold. As in PostgreSQL, equal calls are computed once."""
    relation = with_inputs(relation, lambda inner: _with_folds(inner, folds, ids))
    if not isinstance(relation, tree.Window) or not any(column in folds for column, _ in relation.calls):
        return relation
    calls: list[tuple[ColumnId, tree.WindowCall]] = []
    computed: dict[ColumnId, Expression] = {column: ColumnRef(column, 0) for column in columns_of(relation.input)}
    outputs = dict(computed)
    known: list[tuple[tuple[tree.WindowCall, tree.Call], ColumnRef]] = []
    for column, call in relation.calls:
        fold = folds.get(column)
        if fold is None:
            calls.append((column, call))
            computed[column] = outputs[column] = ColumnRef(column, call.type)
            continue
        identity = call, replace(fold, args=fold.args[1:])  # only the fold has the collation
        value = next((one for other, one in known if same(other, identity) and not walk.is_volatile(call)), None)
        if value is None:
            frame, value = ColumnRef(ids.take(), oids.INTERNAL), ColumnRef(ids.take(), fold.type, fold.typmod)
            calls.append((frame.column, call))
            known.append((identity, value))
            # Mark it volatile so that no other rule moves it.
            computed[value.column] = replace(fold, args=(frame, *fold.args[1:]), volatile="v")
        outputs[column] = value
    folded = tree.Project(replace(relation, calls=tuple(calls)), tuple(computed.items()))
    return tree.Project(folded, tuple(outputs.items()))


def _rewritten(relation: Relation, ids: ColumnIds) -> Relation:
    relation = with_inputs(relation, lambda inner: _rewritten(inner, ids))
    if not isinstance(relation, tree.Aggregate | tree.Window):
        return relation
    below = _Below(relation.input, ids)
    if isinstance(relation, tree.Aggregate):
        relation = replace(relation, keys=tuple((column, below.moved(value)) for column, value in relation.keys))
    else:
        relation = replace(
            relation,
            partition_by=tuple(map(below.moved, relation.partition_by)),
            order_by=tuple(replace(key, expression=below.moved(key.expression)) for key in relation.order_by),
        )
    calls = tuple((column, call if _is_late(call) else below.call(call)) for column, call in relation.calls)
    return replace(relation, calls=calls, input=below.relation())


def _is_late(call: tree.AggregateCall | tree.WindowCall) -> bool:
    """Whether the window operator evaluates a call's arguments itself, when a frame reaches their row.

    That is impossible if the offset of `lag` has side effects, because the operator needs that offset in advance.
    """
    if not isinstance(call, tree.WindowCall) or (call.aggregate is None and is_delicate(call.args[1:])):
        return False
    return bool(summary(call) & CHANGES) and not walk.has(call, LazyColumn)


class _Below:
    """The input of an aggregate or a window, with the expressions that have been moved into it."""

    def __init__(self, relation: Relation, ids: ColumnIds) -> None:
        self._relation = relation
        self._ids = ids
        self._computed: dict[ColumnId, Expression] = {}

    def relation(self) -> Relation:
        """Return the input with projections for all expressions moved so far."""
        if self._computed:
            types = {node.column: node for node in walk.nodes(self._relation) if isinstance(node, ColumnRef)}
            passed = tuple((column, types.get(column, ColumnRef(column, 0))) for column in columns_of(self._relation))
            self._relation = tree.Project(self._relation, (*passed, *self._computed.items()))
            self._computed = {}
        return self._relation

    def moved(self, value: Expression, wanted: Expression | None = None) -> Expression:
        """Move a value below if needed, and return its replacement.

        It is computed only for rows that satisfy `wanted`.
        """
        if not is_delicate(value):
            return value
        if not self._computed.keys().isdisjoint(walk.references(wanted)):
            self.relation()  # an output cannot use another one of the same projection
        column = self._ids.take()
        self._computed[column] = value if wanted is None else tree.Case(((wanted, value),), None, value.type)
        return ColumnRef(column, value.type, value.typmod)

    def call(self, call: tree.AggregateCall | tree.WindowCall) -> Any:
        """Move the filter, arguments and sort keys of an aggregate or window call below."""
        if isinstance(call, tree.WindowCall):
            if call.aggregate is None:
                return replace(call, args=tuple(map(self.moved, call.args)))
            aggregate = self.call(replace(call.aggregate, filter=call.aggregate.filter or call.filter))
            return replace(call, args=aggregate.args, filter=aggregate.filter, aggregate=aggregate)
        row_filter = None if call.filter is None else self.moved(call.filter)
        args = tuple(self.moved(arg, row_filter) for arg in call.args)

        def key(value: Expression) -> Expression:
            if isinstance(value, tree.CollationKey):
                return replace(value, arg=key(value.arg))
            return args[call.args.index(value)] if value in call.args else self.moved(value, row_filter)

        order_by = tuple(replace(one, expression=key(one.expression)) for one in call.order_by)
        return replace(call, filter=row_filter, args=args, order_by=order_by)
