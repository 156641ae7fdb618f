"""Implements ALTER TABLE ... DROP CONSTRAINT, including the objects that depend on the constraint.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecDropConstraint).
"""

from __future__ import annotations

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import CONSTRAINT
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.removal import drop_objects
from shardforge.sql.ddl.tables.alter_constraints import drop_key, remove_foreign_key, without_check, without_comment
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.objects.addresses import Address, address_of


async def drop_constraint(ddl: Ddl, table: Table, command: Node) -> Table:
    """DROP CONSTRAINT [IF EXISTS] [CASCADE]."""
    name = command["name"]
    cascade = command.get("behavior") == "DROP_CASCADE"
    for index in table.indexes:
        if index.constraint and index.name == name:
            address = Address(CONSTRAINT, index.constraint_oid)
            await drop_objects(ddl, [address], cascade=cascade, kept=(address, address_of(index)))
            table = await drop_key(ddl, ddl.existing_table(table.id), index)
            return await ddl.revise(without_comment(table, name)) if name in table.constraint_comments else table
    for check in table.checks:
        if check.name == name:
            table = without_check(table, check)
            return await ddl.revise(table)
    for key in table.foreign_keys:
        if key.name == name:
            target = ddl.catalog.table_by_id(key.target)
            if target is not None:
                await refuse_in_use(ddl, target, "ALTER TABLE", with_partitions=True)
            return await remove_foreign_key(ddl, table, key.oid)
    text = f'constraint "{name}" of relation "{table.name}" does not exist'
    ddl.skip_missing(text, "42704", missing_ok=bool(command.get("missing_ok")))
    return table
