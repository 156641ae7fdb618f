"""Rewrites the key-value pairs of restored or copied tables with their new oids. PURE.

A restore or a database copy gives every object a new oid, and stored keys contain those numbers. `Keys` converts the
pairs as they are copied, using an `OidMap` (`numbers`) from old oids to new ones.

A key identifies its table and index by eight bytes, called the *place*. The place follows the leading letter in a
range-sharded table, the bucket in a hash-sharded table, and the shard key in a colocated table. A secondary index entry
stores its row's key, which must be rewritten too.

Oids also occur in values: a composite value stores the type oids of its fields, a large object stores role oids, and a
value of regclass or another reg type can reference any object (`reg_values`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from shardforge.encoding.storedtypes import RECORD_OIDS, kind_of
from shardforge.ids import Bounds
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace, shard_key_skipper, storage_number
from shardforge.sql.catalog.large_objects import METADATA, LargeObject
from shardforge.sql.catalog.missing import missing_values
from shardforge.sql.catalog.snapshot import PG_TOAST
from shardforge.sql.stored.oid_map import OidMap
from shardforge.sql.stored.reg_values import UNCHANGED, RegMap, changed_indexes, mapped
from shardforge.sql.types.record import changed_records
from shardforge.sql.types.values import Record
from shardforge.storage.rows.rowcodec import RowCodec

Places = frozenset[tuple[int, int]]
"""A set of indexes, each as (storage number, index number)."""
_Conversion = Callable[[bytes, bytes], list[tuple[bytes, bytes]]]
"""Converts a stored row, given its key with the new place, into its new key-value pairs."""


class _Index(NamedTuple):
    place: bytes
    """The table and index numbers in the new keys."""
    shard_key: Sequence[int] | None
    """The shard key's column types, used to parse the row key in an entry. None for the primary index."""
    row: _Conversion | None
    """None if rows are copied unchanged."""


_PLACE_OFFSETS: Final = {b"r": 1, b"h": 3}
"""The offset of the place, by the key's first letter. In a colocated key it must be searched for."""
_MARKED_NULL: Final = 1
_NUMERIC_CLASSES: Final = range(1, 7)


def _place(table: int, index: int) -> bytes:
    return table.to_bytes(4, "big") + index.to_bytes(4, "big")


def _rows(old: Table, new: Table, numbers: OidMap, regs: RegMap) -> _Conversion | None:
    """Build a function that renumbers the oids in a stored row. Returns None if the table's rows contain none."""
    layout, reg_columns = old.layouts[-1], regs.columns.get(old.id, ())
    has_roles = (old.schema_id, old.name) == (PG_TOAST, METADATA)
    if not reg_columns and not (numbers.changes_any and (has_roles or any(oid in RECORD_OIDS for _, oid in layout))):
        return None
    codec, objects = RowCodec(old.layouts, missing_values(old)), OidMap(regs.oids)
    changed = changed_indexes(new, reg_columns)
    row_key = _key_maker(new, new.indexes[0]) if changed and changed[0].primary else None
    entry_keys = [_key_maker(new, index) for index in changed if not index.primary]

    def large_object(key: bytes, data: bytes) -> list[tuple[bytes, bytes]]:
        oid, owner, acl = LargeObject.of_row(codec.decode(data))
        grants = acl and tuple(replace(g, grantee=numbers.of(g.grantee), grantor=numbers.of(g.grantor)) for g in acl)
        return [(key, codec.encode(LargeObject(oid, numbers.of(owner), grants).stored()))]

    def record(value: Record, _: int) -> Record:
        return Record(value, tuple(map(numbers.of, value.types)), value.names)

    def row(key: bytes, data: bytes) -> list[tuple[bytes, bytes]]:
        values = [
            changed_records(mapped(value, oid, objects) if column in reg_columns else value, oid, record)
            for value, (column, oid) in zip(codec.decode(data), layout, strict=True)
        ]
        key = key if row_key is None else row_key(values)
        return [(key, codec.encode(values)), *((entry_key(values), key) for entry_key in entry_keys)]

    return large_object if has_roles else row


def _key_maker(table: Table, index: Index) -> Callable[[Sequence[Any]], bytes]:
    """Build a function that maps a stored row's values to its key in an index whose keys are all columns."""
    space, position = IndexSpace(table, index), {column: at for at, (column, _) in enumerate(table.layouts[-1])}

    def key(row: Sequence[Any]) -> bytes:
        values = [row[position[part.column_id]] for part in index.columns]
        shard = [row[position[column]] for column in space.shard_key]
        if index.unique and (space.nulls_are_equal or None not in values):
            return space.unique_key(values, shard)
        return space.plural_key([*values, *(row[position[p.column_id]] for p in table.indexes[0].columns)], shard)

    return key


