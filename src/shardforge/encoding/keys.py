"""Defines the key space: the order-preserving encoding of values, and the layout of each kind of key.

    s...                                             system rows (meta shard)
    g <hash:2> <shard key> <table:4> <index:4> ...   tables with an explicit shard key
    h <bucket:2> <table:4> <index:4> ...             hash-sharded tables without one
    r <table:4> <index:4> ...                        range-sharded tables
    h <bucket:2> ffffffff 00000000 <digest:32>       records of commit keys, spread by their digest
    h <bucket:2> ffffffff <database:4> ...           the journal of a database's published tables

A column is a marker byte, which alone determines where NULLs sort, and a payload whose byte order matches PostgreSQL's
value order. A descending payload is complemented. Rows store all their columns, and an index entry's value is the row's
key. Only index-only scans decode values from keys (`storage.rows.key_columns`).

Invariants, checked by property tests: key order equals value order for each type, ascending and descending. Equal
values have equal keys (numeric 1.0 = 1.00, char(n) without trailing blanks, -0.0 = 0.0). No column encoding is a proper
prefix of another of its type, so no full key is a prefix of another.

The bucket hash is FROZEN, because it determines where stored data lives. Equal values of the integer types and numeric
have the same hash. Source: PostgreSQL 15 comparison functions (array_cmp, interval_cmp, timetz_cmp, ...).

PURE.
"""

from __future__ import annotations

import hashlib
import math
import struct
import zlib
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from itertools import chain, islice
from typing import Any, Final

from shardforge.encoding import storedtypes
from shardforge.encoding.integer_keys import IntegerKeys
from shardforge.encoding.json_texts import lexemes_text
from shardforge.encoding.letters import lower, lower_keeping_dotted_i
from shardforge.encoding.storedtypes import element_of, is_composite, kind_of, range_of, subtype_of
from shardforge.errors import unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import PIECE
from shardforge.scheduler.yielding import ROWS, parts, yield_point

Encode = Callable[[Any], bytes]
KeyEncoder = Callable[[Sequence[Any]], bytes]
KeyColumn = tuple[int, bool, bool]
"""(type oid, descending, nulls first)."""

BUCKETS: Final = 64
NO_TABLE: Final = 0xFFFF_FFFF
"""No table has this id."""

# Markers. An array's terminator sorts below every marker, so a shorter array comes first.
_END: Final = b"\x00"
_NULL_FIRST: Final = b"\x01"
_VALUE: Final = b"\x02"
_NULL_LAST: Final = b"\x03"

_COMPLEMENT: Final = bytes(255 - byte for byte in range(256))
_BIAS: Final = 1 << 63
_pack_tagged = struct.Struct(">BQ").pack
_pack_u64 = struct.Struct(">Q").pack
_pack_u32 = struct.Struct(">I").pack
_pack_double = struct.Struct(">d").pack
_unpack_u64 = struct.Struct(">Q").unpack
_pack_table_index = struct.Struct(">II").pack
RANGE_PREFIX_BYTES: Final = 9
"""The length of a `range_prefix`."""


# ---- payloads: one function per kind, ascending --------------------------------------------------


def _bool(value: bool) -> bytes:
    return b"\x01" if value else b"\x00"


def _int(value: int) -> bytes:
    return _pack_u64(value + _BIAS)


def _unsigned(value: int) -> bytes:
    """As `_int` for values that fit. Larger values sort after the highest such key."""
    return _int(value) if value < _BIAS - 1 else b"\xff" * 8 + _pack_u64(value)


def _float(value: float) -> bytes:
    if value != value:  # NaN, any sign or payload: above infinity
        return b"\xff" * 8
    bits: int = _unpack_u64(_pack_double(value + 0.0))[0]  # -0.0 + 0.0 is 0.0
    return _pack_u64(bits ^ (_BIAS if bits < _BIAS else 0xFFFF_FFFF_FFFF_FFFF))


_DIGIT_PLUS_ONE: Final = bytes(min(byte + 1, 255) for byte in range(256))
_NUMERIC_ZERO: Final = b"\x03"


