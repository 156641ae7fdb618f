"""The codec of a table's rows and the key spaces of its indexes, made once for all plans.

Both follow from the descriptor alone, and a descriptor never changes. So they are kept by its identity, and DDL has
nothing to invalidate.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.missing import missing_values
from shardforge.storage.rows.rowcodec import RowCodec

_TABLES_MAX: Final = 512


class _Forms:
    """What has been made of one descriptor. It holds that descriptor, so that no other gets its id()."""

    __slots__ = ("codec", "spaces", "table")

    def __init__(self) -> None:
        self.table: Table | None = None
        self.codec: RowCodec | None = None
        self.spaces: dict[int, IndexSpace] = {}
        """By the id() of their index, which they hold."""


@lru_cache(maxsize=_TABLES_MAX)
def _forms_at(identity: int) -> _Forms:
    return _Forms()


def _forms_of(table: Table) -> _Forms:
    forms = _forms_at(id(table))
    forms.table = table
    return forms


def codec_of(table: Table) -> RowCodec:
    """The codec of a table's rows."""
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
    """The place of the one codec of all tables that store their rows alike, as those of tenants do."""
    return []


def space_of(table: Table, index: Index) -> IndexSpace:
    """The keys of an index of a table."""
    spaces = _forms_of(table).spaces
    space = spaces.get(id(index))
    if space is None:
        space = spaces[id(index)] = IndexSpace(table, index)
    return space
