"""PostgreSQL's hash functions for bytes and simple values, and the hash that selects a row's partition.

Source: PostgreSQL 15, src/common/hashfn.c (Bob Jenkins's lookup3). Results match those of little-endian machines.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from shardforge.encoding.storedtypes import element_of, kind_of
from shardforge.errors import QueryError, unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each, yield_point

BYTES_PER_YIELD = 12 * 200
"""The bytes hashed between two yields: a whole number of rounds."""
_MASK = 0xFFFFFFFF
MASK_64: Final = (1 << 64) - 1
_START = 0x9E3779B9 + 3923095
_WORDS: Final = frozenset(("int2", "int4", "date", "oid", "bool"))
_LONG_WORDS: Final = frozenset(("int8", "timestamp", "time"))


def _rotate_left(value: int, bits: int) -> int:
    return (value << bits | value >> (32 - bits)) & _MASK


def _mixed(a: int, b: int, c: int) -> tuple[int, int, int]:
    for first, second, third in ((4, 6, 8), (16, 19, 4)):
        a = (a - c & _MASK) ^ _rotate_left(c, first)
        c = c + b & _MASK
        b = (b - a & _MASK) ^ _rotate_left(a, second)
        a = a + c & _MASK
        c = (c - b & _MASK) ^ _rotate_left(b, third)
        b = b + a & _MASK
    return a, b, c


def hash_bytes(data: bytes, seed: int = 0) -> int:
    """Return a 64-bit hash. The unseeded SQL functions return its low 32 bits."""
    a = b = c = _START + len(data) & _MASK
    if seed:
        a, b, c = _mixed(a + (seed >> 32) & _MASK, b + seed & _MASK, c)
    whole = len(data) - len(data) % 12
    for at in range(0, whole, 12):
        a = a + int.from_bytes(data[at : at + 4], "little") & _MASK
        b = b + int.from_bytes(data[at + 4 : at + 8], "little") & _MASK
        c = c + int.from_bytes(data[at + 8 : at + 12], "little") & _MASK
        a, b, c = _mixed(a, b, c)
        if at and not at % BYTES_PER_YIELD:
            yield_point()
    a = a + int.from_bytes(data[whole : whole + 4], "little") & _MASK
    b = b + int.from_bytes(data[whole + 4 : whole + 8], "little") & _MASK
    c = c + (int.from_bytes(data[whole + 8 :], "little") << 8) & _MASK  # the low byte is reserved for the length
    c = (c ^ b) - _rotate_left(b, 14) & _MASK
    a = (a ^ c) - _rotate_left(c, 11) & _MASK
    b = (b ^ a) - _rotate_left(a, 25) & _MASK
    c = (c ^ b) - _rotate_left(b, 16) & _MASK
    a = (a ^ c) - _rotate_left(c, 4) & _MASK
    b = (b ^ a) - _rotate_left(a, 14) & _MASK
    c = (c ^ b) - _rotate_left(b, 24) & _MASK
    return b << 32 | c


def plain_bytes(value: Any, kind: str) -> bytes | None:
    """Return the bytes to hash for a value stored as `kind`, or None if that kind has special rules."""
    if kind in _WORDS:
        return (int(value) & _MASK).to_bytes(4, "little")
    if kind in _LONG_WORDS:
        low, high = value & _MASK, value >> 32 & _MASK
        return int(low ^ (high if value >= 0 else ~high & _MASK)).to_bytes(4, "little")
    if kind in ("text", "name"):
        return sliced.encoded(value)
    if kind == "bpchar":
        return sliced.encoded(sliced.right_stripped(value, " "))
    return bytes(value) if kind in ("uuid", "bytea") else None


# ---- partitions ----------------------------------------------------------------------------------

PARTITION_SEED: Final = 0x7A5B22367996DCFD


def _partition_bytes(value: Any, kind: str) -> bytes:
    """Return the bytes to hash for a partition key's value. Raises: 0A000.

    FROZEN: the result must never change, because stored rows were assigned to partitions by it.
    """
    data = plain_bytes(value, kind)
    if data is None:
        raise unsupported(f"hash partitioning by a column of type {kind or 'this type'}")
    return data


def _value_hash(value: Any, oid: int) -> int:
    """Hash one value of a partition key. FROZEN: stored rows were assigned to partitions by this result."""
    kind = kind_of(oid)
    if kind or not element_of(oid):
        return hash_bytes(_partition_bytes(value, kind), PARTITION_SEED)
    found = 1
    for element in each(value.elements):
        found = found * 31 + (0 if element is None else _value_hash(element, element_of(oid))) & MASK_64
    return found


def partition_hash(values: Sequence[Any], types: Sequence[int], precomputed: Mapping[int, int | None]) -> int:
    """PostgreSQL's hash of a partition key, so that dumped rows restore into their original partitions.

    `precomputed` maps key positions to hashes that user-defined functions have already computed.

    Source: PostgreSQL 15, src/backend/partitioning/partbounds.c (compute_partition_hash_value).
    """
    combined = 0
    for position, oid in enumerate(types):
        if values[position] is not None:
            part = precomputed[position] if position in precomputed else _value_hash(values[position], oid)
            if part is None:
                raise QueryError("the hash function of a partition key returned NULL", "39004")
            combined ^= part + 0x49A0F4DD15E5A8E3 + (combined << 54) + (combined >> 7) & MASK_64
    return combined