def _numeric(value: Decimal) -> bytes:
    """A class byte, the exponent of the leading digit, and the digits as nibbles 1..10, ended by a zero byte."""
    sign, digits, exponent = value.as_tuple()
    if not isinstance(exponent, int):
        return b"\x06" if exponent == "n" else b"\x01" if sign else b"\x05"
    significant = bytes(digits).rstrip(b"\x00")
    if not significant:
        return _NUMERIC_ZERO
    nibbles = significant.translate(_DIGIT_PLUS_ONE).hex()[1::2]
    packed = bytes.fromhex(nibbles if len(nibbles) % 2 == 0 else nibbles + "0") + b"\x00"
    magnitude = _pack_u32(len(digits) + exponent + 0x8000_0000) + packed
    return b"\x02" + magnitude.translate(_COMPLEMENT) if sign else b"\x04" + magnitude


def bytea_payload(value: bytes) -> bytes:
    """Escape zero bytes and add a terminator, which therefore sorts below every continuation."""
    if len(value) > PIECE:
        return sliced.joined([*[_escaped(piece) for piece in sliced.slices(value, PIECE)], b"\x00\x00"])
    return _escaped(value) + b"\x00\x00"


def _escaped(value: bytes) -> bytes:
    return value.replace(b"\x00", b"\x00\xff")


def _text(value: str) -> bytes:
    if len(value) > PIECE:
        return bytea_payload(sliced.encoded(value))
    return value.encode().replace(b"\x00", b"\x00\xff") + b"\x00\x00"


def _citext(fold: Callable[[str], str], value: str) -> bytes:
    return _text(fold(value))


def _declared(key: Encode, value: Any) -> bytes:
    return bytea_payload(key(value))


def _tsvector(value: object) -> bytes:
    return _text(lexemes_text(value))


def _all(head: bytes, count: int, items: Iterable[bytes]) -> bytes:
    """`head + b"".join(items)`, with periodic yield points."""
    pieces = [head]
    if count <= ROWS:
        pieces.extend(items)
    else:
        remaining = iter(items)
        pieces.extend([sliced.joined(list(islice(remaining, len(part)))) for part in parts(range(count))])
    return sliced.joined(pieces)


def _json_part(tree: Any) -> bytes:
    """Encode JSON in the order null, strings, numbers, booleans, arrays, objects. Sizes precede contents."""
    if tree is None:
        return b"\x01"
    if isinstance(tree, str):
        return b"\x02" + _text(tree)
    if isinstance(tree, bool):
        return b"\x04\x01" if tree else b"\x04\x00"
    if isinstance(tree, (Decimal, int)):
        return b"\x03" + _numeric(Decimal(tree))
    return _json_container(tree)


def _json_container(tree: Any) -> bytes:
    """Encode an array or object. `tree` must stay Any, or compiled code would use the length of its dict base class."""
    yield_point()
    count = len(tree)
    if hasattr(tree, "items"):
        return _all(b"\x06" + _pack_u32(count), count, map(_json_member, tree.items()))
    return _all(b"\x05" + _pack_u32(count), count, map(_json_part, tree))


def _json_member(member: tuple[str, Any]) -> bytes:
    return _text(member[0]) + _json_part(member[1])


def _jsonb(value: Any) -> bytes:
    """PostgreSQL sorts an empty array below everything else, but only at the top level."""
    tree = value.value
    return b"\x00" if isinstance(tree, list) and not tree else _json_part(tree)


def _bpchar(value: str) -> bytes:
    return _text(value.rstrip(" "))


def _timetz(value: tuple[int, int]) -> bytes:
    micros, zone = value
    return _pack_u64(micros + zone * 1_000_000 + _BIAS) + _pack_u32(zone + 0x8000_0000)


def _interval(value: tuple[int, int, int]) -> bytes:
    months, days, micros = value
    total = (months * 30 + days) * 86_400_000_000 + micros
    return (total + (1 << 95)).to_bytes(12, "big")


def _uuid(value: bytes) -> bytes:
    assert len(value) == 16, "a uuid is 16 bytes"
    return value


