"""Encodes the index keys of many rows at once, for the workers that load tables and build indexes. PURE.

The keys must equal, byte for byte, those that `IndexSpace` builds row by row. The input is a *block*, which maps column
ids to arrays of values. Integers, dates, times and texts are encoded with array operations. Values of other types are
encoded individually by `keys`. The encoded columns are then appended to the prefix that the table's sharding requires.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from itertools import groupby
from types import MappingProxyType
from typing import Any, Final, NamedTuple
from zlib import crc32

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.encoding import keys
from shardforge.encoding.storedtypes import kind_of
from shardforge.sql.bulk.distinct import Coded, distinct
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace, encoded_type, shard_key_types
from shardforge.sql.types.collation.columns import column_keys
from shardforge.sql.types.collation.values import key_type, value_key
from shardforge.storage.rows.rowblocks import Column, Mask, column_with, of_matrix
from shardforge.storage.rows.valuecodec import fixed, variable

_INT64_KINDS: Final = ("int2", "int4", "int8", "oid", "date", "time", "timestamp")
_TEXTS: Final = ("text", "bpchar")
_TOP_BIT: Final = np.uint64(1 << 63)
_ALL_BITS: Final = np.uint64((1 << 64) - 1)
_HASH_MULTIPLIER: Final = 0x9E37_79B1
"""The same hash multiplier as in `keys`. It must never change, because it determines key placement."""

_pack_index_id = struct.Struct(">II").pack
Part = Any
"""A byte matrix with one row per key, an Arrow binary array, or constant bytes shared by all keys."""


def python_values(column: Column, oid: int) -> list[Any]:
    """Decode a column into the Python values that the executor uses."""
    width = fixed(oid)
    if width is None:
        decode = variable(oid).decode
        found = [decode(value) for value in column.values.to_pylist()] if column.nulls is None else None
        if found is not None:
            return found
        nulls = column.nulls
        assert nulls is not None, "some are"
        pairs = zip(column.values.to_pylist(), nulls.tolist(), strict=True)
        return [None if null else decode(value) for value, null in pairs]
    values: list[Any] = column.values.tolist()
    if width.from_packed is not None:
        values = [width.from_packed(value) for value in values]
    if column.nulls is not None:
        return [None if null else value for value, null in zip(values, column.nulls.tolist(), strict=True)]
    return values


class KeyPart(NamedTuple):
    """A table column as a component of index keys."""

    attnum: int
    oid: int
    descending: bool = False
    nulls_first: bool = True
    order: str = ""


_FIRST_COMPUTED_ID: Final = 1 << 20
"""The first pseudo column id.

The values of an index expression, or a column's sort keys, are added to a block under this id plus the column's
position in the index.
"""
NOTHING_COMPUTED: Final[Mapping[int, Coded]] = MappingProxyType({})


def parts_of(table: Table, index: Index) -> list[KeyPart]:
    """Return the key components of an index."""
    return [
        KeyPart(
            part.column_id if part.expression is None and not part.sort_keys else _FIRST_COMPUTED_ID + position,
            key_type(encoded_type(table, part)) if part.sort_keys else encoded_type(table, part),
            part.descending,
            part.nulls_first,
            part.recorded_order,
        )
        for position, part in enumerate(index.columns)
    ]


def indexed_values(table: Table, part: IndexColumn, block: Mapping[int, Column], computed: Coded | None) -> Coded:
    """Return the values of an index column, or their sort keys if the index stores those.

    For an expression column, `computed` holds the expression's values. It is None for a table column.
    """
    oid = encoded_type(table, part)
    if computed is None:
        firsts, codes = distinct([block[part.column_id]])
        computed = Coded(python_values(block[part.column_id].taken(firsts), oid), codes)
    if not part.sort_keys:
        return computed
    key = value_key(part.recorded_sort_keys, oid)
    return Coded([None if value is None else key(value) for value in computed.values], computed.codes)


def _keyed_values(block: Mapping[int, Column], part: KeyPart) -> tuple[list[Any], int]:
    """Return a column's values, or their sort keys if it has a collation, together with the resulting type."""
    values = python_values(block[part.attnum], part.oid)
    if not part.order:
        return values, part.oid
    key = value_key(part.order, part.oid)
    return [None if value is None else key(value) for value in values], key_type(part.oid)


