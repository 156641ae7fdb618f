"""Fires table_rewrite before the ALTER TABLE commands for which PostgreSQL rewrites a table.

These are not quite the commands that rewrite a table here. Following PostgreSQL means that a trigger which forbids
rewrites accepts the same migrations on both. The reasons are predicted from the commands, so that a trigger can reject
the statement before it has locked the table or copied a row.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATRewriteTables, ATColumnChangeRequiresRewrite).
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import bind_default
from shardforge.sql.bind.inheritance import descendants
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.bind.tables import column_default
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.definition import Definition, read_column
from shardforge.sql.ddl.tables.type_casts import casts_of, has_constraints, only_relabels
from shardforge.sql.stored.expressions import is_volatile

# The bits of pg_event_trigger_table_rewrite_reason.
_PERSISTENCE: Final = 1
_NEW_VALUES: Final = 2
_NEW_TYPE: Final = 4

_PERSISTENCE_COMMANDS: Final = ("AT_SetLogged", "AT_SetUnLogged")


async def announce_rewrites(ddl: Ddl, node: Node) -> None:
    """Fire table_rewrite for each table that an ALTER TABLE rewrites. The caller must look tables up afterwards."""
    record = ddl.ctx.record
    if record is None or record.before_rewrite is None:
        return
    root = find(ddl, node["relation"])
    if not isinstance(root, Table):
        return
    tables, commands = [root], [item["AlterTableCmd"] for item in node["cmds"]]
    if node["relation"].get("inh"):
        tables = [*with_partitions(ddl.catalog, root), *(child for child, _ in descendants(ddl.catalog, root))]
    inherited = [command for command in commands if command["subtype"] not in _PERSISTENCE_COMMANDS]
    for table in each(tables):
        if table.partitioning is None and table.id not in record.rewritten:
            reason = 0
            for command in commands if table.id == root.id else inherited:
                with suppress(QueryError):  # the command raises the error when it runs
                    reason |= _reason(ddl, table, command, commands)
            if reason:
                record.rewritten.add(table.id)
                await record.before_rewrite(table.id, reason)


def _reason(ddl: Ddl, table: Table, command: Node, commands: list[Node]) -> int:
    match command["subtype"]:
        case subtype if subtype in _PERSISTENCE_COMMANDS:
            changes = table.unlogged != (subtype == "AT_SetUnLogged") and not table.temporary_session
            return _PERSISTENCE * changes
        case "AT_SetExpression":
            column = build.existing_column(table, command["name"])
            return _NEW_VALUES * (column.generated is not None and not column.virtual)
        case "AT_AddColumn":
            node = command["def"]["ColumnDef"]
            dropped = [one["name"] for one in commands if one["subtype"] == "AT_DropColumn"]
            is_new = build.column_named(table, node["colname"]) is None or node["colname"] in dropped
            return _NEW_VALUES * (is_new and _computes_values(ddl, table, node))
        case "AT_AlterColumnType":
            column = build.existing_column(table, command["name"])
            return _NEW_TYPE * (not column.virtual and _converts_values(ddl, column, command["def"]["ColumnDef"]))
    return 0


def _computes_values(ddl: Ddl, table: Table, node: Node) -> bool:
    """Whether a new column's value must be computed or checked for each row."""
    new = read_column(ddl, node, table.name, Definition())
    if new.virtual:
        return False
    if new.serial or new.identity or new.generated is not None or has_constraints(ddl, new.domain):
        return True
    column = Column(0, new.name, new.type_oid, new.typmod, domain=new.domain)
    if new.default is None:
        text = column_default(column, ddl.catalog)
    else:
        text = expressions.default(ddl, table, column, new.default)
    return text is not None and is_volatile(bind_default(text, column, expressions.environment(ddl)))


def _converts_values(ddl: Ddl, column: Column, node: Node) -> bool:
    """Whether a type change does more than relabel the column's values."""
    casts = casts_of(ddl, column, node)
    return casts is None or not all(only_relabels(ddl, *cast) for cast in casts)
