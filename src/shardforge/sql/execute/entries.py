"""Decodes the rows of an index-only scan, without reading the table.

A secondary index entry is a pair: its key encodes the indexed columns, and its value is the row's key, which encodes
the primary key. The wanted columns are decoded from these two keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.execute.context import Row
from shardforge.sql.types.collation.orders import key_text
from shardforge.storage.rows.key_columns import read_key


class EntryReader:
    """Builds rows of the wanted columns from (entry key, row key) pairs. The two keys must contain those columns."""

    def __init__(self, table: Table, index: Index, attnums: Sequence[int]) -> None:
        entry, row = IndexSpace(table, index), IndexSpace(table, table.indexes[0])
        entry_columns = _needed(entry.told(), attnums)
        entry_attnums = [attnum for attnum, _ in entry_columns]
        row_key_columns = _needed(row.told(), [attnum for attnum in attnums if attnum not in entry_attnums])
        self._entry_at, self._entry_forms = entry.columns_offset(), [form for _, form in entry_columns]
        self._row_at, self._row_forms = row.columns_offset(), [form for _, form in row_key_columns]
        read = [0, *entry_attnums, *(attnum for attnum, _ in row_key_columns)]
        self._places = [read.index(attnum) for attnum in attnums]
        parts = enumerate((*index.columns[: len(entry_columns)], *row.index.columns[: len(row_key_columns)]), 1)
        self._texts = [(place, key_text(part.order)) for place, part in parts if part.order and place in self._places]

    def rows(self, entries: list[tuple[bytes, bytes]]) -> list[Row]:
        """Decode index entries into rows."""
        places, texts = self._places, self._texts
        if not places:
            return [()] * len(entries)
        rows: list[Row] = []
        for key, row_key in entries:
            values: list[Any] = [row_key]
            read_key(key, self._entry_at, self._entry_forms, values)
            read_key(row_key, self._row_at, self._row_forms, values)
            for at, text_of in texts:
                if values[at] is not None:
                    values[at] = text_of(values[at])
            rows.append(tuple([values[place] for place in places]))
        return rows


def _needed(told: list[tuple[int, int]], attnums: Sequence[int]) -> list[tuple[int, int]]:
    """Return the leading columns of a key, up to the last wanted one."""
    return told[: max([position + 1 for position, (attnum, _) in enumerate(told) if attnum in attnums], default=0)]
