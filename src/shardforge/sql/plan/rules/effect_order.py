"""Orders conditions that have side effects relative to subquery conditions and view conditions, as PostgreSQL does.

The order of evaluation decides for which rows a function such as `send` below is called, so applications can observe
it. This rule reproduces the order that PostgreSQL's planner would choose:

    WHERE send(id) AND id NOT IN (SELECT ...)     the subquery runs first, because it is hashed and thus cheap
    WHERE send(id) AND id IN (SELECT ...)         the semi join runs first, as when its subquery drives the plan
    WHERE NOT EXISTS (SELECT ...) AND send(id)    the anti join runs last, as in all of PostgreSQL's plans

Each such condition becomes a separate filter. Without side effects, conditions with subqueries run after all others. A
*guard* here is a condition that runs before one with side effects, and so keeps rows from reaching it.

A condition with side effects is also pushed into the branches of a UNION or INTERSECT, and below a volatile select
list. PostgreSQL plans these as subqueries, and pushes all conditions into them except those that need a subplan.

Source: PostgreSQL 15, order_qual_clauses (createplan.c), cost_subplan (costsize.c), subplan_is_hashable (subselect.c),
subquery_is_pushdown_safe and qual_is_pushdown_safe (allpaths.c), is_safe_append_member (prepjointree.c).
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any, Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import has_effects
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import as_comparison, distinguishes_equals
from shardforge.sql.plan.lazy import leaves
from shardforge.sql.plan.logical import (
    Relation,
    acts_on,
    columns_of,
    free_columns,
    is_computed,
    is_declared_pure,
    is_pure,
    substitute,
    with_conditions,
)
from shardforge.sql.plan.rules.cheap_first import evaluation_cost
from shardforge.sql.plan.rules.pushdown import for_sides

_SCAN_COST: Final = 3_000.0
"""The cost of a subquery that reads a table for each row. An operator costs 1, and a function 100."""


def effects_in_turn[T](value: T, catalog: CatalogSnapshot) -> T:
    """Apply the rule to a relation or to expressions."""
    return (
        _Turns(catalog).everywhere(value) if walk.has(value, tree.Filter, tree.Join) and has_effects(value) else value
    )


class _Turns:
    def __init__(self, catalog: CatalogSnapshot) -> None:
        self._catalog = catalog

    def everywhere[T](self, value: T) -> T:
        return walk.transformed(value, self._changed)

    def _changed(self, node: Any) -> Any:
        is_inner = isinstance(node, tree.Join) and node.kind == "inner"
        if not (is_inner or isinstance(node, tree.Filter)):
            return None
        if is_inner and not (walk.has(node.condition, tree.Subquery) and acts_on(node.condition, node)):
            return None
        conditions = walk.conjuncts(node.condition)
        inner = replace(node, condition=None) if is_inner else node.input
        if _is_planned_apart(inner) and (pushed := self._push_into_subquery(inner, list(conditions))) is not None:
            return pushed
        row_columns, remaining = set(columns_of(inner)), []
        for condition in conditions:
            lower = _beside_effects(inner, condition) if self._is_guard(condition, inner, row_columns) else None
            if lower is None:
                remaining.append(condition)
            else:
                inner = lower
        return self._filtered(self.everywhere(inner), list(self.everywhere(tuple(remaining))), row_columns)

    def _push_into_subquery(self, relation: Relation, conditions: list[Expression]) -> Relation | None:
        """Push conditions into a relation that PostgreSQL plans as a separate subquery, and apply the rule inside.

        Returns None if the conditions stay above the relation.
        """
        if isinstance(relation, tree.Filter):
            return self._push_into_subquery(relation.input, [*walk.conjuncts(relation.condition), *conditions])
        if isinstance(relation, tree.SetOperation):
            return self._push_into_branches(relation, conditions)
        values = dict(relation.outputs)
        if walk.has([values.get(column) for column in walk.references(conditions)], tree.Subquery):
            return None
        if is_declared_pure(relation.outputs):
            lower = self._push_into_subquery(relation.input, [substitute(one, values) for one in conditions])
            return None if lower is None else replace(relation, input=lower, outputs=self.everywhere(relation.outputs))
        down = [one for one in conditions if _may_enter(relation, one)]
        if not any(acts_on(one, relation) for one in down):
            return None
        lower = replace(relation, input=with_conditions(relation.input, [substitute(one, values) for one in down]))
        return self._filter_above(lower, [one for one in conditions if one not in down])

    def _push_into_branches(self, operation: tree.SetOperation, conditions: list[Expression]) -> Relation | None:
        subqueries = [node for node in walk.nodes(conditions) if isinstance(node, tree.Subquery)]
        if operation.orders or not is_pure(subqueries):  # each branch would rerun the subquery
            return None
        pushed = conditions if _is_union_all(operation) else [one for one in conditions if _may_enter(operation, one)]
        effectful = [one for one in pushed if acts_on(one, operation)]
        if not effectful and not (walk.has(pushed, tree.Subquery) and has_effects(operation)):
            return None
        if not _is_union_all(operation) and any(
            distinguishes_equals(one, operation.columns) for one in pushed if one not in effectful
        ):
            return None
        left, right = map(self._branch, (operation.left, operation.right), for_sides(operation, pushed))
        remaining = self.everywhere(tuple(one for one in conditions if one not in pushed))
        return self._filtered(replace(operation, left=left, right=right), list(remaining), set(operation.columns))

    def _branch(self, branch: Relation, conditions: list[Expression]) -> Relation:
        row_columns = set(columns_of(branch))
        late = [] if _is_appended_scan(branch) else [one for one in conditions if _needs_subplan(one, row_columns)]
        return self._filter_above(with_conditions(branch, [one for one in conditions if one not in late]), late)

    def _filter_above(self, relation: Relation, conditions: list[Expression]) -> Relation:
        """Rewrite a relation, and put the conditions above it without pushing them in."""
        staying = list(self.everywhere(tuple(conditions)))
        return self._filtered(self.everywhere(relation), staying, set(columns_of(relation)))

    def _filtered(self, inner: Relation, conditions: list[Expression], row_columns: set[ColumnId]) -> Relation:
        effectful = [condition for condition in conditions if acts_on(condition, inner)]
        if not effectful or not walk.has(conditions, tree.Subquery):
            return with_conditions(inner, conditions)
        ordered = [one for one in conditions if one in effectful or walk.has(one, tree.Subquery)]
        result = with_conditions(inner, [one for one in conditions if one not in ordered])
        for condition in sorted(ordered, key=lambda one: self._cost(one, row_columns)):
            result = tree.Filter(result, condition)
        return result

    def _is_guard(self, condition: Expression, inner: Relation, own: set[ColumnId]) -> bool:
        """Whether a condition may be evaluated before the side-effecting calls in a view or join below it.

        Conditions without subqueries or side effects give False, because the pushdown rule moves them anyway.
        """
        if acts_on(condition, inner):  # below a join, it would act on other rows
            return not walk.has(inner, tree.Join)
        return walk.has(condition, tree.Subquery) and is_pure(condition) and self._cost(condition, own) < _SCAN_COST

    def _cost(self, condition: Expression, own: set[ColumnId]) -> float:
        """Return PostgreSQL's cost of a condition for each row, whose columns are `own`.

        A semi join costs -inf so that it sorts first, and an anti join +inf so that it sorts last.
        """
        match condition:
            case tree.Subquery() if _becomes_join(condition, own):
                return -math.inf
            case tree.BoolOp(op="not", args=(tree.Subquery(kind="exists") as absent,)) if _becomes_join(absent, own):
                return math.inf
        cost = evaluation_cost(walk.rewrite(condition, _only_test), self._catalog)
        for leaf, _ in leaves(condition):
            if isinstance(leaf, tree.Subquery) and _runs_for_each_row(leaf, own):
                cost += _SCAN_COST if walk.has(leaf.query, tree.Scan) else evaluation_cost(leaf.query, self._catalog)
        return cost


def _is_planned_apart(relation: Relation) -> bool:
    """Whether PostgreSQL plans a relation as a separate subquery.

    That holds for a set operation or a volatile select list, even under views that PostgreSQL flattens.
    """
    while isinstance(relation, tree.Filter | tree.Project):
        if isinstance(relation, tree.Project) and not is_declared_pure(relation.outputs):
            return True
        relation = relation.input
    return isinstance(relation, tree.SetOperation)


def _is_union_all(relation: Relation) -> bool:
    return isinstance(relation, tree.SetOperation) and relation.op == "union" and relation.all


def _is_appended_scan(branch: Relation) -> bool:
    """Whether PostgreSQL flattens a branch of UNION ALL, and so evaluates all conditions in the branch's scans."""
    while isinstance(branch, tree.Project) and is_declared_pure(branch.outputs):
        branch = branch.input
    return isinstance(branch, tree.Scan | tree.Values) or _is_union_all(branch)


