"""The regions of inet and cidr. PURE.

A value's bytes are its family, its network, the length of its mask and its address (`types.network`). So all that lies
within a network is one stretch, and all that contains it has one stretch for each shorter mask.
A grouped column has the same keys. But their bucket follows from the network alone, so each mask takes one seek.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.encoding.keys import prefix_end
from shardforge.sql.catalog.regions.stretches import Relation, Stretch
from shardforge.sql.types.network import Network, network_of

_MASKS: Final = 33
"""The planner expects IPv4."""


class NetworkKeys:
    """The keys of one index column. `is_placed`: the values with one network and mask share a bucket."""

    is_in_order = True
    """Whether the keys sort as the values do."""

    def __init__(self, *, is_placed: bool) -> None:
        self._is_placed = is_placed

    @staticmethod
    def key(value: bytes) -> bytes:
        """What a grouped column holds for a value."""
        return value

    @staticmethod
    def group(key: bytes) -> bytes:
        """The part of such a key that decides its bucket: all but the address."""
        return key[: len(key) // 2 + 1]

    def count(self, relation: Relation) -> tuple[int, int]:
        """The expected number of stretches that have one bucket each, and of those that may have entries in all."""
        inside = int(relation in ("within", "strictly within", "overlaps"))
        masks = 0 if relation in ("within", "strictly within") else _MASKS
        return (masks, inside) if self._is_placed else (0, masks + inside)

    @staticmethod
    def is_narrow(relation: Relation) -> bool:
        """Whether the stretches have few values for which the relation does not hold."""
        return True

    def stretches(self, relation: Relation, operand: bytes) -> Iterator[Stretch]:
        """The stretches that have all values in this relation to the operand."""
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
            yield Stretch(group, prefix_end(group), value if self._is_placed else None)
