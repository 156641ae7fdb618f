"""Moves a select list and its subqueries above a LIMIT, so that they are computed only for the returned rows.

    SELECT id, (SELECT ... WHERE x = a.id) AS s FROM a ORDER BY y LIMIT 20

The sort does not need `s`, so `s` moves above the LIMIT together with the `Apply` node that runs its subquery. An
impure expression stays below the LIMIT, because its side effects must also occur for the rows that OFFSET skips.
`plan.postponing` moves such an expression after the sort.

Source: PostgreSQL 15, make_sort_input_target (src/backend/optimizer/plan/planner.c).
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import observable, sees
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import (
    Apply,
    Relation,
    columns_of,
    is_computed,
    is_pure,
    pass_through,
    substitute,
    with_inputs,
)


@dataclass(frozen=True, slots=True)
class _Late:
    """The postponed part of a select list."""

    applies: tuple[Apply, ...]
    """The subqueries that move, from the lowest to the highest."""
    outputs: tuple[tuple[ColumnId, Expression], ...]


def _postponed(relation: Relation, used: set[ColumnId]) -> tuple[Relation, _Late] | None:
    """Split off the outputs that are not `used` for sorting or locking. Returns None if nothing can be postponed."""
    if not isinstance(relation, tree.Project):
        return None
    relation = _merge_projections(relation)
    late = {c: value for c, value in relation.outputs if c not in used and is_computed(value) and is_pure(value)}
    if late and (changes := observable(relation)):
        late = {column: value for column, value in late.items() if not sees(value, changes)}
    inner: Relation = relation.input
    applies: list[Apply] = []
    while isinstance(inner, Apply):
        applies.append(inner)
        inner = inner.input
    made = {apply.column for apply in applies}
    late |= {c: v for c, v in relation.outputs if c not in used and not is_computed(v) and walk.references(v) & made}
    if not late:
        return None
    early = {column: value for column, value in relation.outputs if column not in late}
    needed = walk.references(tuple(early.values()))
    later: list[Apply] = []
    for apply in applies:
        if apply.column in needed or not _may_postpone(apply):
            needed |= walk.references((apply.subquery, apply.reached))
        else:
            later.append(apply)
    below = inner
    moved = {apply.column for apply in later}
    for apply in reversed(applies):
        if apply.column not in moved:
            below = replace(apply, input=below)
    late_inputs = walk.references((tuple(late.values()), tuple((apply.subquery, apply.reached) for apply in later)))
    for column in columns_of(below):
        if column in late_inputs:
            early.setdefault(column, tree.ColumnRef(column, 0))
    reduced = replace(relation, input=below, outputs=tuple(early.items()))
    return reduced, _Late(tuple(reversed(later)), tuple(late.items()))


def _may_postpone(relation: Relation) -> bool:
    """Whether a node maps each row to exactly one row, without side effects."""
    if isinstance(relation, Apply):
        return relation.lazy or is_pure(relation.subquery)
    return isinstance(relation, tree.Project) and is_pure(relation.outputs)


def _with_late(relation: Relation, late: _Late, columns: tuple[ColumnId, ...]) -> Relation:
    for apply in late.applies:
        relation = replace(apply, input=relation)
    return tree.Project(relation, tuple((dict(pass_through(columns)) | dict(late.outputs)).items()))


def limits_before_subqueries(relation: Relation) -> Relation:
    """Apply the rule to every LIMIT in a relation."""
    relation = with_inputs(relation, limits_before_subqueries)
    return _limit(relation) if isinstance(relation, tree.Limit) else relation


def _limit(limit: tree.Limit) -> Relation:
    """Move everything that can be postponed above one LIMIT."""
    inner: Relation = limit.input
    if _may_postpone(inner):
        lower = replace(limit, input=inner.input)
        below = _limit(lower)
        computes = isinstance(inner, Apply) or any(is_computed(value) for _, value in inner.outputs)
        return replace(inner, input=below) if computes or below is not lower else limit
    steps: list[Relation] = [limit]
    used: set[ColumnId] = set()
    if isinstance(inner, tree.LockRows):
        steps.append(inner)
        used, inner = {column for column, _ in inner.keys}, inner.input
    if isinstance(inner, tree.Sort):
        steps.append(inner)
        used, inner = used | walk.references(inner.keys), inner.input
    postponed = _postponed(inner, used)
    if postponed is None:
        return limit
    reduced, late = postponed
    for step in reversed(steps):
        reduced = replace(step, input=reduced)
    return _with_late(reduced, late, columns_of(limit))


def _merge_projections(project: tree.Project) -> tree.Project:
    """Merge stacked projections, as long as nothing would be computed twice."""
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
