"""Finds conditions that select a region of an index (`catalog.regions`): `net >> $1`, `during && $1`, `ctid = $1`.

A *region* is the part of an index whose values can have a given relation, such as "overlaps", to the other operand.
That operand may also be an array of alternatives, as in `address <<= ANY ($1)`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cache
from typing import Final

from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import CTID_COLUMNS, ROWID_COLUMN
from shardforge.sql.catalog.keyspace import ctid_column
from shardforge.sql.catalog.regions.stretches import Relation
from shardforge.sql.plan.accesses import Region
from shardforge.sql.plan.estimate import Estimates
from shardforge.sql.plan.paths.terms import KeyColumns

_Sides = tuple[Relation | None, Relation | None]
"""The relation that a function asserts for its first argument, and the one for its second."""

_OF_RANGES: Final[dict[str, _Sides]] = {
    "overlaps": ("overlaps", "overlaps"),
    "adjacent": ("adjacent", "adjacent"),
    "contains": ("contains", "within"),
    "contained_by": ("within", "contains"),
    "before": ("before", "after"),
    "after": ("after", "before"),
    "overleft": ("ends no later", "ends no earlier"),
    "overright": ("starts no earlier", "starts no later"),
}
_BY_SOURCE: Final[dict[str, _Sides]] = {
    "network_sub": ("strictly within", "strictly contains"),
    "network_subeq": ("within", "contains"),
    "network_sup": ("strictly contains", "strictly within"),
    "network_supeq": ("contains", "within"),
    "network_overlap": ("overlaps", "overlaps"),
    "range_contains_elem": ("has element", None),
    "multirange_contains_elem": ("has element", None),
    "elem_contained_by_range": (None, "has element"),
    "elem_contained_by_multirange": (None, "has element"),
    "tideq": ("same row", "same row"),
    **{
        form.format(name): sides
        for name, sides in _OF_RANGES.items()
        for form in ("range_{}", "range_{}_multirange", "multirange_{}_range", "multirange_{}_multirange")
    },
}


@cache
def _sides_of(proc: int) -> _Sides:
    row = pgdata.proc_by_oid(proc)
    return (None, None) if row is None else _BY_SOURCE.get(row.prosrc, (None, None))


def _regions(places: KeyColumns, conditions: Sequence[Expression]) -> Iterator[tuple[Expression, Region]]:
    """Yield each operand that a condition restricts to a region, with that region."""
    for condition in conditions:
        match condition:
            case tree.Call(proc=proc, args=(left, right)):
                for relation, own, other in zip(_sides_of(proc), (left, right), (right, left), strict=True):
                    if relation is not None and places.is_known(other):
                        yield own, Region(relation, other, condition)
            case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=True):
                if (relation := _sides_of(proc)[0]) is not None and places.is_known(array):
                    yield left, Region(relation, array, condition, many=True)


def regions_of(places: KeyColumns, number: int, conditions: Sequence[Expression]) -> Iterator[Region]:
    """Yield the regions to which the conditions restrict the key column `number`."""
    for own, region in _regions(places, conditions):
        if (place := places.of(own)) is not None and place.number == number:
            yield region


def ctid_regions(places: KeyColumns, conditions: Sequence[Expression], estimates: Estimates) -> Iterator[Region]:
    """Yield the regions of the primary index that conditions on ctid select."""
    scan = places.scan
    ctid = next((column for column, attnum in scan.columns if attnum in CTID_COLUMNS), None)
    if ctid is None:
        return
    number = ctid_column(scan.table)
    if number is not None and not set(scan.table.sharding.shard_key) <= {number}:  # a ctid lacks the shard key
        return
    for own, region in _regions(places, conditions):
        if isinstance(own, tree.ColumnRef) and own.column == ctid:
            # Resolving a client-supplied ctid digest may need a table scan, which a join must not repeat per row.
            is_repeated = not region.many and walk.references(region.value) and not estimates.is_ctid(region.value)
            if number == ROWID_COLUMN or not is_repeated:
                yield region
