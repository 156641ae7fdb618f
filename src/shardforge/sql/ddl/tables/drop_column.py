"""Removes a column from its table, for ALTER TABLE DROP COLUMN and DROP TYPE CASCADE.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecDropColumn), src/backend/catalog/heap.c.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import unsupported
from shardforge.sql.catalog.descriptors import Column, Table, fields_of
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.drop_index import remove_index
from shardforge.sql.ddl.indexes.statistics import drop_statistics_with
from shardforge.sql.ddl.replication.dependents import publications_using_column, unpublish
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.alter_constraints import drop_key, remove_foreign_key, without_check
from shardforge.sql.ddl.usertypes.attribute_changes import values_follow, with_own_rows
from shardforge.sql.stored.expressions import columns_in, index_uses


async def remove_uses(ddl: Ddl, table: Table, column: Column) -> Table:
    """Drop the indexes, CHECKs and statistics objects that use a column of a locked table. Raises: 0A000."""
    if column.id in table.sharding.shard_key:
        raise unsupported(f'dropping shard_key column "{column.name}"')
    await drop_statistics_with(ddl, table, column)
    await unpublish(ddl, publications_using_column(ddl, table, column), (table.id,))
    # Drop the primary key last, because that rewrites the table and rebuilds all remaining indexes.
    for index in sorted(build.public_indexes(table), key=lambda one: one.primary):
        if index_uses(table, index, column.id):
            if index.primary:
                table = await drop_key(ddl, table, index)
            else:
                table = await remove_index(ddl, table, index)
    for check in table.checks:
        if column.id in columns_in(table, check.expression):
            table = await ddl.revise(without_check(table, check))
    return table


async def remove_column(ddl: Ddl, table: Table, column: Column) -> Table:
    """Remove a column and its indexes and constraints from a locked table. Raises: 0A000."""
    table = await remove_uses(ddl, table, column)
    for key in table.foreign_keys:
        if column.id in key.columns:
            table = await remove_foreign_key(ddl, table, key.oid)
    before = table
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
    table = build.replace_column(table, gone)
    comments = {k: v for k, v in table.column_comments.items() if k != column.id}
    table = replace(table, layouts=(*table.layouts, build.row_layout(table)), column_comments=comments)
    table = replace(
        table, column_acls={attnum: acl for attnum, acl in table.column_acls.items() if attnum != column.id}
    )
    table = replace(with_own_rows(ddl, before, table), version=table.version + 1)
    async with values_follow(ddl, before, fields_of(table)):
        await ddl.put(table)
    return table
