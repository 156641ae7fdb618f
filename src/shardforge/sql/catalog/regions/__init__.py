"""Finds the keys of an ordered index whose values overlap, contain or lie within a given value. PURE.

Such an operator and its other operand select a *region*: a set of key ranges of one column, called `stretches`.
`networks` and `ranges` compute these, and define the keys of a `grouped` column. `IndexSpace` converts them to spans.

Invariant: a region contains at least all values that satisfy the operator. The scan rechecks the operator.
"""

from __future__ import annotations

from functools import cache

from shardforge.encoding.storedtypes import range_of, subtype_of
from shardforge.sql.catalog.regions.networks import NetworkKeys
from shardforge.sql.catalog.regions.ranges import RangeKeys
from shardforge.sql.types import oids

RegionKeys = NetworkKeys | RangeKeys


def has_regions(type_oid: int) -> bool:
    """Whether the type is a network, a range or a multirange."""
    return type_oid in (oids.INET, oids.CIDR) or bool(subtype_of(type_oid) or range_of(type_oid))


@cache
def region_keys(type_oid: int, *, grouped: bool) -> RegionKeys | None:
    """The key encoder for an index column of this type, or None if the type has no regions."""
    if type_oid in (oids.INET, oids.CIDR):
        return NetworkKeys(is_placed=grouped or type_oid == oids.CIDR)
    if subtype_of(type_oid) or (grouped and range_of(type_oid)):
        return RangeKeys(type_oid, grouped=grouped)
    return None
