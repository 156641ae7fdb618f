"""What is costly or has side effects is computed below aggregates and windows, once for each row that passes FILTER.

    sum(f(a)) FILTER (WHERE p) over t   ->   sum(x) FILTER (WHERE p) over Project(CASE WHEN p THEN f(a) END as x) over t

The operators themselves evaluate an expression as often, and in whatever order, as suits them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression
from shardforge.sql.plan.lazy import is_delicate
from shardforge.sql.plan.logical import ColumnIds, Relation, columns_of, with_inputs


def compute_routines_first(relation: Relation, ids: ColumnIds) -> Relation:
    """The rule."""
    return _rewritten(relation, ids) if is_delicate(relation) else relation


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
    calls = tuple((column, below.call(call)) for column, call in relation.calls)
    return replace(relation, calls=calls, input=below.relation())


class _Below:
    """The input of an aggregate or a window, with what is computed for it."""

    def __init__(self, relation: Relation, ids: ColumnIds) -> None:
        self._relation = relation
        self._ids = ids
        self._computed: dict[ColumnId, Expression] = {}

    def relation(self) -> Relation:
        """The input with all that has been moved so far."""
        if self._computed:
            types = {node.column: node for node in walk.nodes(self._relation) if isinstance(node, ColumnRef)}
            passed = tuple((column, types.get(column, ColumnRef(column, 0))) for column in columns_of(self._relation))
            self._relation = tree.Project(self._relation, (*passed, *self._computed.items()))
            self._computed = {}
        return self._relation

    def moved(self, value: Expression, wanted: Expression | None = None) -> Expression:
        """What stands for a value. It is computed only for the rows that are `wanted`."""
        if not is_delicate(value):
            return value
        if not self._computed.keys().isdisjoint(walk.references(wanted)):
            self.relation()  # an output cannot use another one of the same projection
        column = self._ids.take()
        self._computed[column] = value if wanted is None else tree.Case(((wanted, value),), None, value.type)
        return ColumnRef(column, value.type, value.typmod)

    def call(self, call: tree.AggregateCall | tree.WindowCall) -> Any:
        """An aggregate or a window function with its condition, arguments and order computed before."""
        if isinstance(call, tree.WindowCall):
            if call.aggregate is None:
                return replace(call, args=tuple(map(self.moved, call.args)))
            aggregate = self.call(replace(call.aggregate, filter=call.aggregate.filter or call.filter))
            return replace(call, args=aggregate.args, filter=aggregate.filter, aggregate=aggregate)
        wanted = None if call.filter is None else self.moved(call.filter)
        args = tuple(self.moved(arg, wanted) for arg in call.args)

        def key(value: Expression) -> Expression:
            if isinstance(value, tree.CollationKey):
                return replace(value, arg=key(value.arg))
            return args[call.args.index(value)] if value in call.args else self.moved(value, wanted)

        order_by = tuple(replace(one, expression=key(one.expression)) for one in call.order_by)
        return replace(call, filter=wanted, args=args, order_by=order_by)