def _may_enter(subquery: Relation, condition: Expression) -> bool:
    return not _needs_subplan(condition, set(columns_of(subquery))) and _admits(subquery, walk.references(condition))


def _admits(subquery: Relation, used: set[ColumnId]) -> bool:
    """Whether PostgreSQL pushes a volatile condition on the `used` columns into a subquery."""
    if isinstance(subquery, tree.SetOperation):
        sides = (subquery.left, subquery.left_columns), (subquery.right, subquery.right_columns)
        return subquery.op != "except" and all(
            _admits(side, {source for source, output in zip(columns, subquery.columns, strict=True) if output in used})
            for side, columns in sides
        )
    if not isinstance(subquery, tree.Project):
        return False
    values, inner = [value for column, value in subquery.outputs if column in used], subquery.input
    if isinstance(inner, tree.Window | tree.ProjectSet | tree.Limit | tree.Distinct) or not is_declared_pure(values):
        return False
    is_cast_of_branch = isinstance(inner, tree.Project | tree.SetOperation) and is_declared_pure(subquery.outputs)
    return not (is_cast_of_branch and any(map(is_computed, values)))


def _needs_subplan(condition: Expression, row_columns: set[ColumnId]) -> bool:
    """Whether a condition has a subquery that PostgreSQL does not evaluate just once in advance."""
    subqueries = (leaf for leaf, _ in leaves(condition) if isinstance(leaf, tree.Subquery))
    return any(one.kind in ("any", "all") or not row_columns.isdisjoint(free_columns(one.query)) for one in subqueries)


