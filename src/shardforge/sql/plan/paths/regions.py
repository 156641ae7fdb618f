"""Finds the conditions on ranges, network addresses and ctid that an index scan can serve.

Examples are `during && $1`, `net >> $1` and `ctid = $1`. Each compares a column with a value that is known before the
scan starts, or with an array of alternatives, as in `address <<= ANY ($1)`.

Such a condition selects a *region*: the part of the index that can contain matching rows (`catalog.regions`). A
`Region` describes it by the value and a `Relation`, which here means a comparison such as "overlaps" or "within", not a
table. `paths.indexes` builds access paths from the regions.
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
"""The comparison that an operator's function makes, as seen from its left argument and from its right argument.

For `a @> b` this is ("contains", "within"): `a` contains `b`, and `b` is within `a`. None means that an index on that
argument cannot serve the condition.
"""

_RANGE_SIDES: Final[dict[str, _Sides]] = {
    "overlaps": ("overlaps", "overlaps"),
    "adjacent": ("adjacent", "adjacent"),
    "contains": ("contains", "within"),
    "contained_by": ("within", "contains"),
    "before": ("before", "after"),
    "after": ("after", "before"),
    "overleft": ("ends no later", "ends no earlier"),
    "overright": ("starts no earlier", "starts no later"),
}
_SIDES_BY_PROSRC: Final[dict[str, _Sides]] = {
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
        for name, sides in _RANGE_SIDES.items()
        for form in ("range_{}", "range_{}_multirange", "multirange_{}_range", "multirange_{}_multirange")
    },
}


@cache
def _sides_of(proc: int) -> _Sides:
    row = pgdata.proc_by_oid(proc)
    return (None, None) if row is None else _SIDES_BY_PROSRC.get(row.prosrc, (None, None))


def _regions(places: KeyColumns, conditions: Sequence[Expression]) -> Iterator[tuple[Expression, Region]]:
    """Yield each operand that a condition restricts to a region, with that region."""
    for condition in conditions:
        match condition:
            case tree.Call(proc=proc, args=(left, right)):
                for relation, operand, other in zip(_sides_of(proc), (left, right), (right, left), strict=True):
                    if relation is not None and places.is_known(other):
                        yield operand, Region(relation, other, condition)
            case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=True):
                if (relation := _sides_of(proc)[0]) is not None and places.is_known(array):
                    yield left, Region(relation, array, condition, many=True)


def regions_of(places: KeyColumns, number: int, conditions: Sequence[Expression]) -> Iterator[Region]:
    """Yield the regions to which the conditions restrict the key column `number`."""
    for operand, region in _regions(places, conditions):
        if (place := places.of(operand)) is not None and place.number == number:
            yield region


def ctid_regions(places: KeyColumns, conditions: Sequence[Expression], estimates: Estimates) -> Iterator[Region]:
    """Yield the regions of the primary index that conditions on ctid select.

    A ctid is not a physical position here (`types.tid`). It is the hidden row number or the integer primary key if
    possible, and otherwise a digest of the row's key. A digest that a scan has read also carries the key, so its row
    can be looked up directly. A digest that a client supplies does not, so finding its row may take a table scan.
    """
    scan = places.scan
    ctid = next((column for column, attnum in scan.columns if attnum in CTID_COLUMNS), None)
    if ctid is None:
        return
    number = ctid_column(scan.table)
    # A ctid that is derived from one column cannot locate its row if the shard key includes other columns.
    if number is not None and not set(scan.table.sharding.shard_key) <= {number}:
        return
    for operand, region in _regions(places, conditions):
        if isinstance(operand, tree.ColumnRef) and operand.column == ctid:
            # In a join, the lookup is repeated for each outer row. Skip the region if each lookup could be a table
            # scan, because the value may be a digest without its key. Row numbers are never digests.
            is_repeated = not region.many and walk.references(region.value) and not estimates.is_ctid(region.value)
            if number == ROWID_COLUMN or not is_repeated:
                yield region
