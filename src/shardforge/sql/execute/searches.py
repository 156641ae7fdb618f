"""Converts the searches of an access path into key queries, by evaluating their operands at run time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.execute.expressions import Layout, compile_expression
from shardforge.sql.opclasses.base import Strategy
from shardforge.sql.opclasses.queries import NOTHING, KeyQuery, Region, Some, Stretch, either, every, intersected
from shardforge.sql.plan.accesses import Search


class Lookup(NamedTuple):
    """A search whose operands are known. A row must match at least one of them."""

    column: int
    strategy: Strategy
    operands: Sequence[Any]


class Searches:
    """The compiled searches of an access path."""

    def __init__(self, space: IndexSpace, searches: Sequence[Search], layout: Layout) -> None:
        self._searches = [
            (search, _strategy(space, search), compile_expression(search.value, layout)) for search in searches
        ]

    def lookups(self, row: Any, ctx: Any) -> list[Lookup]:
        """Evaluate the operands. Stops after a search that has none, because no row can match then."""
        found = []
        for search, strategy, value_of in self._searches:
            found.append(Lookup(search.column, strategy, operands_of(search, value_of(row, ctx))))
            if not found[-1].operands:
                break
        return found


def _strategy(space: IndexSpace, search: Search) -> Strategy:
    strategy = space.classes[search.column].strategy(search.operator)
    assert strategy is not None, "the planner has asked the class"
    return strategy


def operands_of(search: Search, value: Any) -> list[Any]:
    """The non-NULL operands in the value of a search."""
    if value is None:
        return []
    return [one for one in each(value.elements) if one is not None] if search.many else [value]


def _query_of(lookup: Lookup, ctx: Any) -> KeyQuery:
    return either([lookup.strategy.query(ctx, one) for one in each(lookup.operands)])


def stretches_of(lookups: Sequence[Lookup], ctx: Any) -> Sequence[Stretch]:
    """The stretches that satisfy all lookups on one column of a sorted index."""
    regions = []
    for lookup in lookups:
        region = _query_of(lookup, ctx)
        assert isinstance(region, Region), "a class with one key per value builds regions"
        regions.append(region)
    return intersected(regions).stretches


def term_query(space: IndexSpace, lookups: Sequence[Lookup], ctx: Any) -> KeyQuery:
    """The key query of an inverted index that satisfies all lookups."""
    parts: list[KeyQuery] = []
    regions: dict[int, list[Region]] = {}
    for lookup in lookups:
        query = _query_of(lookup, ctx)
        if query == NOTHING:
            return NOTHING
        if isinstance(query, Region) and not space.classes[lookup.column].many_keys:
            regions.setdefault(lookup.column, []).append(query)
        else:
            parts.append(_in_column(query, lookup.column))
    return every([*parts, *[_in_column(intersected(found), column) for column, found in regions.items()]])


def _in_column(query: KeyQuery, column: int) -> KeyQuery:
    """Bind all keys of a query to one column of the index."""
    if isinstance(query, Some):
        return Some(query.least, tuple(_in_column(part, column) for part in query.parts))
    return None if query is None else query._replace(column=column)