_PAYLOADS: Final[dict[str, Encode]] = {
    "bool": _bool,
    "int2": _int,
    "int4": _int,
    "int8": _int,
    "oid": _int,
    "xid8": _unsigned,
    "float4": _float,
    "float8": _float,
    "numeric": _numeric,
    "text": _text,
    "bpchar": _bpchar,
    "citext": partial(_citext, lower),
    "tsvector": _tsvector,
    "jsonb": _jsonb,
    "bytea": bytea_payload,
    "date": _int,
    "time": _int,
    "timetz": _timetz,
    "timestamp": _int,
    "interval": _interval,
    "uuid": _uuid,
    "enum": _float,
}


# Shapes have no SQL order, so a btree cannot index them. Other indexes sort them by width class, then by left edge.

SHAPE_WIDTHS: Final = tuple([8.0**power for power in range(-8, 12)])
"""The maximum widths of the classes, excluding the first (points) and the last (unbounded)."""


def shape_prefix(width_class: int, left: float) -> bytes:
    """The prefix of the keys of all shapes in a width class that have this left edge."""
    return bytes((width_class,)) + _float(left)


def _floats(*numbers: float) -> bytes:
    return b"".join(map(_float, numbers))


def _box(box: Any) -> tuple[float, float, bytes]:
    (high_x, high_y), (low_x, low_y) = box
    return low_x, high_x, _floats(low_y, high_x, high_y)


def _circle(circle: Any) -> tuple[float, float, bytes]:
    (x, y), radius = circle
    return x - radius, x + radius, _floats(x, y, radius)


def polygon_edges(polygon: Any) -> tuple[float, float]:
    """The minimum and maximum x coordinate of a polygon."""
    left, right = math.inf, -math.inf
    for part in parts(polygon):
        for x, _ in part:
            left = min(left, x)
            right = x if x != x else max(right, x)  # NaN sorts highest, and max(NaN, x) keeps it
    return left, right


def _polygon(polygon: Any) -> tuple[float, float, bytes]:
    digest = hashlib.sha256()
    for part in parts(polygon):
        digest.update(struct.pack(f"<{2 * len(part)}d", *chain.from_iterable(part)))
    left, right = polygon_edges(polygon)
    return left, right, digest.digest()


def _cube(cube: Any) -> tuple[float, float, bytes]:
    if not cube[0]:
        raise unsupported("an index over a cube without dimensions")
    limits = [sorted(pair) for pair in zip(cube[0], cube[-1], strict=True)]
    # The number of dimensions comes first, so that no cube's key is a prefix of another's.
    return limits[0][0], limits[0][1], bytes((len(limits),)) + _floats(*chain.from_iterable(limits))


_SHAPES: Final[dict[str, Callable[[Any], tuple[float, float, bytes]]]] = {
    "point": lambda point: (point[0], point[0], _float(point[1])),
    "box": _box,
    "circle": _circle,
    "polygon": _polygon,
    "cube": _cube,
}
"""Shape -> (left edge, right edge, bytes that distinguish it from other shapes)."""


def _shape(parts_of: Callable[[Any], tuple[float, float, bytes]], shape: Any) -> bytes:
    left, right, rest = parts_of(shape)
    return shape_prefix(_width_class(left, right), left) + rest


def _width_class(left: float, right: float) -> int:
    if left == right or left != left:
        return 0
    width = right - left
    return len(SHAPE_WIDTHS) + 1 if width != width else bisect_left(SHAPE_WIDTHS, width) + 1


def _array(element: Encode, value: Any) -> bytes:
    """Encode in array_cmp's order: elements, then their count (via the terminator), dimensions and bounds."""
    marked = map(partial(_element, element), value.elements)
    parts = [_all(b"", len(value.elements), marked), _END, bytes((len(value.dims),))]
    parts.extend(_pack_u32(size) for size in value.dims)
    parts.extend(_pack_u32(bound + 0x8000_0000) for bound in value.lower)
    return sliced.joined(parts)


def _element(encode: Encode, item: Any) -> bytes:
    return _NULL_LAST if item is None else _VALUE + encode(item)


