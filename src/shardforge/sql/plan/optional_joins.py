"""Gives an optional filter above an outer join a separate plan, in which that join is an inner join.

An *optional filter* is a condition that a parameter can switch off. While it is active, it rejects the NULL-extended
rows:

    a LEFT JOIN b ON ... WHERE $1 IS NULL OR b.x = $1   ->   unless $1 IS NULL: a JOIN b ON ... WHERE b.x = $1

A *guard*, here that $1 is not NULL, selects the plan at run time. The whole query is planned again for each guard,
because its join order and its strategy for a LIMIT can change too.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.comparisons import is_infallible
from shardforge.sql.plan.logical import Relation, columns_of, is_repeatable, padded_columns, rejects_null
from shardforge.sql.plan.paths.implication import FALSE, as_optional
from shardforge.sql.plan.rules.pushdown import push_into

_VARIANTS_MAX: Final = 3


def variants_of(query: Relation) -> list[tuple[Expression, Relation]]:
    """Return (condition on the parameters, `query` as simplified under it) pairs. `query` is already rewritten."""
    filters = [node for node in walk.nodes(query) if type(node) is tree.Filter and padded_columns(node.input)]
    if not filters or not is_repeatable(query) or walk.has(query, tree.With):
        return []
    return list(islice((found for one in filters for found in _variants(query, one)), _VARIANTS_MAX))


def _variants(query: Relation, filter_node: tree.Filter) -> Iterator[tuple[Expression, Relation]]:
    conditions, input_columns = walk.conjuncts(filter_node.condition), set(columns_of(filter_node.input))
    for condition in conditions:
        guard, rest = as_optional(condition, input_columns)
        used = walk.references(tuple(rest)) & padded_columns(filter_node.input)
        if guard is not FALSE and _cannot_fail(guard) and any(rejects_null(part, used) for part in rest):
            parts = [part for one in conditions for part in (rest if one is condition else (one,))]
            yield guard, _replaced(query, filter_node, push_into(filter_node.input, parts))


def _cannot_fail(guard: Expression) -> bool:
    """Whether a guard cannot fail. That is required because it runs first, even if no row would have reached it."""
    return all(map(is_infallible, walk.nodes(guard)))


def _replaced(query: Relation, old: Relation, new: Relation) -> Relation:
    return walk.transformed(query, lambda node: new if node is old else None)
