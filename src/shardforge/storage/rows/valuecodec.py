"""Losslessly encodes single values as bytes according to their type oid, for rows and other stored data. PURE.

A type is either fixed-width (a `struct` code, so that a row packs all of them in one call) or variable-width. Numerics
are stored as text, which preserves their display scale. jsonb is UTF-8 JSON that preserves every digit of its numbers.
An array is stored as its shape, a null bitmap if needed, and its elements. A range is stored as its flags and bounds,
and a composite value as its fields with their types and names.

The storage layer does not know the classes of interval, timetz, jsonb, array, range and composite values, which are
defined with the SQL types. That module registers them with `use_classes` when it is imported. Until then, decoding
returns tuples.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from itertools import accumulate, chain, starmap
from json.encoder import encode_basestring
from math import prod
from typing import Any, Final, NamedTuple

from shardforge.encoding.json_texts import json_string, lexemes_text
from shardforge.encoding.storedtypes import element_of, form_of, is_composite, kind_of, range_of, subtype_of
from shardforge.errors import unsupported
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import CHUNK, frozen
from shardforge.scheduler.sliced import STRETCH
from shardforge.scheduler.yielding import ROWS, each, yield_point
from shardforge.storage.rows.lexemes import LAZY_BYTES_MAX, StoredVector, parse_entries

Convert = Callable[[Any], Any]


class Fixed(NamedTuple):
    """The codec of a fixed-width type. A conversion of None means that `struct` handles the value directly."""

    code: str
    to_packed: Convert | None
    from_packed: Convert | None


class Variable(NamedTuple):
    """The codec of a variable-width type."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


class _Classes:
    """The classes that decoding returns; see `use_classes`."""

    interval: Callable[[int, int, int], Any] = staticmethod(lambda *parts: parts)
    timetz: Callable[[int, int], Any] = staticmethod(lambda *parts: parts)
    jsonb: Callable[[Any, bytes], Any] = staticmethod(lambda *parts: parts)
    long_json: Callable[[str], Any] = staticmethod(partial(json.loads, parse_float=Decimal, parse_int=Decimal))
    array: Callable[[Sequence[Any], tuple[int, ...], tuple[int, ...]], Any] = staticmethod(lambda *parts: parts)
    range: Callable[[int, Any, Any], Any] = staticmethod(lambda *parts: parts)
    record: Callable[[tuple[Any, ...], tuple[int, ...], tuple[str, ...]], Any] = staticmethod(lambda *parts: parts)
    tid: Callable[[int, bytes | None], Any] = staticmethod(lambda *parts: parts)
    jsonpath: Callable[[str], Any] = staticmethod(str)


def use_classes(
    *,
    interval: Callable[[int, int, int], Any],
    timetz: Callable[[int, int], Any],
    jsonb: Callable[[Any, bytes], Any],
    long_json: Callable[[str], Any],
    array: Callable[[Sequence[Any], tuple[int, ...], tuple[int, ...]], Any],
    range: Callable[[int, Any, Any], Any],
    record: Callable[[tuple[Any, ...], tuple[int, ...], tuple[str, ...]], Any],
    tid: Callable[[int, bytes | None], Any],
    jsonpath: Callable[[str], Any],
) -> None:
    """Register the constructors that decoding uses.

    They are called as interval(months, days, micros), timetz(micros, zone), jsonb(tree, stored text), array(elements,
    dims, lower), range(flags, lower, upper), record(fields, types, names), tid(number, key) and jsonpath(text).
    `long_json(text)` parses a long JSON text into a tree, and may yield.
    """
    _Classes.interval, _Classes.timetz = interval, timetz
    _Classes.jsonb, _Classes.long_json, _Classes.array = jsonb, long_json, array
    _Classes.range, _Classes.record = range, record
    _Classes.tid, _Classes.jsonpath = tid, jsonpath


# ---- fixed ---------------------------------------------------------------------------------------

_INTERVAL: Final = struct.Struct("<iiq")
_TIMETZ: Final = struct.Struct("<qi")
_TWO_FLOATS: Final = struct.Struct("<2d")
_THREE_FLOATS: Final = struct.Struct("<3d")
_FOUR_FLOATS: Final = struct.Struct("<4d")