def _range(bound: Encode, value: Any) -> bytes:
    """Empty ranges first, then by the lower bound, then by the upper one: range_cmp's order."""
    flags, lower, upper = value
    if flags & 1:
        return b"\x00"
    first = b"\x01" if lower is None else b"\x02" + bound(lower) + (b"\x01" if flags & 2 else b"\x02")
    last = b"\x03" if upper is None else b"\x02" + bound(upper) + (b"\x01" if flags & 4 else b"\x00")
    return b"\x01" + first + last


def _multirange(ranges: Encode, value: Any) -> bytes:
    return _all(b"", len(value) + 1, chain(map(partial(_element, ranges), value), (_END,)))


@lru_cache(maxsize=1024)
def _field_columns(types: tuple[int, ...]) -> tuple[Encode, ...]:
    return tuple([_column(oid, descending=False, nulls_first=False) for oid in types])


def _record(value: Any) -> bytes:
    """Encode in record_cmp's order: field by field, NULLs last. The value carries its field types."""
    return b"".join([encode(item) for encode, item in zip(_field_columns(value.types), value, strict=True)])


def _payload(oid: int) -> Encode:
    if is_composite(oid):
        return _record
    element = element_of(oid)
    if element:
        return partial(_array, _payload(element))
    if subtype_of(oid):
        return partial(_range, _payload(subtype_of(oid)))
    if range_of(oid):
        return partial(_multirange, _payload(range_of(oid)))
    if kind_of(oid) in _SHAPES:
        return partial(_shape, _SHAPES[kind_of(oid)])
    if oid == storedtypes.DOTTED_CITEXT:
        return partial(_citext, lower_keeping_dotted_i)
    if (key := declared_key(oid)) is not None:
        return partial(_declared, key)
    payload = _PAYLOADS.get(kind_of(oid))
    if payload is None:
        kind = kind_of(oid) or f"with oid {oid}"
        raise unsupported(f"a key column of type {kind}")
    return payload


def can_be_key(oid: int) -> bool:
    """Whether all values of the type have an ordered key encoding. For a composite type, that depends on its fields."""
    oid = element_of(oid) or oid
    oid = range_of(oid) or oid
    return kind_of(subtype_of(oid) or oid) in _PAYLOADS or declared_key(oid) is not None


def declared_key(oid: int) -> Encode | None:
    """The key form that an extension's type defines itself, if any. Keys store it like a bytea."""
    form = storedtypes.form_of(oid)
    return None if form is None else form.key


# ---- columns and whole keys ----------------------------------------------------------------------

_INTEGER_KINDS: Final = frozenset(("int2", "int4", "int8", "oid", "date", "time", "timestamp"))


def _column(oid: int, *, descending: bool, nulls_first: bool) -> Encode:
    null = _NULL_FIRST if nulls_first else _NULL_LAST
    if kind_of(oid) in _INTEGER_KINDS:
        if descending:
            return lambda value: null if value is None else _pack_tagged(2, _BIAS - 1 - value)
        return lambda value: null if value is None else _pack_tagged(2, value + _BIAS)
    payload = _payload(oid)
    if descending:
        return lambda value: null if value is None else _marked(_complement(payload(value)))
    return lambda value: null if value is None else _marked(payload(value))


def _marked(payload: bytes) -> bytes:
    return _VALUE + payload if len(payload) <= PIECE else sliced.joined([_VALUE, payload])


def _complement(payload: bytes) -> bytes:
    if len(payload) <= PIECE:
        return payload.translate(_COMPLEMENT)
    return sliced.joined([_complement(piece) for piece in sliced.slices(payload, PIECE)])


def key_encoder(columns: Sequence[KeyColumn], prefix: bytes = b"") -> KeyEncoder:
    """Build a function that encodes the columns' values, in order, as `prefix` plus their key bytes.

    Raises: QueryError 0A000 for a type without a key order (json).
    """
    if all(kind_of(oid) in _INTEGER_KINDS and not descending for oid, descending, _ in columns):
        return IntegerKeys(prefix, _VALUE, [_NULL_FIRST if column[2] else _NULL_LAST for column in columns]).encode
    encoders = [_column(oid, descending=down, nulls_first=nulls_first) for oid, down, nulls_first in columns]
    if len(encoders) == 1:
        first = encoders[0]
        return lambda values: prefix + first(values[0])
    if len(encoders) == 2:
        first, second = encoders
        return lambda values: prefix + first(values[0]) + second(values[1])
    return lambda values: prefix + b"".join([encode(value) for encode, value in zip(encoders, values, strict=True)])


