"""Plans GROUP BY, aggregates and DISTINCT, either by hashing or over presorted input.

If the only aggregates are `min` and `max`, each reads just the first row of an index that provides its order.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import reduce

from shardforge.encoding.keys import can_be_key
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements
from shardforge.sql.plan.dependent_keys import dependent_columns, dependent_keys, has_distinct_rows
from shardforge.sql.plan.logical import Relation, column_types, columns_of, is_repeatable, substitute, with_conditions
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.rules.pushdown import push_down_conditions
from shardforge.sql.types import oids


def plan_aggregate(context: PlanContext, aggregate: tree.Aggregate, want: Requirements) -> Node:
    """Plan an aggregation."""
    below = context.build(aggregate.input, ALL)
    carried = {column for column, _ in aggregate.keys[len(aggregate.keys) - aggregate.determined :]}
    if "group_by_keys" not in context.off:
        carried |= dependent_keys(aggregate)
    keys = tuple(value for column, value in aggregate.keys if column not in carried)
    rows = context.estimates.groups(keys, below.rows)
    hashing = _node(aggregate, below, rows, carried)
    if "index_order" in context.off or aggregate.sets is not None or aggregate.grouping:
        return hashing
    if not keys:
        min_max = _ends(context, aggregate)
        return hashing if min_max is None or min_max.cost >= hashing.cost else min_max
    values = dict(aggregate.keys)
    order = through(want, {column: value for column, value in values.items() if not walk.is_volatile(value)})
    if not want.order and isinstance(keys[0], tree.ColumnRef) and can_be_key(keys[0].type):
        # With sorted input, each group is returned as soon as it ends.
        order = (tree.SortKey(keys[0], descending=False, nulls_first=False),)
    if not want.few or not order:
        return hashing
    ordered = context.build(aggregate.input, Requirements(order, want.rows * below.rows / rows))
    if not ordered.order:
        return hashing
    node = _node(aggregate, ordered, rows, carried)
    presorted = tuple(key.expression for key in order[: ordered.order])
    node = replace(node, presorted=presorted, order=ordered.order, startup=ordered.startup, cost=node.cost + rows * 10)
    if want.order:
        return node
    # With a filter, even the first row may need a full scan.
    is_unfiltered = isinstance(ordered, nodes.TableScan) and ordered.condition is None
    return replace(node, order=0) if is_unfiltered and costs.cost_of_first(node, want.rows) < hashing.cost else hashing


def through(want: Requirements, values: Mapping[ColumnId, tree.Expression]) -> tuple[tree.SortKey, ...]:
    """Translate a requested order on a node's outputs into an order on its input.

    `values` maps output columns to their expressions. The result ends before the first key that uses any other column.
    """
    keys: list[tree.SortKey] = []
    for key in want.order:
        if not walk.references(key) <= values.keys():
            break
        keys.append(substitute(key, values))
    return tuple(keys)


def _node(aggregate: tree.Aggregate, below: Node, rows: float, dependent: Collection[ColumnId] = ()) -> nodes.Aggregate:
    """Build an Aggregate node. The `dependent` keys are copied from a group's first row, and not compared.

    With grouping sets only trailing keys may be `dependent`, so that the others keep their offsets.
    """
    compared = {column: value for column, value in aggregate.keys if column not in dependent}
    carried = {column: value for column, value in aggregate.keys if column in dependent}
    keys, calls = tuple(compared.values()), tuple(call for _, call in aggregate.calls)
    each = costs.KEEP * bool(keys) + costs.PASS * len(calls) + costs.evaluation((*keys, *calls))  # type: ignore[arg-type]
    sets = aggregate.sets and tuple(tuple(at for at in one if at < len(keys)) for one in aggregate.sets)
    return nodes.Aggregate(
        columns=(*compared, *carried, *columns_of(aggregate)[len(aggregate.keys) :]),
        input=below,
        keys=keys,
        carried=tuple(carried.values()),
        calls=calls,
        sets=sets,
        grouping=tuple(offsets for _, offsets in aggregate.grouping),
        **steps.blocking(below, below.rows * each, rows),
    )


def _ends(context: PlanContext, aggregate: tree.Aggregate) -> Node | None:
    """Plan each min and max as a read of one index end. Returns None unless that is possible for every aggregate."""
    if not aggregate.calls or not all(_is_min_max(call) for _, call in aggregate.calls):
        return None
    if not is_repeatable(aggregate):
        return None
    found: list[Node] = []
    for column, call in aggregate.calls:
        first = _first_row(context, aggregate.input, call)
        if first is None:
            return None
        found.append(_node(replace(aggregate, calls=((column, call),)), first, 1.0))
    return reduce(_cross_join, found)


def _is_min_max(call: tree.AggregateCall) -> bool:
    return call.name in ("min", "max") and call.proc < FIRST_USER_OID and len(call.args) == 1 and call.filter is None


def _first_row(context: PlanContext, relation: Relation, call: tree.AggregateCall) -> Node | None:
    value, is_max = call.args[0], call.name == "max"
    key = tree.keyed(value, call.order)
    non_null = push_down_conditions(with_conditions(relation, [tree.NullTest(value, negated=True)]))
    below = context.build(non_null, Requirements((tree.SortKey(key, descending=is_max, nulls_first=is_max),), 1.0))
    if not below.order:
        return None
    cost = costs.cost_of_first(below, 1.0)
    one = tree.Const(1, oids.INT8)
    return nodes.Limit(columns=below.columns, rows=1.0, startup=cost, cost=cost, input=below, limit=one, offset=None)


def _cross_join(left: Node, right: Node) -> Node:
    figures = steps.blocking(left, right.cost)
    columns = left.columns + right.columns
    return nodes.NestedLoop(columns=columns, kind="inner", left=left, right=right, condition=None, **figures)


def plan_distinct(context: PlanContext, distinct: tree.Distinct, want: Requirements) -> Node:
    """Plan DISTINCT or DISTINCT ON.

    Only DISTINCT ON preserves the input order, so a DISTINCT whose order is needed runs as DISTINCT ON its columns.
    """
    by_keys = not distinct.on and "group_by_keys" not in context.off
    if by_keys and has_distinct_rows(distinct.input):
        return context.build(distinct.input, want)
    full_plan = context.build(distinct.input, ALL)
    types = () if distinct.on else column_types(distinct.input, full_plan.columns)
    dependent = dependent_columns(distinct.input) if by_keys else set()
    on = distinct.on or tuple(
        tree.ColumnRef(c, oid) for c, oid in zip(full_plan.columns, types, strict=True) if c not in dependent
    )
    rows = context.estimates.groups(on, full_plan.rows)
    below = full_plan
    if want.few and not distinct.on:
        below = context.build(distinct.input, Requirements(want.order, want.rows * full_plan.rows / rows))
    elif want.few and not want.order:
        below = context.build(distinct.input, Requirements(rows=want.rows * full_plan.rows / rows))
    figures = steps.streaming(below, costs.KEEP, rows)
    compared = on if below.order or dependent else distinct.on
    return nodes.Distinct(columns=below.columns, input=below, on=compared, types=types, **figures)
