"""The rewrite rules: tree transformations that preserve a statement's meaning. `RULES` lists them in order.

`tests/golden/plans` has a file for each rule, with plans before and after it. A session can disable any rule that is
not `needed` without changing its results.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from shardforge.sql.bind import tree
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan.guards import Guards, with_decided_orders, without_decided_arms
from shardforge.sql.plan.logical import ColumnIds, Relation
from shardforge.sql.plan.rules.cheap_first import cheap_conditions_first
from shardforge.sql.plan.rules.common_arms import factor_or, factor_subqueries
from shardforge.sql.plan.rules.early_limits import limits_before_outer_joins
from shardforge.sql.plan.rules.effect_order import effects_in_turn
from shardforge.sql.plan.rules.equalities import propagate_equalities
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
from shardforge.sql.plan.rules.unused import without_unused_columns, without_unused_joins


class Scope(NamedTuple):
    """The context in which rules run: the enclosing statement, its column ids and the catalog."""

    statement: tree.BoundStatement
    ids: ColumnIds
    catalog: CatalogSnapshot
    off: frozenset[str]
    """The names of the rules and paths that the session has switched off."""
    guards: Guards


class Rule(NamedTuple):
    """A rewrite rule."""

    name: str
    reason: str
    apply: Callable[[Relation, Scope], Relation]
    needed: bool = False
    """Whether the rule always runs, because the executor relies on it or it decides which expressions are evaluated."""


_SIMPLIFY: Final = Rule(
    "simplify",
    "Simplifies the COALESCE, CASE and boolean tests around a comparison, so that an index can be used for it.",
    lambda relation, scope: simplify_conditions(relation, scope.catalog),
)
_OPTIONAL_FILTERS: Final = Rule(
    "optional_joins",
    "Removes the arms of an OR that the parameters decide, so that an optional filter restricts joins like any other.",
    lambda relation, scope: without_decided_arms(relation, scope.guards),
)

RULES: Final = (
    Rule(
        "inline_with",
        "Inlines a WITH query that is referenced once, so that conditions can be pushed down to its tables.",
        lambda relation, scope: inline_with(relation, scope.statement),
    ),
    Rule(
        "outputs_where_used",
        "Computes an output of a view or subquery where it is used, so that a CASE or LIMIT there guards it.",
        lambda relation, _: compute_outputs_where_used(relation),
        needed=True,
    ),
    _SIMPLIFY,
    _OPTIONAL_FILTERS,
    Rule(
        "factor_or",
        "Factors out the subqueries that all arms of an OR have in common, so that they can become joins.",
        lambda relation, scope: factor_subqueries(relation, scope.guards),
    ),
    Rule(
        "effects_in_turn",
        "Evaluates a condition with side effects after the subqueries that guard it in PostgreSQL.",
        lambda relation, scope: effects_in_turn(relation, scope.catalog),
        needed=True,
    ),
    Rule(
        "subqueries_as_joins",
        "Converts EXISTS and IN to semi and anti joins, so that either side can drive the other.",
        lambda relation, scope: subqueries_as_joins(relation, scope.ids, nested="nested_subqueries" not in scope.off),
    ),
    Rule(
        "subqueries_as_columns",
        "Converts any other subquery to a column, so that it can prefetch for a batch of rows.",
        lambda relation, scope: subqueries_as_columns(relation, scope.ids),
        needed=True,
    ),
    Rule(
        "subqueries_as_parameters",
        "Converts an uncorrelated subquery in a condition to a parameter, so that an index can look up its value.",
        lambda relation, _: subqueries_as_parameters(relation),
    ),
    Rule(
        "routines_first",
        "Computes user-defined and volatile functions below aggregates and windows, once for each row.",
        lambda relation, scope: compute_routines_first(relation, scope.ids),
        needed=True,
    ),
    Rule(
        "factor_or",
        "Factors out what all arms of an OR have in common, so that it can be a join or index condition.",
        lambda relation, _: factor_or(relation),
    ),
    Rule(
        "push_conditions",
        "Pushes conditions down to the tables. An outer join whose NULL rows they reject becomes an inner join.",
        lambda relation, _: push_down_conditions(relation),
    ),
    _SIMPLIFY,  # again, because pushdown has substituted view expressions into the conditions
    _OPTIONAL_FILTERS,
    Rule(
        "optional_orders",
        "Resolves a CASE in ORDER BY that the parameters decide, so that an index can provide the order.",
        lambda relation, scope: with_decided_orders(relation, scope.guards),
    ),
    Rule(
        "lift_projections",
        "Pulls the select lists of views and subqueries above joins, so that all tables take part in one join order.",
        lambda relation, _: lift_projections(relation),
    ),
    Rule(
        "split_or",
        "Derives single-table conditions from an OR over several tables, so that their indexes can be used.",
        lambda relation, _: split_or(relation),
    ),
    Rule(
        "pass_equalities",
        "Propagates an equality with a fixed value to the other side of a join, even into a grouping.",
        lambda relation, _: propagate_equalities(relation),
    ),
    Rule(
        "drop_joins",
        "Removes an unused left join with at most one match, or makes it an anti join if it must have no match.",
        lambda relation, _: without_unused_joins(relation),
    ),
    Rule(
        "limit_before_joins",
        "Pushes a LIMIT below left joins that do not affect the order, so that only its rows are joined.",
        lambda relation, _: limits_before_outer_joins(relation),
    ),
    Rule(
        "limit_before_subqueries",
        "Computes the select list and its subqueries only for the rows that a LIMIT returns.",
        lambda relation, _: limits_before_subqueries(relation),
    ),
    Rule(
        "drop_columns",
        "Removes unused columns and subqueries, which may allow an index-only scan.",
        lambda relation, scope: without_unused_columns(relation, scope.ids),
    ),
    Rule(
        "cheap_first",
        "Evaluates cheap conditions before expensive ones, so that they guard them as in PostgreSQL.",
        lambda relation, scope: cheap_conditions_first(relation, scope.catalog),
        needed=True,
    ),
)


def apply_rules(relation: Relation, scope: Scope) -> Relation:
    """Apply every enabled rule to `relation`."""
    for rule in RULES:
        if rule.needed or rule.name not in scope.off:
            relation = rule.apply(relation, scope)
    return relation
