"""Determines the sort order that a path provides: by the index's columns, and then by the primary key."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from shardforge.sql.bind import tree
from shardforge.sql.catalog.indexes import IndexColumn
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.paths.terms import KeyColumns, Term, keys_are_ordered
from shardforge.sql.types.collation.orders import recorded


def ordered(
    places: KeyColumns, access: Access, terms: Sequence[Term], keys: Sequence[tree.SortKey]
) -> tuple[Access, int]:
    """Choose the scan direction. Returns the access and the number of leading `keys` by which its rows are sorted."""
    if access.single:
        return access, len(keys)
    table, index = places.scan.table, access.index
    if access.point or access.searches or access.arms or any(match.many for match in access.equal):
        return access, 0
    if not all(one.is_ordered for one in places.keys_of(index).space.classes):
        return access, 0
    if table.sharding.kind == "colocated" and index.primary and access.shard is None:
        return access, 0
    fixed = {term.place for term in terms if term.strategy == EQUAL and not term.many and term.guard is None}
    parts: dict[int, IndexColumn] = {}
    for source in (index, table.indexes[0]):
        for number, part in zip(places.of_index(source), source.columns, strict=True):
            if number not in fixed:
                parts.setdefault(number, part)
    never_null = places.never_null | {term.place for term in terms if not term.null}
    if access.not_null:
        never_null.add(places.of_index(index)[len(access.equal)])
    remaining, backwards, provided = list(parts.items()), None, 0
    for key in keys:
        place, order = places.ordered(key.expression)
        is_constant = not remaining or places.is_known(key.expression) or (place is not None and place.number in fixed)
        if not is_constant:
            number, part = remaining.pop(0)
            reverse = part.descending != key.descending
            nulls_fit = (part.nulls_first != key.nulls_first) == reverse or number in never_null
            if place is None or place.number != number or not nulls_fit or backwards not in (None, reverse):
                break
            if not keys_are_ordered(place.type):
                break
            if recorded(order) != part.recorded_order:
                break
            fixed.add(number)
            backwards = reverse
        provided += 1
    if backwards is None:  # the index order was not used for any sort key
        return access, provided if provided == len(keys) else 0
    return replace(access, reverse=backwards, merged=access.spans > 1 or bool(access.region)), provided
