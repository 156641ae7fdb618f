"""Rows of the wanted columns from the pairs of key and stored bytes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from shardforge.errors import unsupported
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.context import Row
from shardforge.sql.execute.dml.rowwriter import picker, row_codec, row_facts, stored_positions

ROW_KEY: Final = 0
"""The column number that stands for a row's key."""
TABLE_OID: Final = -6
CTID: Final = -1
_FACTS: Final = (CTID, -2, -3, -4, -5)
"""ctid, xmin, cmin, xmax, cmax."""
_SPECIAL: Final = (ROW_KEY, TABLE_OID, *_FACTS)


class RowReader:
    """(key, stored value) -> a row of the wanted columns."""

    def __init__(self, table: Table, attnums: Sequence[int]) -> None:
        position = stored_positions(table)
        stored = [attnum for attnum in attnums if attnum > 0]
        self.decode = row_codec(table).decoder([position[attnum] for attnum in stored])
        special = [attnum for attnum in attnums if attnum <= 0]
        for attnum in special:
            if attnum not in _SPECIAL:
                raise unsupported("this system column")
        self._plain = not special
        self._facts = None if set(special).isdisjoint(_FACTS) else row_facts(table)
        self._key_last = special == [ROW_KEY] and attnums[-1] == ROW_KEY
        self._table_oid = table.id
        places = {attnum: offset for offset, attnum in enumerate([*stored, ROW_KEY, TABLE_OID, *_FACTS])}
        self._pick = picker([places[attnum] for attnum in attnums])

    def rows(self, pairs: Pairs) -> list[Row]:
        """The rows of some pairs."""
        decode = self.decode
        if self._plain:
            return [decode(value) for _, value in pairs]
        if self._key_last:
            return [(*decode(value), key) for key, value in pairs]
        return [self.row(key, value) for key, value in pairs]

    def row(self, key: bytes, value: bytes) -> Row:
        """The row of one pair."""
        if self._plain:
            return self.decode(value)
        if self._key_last:
            return (*self.decode(value), key)
        facts = () if self._facts is None else self._facts(key, value)
        return tuple(self._pick((*self.decode(value), key, self._table_oid, *facts)))