def _encode_corners(points: Any) -> bytes:
    first, second = points
    return _FOUR_FLOATS.pack(*first, *second)


def _decode_corners(data: bytes) -> Any:
    x, y, other_x, other_y = _FOUR_FLOATS.unpack(data)
    return (x, y), (other_x, other_y)


def _decode_circle(data: bytes) -> Any:
    x, y, radius = _THREE_FLOATS.unpack(data)
    return (x, y), radius


_FIXED: Final[dict[str, Fixed]] = {
    "bool": Fixed("?", None, None),
    "int2": Fixed("h", None, None),
    "int4": Fixed("i", None, None),
    "int8": Fixed("q", None, None),
    "oid": Fixed("I", None, None),
    "xid8": Fixed("Q", None, None),
    "float4": Fixed("f", None, None),
    "float8": Fixed("d", None, None),
    "enum": Fixed("d", None, None),
    "date": Fixed("i", None, None),
    "time": Fixed("q", None, None),
    "timestamp": Fixed("q", None, None),
    "uuid": Fixed("16s", None, None),
    "interval": Fixed(
        "16s",
        lambda value: _INTERVAL.pack(*value),
        lambda data: _Classes.interval(*_INTERVAL.unpack(data)),
    ),
    "timetz": Fixed(
        "12s",
        lambda value: _TIMETZ.pack(*value),
        lambda data: _Classes.timetz(*_TIMETZ.unpack(data)),
    ),
    "point": Fixed("16s", lambda point: _TWO_FLOATS.pack(*point), _TWO_FLOATS.unpack),
    "box": Fixed("32s", _encode_corners, _decode_corners),
    "lseg": Fixed("32s", _encode_corners, _decode_corners),
    "line": Fixed("24s", lambda line: _THREE_FLOATS.pack(*line), _THREE_FLOATS.unpack),
    "circle": Fixed("24s", lambda circle: _THREE_FLOATS.pack(*circle[0], circle[1]), _decode_circle),
}


def fixed(oid: int) -> Fixed | None:
    """Return the codec of a fixed-width type, or None for a variable-width one."""
    return _FIXED.get(kind_of(oid))


# ---- variable ------------------------------------------------------------------------------------


def _encode_lexemes(vector: Any) -> bytes:
    return vector.stored if type(vector) is StoredVector else sliced.encoded(lexemes_text(vector, ","))


def _decode_lexemes(data: bytes) -> Sequence[tuple[str, tuple[int, ...]]]:
    if len(data) <= LAZY_BYTES_MAX:
        return StoredVector(data)
    if len(data) <= LARGE_JSON:
        return frozen(parse_entries(data))
    return frozen((lexeme, tuple(map(int, places))) for lexeme, places in json_tree(data))


def _decode_numeric(data: bytes) -> Decimal:
    return Decimal(data.decode())


def _json_text(tree: Any) -> str:
    """Serialize a jsonb tree as JSON text, preserving the digits of numbers."""
    if isinstance(tree, str):
        return encode_basestring(tree) if len(tree) <= STRETCH else json_string(tree)
    if tree is None:
        return "null"
    if isinstance(tree, bool):
        return "true" if tree else "false"
    if isinstance(tree, (Decimal, int)):
        return str(tree)
    yield_point()
    if isinstance(tree, dict):
        if type(tree) is dict:
            members: Sequence[str] = [f"{json_string(key)}:{_json_text(item)}" for key, item in tree.items()]
        else:  # a large object, whose iteration yields
            members = frozen(f"{json_string(key)}:{_json_text(item)}" for key, item in tree.items())
        return sliced.enclosed("{", members, ",", "}")
    if isinstance(tree, (list, tuple)):
        items = list(map(_json_text, tree)) if len(tree) <= ROWS else frozen(map(_json_text, each(tree)))
        return sliced.enclosed("[", items, ",", "]")
    raise AssertionError(f"a jsonb tree holds no {type(tree).__name__}")


LARGE_JSON: Final = 100_000
"""The amount of JSON that can be parsed in about a millisecond, in bytes."""
_parse_json: Final = json.JSONDecoder(parse_float=Decimal, parse_int=Decimal, strict=False).decode