# ---- hashing (frozen) ----------------------------------------------------------------------------

_SPREAD: Final = 0x9E37_79B1  # the golden ratio in 32 bits, to mix the top bits of the linear CRC
_INT64_MIN: Final = Decimal(-(1 << 63))
_INT64_MAX: Final = Decimal((1 << 63) - 1)


def hash16_of_input(encoded: bytes) -> int:
    """The 16-bit hash of the output of `hash_input`."""
    return ((zlib.crc32(encoded) * _SPREAD) & 0xFFFF_FFFF) >> 16


def _canonical_numeric(value: Decimal) -> bytes:
    """An integral numeric hashes as the integer that it equals."""
    if value.is_finite() and _INT64_MIN <= value <= _INT64_MAX:
        whole = int(value)
        if whole == value:
            return _pack_u64(whole + _BIAS)
    return _numeric(value)


def _hashed_column(oid: int) -> Encode:
    if kind_of(oid) != "numeric":
        return _column(oid, descending=False, nulls_first=True)
    return lambda value: _NULL_FIRST if value is None else _VALUE + _canonical_numeric(value)


def hash_input(oids: Sequence[int]) -> KeyEncoder:
    """The canonical bytes of values: their ascending key, numerics as integers where equal."""
    encoders = [_hashed_column(oid) for oid in oids]
    if len(encoders) == 1:
        first = encoders[0]
        return lambda values: first(values[0])
    return lambda values: b"".join([encode(v) for encode, v in zip(encoders, values, strict=True)])


_cached_hash_input: Final = lru_cache(maxsize=1024)(hash_input)


def hasher(oids: Sequence[int]) -> Callable[[Sequence[Any]], int]:
    """A function from values to their 16-bit hash; its top six bits are the bucket."""
    encode = hash_input(oids)
    return lambda values: hash16_of_input(encode(values))


def hash16_of(values: Sequence[Any], oids: Sequence[int]) -> int:
    """The frozen 16-bit hash of values, as in the keys of tables with a shard key."""
    return hash16_of_input(_cached_hash_input(tuple(oids))(values))


def bucket_of(values: Sequence[Any], oids: Sequence[int]) -> int:
    """The frozen hash bucket of values, 0 to BUCKETS - 1."""
    return hash16_of(values, oids) >> 10


# ---- prefixes ------------------------------------------------------------------------------------


def meta_key(*parts: str | int) -> bytes:
    """The system key, or system key prefix, that consists of `parts`.

    Keys with the same first part must have the same number and types of parts, so that no full key is a prefix of
    another. Integers sort numerically, and before strings.
    """
    return b"s" + b"".join(
        [_pack_tagged(1, part + _BIAS) if isinstance(part, int) else b"\x02" + _text(part) for part in parts]
    )


def hash_prefix(bucket: int, table_id: int, index_id: int) -> bytes:
    """Prefix of one bucket of a hash-sharded table's index."""
    assert 0 <= bucket < BUCKETS, "bucket out of range"
    return b"h" + bucket.to_bytes(2, "big") + _pack_table_index(table_id, index_id)


def colocated_prefix(shard_key: Sequence[Any], oids: Sequence[int], table_id: int, index_id: int) -> bytes:
    """Prefix of the keys of one shard-key value in a table (or an index that holds the shard key)."""
    if len(shard_key) == 1 and type(shard_key[0]) is int:  # equal values of other types may have other keys
        return _integer_prefix(shard_key[0], oids[0], table_id, index_id)
    return shard_key_prefix(shard_key, oids) + _pack_table_index(table_id, index_id)


@lru_cache(maxsize=4096)
def _integer_prefix(value: int, oid: int, table_id: int, index_id: int) -> bytes:
    return shard_key_prefix((value,), (oid,)) + _pack_table_index(table_id, index_id)


