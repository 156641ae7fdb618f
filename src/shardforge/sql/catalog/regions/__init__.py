"""Where an ordered index has the values that overlap, contain or lie within another one. PURE.

Such an operator and its other operand select a *region*: some `stretches` of one column's keys. `networks` and `ranges`
know these stretches, and what the keys of a `grouped` column are made of. `IndexSpace` turns them into spans.

Invariant: a region has at least the values for which the operator holds. The scan checks the operator again.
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
    """The keys of an index column of this type; None if they have no regions."""
    if type_oid in (oids.INET, oids.CIDR):
        return NetworkKeys(is_placed=grouped or type_oid == oids.CIDR)
    if subtype_of(type_oid) or (grouped and range_of(type_oid)):
        return RangeKeys(type_oid, grouped=grouped)
    return None
