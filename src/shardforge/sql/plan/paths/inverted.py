"""Builds access paths for GIN indexes, by finding the conditions that search for indexed terms.

A *term* is one of the keys that the index extracts from a value, such as an array element or a trigram. A condition
such as `tags @> $1` is usable if one operand is the indexed column or expression, and the other does not depend on the
row.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from shardforge.encoding.keys import BUCKETS
from shardforge.encoding.storedtypes import element_of
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.operator_classes import term_classes
from shardforge.sql.functions.inverted import term_class
from shardforge.sql.plan.accesses import Access, Search
from shardforge.sql.plan.comparisons import (
    EQUAL,
    GREATER,
    GREATER_EQUAL,
    LESS,
    LESS_EQUAL,
    same_key,
    strategy_of,
    without_relabel,
)
from shardforge.sql.plan.paths.indexed import over_scan
from shardforge.sql.plan.paths.terms import KeyColumns

SEEKS: Final = 3
"""The assumed number of seeks per search condition."""
_BOUNDS: Final = {LESS: "<", LESS_EQUAL: "<=", GREATER_EQUAL: ">=", GREATER: ">"}
_SIGNS: Final = {EQUAL: "=", **_BOUNDS}


def inverted_accesses(places: KeyColumns, index: Index, conditions: Sequence[Expression]) -> Iterator[Access]:
    """Yield one access for all term searches, and a separate one for the range bounds on each column.

    A range may match most rows. If it were combined with the term searches, all its entries would be read for little
    gain.
    """
    scan = places.scan
    by_terms: list[Search] = []
    for number, (part, (name, type_oid)) in enumerate(zip(index.columns, term_classes(index), strict=True)):
        searches = [
            one for condition in conditions for one in _searches(places, part, number, name, type_oid, condition)
        ]
        by_terms += [search for search in searches if not is_bound(search)]
        if bounds := [search for search in searches if is_bound(search) and not search.many]:
            yield _access(index, bounds, BUCKETS if scan.table.sharding.kind != "range" else 1)
    if by_terms:
        yield _access(index, by_terms, SEEKS * len(by_terms))


def is_bound(search: Search) -> bool:
    """Whether a search is for all values above or below a bound."""
    return search.function in _BOUNDS.values()


def _access(index: Index, searches: Sequence[Search], seeks: int) -> Access:
    return Access(index, searches=tuple(searches), asked=tuple(search.condition for search in searches), spans=seeks)


def _searches(
    places: KeyColumns, part: IndexColumn, number: int, name: str, type_oid: int, condition: Expression
) -> Iterator[Search]:
    match condition:
        case tree.Call(proc=proc, args=(left, right)):
            many, types = False, (left.type, right.type)
        case tree.ScalarArrayOp(proc=proc, left=left, array=right, use_or=True):
            many, types = True, (left.type, element_of(right.type))
        case _:
            return
    row = pgdata.proc_by_oid(proc)
    if row is None:
        return
    asks, args = term_class(name, type_oid).asks, (left, right)
    for position in (0,) if many else (0, 1):
        function = row.prosrc if (row.prosrc, position) in asks else _operator_symbol(proc, types, type_oid)
        value = args[1 - position]
        if (
            (function, position) in asks
            and _is_indexed(places, part, args[position])
            and not walk.references(value) & places.own
            and not walk.is_volatile(value)
        ):
            yield Search(number, name, type_oid, function, position, value, condition, many)
            return


def _operator_symbol(proc: int, types: Sequence[int], type_oid: int) -> str:
    """Return a comparison's operator symbol if the values compare as their keys do, otherwise ""."""
    strategy = strategy_of(proc)
    return _SIGNS[strategy] if strategy and all(same_key(type_oid, oid) for oid in types) else ""


def _is_indexed(places: KeyColumns, part: IndexColumn, expression: Expression) -> bool:
    plain = without_relabel(expression)
    if part.expression is None:
        return isinstance(plain, tree.ColumnRef) and dict(places.scan.columns).get(plain.column) == part.column_id
    indexed = over_scan(places.scan, part.expression, places.catalog)
    return indexed is not None and without_relabel(indexed) == plain
