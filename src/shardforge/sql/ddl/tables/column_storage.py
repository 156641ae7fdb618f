"""Validates and records the STORAGE and COMPRESSION of columns. Neither affects how values are stored.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (GetAttributeCompression, ATExecSetStorage, MergeAttributes).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.table_parts import COMPRESSION_METHODS, STORAGE_MODES, ColumnStorage
from shardforge.sql.catalog.typenames import declared_name
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.types.registry import type_by_oid
from shardforge.versions import ClusterVersion

_DEFAULT: Final = "default"


def _is_always_plain(type_oid: int) -> bool:
    rows = (row for row in (*pgdata.types(), *pgdata.extension_types()) if row.oid == type_oid)
    return type_by_oid(type_oid).kind == "e" or any(row.typstorage == "p" for row in rows)


def checked_mode(ddl: Ddl, name: str, type_oid: int, domain: int) -> str:
    """Validate the name in a STORAGE clause. Raises: 22023, 0A000."""
    mode = name.lower()
    if mode != _DEFAULT and mode not in STORAGE_MODES:
        raise QueryError(f'invalid storage type "{name}"', "22023")
    if mode not in ("plain", _DEFAULT) and _is_always_plain(type_oid):
        shown = declared_name(domain or type_oid, None, ddl.catalog, ddl.search_path)
        raise QueryError(f"column data type {shown} can only have storage PLAIN", "0A000")
    return mode


def checked_compression(ddl: Ddl, name: str, type_oid: int, domain: int) -> str:
    """Validate the name in a COMPRESSION clause. Raises: 0A000, 22023."""
    if name != _DEFAULT and _is_always_plain(type_oid):
        shown = declared_name(domain or type_oid, None, ddl.catalog, ddl.search_path)
        raise QueryError(f"column data type {shown} does not support compression", "0A000")
    if name != _DEFAULT and name not in COMPRESSION_METHODS:
        raise QueryError(f'invalid compression method "{name}"', "22023")
    return name


def merged_storage(column: str, first: ColumnStorage, second: ColumnStorage) -> ColumnStorage:
    """The settings of a column that inheritance merges from two definitions. Raises: 42804.

    PostgreSQL also rejects different modes. Release 0.6.0 documents them as accepted, so the second one applies.
    """
    if first.compression and second.compression and first.compression != second.compression:
        detail = f"{first.compression} versus {second.compression}"
        raise QueryError(f'column "{column}" has a compression method conflict', "42804", detail=detail)
    return ColumnStorage(second.mode or first.mode, second.compression or first.compression)


def with_storage(ddl: Ddl, table: Table, column_id: int, written: ColumnStorage) -> Table:
    """The table with new settings for a column."""
    if ddl.store.coordinator.cluster_version < ClusterVersion.V0_7:  # 0.6.0 accepts STORAGE and discards it
        return table
    storage = ColumnStorage(*("" if name == _DEFAULT else name for name in (written.mode, written.compression)))
    if storage == ColumnStorage():
        return without_storage(table, column_id)
    return replace(table, column_storage={**table.column_storage, column_id: storage})


def without_storage(table: Table, column_id: int) -> Table:
    """The table with the default settings for a column."""
    if column_id not in table.column_storage:
        return table
    return replace(table, column_storage={key: one for key, one in table.column_storage.items() if key != column_id})
