"""Inlines a WITH query that is referenced once, as PostgreSQL does, so that conditions can be pushed into it.

    WITH w AS (SELECT * FROM t) SELECT * FROM w WHERE id = 7   ->   SELECT * FROM (SELECT * FROM t) w WHERE id = 7

A WITH query is not inlined in these cases:

- It is MATERIALIZED or recursive, or it locks, writes or is volatile.
- It reads the working table of a recursion. Its WITH node must remain, because that node invalidates the results that
  subqueries cached in the previous iteration.
- It groups or limits the rows of a set-returning function, and is referenced from a part that runs many times, such as
  a correlated subquery. Once inlined, it would be recomputed on each run, and conditions could seldom be pushed down to
  its tables.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.plan.logical import Relation, is_declared_pure, is_repeatable


def inline_with(relation: Relation, statement: tree.BoundStatement) -> Relation:
    """Apply the rule. References from other parts of `statement`, such as RETURNING, are counted too."""
    if not walk.has(relation, tree.With):
        return relation
    total_uses, local_uses = _readers(statement), _readers(relation)
    inlined: dict[int, Relation] = {}

    def change(node: Any) -> Any:
        if isinstance(node, tree.Change):  # it is planned as a separate statement
            return node
        if isinstance(node, tree.CteScan) and node.name in inlined:
            return tree.Project(inlined[node.name], tuple((own, tree.ColumnRef(c, 0)) for own, c in node.columns))
        if not isinstance(node, tree.With):
            return None
        kept = []
        for cte in node.ctes:
            changed = walk.transformed(cte, change)
            is_movable = total_uses[cte.name] == local_uses[cte.name] == 1 and cte.name not in pinned
            if is_movable and _may_inline(changed, is_repeated=cte.name in repeated):
                inlined[cte.name] = changed.query
            else:
                kept.append(changed)
        body = walk.transformed(node.body, change)
        return replace(node, ctes=tuple(kept), body=body) if kept else body

    in_changes = _readers(tuple(n for n in walk.nodes(relation) if isinstance(n, tree.Change)))
    pinned = in_changes.keys() | _over_working_tables(relation)
    repeated = _readers(tuple(_repeated_parts(relation)))
    return walk.transformed(relation, change)


def _readers(value: Any) -> Counter[int]:
    return Counter(node.name for node in walk.nodes(value) if isinstance(node, tree.CteScan))


def _over_working_tables(relation: Relation) -> set[int]:
    """Return the WITH queries that are nested in a recursive query and read it."""
    recursions = (node for node in walk.nodes(relation) if isinstance(node, tree.Cte) and node.recursive is not None)
    return {
        inner.name
        for outer in recursions
        for inner in walk.nodes(outer.recursive)
        if isinstance(inner, tree.Cte) and outer.name in _readers(inner)
    }


def _repeated_parts(relation: Relation) -> Iterator[Any]:
    """Yield the queries that run once per outer row, or once per iteration of a recursion."""
    for node in walk.nodes(relation):
        if isinstance(node, tree.Subquery) and node.outer:
            yield node.query
        elif isinstance(node, tree.Join) and node.lateral:
            yield node.right
        elif isinstance(node, tree.Cte) and node.recursive is not None:
            yield node.recursive[1]


def _may_inline(cte: tree.Cte, *, is_repeated: bool) -> bool:
    if cte.materialized or cte.recursive is not None:
        return False
    if is_repeated and walk.has(cte.query, tree.Aggregate, tree.Distinct, tree.Window, tree.Limit):
        return is_repeatable(cte.query)
    return is_declared_pure(cte.query)
