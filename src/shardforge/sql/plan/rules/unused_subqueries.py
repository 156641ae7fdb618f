"""Subqueries whose values nobody looks at are not run: `SELECT count(*) FROM v` for a view with subqueries.

The outputs of inner select lists that come from such subqueries are left out. Volatile ones stay, as in PostgreSQL.
Source: PostgreSQL 15, remove_unused_subquery_outputs (src/backend/optimizer/path/allpaths.c).
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import Any, TypeAlias

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan.logical import Apply, Relation

Needed: TypeAlias = AbstractSet[ColumnId] | None
"""The columns that are used above; None: all of them."""


def without_unused_subqueries(relation: Relation, needed: Needed = None) -> Relation:
    """`relation` without every `Apply` that none of the `needed` columns comes from."""
    match relation:
        case tree.Project(input=inner, outputs=outputs):
            made = _made_by_subqueries(inner) if needed is not None else set()
            if needed is not None and made:
                kept = tuple(
                    (column, value)
                    for column, value in outputs
                    if column in needed or made.isdisjoint(walk.references(value)) or walk.is_volatile(value)
                )
                relation, outputs = replace(relation, outputs=kept), kept
            return _over(relation, walk.references(outputs))
        case Apply(input=inner, column=column, subquery=subquery):
            if needed is not None and column not in needed and not walk.is_volatile(subquery):
                return without_unused_subqueries(inner, needed)
            own = {output.column for output in subquery.query.outputs} | walk.references(subquery.test)
            query = replace(subquery.query, root=without_unused_subqueries(subquery.query.root, own))
            return _over(
                replace(relation, subquery=replace(subquery, query=query)), _and(needed, walk.references(subquery))
            )
        case tree.Join(left=left, right=right, condition=condition):
            used = _and(needed, walk.references((condition, right if relation.lateral else None)))
            return replace(
                relation,
                left=without_unused_subqueries(left, used),
                right=without_unused_subqueries(right, used),
            )
        case tree.Filter(condition=condition):
            return _over(relation, _and(needed, walk.references(condition)))
        case tree.Sort(keys=keys):
            return _over(relation, _and(needed, walk.references(keys)))
        case tree.Limit(limit=limit, offset=offset):
            return _over(relation, _and(needed, walk.references((limit, offset))))
        case tree.Aggregate(keys=keys, calls=calls):
            return _over(relation, walk.references((keys, calls)))
        case tree.Window(partition_by=partition_by, order_by=order_by, frame=frame, calls=calls):
            return _over(relation, _and(needed, walk.references((partition_by, order_by, frame, calls))))
        case tree.ProjectSet(outputs=outputs):
            return _over(relation, walk.references(outputs))
        case tree.Distinct() | tree.LockRows() | tree.AllowedRows():
            return _over(relation, None)
        case tree.SetOperation(left=left, right=right):
            return replace(relation, left=without_unused_subqueries(left), right=without_unused_subqueries(right))
        case tree.With(ctes=ctes, body=body):
            return replace(relation, ctes=tuple(map(_cte, ctes)), body=without_unused_subqueries(body, needed))
    return relation


def _over(relation: Any, needed: Needed) -> Relation:
    return replace(relation, input=without_unused_subqueries(relation.input, needed))


def _and(needed: Needed, more: set[ColumnId]) -> Needed:
    return None if needed is None else needed | more


def _made_by_subqueries(relation: Relation) -> set[ColumnId]:
    found: set[ColumnId] = set()
    while isinstance(relation, Apply):
        found.add(relation.column)
        relation = relation.input
    return found


def _cte(cte: tree.Cte) -> tree.Cte:
    if isinstance(cte.query, tree.Insert | tree.Update | tree.Delete):
        return cte
    if cte.recursive is not None:
        base, step, union_all = cte.recursive
        return replace(cte, recursive=(without_unused_subqueries(base), without_unused_subqueries(step), union_all))
    return replace(cte, query=without_unused_subqueries(cte.query))
