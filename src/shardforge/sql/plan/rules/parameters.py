"""Turns an uncorrelated subquery in a condition into a parameter, so that an index can look up its value.

    SELECT * FROM t WHERE id = (SELECT max(id) FROM u)   ->   $0 = (SELECT ...); SELECT * FROM t WHERE id = $0

The subquery runs when its value is first used.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import (
    Apply,
    Parameter,
    Relation,
    defined,
    free_columns,
    is_repeatable,
    with_inputs,
    with_query,
)


def subqueries_as_parameters(relation: Relation) -> Relation:
    """Apply the rule throughout a relation."""
    return _query(relation) if walk.has(relation, Apply) else relation


def _query(root: Relation) -> Relation:
    """Rewrite a part that runs as a unit, possibly once per outer row, and put its parameters above it."""
    found: list[Apply] = []
    defined_columns = defined(root)

    def visit(relation: Relation) -> Relation:
        match relation:
            case tree.With(ctes=ctes, body=body):  # a subquery must stay below the WITH queries it may read
                return replace(relation, ctes=tuple(with_query(cte, _query) for cte in ctes), body=_query(body))
            case tree.Join(left=left, right=right, lateral=True):
                return replace(relation, left=visit(left), right=_query(right))
            case Apply(input=inner, subquery=subquery):
                query = replace(subquery.query, root=subqueries_as_parameters(subquery.query.root))
                return replace(relation, input=visit(inner), subquery=replace(subquery, query=query))
            case tree.Filter(input=inner, condition=condition):
                taken: list[Apply] = []
                inner = _extract_parameters(visit(inner), walk.references(condition), defined_columns, taken)
                found.extend(taken)
                return tree.Filter(inner, _with_lazy_refs(condition, {apply.column: apply.subquery for apply in taken}))
        return with_inputs(relation, visit)

    root = visit(root)
    for apply in found:
        root = Parameter(root, apply.column, apply.subquery)
    return root


def _extract_parameters(relation: Relation, used: set[ColumnId], own: set[ColumnId], taken: list[Apply]) -> Relation:
    """Remove the subqueries that can be parameters from a condition's input, and append them to `taken`."""
    if not isinstance(relation, Apply):
        return relation
    subquery = relation.subquery
    if relation.column in used and subquery.test is None and own.isdisjoint(free_columns(subquery)):
        taken.append(relation)
        return _extract_parameters(relation.input, used, own, taken)
    inner = _extract_parameters(relation.input, used - walk.references(subquery), own, taken)
    reached = relation.reached
    if not walk.references(reached).isdisjoint(apply.column for apply in taken):
        reached = None  # evaluating it would run the subquery of a new parameter
    return replace(relation, input=inner, reached=reached)


def _with_lazy_refs(condition: tree.Expression, subqueries: dict[ColumnId, tree.Subquery]) -> tree.Expression:
    """Make a condition read the parameters lazily. A parameter is never volatile, since all rows see one value."""

    def change(node: Any) -> Any:
        ref = node.ref if isinstance(node, LazyColumn) else node
        if isinstance(ref, tree.ColumnRef) and ref.column in subqueries:
            repeatable = is_repeatable(subqueries[ref.column])
            return LazyColumn(ref, ref.type, ref.typmod, repeatable=repeatable, is_parameter=True)
        return None

    return walk.transformed(condition, change) if subqueries else condition
