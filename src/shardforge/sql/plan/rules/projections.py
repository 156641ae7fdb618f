"""Pulls select lists, and the subqueries in them, above joins.

    (SELECT id, a + 1 AS b FROM t JOIN u ...) v JOIN w ON w.b = v.b   ->   t JOIN u ... JOIN w ON w.b = t.a + 1

A view is then no longer a single join input, so each of its tables can be looked up by index or can come first. On the
nullable side of an outer join, only plain columns can move. A LATERAL join that uses the left row only in its
conditions becomes a plain join.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import (
    Apply,
    Relation,
    columns_of,
    free_columns,
    is_repeatable,
    pass_through,
    substitute,
    with_conditions,
    with_inputs,
)
from shardforge.sql.plan.rules.pushdown import push_down_conditions


def lift_projections(relation: Relation) -> Relation:
    """Apply the rule, and push conditions down again if anything changed."""
    lifted = _lifted(relation) if walk.has(relation, tree.Join) else relation
    return relation if lifted is relation else push_down_conditions(lifted)


def _lifted(relation: Relation) -> Relation:
    relation = with_inputs(relation, _lifted)
    return _join(relation) if isinstance(relation, tree.Join) and relation.kind != "right" else relation


def _join(join: tree.Join) -> Relation:
    if not walk.is_volatile(join.condition):
        lifted = _from_left(join) or _from_right(join)
        if lifted is not None:
            return lifted
    return _without_lateral(join) if join.lateral else join


def _from_left(join: tree.Join) -> Relation | None:
    left = join.left
    if isinstance(left, tree.Project) and _may_move(left, nullable=join.kind == "full"):
        values = dict(left.outputs)
        if _uses_subquery_output(values, (join.condition, join.right if join.lateral else None)):
            return None
        right = substitute(join.right, values) if join.lateral else join.right
        below = replace(join, left=left.input, right=right, condition=substitute(join.condition, values))
        return _over(_join(below), columns_of(join), values)
    if isinstance(left, Apply) and join.kind != "full" and _is_unused_by_join(left, join):
        return replace(left, input=_join(replace(join, left=left.input)))
    return None


def _from_right(join: tree.Join) -> Relation | None:
    right = join.right
    if isinstance(right, tree.Project) and _may_move(right, nullable=join.kind in ("left", "full")):
        values = dict(right.outputs)
        if _uses_subquery_output(values, join.condition):
            return None
        below = replace(join, right=right.input, condition=substitute(join.condition, values))
        return _over(_join(below), columns_of(join), values)
    if isinstance(right, Apply) and join.kind == "inner" and _is_unused_by_join(right, replace(join, lateral=False)):
        return replace(right, input=_join(replace(join, right=right.input)))
    return None


def _may_move(project: tree.Project, *, nullable: bool) -> bool:
    if not nullable:
        return not walk.is_volatile(project.outputs)
    input_columns = set(columns_of(project.input))
    return all(isinstance(value, tree.ColumnRef) and value.column in input_columns for _, value in project.outputs)


def _uses_subquery_output(values: Mapping[ColumnId, Expression], users: object) -> bool:
    """Whether the join itself uses an output that runs a subquery."""
    return any(walk.has(values[column], LazyColumn) for column in walk.references(users) & values.keys())


def _is_unused_by_join(apply: Apply, join: tree.Join) -> bool:
    """Whether the join does not use a subquery's value, and the subquery may safely move above it."""
    used = walk.references((join.condition, join.right if join.lateral else None))
    return apply.column not in used and is_repeatable(apply.subquery)


def _over(below: Relation, columns: tuple[ColumnId, ...], values: Mapping[ColumnId, Expression]) -> Relation:
    outputs = tuple((column, values.get(column, same)) for column, same in pass_through(columns))
    if isinstance(below, tree.Project) and all(isinstance(value, tree.ColumnRef) for _, value in below.outputs):
        return tree.Project(below.input, substitute(outputs, dict(below.outputs)))
    return tree.Project(below, outputs)


def _without_lateral(join: tree.Join) -> Relation:
    right, conditions, left = join.right, [], set(columns_of(join.left))
    if isinstance(join.right, tree.Filter):
        right, conditions = join.right.input, walk.conjuncts(join.right.condition)
    if not left.isdisjoint(free_columns(right)) or not is_repeatable(join.right):
        return join
    local = [part for part in conditions if left.isdisjoint(walk.references(part))]
    joining = [*(part for part in conditions if part not in local), *walk.conjuncts(join.condition)]
    return replace(join, right=with_conditions(right, local), condition=walk.conjunction(joining), lateral=False)
