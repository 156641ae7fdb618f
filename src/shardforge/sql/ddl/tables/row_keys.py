"""Chooses the key under which a table's rows are stored, from its PRIMARY KEY and its shard key.

| The PRIMARY KEY                                                | The row key                                |
|----------------------------------------------------------------|--------------------------------------------|
| contains the shard key, or there is no shard key               | the PRIMARY KEY itself                     |
| lacks a column of the shard key                                | the shard key, then the PRIMARY KEY        |
| is missing, is deferrable or has a nondeterministic collation  | the shard key, then a hidden row number    |

In the last two cases the primary index is unnamed, and a secondary index enforces the PRIMARY KEY. Every statement that
changes either key calls `with_row_key`, and rewrites the table if it has rows (docs/internals/row-keys.md).
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.ids import TableId
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, ROWID_NAME, Column, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.text_orders import renewed, with_new_row_keys, with_placement
from shardforge.sql.types.oids import INT8
from shardforge.versions import ClusterVersion, too_early

_ROW_NUMBER = Column(ROWID_COLUMN, ROWID_NAME, INT8, not_null=True, hidden=True)


def with_row_key(ddl: Ddl, table: Table) -> Table:
    """Return the table with the primary index, hidden column and row layout that its keys require.

    Any previous primary index is replaced, so the result needs new storage. Raises: 55000 if a node of 0.6.0 may run.
    """
    key, others = build.primary_key(table), build.public_indexes(table)
    columns = tuple(column for column in table.columns if not column.hidden)
    if key is None or key.deferrable or any(part.sort_keys for part in key.columns):
        has_numbers = len(columns) < len(table.columns)
        table = replace(table, columns=table.columns if has_numbers else (*columns, _ROW_NUMBER))
        primary = _unnamed_index(ddl, table, [ROWID_COLUMN], extended=False)
    else:
        table, others = replace(table, columns=columns), [index for index in others if index is not key]
        attnums = [part.column_id for part in key.columns]
        if set(table.sharding.shard_key) <= set(attnums):
            primary = with_new_row_keys(ddl, table, replace(key, number=1, primary=True, declared_primary=False))
        elif ddl.store.coordinator.cluster_version < ClusterVersion.V0_7:
            raise too_early("a shard_key that is not part of the primary key", ClusterVersion.V0_7)
        else:
            primary = _unnamed_index(ddl, table, attnums, extended=True)
            others.insert(0, key)  # a duplicate is reported for the primary key first, as without a shard key
    indexes = tuple(with_placement(table, index) for index in (primary, *map(_as_secondary, others)))
    return replace(table, indexes=indexes, layouts=(*table.layouts[:-1], build.row_layout(table)))


def _unnamed_index(ddl: Ddl, table: Table, attnums: list[int], *, extended: bool) -> Index:
    """Build a primary index over the shard key followed by these columns."""
    distinct = dict.fromkeys([*table.sharding.shard_key, *attnums])
    parts = tuple(IndexColumn(attnum, type_oid=column_of(table, attnum).type_oid) for attnum in distinct)
    return renewed(ddl, table, Index(TableId(0), "", 1, parts, unique=True, primary=True, extended=extended))


def _as_secondary(index: Index) -> Index:
    return replace(index, number=index.id, primary=False, declared_primary=True) if index.primary else index
