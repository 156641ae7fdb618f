"""Finds the index that a colocated key belongs to, for layers that have no catalog. `keys` describes the format. PURE.

The numbers of a key's table and index follow its shard key, whose length depends on the types of its columns. A
*shape* lists what is needed to skip those columns: the width of each, or `VARIABLE` for a string.

Any key can be parsed with any shape, and keys with a common prefix are parsed identically. A key of another shape
yields meaningless numbers, but a key of an index always yields that index's numbers when parsed with its shape.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.encoding.key_lengths import TERMINATED, WIDTHS, past_terminator
from shardforge.encoding.keys import declared_key, prefix_end, range_prefix
from shardforge.encoding.storedtypes import kind_of

VARIABLE: Final = 0
TABLE_BYTES: Final = 4
NUMBERS_BYTES: Final = 8
_HEADER_BYTES: Final = 3
_VALUE: Final = 2


class ColocatedIndex:
    """An index whose keys begin with a shard key."""

    def __init__(self, shape: tuple[int, ...], numbers: bytes) -> None:
        self.shape = shape
        self.numbers = numbers
        """The numbers of the table and the index, as they are stored in keys."""

    def onward(self, key: bytes) -> bytes | None:
        """Return None for a key of this index. Otherwise the index has no key from there up to the returned bound."""
        at = shard_key_end(key, self.shape)
        numbers = key[at : at + NUMBERS_BYTES]
        if at >= len(key):
            return key
        if numbers == self.numbers:
            return None
        return key[:at] + self.numbers if numbers < self.numbers else prefix_end(key[:at])

    def precedes(self, key: bytes) -> bool:
        """Whether a key belongs to an index with higher numbers."""
        at = shard_key_end(key, self.shape)
        return key[at : at + NUMBERS_BYTES] > self.numbers


def colocated_index(table: int, index: int, shard_oids: Sequence[int]) -> ColocatedIndex | None:
    """Describe an index. Return None if its shard key has one of the rare types that no shape describes."""
    widths: list[int] = []
    for oid in shard_oids:
        kind = kind_of(oid)
        if kind in TERMINATED or declared_key(oid) is not None:
            widths.append(VARIABLE)
        elif kind in WIDTHS:
            widths.append(WIDTHS[kind])
        else:
            return None
    return ColocatedIndex(tuple(widths), range_prefix(table, index)[1:])


def shard_key_end(key: bytes, shape: tuple[int, ...]) -> int:
    """Return the offset that follows a key's shard key. It is at least the key's length if the key ends sooner."""
    at = _HEADER_BYTES
    for width in shape:
        if at >= len(key) or key[at] != _VALUE:
            at += 1
        elif width == VARIABLE:
            at = past_terminator(key, at + 1, b"\x00")
        else:
            at += 1 + width
    return at


def hash_at(bound: bytes) -> int:
    """Return the shard key hash of a colocated key, or the lowest one that a key from this bound on can have."""
    high = bound[1] if len(bound) > 1 else 0
    low = bound[2] if len(bound) > 2 else 0
    return high * 256 + low
