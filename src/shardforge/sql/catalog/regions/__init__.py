"""Lets an ordered index answer overlap and containment conditions on networks and ranges. PURE.

For example, all values that satisfy `address << '10.0.0.0/8'` lie in one contiguous range of index keys. Such a key
range is called a *stretch*, and all the stretches for one condition are its *region*. `networks` and `ranges` compute
the stretches, and `IndexSpace` converts them to the key spans that a scan reads. Those two modules also define the keys
of a `grouped` index column, which are arranged so that such a search needs few seeks.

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