def _beside_effects(relation: Relation, guard: Expression) -> Relation | None:
    """Add `guard` to the relation's lowest filter or join with side effects. Returns None if it cannot move there."""
    match relation:
        case tree.Filter(input=inner, condition=condition):
            if (lower := _beside_effects(inner, guard)) is not None:
                return replace(relation, input=lower)
            return _with_guard(relation, guard) if acts_on(condition, inner) else None
        case tree.Project(input=inner, outputs=outputs) if is_pure(outputs):
            used = [value for column, value in outputs if column in walk.references(guard)]
            lower = None if walk.has(used, tree.Subquery) else _beside_effects(inner, substitute(guard, dict(outputs)))
            return None if lower is None else replace(relation, input=lower)
        case tree.Join(kind=kind, left=left, right=right):
            is_inner = kind in ("inner", "cross")
            for name, side, other in (("left", left, right), ("right", right, left)):
                may_enter = (is_inner or kind == name) and walk.references(guard).isdisjoint(columns_of(other))
                if may_enter and (lower := _beside_effects(side, guard)) is not None:
                    return replace(relation, **{name: lower})
            return _with_guard(relation, guard) if kind == "inner" and acts_on(relation.condition, relation) else None
    return None


def _with_guard(relation: Relation, guard: Expression) -> Relation:
    return replace(relation, condition=walk.conjunction([*walk.conjuncts(relation.condition), guard]))


def _only_test(node: Any) -> Any:
    if not isinstance(node, tree.Subquery):
        return None
    return tree.ColumnRef(ColumnId(0), node.type) if node.test is None else walk.rewrite(node.test, _only_test)


def _becomes_join(subquery: tree.Subquery, row_columns: set[ColumnId]) -> bool:
    """Whether PostgreSQL converts a subquery that is an entire condition into a join."""
    is_correlated = not row_columns.isdisjoint(free_columns(subquery.query))
    if subquery.kind == "exists":
        return is_correlated and is_pure(subquery)
    return subquery.kind == "any" and not is_correlated and is_pure(subquery.test)


def _runs_for_each_row(subquery: tree.Subquery, row_columns: set[ColumnId]) -> bool:
    """Whether PostgreSQL neither computes its value once nor hashes its rows."""
    if subquery.kind == "all" or not row_columns.isdisjoint(free_columns(subquery.query)):
        return True
    comparisons = map(as_comparison, walk.conjuncts(subquery.test))
    return subquery.kind == "any" and not all(one is not None and one.strategy == EQUAL for one in comparisons)
