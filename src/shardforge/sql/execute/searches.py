"""Converts the searches of an access path into key queries, by evaluating their operands at run time."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from typing import Any, Final, NamedTuple

from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.execute.expressions import Layout, compile_expression
from shardforge.sql.opclasses.base import Operator, Strategy
from shardforge.sql.opclasses.queries import NOTHING, KeyQuery, Region, Some, Stretch, Term, either, every, intersected
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.accesses import Search

_DIGESTS_MAX: Final = 64
"""The maximum number of combinations of leading values for which each term is sought separately."""


class Lookup(NamedTuple):
    """A search whose operands are known. A row must match at least one of them."""

    column: int
    operator: Operator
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
            found.append(Lookup(search.column, search.operator, strategy, operands_of(search, value_of(row, ctx))))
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
    if not all(lookup.operands for lookup in lookups):
        return NOTHING
    equalities = _leading(space, lookups)
    digests = _digests(space, equalities)
    parts: list[KeyQuery] = []
    regions: dict[int, list[Region]] = {}
    for lookup in lookups:
        query = None if any(lookup is one for one in equalities) else _query_of(lookup, ctx)
        if isinstance(query, Region) and not space.classes[lookup.column].many_keys:
            regions.setdefault(lookup.column, []).append(query)
        else:
            parts.append(_located(query, lookup.column, digests))
    parts += [_located(intersected(found), column, digests) for column, found in regions.items()]
    if equalities and not any(map(_is_narrowed, parts)):
        *earlier, last = equalities
        parts.append(_located(_query_of(last, ctx), last.column, _digests(space, earlier)))
    return every(parts)


def _leading(space: IndexSpace, lookups: Sequence[Lookup]) -> list[Lookup]:
    """Find an equality for each repeated column, up to the first that has none."""
    equalities, combinations = [], 1
    for column in range(space.repeated):
        found = next((one for one in lookups if one.column == column and one.operator.comparison == EQUAL), None)
        if found is None or not space.classes[column].is_lossless or combinations * len(found.operands) > _DIGESTS_MAX:
            break
        equalities.append(found)
        combinations *= len(found.operands)
    return equalities


def _digests(space: IndexSpace, equalities: Sequence[Lookup]) -> list[bytes]:
    """The bytes that follow a term, for each combination of the equalities' operands."""
    columns = [[space.digest(one.column, operand) for operand in one.operands] for one in equalities]
    return [b"".join(parts) for parts in product(*columns)]


def _located(query: KeyQuery, column: int, digests: Sequence[bytes]) -> KeyQuery:
    """Bind all keys of a query to one column of the index, and each term to one of the digests."""
    if isinstance(query, Some):
        return Some(query.least, tuple(_located(part, column, digests) for part in query.parts))
    if isinstance(query, Term):
        return either([query._replace(column=column, digests=one) for one in digests])
    return None if query is None else query._replace(column=column)


def _is_narrowed(query: KeyQuery) -> bool:
    """Whether a query consists only of terms, so that the digests restrict all entries that it reads."""
    if isinstance(query, Some):
        return all(map(_is_narrowed, query.parts))
    return isinstance(query, Term)