def json_tree(data: bytes) -> Any:
    """Parse stored JSON into a tree. Raises ValueError."""
    return _parse_json(data.decode()) if len(data) <= LARGE_JSON else _Classes.long_json(sliced.decoded(data))


def _encode_jsonb(value: Any) -> bytes:
    return value.stored or sliced.encoded(_json_text(value.value))


def jsonb_class() -> Callable[[Any, bytes], Any]:
    """Return the constructor of jsonb values; see `use_classes`."""
    return _Classes.jsonb


def _decode_jsonb(data: bytes) -> Any:
    """Decode jsonb. A short text is parsed lazily, and a long one now.

    Parsing a long text yields to the event loop, which not every later user of the value is allowed to do.
    """
    return _Classes.jsonb(None, data) if 0 < len(data) <= LARGE_JSON else _Classes.jsonb(json_tree(data), b"")


def _encode_points(points: Any, head: bytes = b"") -> bytes:
    return sliced.joined([head, *[b"".join(starmap(_TWO_FLOATS.pack, some)) for some in sliced.slices(points, CHUNK)]])


def _decode_points(data: bytes, start: int = 0) -> Any:
    return frozen(_TWO_FLOATS.iter_unpack(memoryview(data)[start:]))


def _encode_tid(tid: Any) -> bytes:
    return _TID.pack(tid.number, tid.key is not None) + bytes(tid.key or b"")


def _decode_tid(data: bytes) -> Any:
    number, has_key = _TID.unpack_from(data)
    return _Classes.tid(number, bytes(data[_TID.size :]) if has_key else None)


_TID: Final = struct.Struct("<Q?")
_TEXT: Final = Variable(sliced.encoded, sliced.decoded)
_VARIABLE: Final[dict[str, Variable]] = {
    "text": _TEXT,
    "bpchar": _TEXT,
    "json": _TEXT,
    "citext": _TEXT,
    "tsvector": Variable(_encode_lexemes, _decode_lexemes),
    "bytea": Variable(bytes, bytes),
    "numeric": Variable(lambda value: str(value).encode(), _decode_numeric),
    "jsonb": Variable(_encode_jsonb, _decode_jsonb),
    "path": Variable(
        lambda path: _encode_points(path[1], bytes((path[0],))),
        lambda data: (data[0] == 1, _decode_points(data, 1)),
    ),
    "polygon": Variable(_encode_points, _decode_points),
    "tid": Variable(_encode_tid, _decode_tid),
    "jsonpath": Variable(lambda path: sliced.encoded(str(path)), lambda data: _Classes.jsonpath(sliced.decoded(data))),
}


def variable(oid: int) -> Variable:
    """Return the codec of a variable-width type.

    Raises: QueryError 0A000 for a type that cannot be stored.
    """
    element = element_of(oid)
    if element:
        return _array(element)
    if subtype_of(oid):
        return _range(subtype_of(oid))
    if range_of(oid):
        return _multirange(_range(subtype_of(range_of(oid))))
    if is_composite(oid):
        return _RECORD
    form = form_of(oid)
    if form is not None and form.encode is not None and form.decode is not None:
        return Variable(form.encode, form.decode)
    codec = _VARIABLE.get(kind_of(oid))
    if codec is None:
        raise unsupported(f"storing values of the type with oid {oid}")
    return codec


# ---- arrays: dims:1 has_nulls:1 (size:4 lower:4)* [bitmap] elements -------------------------------

_ARRAY_HEAD: Final = struct.Struct("<B?")


