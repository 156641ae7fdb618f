"""Removes a column from its table, for ALTER TABLE DROP COLUMN and DROP TYPE CASCADE.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecDropColumn), src/backend/catalog/heap.c.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Column, Table, fields_of
from shardforge.sql.ddl.backfill.rewrite import rewrite
from shardforge.sql.ddl.backfill.row_conversion import copied_columns
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.column_storage import without_storage
from shardforge.sql.ddl.tables.text_orders import with_new_row_keys
from shardforge.sql.ddl.usertypes.attribute_changes import values_follow, with_own_rows


async def remove_column(ddl: Ddl, table: Table, column: Column) -> Table:
    """Remove a column from a locked table. Its indexes, constraints and other dependents are already gone."""
    before = table = await _remove_from_row_key(ddl, table, column)
    gone = replace(
        column,
        name=f"........pg.dropped.{column.id}........",
        dropped=True,
        not_null=False,
        not_null_constraint=None,
        virtual=False,
        default=None,
        generated=None,
        identity="",
        missing=None,
    )
    table = without_storage(build.replace_column(table, gone), column.id)
    comments = {k: v for k, v in table.column_comments.items() if k != column.id}
    table = replace(table, layouts=(*table.layouts, build.row_layout(table)), column_comments=comments)
    table = replace(
        table, column_acls={attnum: acl for attnum, acl in table.column_acls.items() if attnum != column.id}
    )
    table = replace(with_own_rows(ddl, before, table), version=table.version + 1)
    async with values_follow(ddl, before, fields_of(table)):
        await ddl.put(table)
    return table


async def _remove_from_row_key(ddl: Ddl, table: Table, column: Column) -> Table:
    """Rewrite a table whose hidden row key still contains the column, because it was once in the shard key."""
    primary = table.indexes[0]
    remaining = tuple(part for part in primary.columns if part.column_id != column.id)
    if remaining == primary.columns:
        return table
    primary = with_new_row_keys(ddl, table, replace(primary, columns=remaining))
    new = replace(table, indexes=(primary, *table.indexes[1:]))
    return await rewrite(ddl, table, new, copied_columns(table, new))
