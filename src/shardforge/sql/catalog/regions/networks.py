"""Computes which key ranges (stretches) of an inet or cidr index column can satisfy a containment operator. PURE.

A value is encoded as its family, network, mask length and address (`types.network`). The values within a network
therefore form one key range. The values that contain a network form one range for each shorter mask. For example, those
that contain 10.1.0.0/16 are found under 10.1.0.0/16, 10.0.0.0/15, and so on down to 0.0.0.0/0.

Hash sharding spreads an index over buckets. A *grouped* column has the same keys as any other, but their bucket depends
only on the network, so each mask needs one seek instead of one per bucket.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.encoding.keys import prefix_end
from shardforge.sql.catalog.regions.stretches import Relation, Stretch
from shardforge.sql.types.network import Network, network_of

_MASKS: Final = 33
"""The number of mask lengths in planner estimates, which assume IPv4."""


class NetworkKeys:
    """The keys of one network column. If `is_placed`, values with the same network and mask share a bucket."""

    is_in_order = True
    """Whether the keys sort as the values do."""

    def __init__(self, *, is_placed: bool) -> None:
        self._shares_bucket = is_placed

    @staticmethod
    def key(value: bytes) -> bytes:
        """The key that a grouped column stores for a value."""
        return value

    @staticmethod
    def group(key: bytes) -> bytes:
        """The part of a key that determines its bucket: everything except the address."""
        return key[: len(key) // 2 + 1]

    def count(self, relation: Relation) -> tuple[int, int]:
        """Estimate the number of stretches, for the planner: (those in one bucket, those that may span all buckets)."""
        inside = int(relation in ("within", "strictly within", "overlaps"))
        masks = 0 if relation in ("within", "strictly within") else _MASKS
        return (masks, inside) if self._shares_bucket else (0, masks + inside)

    @staticmethod
    def is_narrow(relation: Relation) -> bool:
        """Whether the stretches contain few false positives."""
        return True

    def stretches(self, relation: Relation, operand: bytes) -> Iterator[Stretch]:
        """The stretches that cover all values that satisfy the operator `relation`, such as "within", with
        `operand`.
        """
        network = network_of(operand)
        if relation in ("contains", "strictly contains", "overlaps"):
            yield from self._around(network, network.length + (relation == "contains"))
        if relation in ("within", "strictly within", "overlaps"):
            first = self.group(operand)[:-1] + bytes((network.length + (relation == "strictly within"),))
            last = Network(network.family, network.address | network.host_mask, network.width)
            yield Stretch(first, prefix_end(last.packed()))

    def _around(self, network: Network, masks: int) -> Iterator[Stretch]:
        for length in range(masks):
            wider = network._replace(length=length)
            value = wider._replace(address=network.address & ~wider.host_mask).packed()
            group = self.group(value)
            yield Stretch(group, prefix_end(group), value if self._shares_bucket else None)
