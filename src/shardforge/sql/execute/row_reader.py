"""Rows of the wanted columns from the pairs of key and stored bytes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from shardforge.errors import unsupported
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.dml.rowwriter import picker, row_facts, stored_positions
from shardforge.sql.plan.stored_rows import STORED_ROW, covers
from shardforge.sql.plan.table_forms import codec_of
from shardforge.storage.rows.fields import KEY, ROW, FieldReader
from shardforge.storage.rows.packing import Trimmer
from shardforge.telemetry.counters import COMPILED

ROW_KEY: Final = 0
"""The column number that stands for a row's key."""
TABLE_OID: Final = -6
CTID: Final = -1
_FACTS: Final = (CTID, -2, -3, -4, -5)
"""ctid, xmin, cmin, xmax, cmax."""
_SPECIAL: Final = (ROW_KEY, STORED_ROW, TABLE_OID, *_FACTS)
_FIELDS: Final = {ROW_KEY: KEY, STORED_ROW: ROW}
_CARRIED_BYTES: Final = 8192
"""A larger row is not carried along with values that nobody will read."""


class RowReader:
    """(key, stored value) -> a row of the wanted columns."""

    def __init__(self, table: Table, attnums: Sequence[int], carried: Sequence[int] = ()) -> None:
        """`carried`: the columns that will be read from the stored row, if that is among the wanted ones."""
        position, codec = stored_positions(table), codec_of(table)
        stored = [attnum for attnum in attnums if attnum > 0]
        special = [attnum for attnum in attnums if attnum <= 0]
        for attnum in special:
            if attnum not in _SPECIAL:
                raise unsupported("this system column")
        self._fields: FieldReader | None = None
        if COMPILED and all(attnum in _FIELDS for attnum in special):
            self._fields = codec.reader([position[attnum] if attnum > 0 else _FIELDS[attnum] for attnum in attnums])
        self.decode = codec.decoder([position[attnum] for attnum in stored])
        self._plain = not special
        self._facts = None if set(special).isdisjoint(_FACTS) else row_facts(table)
        self._key_last = special == [ROW_KEY] and attnums[-1] == ROW_KEY
        self._table_oid = table.id
        places = {attnum: offset for offset, attnum in enumerate([*stored, *_SPECIAL])}
        self._pick = picker([places[attnum] for attnum in attnums])
        self._trim: Callable[[bytes], bytes] | None = None
        if carried and not covers(table, carried):
            self._trim = Trimmer(codec, [position[attnum] for attnum in carried]).trimmed

    def rows(self, pairs: Pairs) -> list[Row]:
        """The rows of some pairs."""
        if self._fields is not None and self._trim is None:
            return self._fields.rows(pairs)
        if self._plain:
            decode = self.decode
            return [decode(value) for _, value in pairs]
        return [self.row(key, value) for key, value in pairs]

    def row(self, key: bytes, value: bytes) -> Row:
        """The row of one pair."""
        if len(value) > _CARRIED_BYTES and self._trim is not None:
            value = self._trim(value)
        if self._fields is not None:
            return self._fields.row(key, value)
        if self._plain:
            return self.decode(value)
        if self._key_last:
            return (*self.decode(value), key)
        facts = () if self._facts is None else self._facts(key, value)
        return tuple(self._pick((*self.decode(value), key, value, self._table_oid, *facts)))
