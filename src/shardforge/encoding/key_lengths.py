"""Computes a lower bound on a key's length from its first bytes and the columns of its index. PURE.

It is used to validate shard boundaries (`node.controller.boundaries`). A boundary must not be a whole key followed by
further bytes, because that would put the key in one shard and its versions in the next.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from shardforge.encoding.keys import KeyColumn
from shardforge.encoding.storedtypes import kind_of

_HEADER_BYTES: Final = {b"r": 9, b"h": 11}
"""The length of a key's header, through the index number."""
_SHORTEST: Final = {**_HEADER_BYTES, b"g": 12}
"""A colocated key has at least a hash, a marker, and the numbers of its table and index."""
WIDTHS: Final = {
    "bool": 1,
    **dict.fromkeys(("int2", "int4", "int8", "oid", "float4", "float8", "enum", "date", "time", "timestamp"), 8),
    "uuid": 16,
}
TERMINATED: Final = frozenset(("text", "bpchar", "citext", "bytea"))
_VALUE: Final = b"\x02"


class Layout(NamedTuple):
    """The columns of an index's keys."""

    columns: Sequence[KeyColumn]
    is_complete: bool
    """Whether `columns` lists all columns of the keys, so that every key ends with the last one."""


class Length(NamedTuple):
    """A lower bound on the length of a key."""

    least: int
    is_exact: bool = False


def key_length(start: bytes, layout_of: Callable[[int, int], Layout | None]) -> Length:
    """Return a lower bound on the length of the keys that begin with `start`, or of the key that is a prefix of it.

    `layout_of` takes the numbers of a table and an index, and returns None if they are unknown.
    """
    header = _HEADER_BYTES.get(start[:1], 0)
    layout = layout_of(*struct.unpack_from(">II", start, header - 8)) if 0 < header <= len(start) else None
    if layout is None:
        return Length(_SHORTEST.get(start[:1], min(_SHORTEST.values())))
    at = header
    for oid, descending, _ in layout.columns:
        kind, has_value, at = kind_of(oid), start[at : at + 1] == _VALUE, at + 1
        if not has_value:
            continue
        if kind in WIDTHS:
            at += WIDTHS[kind]
        elif kind in TERMINATED:
            at = past_terminator(start, at, b"\xff" if descending else b"\x00")
        else:
            return Length(at)
    return Length(at, is_exact=layout.is_complete and at <= len(start))


def past_terminator(start: bytes, at: int, zero: bytes) -> int:
    """Return the offset just past an encoded string, or a lower bound on it if `start` ends inside the string.

    A string ends with two zero bytes, and an embedded zero is followed by a nonzero byte. In a descending column the
    bytes are complemented, so `zero` is 0xFF.
    """
    while 0 <= (at := start.find(zero, at)) < len(start) - 1:
        at += 2
        if start[at - 1 : at] == zero:
            return at
    return len(start) + 1