class Keys:
    """Converts the key-value pairs of some tables to their new oids."""

    def __init__(
        self,
        tables: Iterable[tuple[Table, Table]],
        numbers: OidMap,
        left_out: Places = frozenset(),
        regs: RegMap = UNCHANGED,
    ) -> None:
        """`tables` holds (old, new) descriptors, which have the same indexes in the same order.

        The pairs of the indexes in `left_out` are skipped, like those of other tables.
        """
        self.left_out = left_out
        self._indexes: dict[bytes, _Index] = {}
        self._wanted: dict[bytes, _Index] = {}
        self._shard_keys: list[Sequence[int]] = []
        self.spans: list[Bounds] = []
        """The spans of the old keys, in order."""
        spans: set[Bounds] = set()
        for old, new in tables:
            row = IndexSpace(old, old.indexes[0]).place()
            shard_key = () if row is None else tuple(row[2])
            if shard_key and shard_key not in self._shard_keys:
                self._shard_keys.append(shard_key)
            computed = changed_indexes(old, regs.columns[old.id]) if old.id in regs.columns else []
            for before, after in zip(old.indexes, new.indexes, strict=True):
                if before in computed and not before.primary:
                    continue  # its entries are recomputed from the rows
                place = _place(storage_number(new), after.number)
                index = (
                    _Index(place, None, _rows(old, new, numbers, regs))
                    if after.primary
                    else _Index(place, shard_key, None)
                )
                self._indexes[_place(storage_number(old), before.number)] = index
                if (storage_number(old), before.number) not in left_out:
                    self._wanted[_place(storage_number(old), before.number)] = index
                    spans.update(IndexSpace(old, before).whole())
        self.spans = sorted(spans)

    def __call__(self, pairs: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Convert pairs, which should be roughly in key order. Pairs of other tables are dropped."""
        converted: list[tuple[bytes, bytes]] = []
        indexes = self._wanted
        # Most keys have the same prefix, up to the end of the place, as the previous key, so the last old and new
        # prefixes are cached. The same holds for the row keys stored in index entries.
        old_prefix = new_prefix = old_row = new_row = b""
        index: _Index | None = None
        for key, value in pairs:
            if old_prefix and key.startswith(old_prefix):
                if index is None:
                    continue
                new_key = new_prefix + key[len(old_prefix) :]
            else:
                old_prefix, at = b"", _PLACE_OFFSETS.get(key[:1], -1)
                if at > 0:
                    old_prefix = key[: at + 8] if len(key) >= at + 8 else b""
                elif key[:1] == b"g":
                    at = self._place_offset(key, self._shard_keys)
                index = indexes.get(key[at : at + 8]) if at > 0 else None
                if index is None:
                    continue
                new_prefix = key[:at] + index.place
                new_key = new_prefix + key[at + 8 :]
            if index.shard_key is None:
                if index.row is None:
                    converted.append((new_key, value))
                else:
                    converted += index.row(new_key, value)
                continue
            if not (old_row and value.startswith(old_row)):
                old_row, new_row = self._row_prefixes(value, index.shard_key)
            converted.append((new_key, new_row + value[len(old_row) :]))
        return converted

    def key(self, old: bytes) -> bytes | None:
        """The new key of one pair, or None if it belongs to another table."""
        at = self._place_offset(old, self._shard_keys) if old[:1] == b"g" else _PLACE_OFFSETS.get(old[:1], -1)
        index = self._wanted.get(old[at : at + 8]) if at > 0 else None
        return None if index is None else old[:at] + index.place + old[at + 8 :]

    def _row_prefixes(self, key: bytes, shard_key: Sequence[int]) -> tuple[bytes, bytes]:
        """The old and the new prefix of a row's key, up to the end of its place."""
        at = _PLACE_OFFSETS.get(key[:1]) or self._place_offset(key, (shard_key,))
        return key[: at + 8], key[:at] + self._indexes[key[at : at + 8]].place

    def _place_offset(self, key: bytes, shard_keys: Iterable[Sequence[int]]) -> int:
        """The offset of the place in a key whose shard key has one of these type lists, or -1 for other keys."""
        for oids in shard_keys:
            for at in _shard_key_ends(key, 3, oids):
                if key[at : at + 8] in self._indexes:
                    return at
        return -1


def _shard_key_ends(key: bytes, at: int, oids: Sequence[int]) -> Iterable[int]:
    """The offsets at which a shard key of these types, starting at `at`, may end.

    There is more than one only if it has a numeric, because numerics have two encodings.
    """
    if not oids:
        return (at,)
    if len(key) <= at:
        return ()
    if key[at] == _MARKED_NULL:
        return _shard_key_ends(key, at + 1, oids[1:])
    kind = kind_of(oids[0])
    if kind not in ("numeric", "jsonb", ""):  # the types allowed in new shard keys
        end = shard_key_skipper(oids[0])(key, at)
        return () if end < 0 else _shard_key_ends(key, end, oids[1:])
    ends = [at + 9]
    if kind == "numeric" and key[at + 1] in _NUMERIC_CLASSES:  # a non-integer, or a very low integer
        ends.insert(0, _end_of_numeric(key, at + 1))
    return [end for first in ends for end in _shard_key_ends(key, first, oids[1:])]


def _end_of_numeric(key: bytes, at: int) -> int:
    """The end offset of an encoded numeric: class, exponent, digits, and a terminator of 0 (255 if negative)."""
    if key[at] not in (2, 4):
        return at + 1
    end = key.find(b"\xff" if key[at] == 2 else b"\x00", at + 5)
    return len(key) if end < 0 else end + 1
