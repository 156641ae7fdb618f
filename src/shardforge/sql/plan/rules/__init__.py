"""The rewriting rules: functions from tree to tree that keep the meaning. `RULES` has them in their order.

`tests/golden/plans` has a file for each rule, with plans before and after it. A session can switch off each rule that
is not `needed`, and its answers stay the same.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan.logical import ColumnIds, Relation
from shardforge.sql.plan.rules.cheap_first import cheap_conditions_first
from shardforge.sql.plan.rules.common_arms import factor_or
from shardforge.sql.plan.rules.early_limits import limits_before_outer_joins
from shardforge.sql.plan.rules.equalities import pass_on_equalities
from shardforge.sql.plan.rules.implied_arms import split_or
from shardforge.sql.plan.rules.inlining import inline_with
from shardforge.sql.plan.rules.late_subqueries import limits_before_subqueries
from shardforge.sql.plan.rules.outputs import compute_outputs_where_used
from shardforge.sql.plan.rules.parameters import subqueries_as_parameters
from shardforge.sql.plan.rules.projections import lift_projections
from shardforge.sql.plan.rules.pushdown import push_down_conditions
from shardforge.sql.plan.rules.routines import compute_routines_first
from shardforge.sql.plan.rules.simplify import simplify_conditions
from shardforge.sql.plan.rules.subqueries import subqueries_as_columns, subqueries_as_joins
from shardforge.sql.plan.rules.turns import effects_in_turn
from shardforge.sql.plan.rules.unused import without_unused_columns, without_unused_joins


class Scope(NamedTuple):
    """The statement of which a relation is a part."""

    statement: tree.BoundStatement
    ids: ColumnIds
    catalog: CatalogSnapshot
    off: frozenset[str]
    """The names of the rules and paths that the session has switched off."""


class Rule(NamedTuple):
    """A rewriting rule."""

    name: str
    reason: str
    apply: Callable[[Relation, Scope], Relation]
    needed: bool = False
    """Whether the executor depends on it, or it decides which expressions are evaluated at all."""


_SIMPLIFY: Final = Rule(
    "simplify",
    "Conditions lose the COALESCE, CASE and booleans that hide a comparison, so that an index can answer it.",
    lambda relation, scope: simplify_conditions(relation, scope.catalog),
)

RULES: Final = (
    Rule(
        "inline_with",
        "A WITH query that is read once becomes a subquery, so that conditions reach its tables.",
        lambda relation, scope: inline_with(relation, scope.statement),
    ),
    Rule(
        "outputs_where_used",
        "An output of a view or subquery is computed where it is used, so that a CASE or LIMIT there guards it.",
        lambda relation, _: compute_outputs_where_used(relation),
        needed=True,
    ),
    _SIMPLIFY,
    Rule(
        "effects_in_turn",
        "A condition with side effects follows the subqueries that guard it in PostgreSQL.",
        lambda relation, scope: effects_in_turn(relation, scope.catalog),
        needed=True,
    ),
    Rule(
        "subqueries_as_joins",
        "EXISTS and IN become semi and anti joins, so that either side can drive the other.",
        lambda relation, scope: subqueries_as_joins(relation, scope.ids, nested="nested_subqueries" not in scope.off),
    ),
    Rule(
        "subqueries_as_columns",
        "Any other subquery becomes a column, so that it can read ahead for a batch of rows.",
        lambda relation, scope: subqueries_as_columns(relation, scope.ids),
        needed=True,
    ),
    Rule(
        "subqueries_as_parameters",
        "A subquery in a condition that no row decides is a parameter, so that an index can be asked for its value.",
        lambda relation, _: subqueries_as_parameters(relation),
    ),
    Rule(
        "routines_first",
        "Functions of users and volatile ones are computed below aggregates and windows, once for each row.",
        lambda relation, scope: compute_routines_first(relation, scope.ids),
        needed=True,
    ),
    Rule(
        "factor_or",
        "What all arms of an OR have in common is a condition of its own, so that it can join or narrow an index.",
        lambda relation, _: factor_or(relation),
    ),
    Rule(
        "push_conditions",
        "Conditions go down to the tables, and an outer join whose NULL rows they reject becomes an inner join.",
        lambda relation, _: push_down_conditions(relation),
    ),
    _SIMPLIFY,  # again, because the conditions now have the expressions of views in them
    Rule(
        "lift_projections",
        "The select lists of views and subqueries go above joins, so that all tables take part in one join order.",
        lambda relation, _: lift_projections(relation),
    ),
    Rule(
        "split_or",
        "What the arms of an OR over several tables ask of one table is a condition of its own, for its indexes.",
        lambda relation, _: split_or(relation),
    ),
    Rule(
        "pass_equalities",
        "A value that one side of a join equals is passed to the other, even into a grouping.",
        lambda relation, _: pass_on_equalities(relation),
    ),
    Rule(
        "drop_joins",
        "A left join whose rows nobody looks at goes if it adds one at most, or is an anti join if it must add none.",
        lambda relation, _: without_unused_joins(relation),
    ),
    Rule(
        "limit_before_joins",
        "A LIMIT goes below left joins that do not decide the order, so that only its rows are joined.",
        lambda relation, _: limits_before_outer_joins(relation),
    ),
    Rule(
        "limit_before_subqueries",
        "The select list and its subqueries are computed only for the rows that a LIMIT leaves.",
        lambda relation, _: limits_before_subqueries(relation),
    ),
    Rule(
        "drop_columns",
        "Columns and subqueries that nobody looks at are not read, so that an index alone may answer.",
        lambda relation, _: without_unused_columns(relation),
    ),
    Rule(
        "cheap_first",
        "Cheap conditions are tested before costly ones, so that they guard them as in PostgreSQL.",
        lambda relation, scope: cheap_conditions_first(relation, scope.catalog),
        needed=True,
    ),
)


def apply_rules(relation: Relation, scope: Scope) -> Relation:
    """`relation` after every rule that is not switched off."""
    for rule in RULES:
        if rule.needed or rule.name not in scope.off:
            relation = rule.apply(relation, scope)
    return relation