def _array(element: int) -> Variable:
    width = fixed(element)
    encode_all, decode_all = _fixed_items(width) if width else _variable_items(variable(element))

    def encode(value: Any) -> bytes:
        elements, dims, lower = value.elements, value.dims, value.lower
        has_nulls = None in elements
        head = _ARRAY_HEAD.pack(len(dims), has_nulls)
        head += struct.pack(f"<{2 * len(dims)}i", *dims, *lower)
        return sliced.joined([head, _null_bits(elements) if has_nulls else b"", *encode_all(elements)])

    def decode(data: bytes) -> Any:
        count, has_nulls = _ARRAY_HEAD.unpack_from(data)
        shape = struct.unpack_from(f"<{2 * count}i", data, _ARRAY_HEAD.size)
        at = _ARRAY_HEAD.size + 8 * count
        dims, lower = shape[:count], shape[count:]
        total = prod(dims) if count else 0
        if not 0 <= total <= 8 * len(data):  # even a NULL takes at least one bit
            raise ValueError("array is larger than its bytes")
        nulls = data[at : at + (total + 7) // 8] if has_nulls else b""
        return _Classes.array(decode_all(data, at + len(nulls), total, nulls), dims, lower)

    return Variable(encode, decode)


def null_bitmap(values: Sequence[Any]) -> int:
    """Return a bitmap in which bit i is set if value i is None."""
    bitmap = 0
    for i, value in enumerate(values):
        if value is None:
            bitmap |= 1 << i
    return bitmap


def filler(width: Fixed) -> Any:
    """Return the filler that is stored in a fixed-width field for NULL."""
    return bytes(int(width.code[:-1])) if width.code.endswith("s") else 0


# ---- ranges: flags:1 size of the lower bound:4 lower bound, upper bound ----------------------------

_RANGE_HEAD: Final = struct.Struct("<BI")
_COUNT: Final = struct.Struct("<I")


def alone(oid: int) -> Variable:
    """Return the codec for a standalone value of any type, whether fixed-width or variable-width."""
    width = fixed(oid)
    if width is None:
        return variable(oid)
    packed, to_packed, from_packed = struct.Struct("<" + width.code), width.to_packed, width.from_packed

    def decode(data: bytes) -> Any:
        (value,) = packed.unpack(data)
        return value if from_packed is None else from_packed(value)

    return Variable(lambda value: packed.pack(value if to_packed is None else to_packed(value)), decode)


def _range(subtype: int) -> Variable:
    encode_bound, decode_bound = alone(subtype)

    def encode(value: Any) -> bytes:
        flags, lower, upper = value
        first = b"" if lower is None else encode_bound(lower)
        return _RANGE_HEAD.pack(flags, len(first)) + first + (b"" if upper is None else encode_bound(upper))

    def decode(data: bytes) -> Any:
        flags, size = _RANGE_HEAD.unpack_from(data)
        end = _RANGE_HEAD.size + size
        lower = None if flags & (1 | 8) else decode_bound(data[_RANGE_HEAD.size : end])
        upper = None if flags & (1 | 16) else decode_bound(data[end:])
        return _Classes.range(flags, lower, upper)

    return Variable(encode, decode)


def _multirange(ranges: Variable) -> Variable:
    encode_all, decode_all = _variable_items(ranges)

    def decode(data: bytes) -> Any:
        (count,) = _COUNT.unpack_from(data)
        return decode_all(data, _COUNT.size, count, b"")

    return Variable(lambda value: sliced.joined([_COUNT.pack(len(value)), *encode_all(value)]), decode)


# ---- composite values: count:2 size of the names:2 types:4* ends of the fields:4* names, null bitmap, fields ---------

_RECORD_HEAD: Final = struct.Struct("<HH")


@lru_cache(maxsize=1024)
def _fields(types: tuple[int, ...]) -> tuple[Variable, ...]:
    return tuple(map(alone, types))


def _encode_record(value: Any) -> bytes:
    types = value.types
    parts = [b"" if item is None else field.encode(item) for item, field in zip(value, _fields(types), strict=True)]
    names = "\0".join(value.names).encode()
    count = len(parts)
    head = _RECORD_HEAD.pack(count, len(names)) + struct.pack(f"<{2 * count}I", *types, *accumulate(map(len, parts)))
    return b"".join((head, names, null_bitmap(value).to_bytes((count + 7) // 8, "little"), *parts))


def _decode_record(data: bytes) -> Any:
    count, size = _RECORD_HEAD.unpack_from(data)
    numbers = struct.unpack_from(f"<{2 * count}I", data, _RECORD_HEAD.size)
    at = _RECORD_HEAD.size + 8 * count
    names = tuple(data[at : at + size].decode().split("\0")) if count else ()
    at += size
    nulls = int.from_bytes(data[at : at + (count + 7) // 8], "little")
    at += (count + 7) // 8
    types, items, start = numbers[:count], [], 0
    for position, (field, end) in enumerate(zip(_fields(types), numbers[count:], strict=True)):
        items.append(None if nulls >> position & 1 else field.decode(data[at + start : at + end]))
        start = end
    return _Classes.record(tuple(items), types, names)


_RECORD: Final = Variable(_encode_record, _decode_record)

ItemsEncode = Callable[[Sequence[Any]], list[bytes]]
ItemsDecode = Callable[[bytes, int, int, bytes], Sequence[Any]]
"""Decodes array elements. The arguments are the data, the offset, the count and the null bitmap (or b"")."""


def _null_bits(items: Sequence[Any]) -> bytes:
    """Like `null_bitmap`, for many values."""
    return b"".join(
        [null_bitmap(some).to_bytes((len(some) + 7) // 8, "little") for some in sliced.slices(items, CHUNK)]
    )


def _decode_in_chunks(count: int, nulls: bytes, decode: Callable[[int, int, int], Sequence[Any]]) -> Sequence[Any]:
    """Decode `count` items in chunks, by calling `decode(first, count, null bitmap)` for each."""

    def portion(first: int) -> Sequence[Any]:
        bitmap = int.from_bytes(nulls[first // 8 : (first + CHUNK) // 8], "little")
        return decode(first, min(count - first, CHUNK), bitmap)

    return frozen(portion(0) if count <= CHUNK else chain.from_iterable(map(portion, range(0, count, CHUNK))))


def _fixed_items(width: Fixed) -> tuple[ItemsEncode, ItemsDecode]:
    code, to_packed, from_packed = width
    size = struct.calcsize("<" + code)
    null = filler(width)

    def encode(elements: Sequence[Any]) -> list[bytes]:
        pieces: list[bytes] = []
        for some in sliced.slices(elements, CHUNK):
            packed = [null if item is None else to_packed(item) if to_packed else item for item in some]
            pieces.append(b"".join(packed) if code.endswith("s") else struct.pack(f"<{len(packed)}{code}", *packed))
        return pieces

    def decode(data: bytes, at: int, count: int, nulls: bytes) -> Sequence[Any]:
        def portion(first: int, some: int, bitmap: int) -> Sequence[Any]:
            start = at + first * size
            items: Sequence[Any]
            if code.endswith("s"):
                items = [data[offset : offset + size] for offset in range(start, start + some * size, size)]
            else:
                items = struct.unpack_from(f"<{some}{code}", data, start)
            if from_packed is not None:
                items = list(map(from_packed, items))
            return [None if bitmap >> i & 1 else item for i, item in enumerate(items)] if bitmap else items

        return _decode_in_chunks(count, nulls, portion)

    return encode, decode


_SHORT_BYTES: Final = 1024


def _variable_items(codec: Variable) -> tuple[ItemsEncode, ItemsDecode]:
    """Return the codec for a sequence of variable-width items: all end offsets, followed by the items."""
    encode_item, decode_item = codec

    def encode(elements: Sequence[Any]) -> list[bytes]:
        heads, bodies, end = [], [], 0
        for some in sliced.slices(elements, CHUNK):
            pieces = [b"" if item is None else encode_item(item) for item in each(some)]
            _, *ends = accumulate(map(len, pieces), initial=end)
            end = ends[-1]
            heads.append(struct.pack(f"<{len(ends)}I", *ends))
            bodies.append(sliced.joined(pieces))
        return heads + bodies

    def decode(data: bytes, at: int, count: int, nulls: bytes) -> Sequence[Any]:
        body = at + 4 * count
        if not nulls and len(data) <= _SHORT_BYTES:  # fast path for the most common array, such as a few tags
            start, items = body, []
            for end in struct.unpack_from(f"<{count}I", data, at):
                items.append(decode_item(data[start : body + end]))
                start = body + end
            return tuple(items)

        def portion(first: int, some: int, bitmap: int) -> Sequence[Any]:
            start = _COUNT.unpack_from(data, at + 4 * (first - 1))[0] if first else 0
            items = []
            for i, end in enumerate(struct.unpack_from(f"<{some}I", data, at + 4 * first)):
                items.append(None if bitmap >> i & 1 else decode_item(data[body + start : body + end]))
                start = end
                yield_point()
            return items

        return _decode_in_chunks(count, nulls, portion)

    return encode, decode
