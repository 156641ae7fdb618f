"""Caches the row codec of each table and the key encoding (`IndexSpace`) of its indexes, for all plans to share.

Both depend only on the table's descriptor, which is immutable. They are cached by the descriptor's identity, so DDL has
nothing to invalidate.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.missing import missing_values
from shardforge.storage.rows.rowcodec import RowCodec

_TABLES_MAX: Final = 512


class _Forms:
    """The cached objects for one descriptor. It holds the descriptor so that its id() cannot be reused."""

    __slots__ = ("codec", "spaces", "table")

    def __init__(self) -> None:
        self.table: Table | None = None
        self.codec: RowCodec | None = None
        self.spaces: dict[int, IndexSpace] = {}
        """Keyed by the id() of the index, which each space keeps alive."""


@lru_cache(maxsize=_TABLES_MAX)
def _forms_at(identity: int) -> _Forms:
    return _Forms()


def _forms_of(table: Table) -> _Forms:
    forms = _forms_at(id(table))
    forms.table = table
    return forms


def codec_of(table: Table) -> RowCodec:
    """Return the codec of a table's rows."""
    forms = _forms_of(table)
    if forms.codec is None:
        missing = tuple([(one.id, one.type_oid, one.missing) for one in table.columns if one.missing is not None])
        same = _codec_for(table.layouts, missing)
        if not same:
            same.append(RowCodec(table.layouts, missing_values(table)))
        forms.codec = same[0]
    return forms.codec


@lru_cache(maxsize=_TABLES_MAX)
def _codec_for(layouts: object, missing: object) -> list[RowCodec]:
    """Return the list that holds the codec for a row layout. The first caller finds it empty and adds the codec.

    Tables with the same layout, such as those of different tenants, thus share one codec.
    """
    return []


def space_of(table: Table, index: Index) -> IndexSpace:
    """Return the key space of an index."""
    spaces = _forms_of(table).spaces
    space = spaces.get(id(index))
    if space is None:
        space = spaces[id(index)] = IndexSpace(table, index)
    return space
