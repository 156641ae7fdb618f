"""The rewriting rules, in the order in which they apply: functions from tree to tree that keep the meaning."""

from __future__ import annotations

from collections.abc import Callable

from shardforge.sql.plan.logical import ColumnIds, Relation
from shardforge.sql.plan.rules.extremes import read_ends_of_indexes
from shardforge.sql.plan.rules.joinorder import order_joins
from shardforge.sql.plan.rules.pushdown import push_down_conditions
from shardforge.sql.plan.rules.routines import compute_routines_first
from shardforge.sql.plan.rules.subqueries import extract_subqueries

Rule = Callable[[Relation, ColumnIds], Relation]

RULES: tuple[Rule, ...] = (
    read_ends_of_indexes,
    extract_subqueries,
    compute_routines_first,
    lambda relation, ids: push_down_conditions(relation),
    lambda relation, ids: order_joins(relation),
)


def apply_rules(relation: Relation, ids: ColumnIds) -> Relation:
    """`relation` after every rule."""
    for rule in RULES:
        relation = rule(relation, ids)
    return relation
