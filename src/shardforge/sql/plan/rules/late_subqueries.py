"""Subqueries in select lists are computed for the rows that a LIMIT leaves.

    SELECT id, (SELECT ... WHERE x = a.id) AS s FROM a ORDER BY y LIMIT 20

`s` is of no use to the sort. So the subquery's `Apply` goes above the LIMIT.
Source: PostgreSQL 15, make_sort_input_target (src/backend/optimizer/plan/planner.c).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Apply, Relation, columns_of, passing_on, substitute, with_inputs


@dataclass(frozen=True, slots=True)
class _Late:
    """The part of a select list that is left for later."""

    applies: tuple[Apply, ...]
    """From the lowest to the highest."""
    outputs: tuple[tuple[ColumnId, Expression], ...]


def _postponed(relation: Relation, keys: Sequence[Expression]) -> tuple[Relation, _Late] | None:
    """The input of a sort without the subqueries that its keys do not use; None when it has no such."""
    if not isinstance(relation, tree.Project):
        return None
    relation = _flat(relation)
    if not isinstance(relation.input, Apply):
        return None
    made: set[ColumnId] = set()
    inner: Relation = relation.input
    applies: list[Apply] = []
    while isinstance(inner, Apply):
        made.add(inner.column)
        applies.append(inner)
        inner = inner.input
    used = walk.references(tuple(keys))
    late = {
        column: value
        for column, value in relation.outputs
        if column not in used and not walk.is_volatile(value) and not made.isdisjoint(walk.references(value))
    }
    early = {column: value for column, value in relation.outputs if column not in late}
    needed = walk.references(tuple(early.values()))
    later: list[Apply] = []
    for apply in applies:
        if apply.column in needed or walk.is_volatile(apply.subquery):
            needed |= walk.references(apply.subquery)
        else:
            later.append(apply)
    if not later:
        return None
    below = inner
    moved = {apply.column for apply in later}
    for apply in reversed(applies):
        if apply.column not in moved:
            below = replace(apply, input=below)
    wanted = walk.references((tuple(late.values()), tuple(apply.subquery for apply in later)))
    for column in columns_of(below):
        if column in wanted:
            early.setdefault(column, tree.ColumnRef(column, 0))
    lighter = replace(relation, input=below, outputs=tuple(early.items()))
    return lighter, _Late(tuple(reversed(later)), tuple(late.items()))


def _with_late(relation: Relation, late: _Late) -> Relation:
    outputs = dict(passing_on(columns_of(relation))) | dict(late.outputs)
    for apply in late.applies:
        relation = replace(apply, input=relation)
    return tree.Project(relation, tuple(outputs.items()))


def limits_before_subqueries(relation: Relation) -> Relation:
    """The rule."""
    relation = with_inputs(relation, limits_before_subqueries)
    return _limit(relation) if isinstance(relation, tree.Limit) else relation


def _limit(limit: tree.Limit) -> Relation:
    """The first rows by an order that no subquery decides, and then the subqueries for these."""
    above, sort = (limit.input, limit.input.input) if isinstance(limit.input, tree.Project) else (None, limit.input)
    if not isinstance(sort, tree.Sort) or walk.is_volatile(above):
        return limit
    postponed = _postponed(sort.input, tuple(key.expression for key in sort.keys))
    if postponed is None:
        return limit
    lighter, late = postponed
    made = _with_late(replace(limit, input=replace(sort, input=lighter)), late)
    return made if above is None else replace(above, input=made)


def _flat(project: tree.Project) -> tree.Project:
    """A select list over another one as one, where nothing is computed twice for that."""
    while isinstance(project.input, tree.Project) and isinstance(project.input.input, tree.Project | Apply):
        inner = dict(project.input.outputs)
        used = [node.column for node in walk.nodes(project.outputs) if isinstance(node, tree.ColumnRef)]
        computed = [column for column in used if not isinstance(inner.get(column), tree.ColumnRef)]
        twice = len(set(computed)) < len(computed)
        if twice or walk.has(project.outputs, LazyColumn) or walk.is_volatile(project.input.outputs):
            break
        outputs = tuple((column, substitute(value, inner)) for column, value in project.outputs)
        project = replace(project, input=project.input.input, outputs=outputs)
    return project
