"""Plans a merge append: gets the first rows of a UNION ALL or a partitioned table by merging its sorted parts."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements
from shardforge.sql.plan.logical import Relation, is_repeatable, substitute
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.partitions import is_empty


def merged_parts(context: PlanContext, union: tree.SetOperation, want: Requirements) -> Node | None:
    """Plan a merge in the requested order. Returns None if no part provides any of it, or if all rows will be read."""
    if not (want.order and want.few and _appends(union)) or "merge_append" in context.off or not is_repeatable(union):
        return None
    parts: list[Node] = []
    has_order = False
    for relation, columns in _parts(union, union.columns):
        renaming: dict[ColumnId, Expression] = {
            output: tree.ColumnRef(column, 0) for output, column in zip(union.columns, columns, strict=True)
        }
        part_want = Requirements(substitute(want.order, renaming), want.rows)
        plan = context.build(relation, part_want)
        if is_empty(plan):
            continue
        has_order = has_order or plan.order > 0
        # For a part with few rows, sorting may be cheaper than reading in index order.
        candidates = [plan, context.build(relation, ALL)] if plan.order and plan.rows < want.rows else [plan]
        best = min((steps.in_order(context.estimates, way, part_want) for way in candidates), key=lambda way: way.cost)
        parts.append(steps.with_columns(best, columns))
    if not has_order:
        return None
    rows = sum(part.rows for part in parts)
    return nodes.Append(
        columns=union.columns,
        rows=rows,
        order=len(want.order),
        startup=sum(costs.cost_of_first(part, 1.0) for part in parts),
        cost=sum(part.cost for part in parts) + costs.sorting(rows, len(parts)),
        inputs=tuple(parts),
        keys=want.order,
    )


def _appends(relation: Relation) -> bool:
    return isinstance(relation, tree.SetOperation) and relation.all and relation.op.lower() == "union"


def _parts(relation: Relation, columns: tuple[ColumnId, ...]) -> Iterator[tuple[Relation, tuple[ColumnId, ...]]]:
    """Yield the appended relations, each with its own ids for these columns."""
    if not _appends(relation):
        yield relation, columns
        return
    for side, side_columns in ((relation.left, relation.left_columns), (relation.right, relation.right_columns)):
        names = dict(zip(relation.columns, side_columns, strict=True))
        yield from _parts(side, tuple(names[column] for column in columns))
