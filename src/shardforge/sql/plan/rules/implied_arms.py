"""Derives single-table filters from an OR over several tables, for each table that all arms restrict.

    a JOIN b ON ... AND (a.x = 1 AND b.y = 2 OR a.x = 3 AND b.y = 4)   ->   the same, with a.x = 1 OR a.x = 3 on a

Only comparisons are copied, because anything else might fail without the conditions that guarded it.

Source: PostgreSQL 15, extract_restriction_or_clauses (src/backend/optimizer/util/orclauses.c).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import product

from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.comparisons import arms_of, is_discreet
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Apply, Relation, columns_of, with_inputs
from shardforge.sql.plan.rules.pushdown import push_into


def split_or(relation: Relation) -> Relation:
    """Add the single-table filters that a relation's ORs imply."""
    return _split(relation) if any(map(_ors, walk.nodes(relation))) else relation


def _ors(node: object) -> list[Expression]:
    """Return the ORs among the conditions of a join, or of a filter above a join or an `Apply`."""
    if type(node) is tree.Join or (type(node) is tree.Filter and type(node.input) in (tree.Join, Apply)):
        return [part for part in walk.conjuncts(node.condition) if type(part) is tree.BoolOp and part.op == "or"]
    return []


def _split(relation: Relation) -> Relation:
    relation = with_inputs(relation, _split)
    ors = _ors(relation)
    if not ors or walk.is_volatile(relation.condition):
        return relation
    if isinstance(relation, tree.Filter):
        return replace(relation, input=_narrowed(relation.input, ors))
    # An outer or anti join also needs the rows that have no match.
    left = _narrowed(relation.left, ors) if relation.kind in ("inner", "semi") else relation.left
    right = relation.right if relation.kind in ("full", "right") else _narrowed(relation.right, ors)
    return replace(relation, left=left, right=right)


def _narrowed(side: Relation, ors: list[Expression]) -> Relation:
    """Push into `side` the single-table conditions that the ORs imply."""
    implied: list[Expression] = []
    for columns, condition in product(_tables(side), ors):
        restrictions = [_comparisons_on(arm, columns) for arm in each(arms_of(condition))]
        if all(restrictions) and not walk.references(condition) <= columns:
            implied.append(tree.BoolOp("or", tuple(filter(None, restrictions))))
    return push_into(side, implied)


def _comparisons_on(arm: Expression, columns: set[ColumnId]) -> Expression | None:
    """Return an arm's comparisons on these columns.

    Comparisons of parameters alone are included, because they may keep a later comparison from failing.
    """
    comparisons = [part for part in walk.conjuncts(arm) if walk.references(part) <= columns and is_discreet(part)]
    comparisons = [part for part in comparisons if not walk.has(part, LazyColumn)]
    return walk.conjunction(comparisons) if walk.references(comparisons) else None


def _tables(side: Relation) -> Iterator[set[ColumnId]]:
    """Yield the columns of each join input: a table, or a subquery that is planned as a unit."""
    if isinstance(side, tree.Filter | Apply):
        yield from _tables(side.input)
    elif isinstance(side, tree.Join):
        yield from _tables(side.left)
        if side.kind not in ("semi", "anti"):
            yield from _tables(side.right)
    else:
        yield set(columns_of(side))
