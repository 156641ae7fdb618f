"""Plans the subqueries in RETURNING, ON CONFLICT DO UPDATE and row security checks.

Their input is *given* rows: rows that the data-modifying node already holds, and passes to the subplan.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan import logical, nodes
from shardforge.sql.plan.comparisons import is_leakproof
from shardforge.sql.plan.logical import columns_of, defined
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.rules.effect_order import effects_in_turn
from shardforge.sql.plan.rules.subqueries import extract_from
from shardforge.sql.plan.steps import with_columns

if TYPE_CHECKING:
    from shardforge.sql.plan.build import Builder


def values_plan(builder: Builder, expressions: tuple[tree.Expression, ...]) -> nodes.RowValues:
    """Wrap expressions over a given row, and plan them if they contain subqueries."""
    if not walk.has(expressions, tree.Subquery):
        return nodes.RowValues(expressions)
    given = tuple(sorted(walk.references(expressions) - defined(expressions)))
    values, below = _over_given(builder, expressions, given)
    outputs = tuple((builder.ids.take(), value) for value in values)
    plan = with_columns(builder.root(tree.Project(below, outputs)), tuple(column for column, _ in outputs))
    return nodes.RowValues(expressions, given, plan)


def _over_given(
    builder: Builder, expressions: tuple[tree.Expression, ...], given: tuple[ColumnId, ...]
) -> tuple[tuple[tree.Expression, ...], logical.Relation]:
    return extract_from(effects_in_turn(expressions, builder.catalog), logical.Given(given), builder.ids)


def tests_plan(builder: Builder, tests: Sequence[tree.RowTest]) -> nodes.RowTests | None:
    """Plan the checks that policies or check options apply to rows. Returns None if there are none."""
    if not tests:
        return None
    return nodes.RowTests(tuple(tests), values_plan(builder, tuple(test.condition for test in tests)))


def with_conflict(builder: Builder, insert: nodes.Insert) -> nodes.Insert:
    """Add the plans for ON CONFLICT DO UPDATE to an INSERT."""
    clause = insert.statement.conflict
    if clause is None or clause.assignments is None:
        return insert
    # If a policy hides the conflicting row and the DO UPDATE condition is false, PostgreSQL skips the row without an
    # error. So a leakproof condition runs before the policy check. Any other condition could reveal the hidden row, and
    # runs after the check.
    before_where, after_where = ((), clause.visible) if is_leakproof(clause.where) else (clause.visible, ())
    return replace(
        insert,
        where=None if clause.where is None else values_plan(builder, (clause.where,)),
        assigned=values_plan(builder, tuple(value for _, value in clause.assignments)),
        visible=tests_plan(builder, before_where),
        met=tests_plan(builder, clause.met + after_where),
        updated=tests_plan(builder, clause.updated),
    )


def returning_plan(
    builder: Builder, bound: tree.Insert | tree.Update | tree.Delete
) -> tuple[Node | None, tuple[ColumnId, ...]]:
    """Plan the RETURNING expressions, if they contain subqueries."""
    if not walk.has(bound.returning_expressions, tree.Subquery):
        return None, ()
    replaced = bound.conflict.replaced if isinstance(bound, tree.Insert) and bound.conflict else {}
    given = tuple(dict.fromkeys([*bound.row.values(), *replaced.values(), *columns_of(bound.source)]))
    values, below = _over_given(builder, bound.returning_expressions, given)
    columns = tuple(output.column for output in bound.returning or ())
    project = tree.Project(below, tuple(zip(columns, values, strict=True)))
    return builder.root(project), given