def _encoded(block: Mapping[int, Column], part: KeyPart) -> Part:
    """Encode one key column for all rows."""
    attnum, oid, descending, nulls_first, order = part
    column = block[attnum]
    kind, values = kind_of(oid), column.values
    encoded: Part
    if kind in _INT64_KINDS:
        words = values.astype(np.int64).view(np.uint64) ^ _TOP_BIT
        encoded = np.empty(len(words), [("mark", "u1"), ("word", ">u8")])
        encoded["mark"], encoded["word"] = 2, words ^ _ALL_BITS if descending else words
        encoded = encoded.view(np.uint8).reshape(len(words), 9)
    elif kind in _TEXTS and not descending:  # texts contain no zero byte, which would need escaping
        if kind == "bpchar":
            values = pc.utf8_rtrim(values.cast(pa.string()), " ").cast(pa.binary())
        if order:
            values = pc.replace_substring(column_keys(values, order), b"\0", b"\0\xff")
        encoded = pc.binary_join_element_wise(b"\x02", values, b"\0\0", b"")
    else:
        keyed, oid = _keyed_values(block, part)
        encode = keys.key_encoder([(oid, descending, nulls_first)])
        return pa.array([encode((value,)) for value in keyed], pa.binary())
    if column.nulls is None:
        return encoded
    return pc.if_else(pa.array(column.nulls), b"\x01" if nulls_first else b"\x03", _array(encoded))


def _array(part: Part) -> pa.Array:
    return of_matrix(part) if isinstance(part, np.ndarray) else part


def _joined(parts: Sequence[Part], count: int) -> pa.Array:
    """Concatenate the parts of each row."""
    merged: list[pa.Array] = []
    for is_varying, group in groupby(parts, lambda part: isinstance(part, pa.Array)):
        found = list(group)
        merged += found if is_varying else [_array(_concat_fixed_width(found, count))]
    return merged[0] if len(merged) == 1 else pc.binary_join_element_wise(*merged, b"")


def _concat_fixed_width(parts: Sequence[Part], count: int) -> Part:
    """Concatenate fixed-width parts into one byte matrix."""
    ends = np.cumsum([len(part) if isinstance(part, bytes) else part.shape[1] for part in parts]).tolist()
    matrix = np.empty((count, ends[-1]), np.uint8)
    for part, start, end in zip(parts, [0, *ends], ends, strict=False):
        matrix[:, start:end] = np.frombuffer(part, np.uint8) if isinstance(part, bytes) else part
    return matrix


