"""Planning under security barriers: decides which sort orders may be pushed below one, and marks nodes that clear it.

A barrier (`tree.AllowedRows`) is a row security policy or a `security_barrier` view. A node *clears* it if all its rows
have passed the barrier's conditions. `rules.pushdown` and `paths.barrier_keys` keep unsafe conditions above the
barrier. `barrier_check` verifies the finished plan.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import takewhile
from typing import Any, Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.plan import nodes
from shardforge.sql.plan.comparisons import is_leakproof
from shardforge.sql.plan.costs import ALL, Requirements
from shardforge.sql.plan.logical import defined
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.nearest_vectors import is_leakproof_distance

GUARDING_RULES: Final = frozenset(("inline_with", "push_conditions", "lift_projections", "limit_before_subqueries"))
"""Rules that keep a view's outputs from being computed for hidden rows. With a barrier, they cannot be disabled."""


_ROW_PRESERVING: Final[dict[type, tuple[str, ...]]] = {
    nodes.Project: ("input",),
    nodes.Apply: ("input",),
    nodes.Parameter: ("input",),
    nodes.Materialize: ("input",),
    nodes.Sort: ("input",),
    nodes.TieSort: ("input",),
    nodes.With: ("body",),
    nodes.Append: ("inputs",),
    nodes.Lead: ("plans",),
    nodes.Branch: ("then", "otherwise"),
    nodes.Race: ("scan", "rivals"),
}
"""The nodes that drop no rows, with the fields that hold their inputs."""


def hides_rows(statement: tree.BoundStatement) -> bool:
    """Whether a policy or a barrier view applies to rows that the statement reads, or conflicts with in ON CONFLICT."""
    return any(
        type(node) is tree.AllowedRows or (type(node) is tree.ConflictClause and node.visible)
        for node in walk.nodes(statement)
    )


def cleared[Plan: Node](plan: Plan, barrier: int) -> Plan:
    """Return the plan of a barrier's input, marked as having passed the barrier.

    The mark is set on every node from the root down to the first node that can drop rows. Marking only the root would
    not be enough, because later planning steps replace the upper nodes.
    """
    inputs = {name: _cleared_field(getattr(plan, name), barrier) for name in _ROW_PRESERVING.get(type(plan), ())}
    return replace(plan, cleared=(*plan.cleared, barrier), **inputs)


def _cleared_field(value: Any, barrier: int) -> Any:
    if isinstance(value, nodes.Rival):
        return value._replace(plan=cleared(value.plan, barrier))
    return cleared(value, barrier) if isinstance(value, Node) else tuple(_cleared_field(one, barrier) for one in value)


def leakproof_part(want: Requirements) -> Requirements:
    """Truncate the requested order before its first key that is not leakproof."""
    keys = tuple(takewhile(lambda key: _is_leakproof_key(key.expression), want.order))
    if len(keys) == len(want.order):
        return want
    return Requirements(keys, want.rows) if keys and want.few else ALL


def sorts_too_early(plan: Node, *, is_filtered: bool = False) -> bool:
    """Whether a plan computes a non-leakproof sort key for rows that it may filter out afterwards."""
    if is_filtered and not all(map(_is_leakproof_key, _order_keys(plan))):
        return True
    is_filtered = is_filtered or type(plan) not in _ROW_PRESERVING
    inputs = (plan.input,) if isinstance(plan, nodes.Apply | nodes.Parameter) else nodes.children(plan)
    return any(sorts_too_early(one, is_filtered=is_filtered) for one in inputs)


def _order_keys(node: Node) -> list[tree.Expression]:
    if isinstance(node, nodes.Sort | nodes.TieSort | nodes.Append):
        return [key.expression for key in node.keys]
    return list(node.presorted) if isinstance(node, nodes.Aggregate) else []


def _is_leakproof_key(key: tree.Expression) -> bool:
    if isinstance(key, tree.Call) and is_leakproof_distance(key):
        return all(map(is_leakproof, key.args))
    return is_leakproof(key)


def with_numbered_barriers(value: Any, numbers: dict[object, int]) -> Any:
    """Number the barriers in a part of a statement. Copies of the same subquery get the same numbers."""

    def change(node: Any) -> Any:
        if not isinstance(node, tree.AllowedRows):
            return None
        inner = with_numbered_barriers(node.input, numbers)
        nested = sum(isinstance(part, tree.AllowedRows) for part in walk.nodes(inner))
        return tree.AllowedRows(inner, numbers.setdefault((frozenset(defined(inner)), nested), len(numbers) + 1))

    return walk.transformed(value, change)
