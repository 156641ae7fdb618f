"""Decodes (key, stored bytes) pairs into rows of the wanted columns."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from shardforge.sql.catalog.descriptors import CTID_COLUMN, CTID_COLUMNS, DATED_CTID_COLUMN, Table
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.dml.rowwriter import ctid_function, stored_positions
from shardforge.sql.execute.rows import VERSION_COLUMNS, XMIN
from shardforge.sql.plan.stored_rows import STORED_ROW, covers
from shardforge.sql.plan.table_forms import codec_of
from shardforge.storage.rows.fields import KEY, ROW, FieldReader
from shardforge.storage.rows.packing import Trimmer
from shardforge.storage.rows.rowcodec import picker
from shardforge.telemetry.counters import COMPILED

ROW_KEY: Final = 0
"""The pseudo column number of a row's key."""
TABLE_OID: Final = -6
_SYSTEM_COLUMNS: Final = (CTID_COLUMN, DATED_CTID_COLUMN, XMIN, -3, -4, -5)
"""ctid in both forms, xmin, cmin, xmax, cmax."""
_SPECIAL: Final = (ROW_KEY, STORED_ROW, TABLE_OID, *_SYSTEM_COLUMNS)
_FIELDS: Final = {ROW_KEY: KEY, STORED_ROW: ROW}
_CARRIED_BYTES: Final = 8192
"""A stored row larger than this is trimmed to the needed columns before it is carried through the plan."""


class RowReader:
    """Decodes a (key, stored value) pair into a row of the wanted columns."""

    def __init__(self, table: Table, attnums: Sequence[int], carried: Sequence[int] = ()) -> None:
        """If the stored row itself is a wanted column, `carried` lists the columns that are later read from it."""
        position, codec = stored_positions(table), codec_of(table)
        stored = [attnum for attnum in attnums if attnum > 0]
        special = [attnum for attnum in attnums if attnum <= 0]
        assert all(attnum in _SPECIAL for attnum in special), "the binder knows no other system column"
        self._fields: FieldReader | None = None
        if COMPILED and all(attnum in _FIELDS for attnum in special):
            self._fields = codec.reader([position[attnum] if attnum > 0 else _FIELDS[attnum] for attnum in attnums])
        self.decode = codec.decoder([position[attnum] for attnum in stored])
        self._plain = not special
        self._ctid = ctid_function(table) if any(attnum in CTID_COLUMNS for attnum in special) else None
        self._version_columns = VERSION_COLUMNS.intersection(special)
        self.reads_versions = bool(self._version_columns)
        self._key_last = special == [ROW_KEY] and attnums[-1] == ROW_KEY
        self._table = table
        offsets = {attnum: offset for offset, attnum in enumerate([*stored, *_SPECIAL])}
        self._pick = picker([offsets[attnum] for attnum in attnums])
        self._trim: Callable[[bytes], bytes] | None = None
        if carried and not covers(table, carried):
            self._trim = Trimmer(codec, [position[attnum] for attnum in carried]).trimmed

    def read(self, pairs: Pairs, ctx: Any, *, are_locked: bool = False) -> list[Row]:
        """Decode pairs that the statement has just read at its snapshot, or under their locks. This can wait."""
        if not self.reads_versions or not pairs:
            return self.rows(pairs)
        numbers = ctx.eval.session.numbers
        xmins: list[int] = [0] * len(pairs)
        timestamps: list[int | None] = [None] * len(pairs)
        if XMIN in self._version_columns:
            xmins = numbers.xmins(self._table, pairs, are_locked=are_locked)
        if DATED_CTID_COLUMN in self._version_columns:
            timestamps = numbers.timestamps(self._table, pairs, are_locked=are_locked)
        return [self._with_system_columns(pair[0], pair[1], xmins[at], timestamps[at]) for at, pair in enumerate(pairs)]

    def rows(self, pairs: Pairs) -> list[Row]:
        """Decode pairs into rows. Not valid if `reads_versions` is set."""
        if self._fields is not None and self._trim is None:
            return self._fields.rows(pairs)
        if self._plain:
            decode = self.decode
            return [decode(value) for _, value in pairs]
        return [self.row(key, value) for key, value in pairs]

    def row(self, key: bytes, value: bytes) -> Row:
        """Decode one pair into a row. Not valid if `reads_versions` is set."""
        if len(value) > _CARRIED_BYTES and self._trim is not None:
            value = self._trim(value)
        if self._fields is not None:
            return self._fields.row(key, value)
        if self._plain:
            return self.decode(value)
        if self._key_last:
            return (*self.decode(value), key)
        assert not self.reads_versions, "only `read` reads versions"
        return self._with_system_columns(key, value, 0, None)

    def _with_system_columns(self, key: bytes, value: bytes, xmin: int, timestamp: int | None) -> Row:
        ctid = None if self._ctid is None else self._ctid(key, value, timestamp)
        return tuple(self._pick((*self.decode(value), key, value, self._table.id, ctid, ctid, xmin, 0, 0, 0)))
