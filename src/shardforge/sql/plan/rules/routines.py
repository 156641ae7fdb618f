"""Functions of the database's own are computed below aggregates and windows, row by row, because they may have to wait.

Aggregate(sum(f(a))) over t   ->   Aggregate(sum(x)) over Project(f(a) as x) over t
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.plan.logical import ColumnIds, Relation, columns_of

_INPUTS = ("input", "left", "right", "body")


def calls_routine(value: Any) -> bool:
    """Whether there is a call of a function that users have written."""
    return any(isinstance(node, tree.Call) and node.proc >= FIRST_USER_OID for node in walk.nodes(value))


def compute_routines_first(relation: Relation, ids: ColumnIds) -> Relation:
    """The rule."""
    return _rewritten(relation, ids) if calls_routine(relation) else relation


def _rewritten(relation: Relation, ids: ColumnIds) -> Relation:
    inner = {name: getattr(relation, name) for name in _INPUTS if hasattr(relation, name)}
    changed = {name: _rewritten(value, ids) for name, value in inner.items() if value is not None}
    if any(changed[name] is not inner[name] for name in changed):
        relation = replace(relation, **changed)
    if isinstance(relation, tree.Aggregate):
        computed: dict[ColumnId, Expression] = {}
        keys = tuple((column, _moved(value, computed, ids)) for column, value in relation.keys)
        calls = tuple((column, _arguments(call, computed, ids)) for column, call in relation.calls)
        if computed:
            return replace(relation, input=_computing(relation.input, computed), keys=keys, calls=calls)
    if isinstance(relation, tree.Window):
        computed = {}
        window = replace(
            relation,
            partition_by=tuple(_moved(value, computed, ids) for value in relation.partition_by),
            order_by=tuple(replace(key, expression=_moved(key.expression, computed, ids)) for key in relation.order_by),
            calls=tuple((column, _arguments(call, computed, ids)) for column, call in relation.calls),
        )
        if computed:
            return replace(window, input=_computing(relation.input, computed))
    return relation


def _moved(value: Expression, computed: dict[ColumnId, Expression], ids: ColumnIds) -> Expression:
    if not calls_routine(value):
        return value
    column = ids.take()
    computed[column] = value
    return ColumnRef(column, value.type, value.typmod)


def _arguments(call: Any, computed: dict[ColumnId, Expression], ids: ColumnIds) -> Any:
    """An aggregate or a window function with its arguments, condition and order computed before."""
    updates: dict[str, Any] = {"args": tuple(_moved(arg, computed, ids) for arg in call.args)}
    if call.filter is not None:
        updates["filter"] = _moved(call.filter, computed, ids)
    if isinstance(call, tree.AggregateCall):
        updates["order_by"] = tuple(
            replace(key, expression=_moved(key.expression, computed, ids)) for key in call.order_by
        )
    elif call.aggregate is not None:
        updates["aggregate"] = _arguments(call.aggregate, computed, ids)
    return replace(call, **updates)


def _computing(relation: Relation, computed: dict[ColumnId, Expression]) -> tree.Project:
    types = {node.column: node for node in walk.nodes(relation) if isinstance(node, ColumnRef)}
    passed = tuple((column, types.get(column, ColumnRef(column, 0))) for column in columns_of(relation))
    return tree.Project(relation, (*passed, *computed.items()))
