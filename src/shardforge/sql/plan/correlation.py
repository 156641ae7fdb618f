"""Decorrelates a subquery by lifting out the conditions that reference the outer row, so that it can be read once.

The planner uses this to turn EXISTS and IN into joins or hash lookups. In these examples `p` is the outer row. On the
left is the subquery, and on the right its uncorrelated form, with the lifted conditions after "by":

    v WHERE v.p = p.id AND EXISTS (s WHERE s.v = v.id)                 ->   v SEMI JOIN s, by v.p = p.id
    v WHERE v.p = p.id AND EXISTS (s WHERE s.v = v.id AND s.x = p.x)   ->   v JOIN s, by v.p = p.id AND s.x = p.x
    v WHERE v.p = p.id AND EXISTS (s WHERE s.x = p.x)                  ->   v, by v.p = p.id; s is joined to p

Invariant: the result is valid only for EXISTS and IN, because its rows may be duplicated or reordered.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import (
    Apply,
    Parameter,
    Relation,
    columns_of,
    free_columns,
    is_pure,
    is_repeatable,
    pass_through,
    with_conditions,
)


class Lifted(NamedTuple):
    """An uncorrelated subquery. Its rows match an outer row if they satisfy `conditions`."""

    relation: Relation
    conditions: tuple[Expression, ...] = ()
    beside: tuple[tree.Join, ...] = ()
    """Semi and anti joins that the outer row must also satisfy. The outer row replaces their left inputs."""


def lifted_from(root: Relation, *, has_values: bool, nested: bool) -> Lifted | None:
    """Decorrelate a subquery. Returns None if it depends on the outer row other than through liftable conditions.

    `has_values` means that its outputs are needed. `nested` allows lifting conditions from below its joins and its own
    subqueries.
    """
    lifting = _Lifting(root, nested=nested)
    return lifting.of(root if has_values else _without_values(root))


def pulled_up_conditions(subquery: tree.Subquery, row: Relation) -> list[Expression]:
    """Return the conditions of a subquery that PostgreSQL tests directly on the rows of `row`, before it joins them.

    It does so only for an EXISTS whose WHERE alone is correlated, and only with that relation. Any other subquery runs
    after the row's other conditions, which may keep it from failing.

    Source: PostgreSQL 15, convert_EXISTS_sublink_to_join (src/backend/optimizer/plan/subselect.c).
    """
    where = _without_values(subquery.query.root)
    if subquery.kind != "exists" or not isinstance(where, tree.Filter) or free_columns(where.input):
        return []
    outer = free_columns(where)
    if not outer.issubset(columns_of(row)):
        return []
    return [part for part in walk.conjuncts(where.condition) if walk.references(part) <= outer and is_repeatable(part)]


def _without_values(relation: Relation) -> Relation:
    """Strip the top operators that cannot affect whether a relation is empty."""
    while True:
        match relation:
            case tree.Project() | tree.Sort() | tree.Distinct(on=()):
                pass
            # Django writes EXISTS (... LIMIT 1). The plan cache parameterizes only a LIMIT of 2 or more.
            case tree.Limit(limit=tree.Const(value=int() as count) | tree.Param(expected=count), offset=None) if (
                count > 0
            ):
                pass
            case tree.Aggregate(keys=keys, calls=(), sets=None) if keys and is_pure(keys):
                pass
            case Apply(subquery=subquery) if is_pure(subquery):
                pass
            case _:
                return relation
        relation = relation.input


class _Lifting:
    def __init__(self, root: Relation, *, nested: bool) -> None:
        self._outer = free_columns(root)
        self._nested = nested and bool(self._outer) and is_repeatable(root)

    def _is_correlated(self, value: Any) -> bool:
        return bool(self._outer) and not self._outer.isdisjoint(walk.references(value))

    def of(self, relation: Relation) -> Lifted | None:
        """Decorrelate a part of the subquery. It keeps its columns, and adds those that the lifted conditions need."""
        yield_point()
        match relation:
            case tree.Sort(input=inner):
                return self.of(inner)
            case tree.Project(outputs=outputs) if not walk.is_volatile(outputs):
                return None if self._is_correlated(outputs) else self._project(relation)
            case tree.Filter(input=inner, condition=condition):
                below = self.of(inner)
                return None if below is None else self._filtered(below, condition)
        if not self._is_correlated(relation):
            return Lifted(relation)
        match relation if self._nested else None:
            case tree.Join():
                return self._join(relation)
            case Apply(subquery=subquery) | Parameter(subquery=subquery) if not self._is_correlated(subquery):
                return self._lift_through(relation)
            case tree.AllowedRows():
                return self._lift_through(relation)
        return None

    def _lift_through(self, relation: Relation) -> Lifted | None:
        below = self.of(relation.input)
        return None if below is None else below._replace(relation=replace(relation, input=below.relation))

    def _project(self, project: tree.Project) -> Lifted | None:
        below = self.of(project.input)
        if below is None:
            return None
        wanted = walk.references(below.conditions) & set(columns_of(below.relation)) - set(columns_of(project))
        return below._replace(relation=tree.Project(below.relation, project.outputs + pass_through(sorted(wanted))))

    def _split_condition(self, condition: Expression | None) -> tuple[list[Expression], list[Expression]] | None:
        """Split a condition into local and lifted conjuncts. Returns None if a correlated one cannot be lifted."""
        lifted, local = walk.partition(walk.conjuncts(condition), self._is_correlated)
        return None if any(walk.is_volatile(part) or walk.has(part, LazyColumn) for part in lifted) else (local, lifted)

    def _filtered(self, below: Lifted, condition: Expression) -> Lifted | None:
        split = self._split_condition(condition)
        if split is None:
            return None
        return Lifted(with_conditions(below.relation, split[0]), (*below.conditions, *split[1]), below.beside)

    def _is_about_outer_row(self, join: tree.Join) -> bool:
        """Whether a join's right side and condition depend only on the outer row, and not on the join's left input."""
        is_closed = not free_columns(join.right)
        return is_closed and free_columns((join.right, join.condition)) <= self._outer

    def _join(self, join: tree.Join) -> Lifted | None:
        if join.kind == "right" and not join.lateral:
            join = replace(join, kind="left", left=join.right, right=join.left)
        left = None if join.kind in ("full", "right") else self.of(join.left)
        if left is None:
            return None
        if not self._is_correlated((join.right, join.condition)):
            return left._replace(relation=replace(join, left=left.relation))
        if join.kind in ("semi", "anti") and self._is_about_outer_row(join):
            return left._replace(beside=(*left.beside, join))
        if join.kind in ("left", "anti"):  # whether a row has a match would depend on the outer row
            return None
        right, split = self.of(join.right), self._split_condition(join.condition)
        if right is None or split is None:
            return None
        if not set(columns_of(left.relation)).isdisjoint(columns_of(right.relation)):  # two copies of one subquery
            return None
        # A semi join becomes an inner one, because the lifted conditions need the columns of its right side.
        joined = tree.Join("inner", left.relation, right.relation, walk.conjunction(split[0]), join.lateral)
        return Lifted(joined, (*left.conditions, *right.conditions, *split[1]), left.beside + right.beside)