class EntryMaker:
    """Encodes the keys of one index's entries, or of the rows themselves. Inverted indexes use `TermMaker`."""

    def __init__(self, table: Table, index: Index) -> None:
        self._space = space = IndexSpace(table, index)
        self._table = table
        self._index = index
        self._ids = [part.column_id for part in index.columns]
        self._own, self._primary = parts_of(table, index), parts_of(table, table.indexes[0])
        self._place = _pack_index_id(table.storage_id or table.id, index.number)
        self._shard = list(map(KeyPart, space.shard_key, shard_key_types(table, space.shard_key)))

    def keys(
        self, block: Mapping[int, Column], count: int, computed: Mapping[int, Coded] = NOTHING_COMPUTED
    ) -> tuple[pa.Array, Mask | None]:
        """Return the key of each row's entry, and a mask of the keys that must be unique (None if all must).

        `computed` holds the values of the index's expressions, by column position.
        """
        index = self._index
        for position, (part, key_part) in enumerate(zip(index.columns, self._own, strict=True)):
            if key_part.attnum >= _FIRST_COMPUTED_ID:
                values, codes = indexed_values(self._table, part, block, computed.get(position))
                block = {**block, key_part.attnum: column_with(key_part.oid, values).taken(codes)}
        if not (index.unique or index.primary):
            return self._keys(block, count, with_primary=True), np.zeros(count, np.bool_)
        nulls = [column.nulls for column in (block[part.attnum] for part in self._own) if column.nulls is not None]
        if not nulls or self._space.nulls_are_equal:
            return self._keys(block, count, with_primary=False), None
        some_null = np.logical_or.reduce(nulls)
        unique_keys, plural = (self._keys(block, count, with_primary=with_primary) for with_primary in (False, True))
        return pc.if_else(pa.array(some_null), plural, unique_keys), ~some_null

    def entries(
        self, block: Mapping[int, Column], row_keys: pa.Array, computed: Mapping[int, Coded] = NOTHING_COMPUTED
    ) -> tuple[pa.Array, pa.Array, Mask | None]:
        """Return the keys and values of all entries, and a mask of the keys that must be unique (None if all must)."""
        keys, unique = self.keys(block, len(row_keys), computed)
        return keys, row_keys, unique

    def _keys(self, block: Mapping[int, Column], count: int, *, with_primary: bool) -> pa.Array:
        if any(one.own_keys for one in self._space.classes):
            return self._keys_row_by_row(block, with_primary=with_primary)
        key_parts = self._own
        columns = key_parts + self._primary if with_primary else key_parts
        kind, index_id = self._space.kind, self._place
        if kind == "colocated":
            canonical, hashes = _hashed(block, self._shard, count)
            leading = set(self._space.shard_key)
            head: list[Part] = [b"g", _bytes_of(hashes), canonical, index_id]
            # A non-unique entry keeps all columns of its primary key suffix, as in `IndexSpace`.
            columns = [c for at, c in enumerate(columns) if at >= len(key_parts) or self._ids[at] not in leading]
        elif kind == "range":
            head = [b"r" + index_id]
        else:
            _, hashes = _hashed(block, key_parts, count)
            head = [b"h", _bytes_of(hashes >> np.uint16(10)), index_id]
        return _joined([*head, *(_encoded(block, column) for column in columns)], count)

    def _keys_row_by_row(self, block: Mapping[int, Column], *, with_primary: bool) -> pa.Array:
        """Use the index's row-at-a-time encoder, because a class computes its own keys one at a time anyway."""
        space = self._space
        parts = self._own + self._primary if with_primary else self._own
        encode = space.plural_key if with_primary else space.unique_key
        rows = zip(*[python_values(block[part.attnum], part.oid) for part in (*parts, *self._shard)], strict=True)
        return pa.array([encode(row[: len(parts)], row[len(parts) :]) for row in rows], pa.binary())


def joined_columns(block: Mapping[int, Column], columns: Sequence[KeyPart], count: int) -> pa.Array:
    """Encode and concatenate the given key columns of each row."""
    return _joined([_encoded(block, column) for column in columns], count)


def _bytes_of(numbers: npt.NDArray[Any]) -> Part:
    return numbers.astype(">u2").view(np.uint8).reshape(len(numbers), 2)


def _hashed(
    block: Mapping[int, Column], columns: Sequence[KeyPart], count: int
) -> tuple[pa.Array, npt.NDArray[np.uint16]]:
    """Return the canonical encoding of some columns of each row, and its 16-bit hash, which must never change."""
    if all(kind_of(column.oid) != "numeric" for column in columns):
        parts = [_encoded(block, column._replace(descending=False, nulls_first=True)) for column in columns]
        canonical = _joined(parts, count)
        found = canonical.to_pylist()
    else:
        values, oids = zip(*(_keyed_values(block, column) for column in columns), strict=True)
        rows = zip(*values, strict=True)
        found = list(map(keys.hash_input(oids), rows))
        canonical = pa.array(found, pa.binary())
    spread = np.fromiter(map(crc32, found), np.uint64, count) * np.uint64(_HASH_MULTIPLIER) & np.uint64(0xFFFF_FFFF)
    return canonical, (spread >> np.uint64(16)).astype(np.uint16)
