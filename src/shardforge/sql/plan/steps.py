"""Helpers that build single-input plan nodes and compute their row estimates and costs."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan import costs, nodes
from shardforge.sql.plan.costs import Requirements
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.nodes import Node


def streaming(below: Node, each: float = 0.0, rows: float | None = None) -> dict[str, Any]:
    """Return the estimates for a node that streams its input in order, at a cost of `each` per row."""
    return {
        "rows": below.rows if rows is None else max(rows, 1.0),
        "order": below.order,
        "startup": below.startup,
        "cost": below.cost + below.rows * each,
    }


def blocking(below: Node, work: float, rows: float | None = None) -> dict[str, Any]:
    """Return the estimates for a node that reads all its input before it returns the first row."""
    cost = below.cost + work
    return {"rows": below.rows if rows is None else max(rows, 1.0), "startup": cost, "cost": cost}


def filtered(estimates: Estimates, below: Node, conditions: Sequence[Expression]) -> Node:
    """Add a filter for the conditions, if there are any."""
    condition = walk.conjunction(list(conditions))
    if condition is None:
        return below
    if isinstance(below, nodes.VirtualTableScan):
        below = replace(below, asked=condition)
    figures = streaming(below, costs.evaluation(conditions), below.rows * estimates.share(conditions))
    return nodes.Filter(columns=below.columns, input=below, condition=condition, **figures)


def projected(below: Node, outputs: Sequence[tuple[ColumnId, Expression]]) -> nodes.Project:
    """Add a projection."""
    values = tuple(value for _, value in outputs)
    figures = streaming(below, costs.PASS + costs.evaluation(values))
    return nodes.Project(columns=tuple(column for column, _ in outputs), input=below, outputs=values, **figures)


def with_columns(below: Node, columns: tuple[ColumnId, ...]) -> Node:
    """Make `below` yield exactly these columns."""
    if below.columns == columns:
        return below
    if isinstance(below, nodes.Project):
        values = dict(zip(below.columns, below.outputs, strict=True))
        return replace(below, columns=columns, outputs=tuple(values[c] for c in columns))
    return projected(below, [(column, tree.ColumnRef(column, 0)) for column in columns])


def branched(sides: Sequence[tuple[Expression, Node]], otherwise: Node, columns: tuple[ColumnId, ...]) -> Node:
    """Build branches that run the first side whose guard is true, or `otherwise`. All must have the same order.

    The estimates are those of `otherwise`, the side that no guard narrows. A parent that counted on a true guard could
    be arbitrarily slow without it. A join gets a rival for the other outcome (`joins.leads`).
    """
    plan = with_columns(otherwise, columns)
    for guard, node in reversed(sides):
        then = with_columns(node, columns)
        plan = nodes.Branch(columns=columns, guard=guard, then=then, otherwise=plan, **streaming(plan))
    return plan


def rows_to_read(estimates: Estimates, node: Node, want: Requirements) -> float:
    """Estimate how many rows the parent reads.

    If the plan provides only part of the order, the parent must also read the rows that tie with the last wanted one.
    """
    if node.order >= len(want.order):
        return want.rows
    if not node.order:
        return math.inf
    return want.rows + node.rows / estimates.groups((key.expression for key in want.order[: node.order]), node.rows)


def in_order(estimates: Estimates, below: Node, want: Requirements, top: nodes.Top | None = None) -> Node:
    """Sort `below` as far as needed to provide the whole requested order. `top` limits the rows that are needed."""
    keys = want.order
    if below.order >= len(keys):
        return below
    if below.order:
        ties = rows_to_read(estimates, below, Requirements(keys, 0.0))
        return nodes.TieSort(
            columns=below.columns,
            rows=below.rows,
            order=len(keys),
            startup=costs.cost_of_first(below, ties) + costs.sorting(ties),
            cost=below.cost + costs.sorting(below.rows, ties),
            input=below,
            keys=keys,
            presorted=below.order,
        )
    figures = blocking(below, costs.sorting(below.rows, math.inf if top is None else want.rows))
    return nodes.Sort(columns=below.columns, order=len(keys), input=below, keys=keys, top=top, **figures)


def is_single(node: Node) -> bool:
    """Whether a plan is guaranteed to return at most one row."""
    match node:
        case nodes.TableScan(access=access):
            return access.single
        case nodes.IndexJoin(left=left, scan=scan, kind=kind):
            return is_single(left) and (kind in ("semi", "anti") or is_single(scan))
        case nodes.Aggregate(keys=(), sets=None) | nodes.Limit(limit=tree.Const(value=1), ties=()):
            return True
        case nodes.ValuesScan(lists=lists):
            return len(lists) <= 1
        case nodes.Project(input=inner) | nodes.Filter(input=inner) | nodes.Apply(input=inner):
            return is_single(inner)
    return False
