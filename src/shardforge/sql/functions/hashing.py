"""hashint4, hashtext and similar functions, which applications use for buckets and advisory lock keys.

Source: PostgreSQL 15, src/backend/access/hash/hashfunc.c. Results match those of little-endian machines.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import cache
from typing import Any, Final

from shardforge.encoding.storedtypes import element_of, kind_of, range_of, subtype_of
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each
from shardforge.sql import pgdata
from shardforge.sql.functions.json.binary import type_name
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.calendar import USECS_PER_DAY
from shardforge.sql.types.hashes import MASK_64, hash_bytes, plain_bytes
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.network import network_of
from shardforge.sql.types.registry import format_type
from shardforge.sql.types.values import Array, Range, Record


def _signed(value: int, bits: int) -> int:
    value &= (1 << bits) - 1
    return value - (1 << bits) if value >> (bits - 1) else value


# ---- values --------------------------------------------------------------------------------------

_JSON_OBJECT, _JSON_ARRAY = 0x2000000020000000, 0x4000000040000000


def _hash_int4(value: int, seed: int) -> int:
    return hash_value(value, oids.INT4, seed)


def _of_long(value: int, seed: int) -> int:
    return hash_value(_signed(value, 64), oids.INT8, seed)


def _hash_float(value: float, seed: int) -> int:
    return hash_bytes(struct.pack("<d", math.nan if math.isnan(value) else value), seed) if value else seed


def _hash_numeric(value: Decimal, seed: int) -> int:
    """Hash a numeric by its base-10,000 digits and the weight of the first digit. The sign is ignored."""
    if not value.is_finite() or not value:
        return seed - value.is_finite()
    whole, _, fraction = f"{value.copy_abs():f}".partition(".")
    digits = "0" * (-len(whole) % 4) + whole + fraction + "0" * (-len(fraction) % 4)
    first, end = (len(digits) - len(digits.lstrip("0"))) // 4, len(digits.rstrip("0"))
    data = b"".join(int(digits[at : at + 4]).to_bytes(2, "little") for at in each(range(4 * first, end, 4)))
    return hash_bytes(data, seed) ^ (len(whole) + 3) // 4 - 1 - first


def _hash_network(value: bytes, seed: int) -> int:
    network = network_of(value)
    head = bytes((network.family, network.length))
    return hash_bytes(head + network.address.to_bytes(network.width // 8), seed)


def _rotated(value: int) -> int:
    """Rotate each 32-bit half left by one bit."""
    return value << 1 & 0xFFFFFFFEFFFFFFFE | value >> 31 & 0x100000001


def _hash_json(tree: JsonTree, seed: int, running_hash: int) -> int:
    """Mix a subtree of a JSON document into the running hash `running_hash`, and return the result."""
    if isinstance(tree, dict):
        running_hash ^= _JSON_OBJECT
        for key, item in each(tree.items()):
            running_hash = _hash_json(item, seed, _hash_json(key, seed, running_hash))
        return running_hash
    if isinstance(tree, str):
        scalar_hash = hash_bytes(sliced.encoded(tree), seed)
    elif isinstance(tree, bool):
        scalar_hash = _hash_int4(tree, seed) if seed else 4 - 2 * tree
    elif isinstance(tree, Sequence):
        running_hash ^= _JSON_ARRAY
        for item in each(tree):
            running_hash = _hash_json(item, seed, running_hash)
        return running_hash
    else:
        scalar_hash = seed + 1 if tree is None else _hash_numeric(Decimal(tree), seed)
    return _rotated(running_hash) ^ scalar_hash & MASK_64


def _hash_jsonb(value: Jsonb, seed: int) -> int:
    tree = value.value
    if type_name(tree) not in ("object", "array"):
        return _hash_json(tree, seed, _JSON_ARRAY)
    return _hash_json(tree, seed, 0) if tree else seed


def _hash_range(value: Range, subtype: int, seed: int) -> int:
    lower, upper = (hash_value(bound, subtype, seed) for bound in (value.lower, value.upper))
    return _rotated(_hash_int4(value.flags, seed) ^ lower) ^ upper


def _combine_hashes(hashes: Iterable[int], combined: int) -> int:
    for item_hash in hashes:
        combined = combined * 31 + item_hash & MASK_64
    return combined


_BY_TYPE: Final[dict[int, Callable[[Any, int], int]]] = {
    oids.CHAR: lambda value, seed: _hash_int4(_signed(ord(value or "\0"), 8), seed),
    oids.FLOAT4: _hash_float,
    oids.FLOAT8: _hash_float,
    oids.NUMERIC: _hash_numeric,
    oids.INET: _hash_network,
    oids.CIDR: _hash_network,
    oids.PG_LSN: _of_long,
    oids.TIMETZ: lambda value, seed: _of_long(value.micros, seed) ^ _hash_int4(value.zone, seed),
    oids.INTERVAL: lambda value, seed: _of_long((30 * value.months + value.days) * USECS_PER_DAY + value.micros, seed),
    oids.OIDVECTOR: lambda value, seed: hash_bytes(b"".join(n.to_bytes(4, "little") for n in value.elements), seed),
    oids.JSONB: _hash_jsonb,
}


def hash_value(value: Any, oid: int, seed: int) -> int:
    """Hash a value with its type's operator class, seeded as in `hash_bytes`. NULL hashes to 0. Raises: 42883."""
    if value is None:
        return 0
    if oid in _BY_TYPE:
        return _BY_TYPE[oid](value, seed) & MASK_64
    if isinstance(value, Record):
        return _combine_hashes((hash_value(*field, seed) for field in zip(value, value.types, strict=True)), 0)
    if isinstance(value, Array):
        return _combine_hashes((hash_value(item, element_of(oid), seed) for item in each(value.elements)), 1)
    if isinstance(value, Range):
        return _hash_range(value, subtype_of(oid), seed)
    if range_of(oid):
        return _combine_hashes((_hash_range(item, subtype_of(range_of(oid)), seed) for item in each(value)), 1)
    data = plain_bytes(value, kind_of(oid)) if oid in _hashed_types() else None
    if data is None:
        raise QueryError(f"could not identify a hash function for type {format_type(oid)}", "42883")
    return hash_bytes(data, seed)


@cache
def _hashed_types() -> frozenset[int]:
    return frozenset({oids.VARCHAR, *(row.amoplefttype for row in pgdata.amops() if row.amname == "hash")})


def signed_hash(value: Any, oid: int, seed: int | None) -> int:
    """A value's hash as the SQL functions return it: a `bigint` if there is a seed, or else an `integer`."""
    return _signed(hash_value(value, oid, seed or 0), 32 if seed is None else 64)


def _hash_function(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., int]:
    oid = arg_types[0]
    return lambda value, seed=None: signed_hash(value, oid, seed)


for _type in "bpchar char float4 float8 inet int2 int4 int8 macaddr macaddr8 name oid oidvector text".split():
    implements(f"hash{_type}", f"hash{_type}extended", typed=True)(_hash_function)
for _type in ("array", "multirange", "numeric", "range", "record"):
    implements(f"hash_{_type}", f"hash_{_type}_extended", typed=True)(_hash_function)
for _type in ("interval", "jsonb", "pg_lsn", "time", "timestamp", "timetz", "uuid"):
    implements(f"{_type}_hash", f"{_type}_hash_extended", typed=True)(_hash_function)
