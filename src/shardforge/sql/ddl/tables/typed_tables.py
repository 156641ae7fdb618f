"""Implements typed tables (CREATE TABLE ... OF), whose columns come from a composite type and change only with it.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecAddOf, find_typed_table_dependencies).
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import zip_longest
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import CompositeType, Table, fields_of
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.types import require_storable, require_usage, type_name
from shardforge.sql.ddl.usertypes.common import shown_type
from shardforge.sql.objects.graph import tables_referring

_FORBIDDEN_COMMANDS: Final = {
    "AT_AddColumn": "add column to",
    "AT_DropColumn": "drop column from",
    "AT_AlterColumnType": "alter column type of",
    "AT_AddInherit": "change inheritance of",
}


async def table_type(ddl: Ddl, node: Node) -> CompositeType:
    """Resolve the type that OF names and lock it against attribute changes. Raises: 42704, 42809, 42501."""
    written = type_name(ddl, node)
    found = None if written.domain else ddl.catalog.row_type(written.oid)
    if not isinstance(found, CompositeType):
        raise QueryError(f"type {shown_type(ddl, written.domain or written.oid)} is not a composite type", "42809")
    require_usage(ddl, found.id)
    require_storable(ddl, found.id)
    return await ddl.lock_type(found, TableLockMode.ACCESS_SHARE)


def check_commands(table: Table, commands: Iterable[Node]) -> None:
    """Raises: 42809 for a command of ALTER TABLE that would make a typed table differ from its type."""
    for command in commands if table.of_type else ():
        if command["subtype"] in _FORBIDDEN_COMMANDS:
            raise QueryError(f"cannot {_FORBIDDEN_COMMANDS[command['subtype']]} typed table", "42809")


def tables_to_alter(ddl: Ddl, found: CompositeType, *, cascade: bool) -> list[Table]:
    """The typed tables that must change along with a type. Raises: 2BP01 if there are any, unless CASCADE is given."""
    tables = [one for one in tables_referring(ddl.catalog, (found.id,)) if one.of_type == found.id]
    if tables and not cascade:
        raise QueryError(
            f'cannot alter type "{found.name}" because it is the type of a typed table',
            "2BP01",
            hint="Use ALTER ... CASCADE to alter the typed tables too.",
        )
    return tables


async def add_type(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute ALTER TABLE ... OF. The table's columns must match the type's, in order. Raises: 42804, 42809."""
    found = await table_type(ddl, command["def"]["TypeName"])
    if table.bound is not None or (table.inheritance is not None and table.inheritance.parents):
        raise QueryError("typed tables cannot inherit", "42809")
    for wanted, own in zip_longest(found.columns, fields_of(table)):
        if own is None:
            problem = f'is missing column "{wanted.name}"'
        elif wanted is None:
            problem = f'has extra column "{own.name}"'
        elif own.name != wanted.name:
            problem = f'has column "{own.name}" where type requires "{wanted.name}"'
        elif any(getattr(own, fact) != getattr(wanted, fact) for fact in ("type_oid", "typmod", "domain", "collation")):
            problem = f'"{table.name}" has different type for column "{own.name}"'
        else:
            continue
        raise QueryError(f"table {problem}", "42804")
    return await ddl.revise(table, of_type=found.id)


async def drop_type(ddl: Ddl, table: Table, command: Node) -> Table:
    """ALTER TABLE ... NOT OF. Raises: 42809."""
    if not table.of_type:
        raise QueryError(f'"{table.name}" is not a typed table', "42809")
    return await ddl.revise(table, of_type=0)
