"""Functions that report index properties, and whether a relation is updatable.

Source: PostgreSQL 15, src/backend/utils/adt/{amutils,misc}.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import abridged
from shardforge.sql import pgdata
from shardforge.sql.catalog.relations import DEFAULT_TABLESPACE
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.opclasses.shapes import EXTENTS
from shardforge.sql.types.values import Array

_METHODS: Final = {403: "btree", 405: "hash", 783: "gist", 2742: "gin", 4000: "spgist", 3580: "brin"}
_METHOD_PROPERTIES: Final = {
    "can_order": {"btree"},
    "can_unique": {"btree"},
    "can_multi_col": {"btree", "gist", "gin", "brin"},
    "can_exclude": {"btree", "hash", "gist", "spgist"},
    "can_include": {"btree", "gist", "spgist"},
}
_INDEX_PROPERTIES: Final = {
    "clusterable": {"btree", "gist"},
    "index_scan": {"btree", "hash", "gist", "spgist"},
    "bitmap_scan": set(_METHODS.values()),
    "backward_scan": {"btree", "hash"},
}
_COLUMN_PROPERTIES: Final = {
    "orderable": {"btree"},
    "distance_orderable": {"gist", "spgist"},
    "returnable": {"btree", "spgist"},
    "search_array": {"btree"},
    "search_nulls": {"btree", "gist", "spgist", "brin"},
}


@implements("pg_indexam_has_property")
def pg_indexam_has_property(method: int, name: str) -> bool | None:
    """Whether an index access method has a property."""
    found = _METHOD_PROPERTIES.get(ascii_lower(abridged(name)))
    return None if found is None or method not in _METHODS else _METHODS[method] in found


@implements("pg_index_has_property", context=True)
def pg_index_has_property(context: EvalContext, oid: int, name: str) -> bool | None:
    """Whether an index has a property."""
    index = context.catalog.index_by_id(oid)
    found = _INDEX_PROPERTIES.get(ascii_lower(abridged(name)))
    return None if found is None or index is None else index.method in found


@implements("pg_index_column_has_property", context=True)
def pg_index_column_has_property(context: EvalContext, oid: int, column: int, name: str) -> bool | None:
    """Whether an index column has a property, such as a sort direction."""
    index = context.catalog.index_by_id(oid)
    if index is None or not 1 <= column <= len(index.columns) + len(index.include):
        return None
    name = ascii_lower(abridged(name))
    if column > len(index.columns):  # an INCLUDE column is unordered but returnable
        return name == "returnable" if name in _COLUMN_PROPERTIES else None
    part, ordered = index.columns[column - 1], index.method == "btree"
    orders = {
        "asc": not part.descending,
        "desc": part.descending,
        "nulls_first": part.nulls_first,
        "nulls_last": not part.nulls_first,
    }
    if name in orders:
        return ordered and orders[name]
    if name == "distance_orderable" and part.type_oid not in EXTENTS:
        return False
    found = _COLUMN_PROPERTIES.get(name)
    return None if found is None else index.method in found


@implements("pg_get_catalog_foreign_keys", context=True)
def catalog_foreign_keys(context: EvalContext) -> Iterator[tuple[int, Array, int, Array, bool, bool]]:
    """Yield the foreign keys between catalog tables: source, target, whether an array, and whether 0 means none."""
    tables = context.catalog.snapshot.virtual
    for key in pgdata.foreign_keys():
        source, target = tables["pg_catalog", key.table], tables["pg_catalog", key.target]
        yield source.id, Array(key.columns), target.id, Array(key.target_columns), key.is_array, key.is_optional


@implements("pg_tablespace_databases", context=True)
def tablespace_databases(context: EvalContext, oid: int) -> list[int]:
    """The databases that have objects in a tablespace. All objects are in the default tablespace."""
    return [database.id for database in context.catalog.snapshot.databases()] if oid == DEFAULT_TABLESPACE else []


# ---------------------------------------------------------------- updatable relations and columns

_UPDATE, _INSERT, _DELETE = 4, 8, 16


@implements("pg_relation_is_updatable", context=True)
def pg_relation_is_updatable(context: EvalContext, oid: int, include_triggers: bool) -> int:
    """Return a bitmask of the commands (UPDATE, INSERT, DELETE) that the relation supports."""
    events = context.catalog.writable(oid, 0, include_triggers)
    return sum(bit for letter, bit in (("u", _UPDATE), ("i", _INSERT), ("d", _DELETE)) if letter in events)


@implements("pg_column_is_updatable", context=True)
def pg_column_is_updatable(context: EvalContext, oid: int, column: int, include_triggers: bool) -> bool:
    """Whether a column can be updated and its relation's rows can be deleted."""
    return column > 0 and {"u", "d"} <= set(context.catalog.writable(oid, column, include_triggers))
