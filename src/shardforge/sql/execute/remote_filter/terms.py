"""Defines the wire format of a remote filter, which is a scan condition that is pushed down to a remote shard. PURE.

A filter holds the table's row layouts, some values, and the condition as a list of *terms*, one per expression node. A
term references its operands by their positions in the list, and they must precede it. The last term is the condition.
Nothing is nested, so the receiver can bound the work before doing it. Values of all types are sent as a row in the
storage codec, which preserves each exactly.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from shardforge.errors import NetworkError

REMOTE_FILTER_BYTES_MAX = 64 << 10
DEPTH_MAX = 64
WEIGHT_MAX = 16_384
"""The maximum total number of terms, counting each as many times as it is evaluated per row."""

type TermIndex = int
"""The position of another term."""


class Value(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A reference to one of the filter's values."""

    number: int


class Column(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A reference to one of the columns that the filter reads."""

    number: int


class Call(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A call of a function or operator, identified by its pg_proc oid."""

    proc: int
    args: Sequence[TermIndex]
    oid: int


class Relabel(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A value reinterpreted as another type."""

    arg: TermIndex
    oid: int


class Logic(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A Boolean operation: "and", "or" or "not"."""

    op: str
    args: Sequence[TermIndex]


class IsNull(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """IS [NOT] NULL."""

    arg: TermIndex
    negated: bool


class IsTruth(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """IS [NOT] TRUE, FALSE or UNKNOWN."""

    arg: TermIndex
    test: str
    negated: bool


class Distinct(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """IS [NOT] DISTINCT FROM."""

    proc: int
    left: TermIndex
    right: TermIndex
    negated: bool


class AnyOf(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """left op ANY or ALL (array)."""

    proc: int
    left: TermIndex
    array: TermIndex
    use_or: bool


class Items(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """An array of these elements."""

    elements: Sequence[TermIndex]
    oid: int


class Coalesce(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The first argument that is not NULL."""

    args: Sequence[TermIndex]
    oid: int


class Rows(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """A row comparison such as (a, b) < (c, d), with the less-than and equality functions of each pair."""

    op: str
    left: Sequence[TermIndex]
    right: Sequence[TermIndex]
    procs: Sequence[tuple[int, int]]


class Key(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """The sort key of a value under a recorded collation order."""

    arg: TermIndex
    order: str


Term = Value | Column | Call | Relabel | Logic | IsNull | IsTruth | Distinct | AnyOf | Items | Coalesce | Rows | Key


class Owner(msgspec.Struct, frozen=True, array_like=True):
    """Identifies one table's keys in a span that tables share: the table and index numbers, and the shard key types."""

    number: int
    index: int
    shard_oids: Sequence[int]


class RemoteFilter(msgspec.Struct, frozen=True, array_like=True):
    """A filter that passes the rows which belong to `owner`, if given, and satisfy the last term, if there is one.

    `layouts` are the table's row layouts, as lists of (column id, type). `missing` is an encoded row of
    `missing_columns`, with the values that columns added later have in older rows. `picks` are the positions, in the
    newest layout, of the columns that are read. `values` is an encoded row of `value_types`.
    """

    layouts: Sequence[Sequence[tuple[int, int]]]
    missing_columns: Sequence[tuple[int, int]]
    missing: bytes
    picks: Sequence[int]
    value_types: Sequence[int]
    values: bytes
    terms: Sequence[Term]
    owner: Owner | None = None


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(RemoteFilter)


def encode(remote_filter: RemoteFilter) -> bytes:
    """Serialize a remote filter."""
    return _encoder.encode(remote_filter)


def decode(data: bytes) -> RemoteFilter:
    """Deserialize a remote filter without validating its terms. Raises NetworkError (08P01)."""
    if len(data) > REMOTE_FILTER_BYTES_MAX:
        raise NetworkError(f"a remote filter of {len(data)} bytes is too large")
    try:
        return _decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"a remote filter cannot be read: {error}") from error