def shard_key_prefix(shard_key: Sequence[Any], oids: Sequence[int]) -> bytes:
    """Prefix of all data, across tables, that has one shard key value.

    Equal values of different integer types (and numeric) give the same prefix, so that their tables are colocated.
    """
    canonical = _cached_hash_input(tuple(oids))(shard_key)
    return b"g" + hash16_of_input(canonical).to_bytes(2, "big") + canonical


def commit_key_prefix(bucket: int) -> bytes:
    """Prefix of one bucket of the stored commit keys. A commit key is a transaction's idempotency key."""
    return hash_prefix(bucket, NO_TABLE, 0)


def journal_prefix(bucket: int, database: int) -> bytes:
    """Prefix of one bucket of a database's journal, which records the changes to its published tables."""
    return hash_prefix(bucket, NO_TABLE, database)


def commit_key_record(*parts: str) -> bytes:
    """The storage key of a commit key's record. It depends only on the commit key and its owner."""
    digest = hashlib.sha256(b"".join([_text(part) for part in parts])).digest()
    return commit_key_prefix(digest[0] >> 2) + digest


def range_prefix(table_id: int, index_id: int) -> bytes:
    """Prefix of a range-sharded table's index."""
    return b"r" + _pack_table_index(table_id, index_id)


def without_index(prefix: bytes) -> bytes:
    """The part of an index's prefix that the other indexes of its table share."""
    return prefix[: -len(_pack_table_index(0, 0)) // 2]


@lru_cache(maxsize=1024)
def bucket_prefixes(table_id: int, index_id: int) -> tuple[bytes, ...]:
    """`hash_prefix` of every bucket of one index."""
    return tuple([hash_prefix(bucket, table_id, index_id) for bucket in range(BUCKETS)])


def _in_bucket(prefixes: Sequence[bytes], key: bytes, bucket: int) -> bytes:
    """Prepend a bucket's prefix to a key. Bucket -1 means the bucket that the key's own bytes hash to."""
    return prefixes[bucket if bucket >= 0 else (zlib.crc32(key) * _SPREAD & 0xFFFF_FFFF) >> 26] + key


def hashed_key_encoder(
    columns: Sequence[KeyColumn], table_id: int, index_id: int, hashed: int | None = None
) -> KeyEncoder:
    """Build an encoder for the full keys of a hash-sharded index: the bucket, then all columns.

    The first `hashed` columns (by default all) determine the bucket. Further columns, such as the primary key after a
    non-unique index's columns, only order entries within the bucket.
    """
    count = len(columns) if hashed is None else hashed
    prefixes = bucket_prefixes(table_id, index_id)
    encode = key_encoder(columns)
    ascending = all(kind_of(oid) != "numeric" and not descending for oid, descending, _ in columns[:count])
    if count == len(columns) == 1 and ascending:
        # One ascending column: the key bytes are the hash input, except for where NULL sorts.
        null_bucket = bucket_of((None,), (columns[0][0],))
        return lambda values: _in_bucket(prefixes, encode(values), null_bucket if values[0] is None else -1)
    hash_of = hasher([oid for oid, _, _ in columns[:count]])
    return lambda values: prefixes[hash_of(values[:count]) >> 10] + encode(values)


def bucket_boundary(bucket: int) -> bytes:
    """The smallest key of a hash bucket. Initial shard boundaries are such keys."""
    return b"h" + bucket.to_bytes(2, "big")


def colocated_boundary(hash16: int) -> bytes:
    """The smallest key with a given shard key hash. Shard boundaries of colocated tables are such keys."""
    return b"g" + hash16.to_bytes(2, "big")


def is_colocated(key: bytes) -> bool:
    """Whether a key belongs to a table with a shard key."""
    return key.startswith(b"g")


def without_values(key: bytes) -> bytes:
    """The prefix of a key that reveals no column values: its kind, and its hash or its table and index."""
    return key[: {b"g": 3, b"h": 11, b"r": RANGE_PREFIX_BYTES}.get(key[:1], 1)]


def prefix_end(key: bytes) -> bytes:
    """The smallest key greater than every key that begins with `key`."""
    trimmed = key.rstrip(b"\xff")
    assert trimmed, "a prefix of 0xff bytes has no end"
    return trimmed[:-1] + bytes((trimmed[-1] + 1,))
