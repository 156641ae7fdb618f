"""Pushes a LIMIT below left joins.

    SELECT ... FROM post LEFT JOIN LATERAL (...) last ON true ORDER BY post.created DESC LIMIT 20

A left join preserves every row of its left side. If the sort keys come from that side, the join's first rows therefore
derive from that side's first rows, and only those need to be joined.
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.logical import Relation, columns_of, substitute, with_inputs
from shardforge.sql.types import oids


def rows_needed(limit: Expression, offset: Expression | None) -> Expression:
    """Return an expression for LIMIT + OFFSET. It is NULL, meaning all rows, if the sum could overflow a bigint."""
    if offset is None:
        return limit
    match limit, offset:
        case tree.Const(value=int() as taken), tree.Const(value=int() as skipped) if min(taken, skipped) >= 0:
            return tree.Const(taken + skipped if taken + skipped < 1 << 62 else None, oids.INT8)
    maximum = tree.Const(1 << 62, oids.INT8)
    in_range = tuple(tree.Call(469, (part, maximum), oids.BOOL, name="int8lt") for part in (limit, offset))
    total = tree.Call(463, (limit, offset), oids.INT8, name="int8pl")
    return tree.Case(((tree.BoolOp("and", in_range), total),), None, oids.INT8)


def limits_before_outer_joins(relation: Relation) -> Relation:
    """Apply the rule to every LIMIT in a relation."""
    relation = with_inputs(relation, limits_before_outer_joins)
    return _limit(relation) if isinstance(relation, tree.Limit) else relation


def _limit(limit: tree.Limit) -> tree.Limit:
    """Copy a LIMIT and its sort below the left joins whose right sides do not affect the order."""
    above, sort = (limit.input, limit.input.input) if isinstance(limit.input, tree.Project) else (None, limit.input)
    if limit.limit is None or limit.with_ties or not isinstance(sort, tree.Sort):
        return limit
    project = sort.input
    if not isinstance(project, tree.Project) or walk.is_volatile((limit.limit, limit.offset, above, project.outputs)):
        return limit
    outputs = dict(project.outputs)
    keys = tuple(replace(key, expression=substitute(key.expression, outputs)) for key in sort.keys)
    limited = _limit_left_side(project.input, keys, rows_needed(limit.limit, limit.offset))
    if limited is project.input:
        return limit
    sort = replace(sort, input=replace(project, input=limited))
    return replace(limit, input=sort if above is None else replace(above, input=sort))


def _limit_left_side(relation: Relation, keys: tuple[tree.SortKey, ...], count: Expression) -> Relation:
    if not isinstance(relation, tree.Join) or relation.kind != "left":
        return relation
    if walk.is_volatile(relation) or not walk.references(keys) <= set(columns_of(relation.left)):
        return relation
    below = _limit_left_side(relation.left, keys, count)
    if below is relation.left:
        below = tree.Limit(tree.Sort(relation.left, keys), count, None)
    return replace(relation, left=below)
