"""The operator class of inet and cidr, which serves containment and overlap. PURE.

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
from shardforge.sql.opclasses.base import Operator, OperatorClass, Strategy
from shardforge.sql.opclasses.queries import Region, Stretch
from shardforge.sql.types import oids
from shardforge.sql.types.network import Network, network_of

_MASKS: Final = 33
"""The number of mask lengths in planner estimates, which assume IPv4."""
_RELATIONS: Final = {
    "network_sub": ("strictly within", "strictly contains"),
    "network_subeq": ("within", "contains"),
    "network_sup": ("strictly contains", "strictly within"),
    "network_supeq": ("contains", "within"),
    "network_overlap": ("overlaps", "overlaps"),
}
"""How each function relates its left argument to its right one, and its right argument to its left one."""


class Networks(OperatorClass):
    """One inet or cidr column."""

    is_ordered = True
    is_lossless = True
    exclusion_operators = ("=", "<>", "&&")

    def __init__(self, type_oid: int, *, grouped: bool) -> None:
        self.own_keys = grouped
        self._is_placed = grouped or type_oid == oids.CIDR
        """Whether values with the same network and mask share a bucket."""

    def key(self, value: bytes) -> bytes:
        return value

    def group(self, key: bytes) -> bytes:
        """Return everything except the address."""
        return key[: len(key) // 2 + 1]

    def strategy(self, operator: Operator) -> Strategy | None:
        if operator.function not in _RELATIONS:
            return None
        relation = _RELATIONS[operator.function][operator.side]
        inside = int(relation in ("within", "strictly within", "overlaps"))
        masks = 0 if relation in ("within", "strictly within") else _MASKS
        return Strategy(
            lambda _context, operand: Region(tuple(self._stretches(relation, operand))),
            seeks=(masks, inside) if self._is_placed else (0, masks + inside),
        )

    def _stretches(self, relation: str, operand: bytes) -> Iterator[Stretch]:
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
