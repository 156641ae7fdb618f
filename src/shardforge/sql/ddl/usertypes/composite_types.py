"""Implements CREATE TYPE ... AS (...), and ALTER TYPE for the attributes of a composite type.

Source: PostgreSQL 15, src/backend/commands/typecmds.c (DefineCompositeType), tablecmds.c
(find_composite_type_dependencies).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from msgspec.structs import replace

from shardforge.encoding.storedtypes import COMPOSITE_OIDS
from shardforge.errors import QueryError
from shardforge.sql.catalog.bindings import BoundRow
from shardforge.sql.catalog.collations import is_nondeterministic
from shardforge.sql.catalog.descriptors import Column, CompositeType, Table
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.removal import drop_objects
from shardforge.sql.ddl.names import checked_name, missing, range_var
from shardforge.sql.ddl.tables.definition import column_collation
from shardforge.sql.ddl.tables.in_use import check_unused_column
from shardforge.sql.ddl.tables.typed_tables import tables_to_alter
from shardforge.sql.ddl.types import type_name
from shardforge.sql.ddl.usertypes.attribute_changes import check_not_member, refuse_stored, values_follow
from shardforge.sql.ddl.usertypes.common import altered_type, creation_place, type_oid
from shardforge.sql.objects.addresses import column_address
from shardforge.sql.objects.edits import with_attributes
from shardforge.sql.objects.graph import referrers
from shardforge.sql.stored.references import mentions
from shardforge.sql.types.registry import type_by_oid


def _names(relation: Node) -> list[str]:
    return [relation[part] for part in ("catalogname", "schemaname", "relname") if part in relation]


async def create_composite(ddl: Ddl, node: Node) -> str:
    """CREATE TYPE ... AS (...)."""
    schema, name = await creation_place(ddl, _names(node["typevar"]))
    name = checked_name(name)
    columns: tuple[Column, ...] = ()
    for item in node.get("coldeflist", []):
        column_def = item["ColumnDef"]
        if any(column.name == column_def["colname"] for column in columns):
            raise QueryError(f'column "{column_def["colname"]}" specified more than once', "42701")
        columns += (_attribute(ddl, column_def, len(columns) + 1),)
    oid = COMPOSITE_OIDS.start + 2 * await ddl.new_oid()
    await ddl.put(CompositeType(oid, name, schema.id, columns, ddl.owner))
    return "CREATE TYPE"


def _attribute(ddl: Ddl, wanted: Node, number: int) -> Column:
    written = type_name(ddl, wanted["typeName"])
    if type_by_oid(written.oid).kind == "p":
        shown = type_by_oid(written.oid).display
        raise QueryError(f'column "{wanted["colname"]}" has pseudo-type {shown}', "42P16")
    collation = column_collation(ddl, wanted, written.oid, written.domain)
    name = checked_name(wanted["colname"])
    return Column(number, name, written.oid, written.typmod, collation=collation, domain=written.domain)


async def alter_composite(ddl: Ddl, node: Node, alter_table: Callable[[Ddl, Node], Awaitable[str]]) -> str:
    """ALTER TYPE ... ADD, DROP and ALTER ATTRIBUTE. `alter_table` makes the same changes to a typed table."""
    found = await _lock_composite(ddl, node["relation"])
    columns = found.columns
    for item in node["cmds"]:
        command = item["AlterTableCmd"]
        kind = command["subtype"]
        if kind == "AT_AddColumn":
            column_def = command["def"]["ColumnDef"]
            _ensure_new(found, columns, column_def["colname"])
            columns += (_attribute(ddl, column_def, _free_number(ddl, found, columns)),)
            if is_nondeterministic(columns[-1].collation):  # a unique index may compare these rows bytewise
                refuse_stored(ddl, found)
            continue
        assert kind in ("AT_DropColumn", "AT_AlterColumnType"), "the grammar has no other command for attributes"
        name = command["name"]
        if kind == "AT_DropColumn" and command.get("missing_ok") and all(name != column.name for column in columns):
            ddl.notice(f'column "{name}" of relation "{found.name}" does not exist, skipping')
            continue
        old = _column(found, columns, name)
        address = column_address(found, old)
        if kind == "AT_DropColumn":
            await drop_objects(ddl, [address], cascade=command.get("behavior") == "DROP_CASCADE", kept=[address])
        else:
            refuse_stored(ddl, found)
            check_unused_column(ddl, address, name)
        column_def = {**command.get("def", {}).get("ColumnDef", {}), "colname": name}
        new = () if kind == "AT_DropColumn" else (_attribute(ddl, column_def, old.id),)
        position = columns.index(old)
        columns = (*columns[:position], *new, *columns[position + 1 :])
    check_not_member(ddl, found, columns)
    cascade = all(item["AlterTableCmd"].get("behavior") == "DROP_CASCADE" for item in node["cmds"])
    tables = tables_to_alter(ddl, found, cascade=cascade)
    await _change_attributes(ddl, found, columns)
    with ddl.permitted():
        for table in tables:
            await alter_table(ddl, {**node, "objtype": "OBJECT_TABLE", "relation": range_var(ddl.catalog, table)})
    return "ALTER TYPE"


def _free_number(ddl: Ddl, found: CompositeType, columns: Sequence[Column]) -> int:
    """Choose a number for a new attribute.

    The type does not record its dropped attributes, but stored definitions may, so their numbers are avoided too.
    """
    parts = (one.path[-1][0] for user in referrers(ddl.catalog, (found.id,)) for one in mentions(user))
    known = (number for row in parts if isinstance(row, BoundRow) and row.oid == found.id for number, _ in row.columns)
    return max((*known, *(column.id for column in (*found.columns, *columns))), default=0) + 1


async def _change_attributes(ddl: Ddl, found: CompositeType, columns: tuple[Column, ...]) -> None:
    async with values_follow(ddl, found, columns):
        await ddl.revise(with_attributes(found, columns))


async def rename_attribute(
    ddl: Ddl, node: Node, name: str, rename_column: Callable[[Ddl, Table, Node, str], Awaitable[None]]
) -> None:
    """ALTER TYPE ... RENAME ATTRIBUTE. `rename_column` makes the same change to a typed table."""
    found = await _lock_composite(ddl, node["relation"])
    old = _column(found, found.columns, node["subname"])
    _ensure_new(found, found.columns, name)
    columns = tuple(replace(column, name=name) if column is old else column for column in found.columns)
    tables = tables_to_alter(ddl, found, cascade=node.get("behavior") == "DROP_CASCADE")
    await _change_attributes(ddl, found, columns)
    with ddl.permitted():
        for table in tables:
            renamed = {**node, "renameType": "OBJECT_COLUMN", "relation": range_var(ddl.catalog, table)}
            await rename_column(ddl, table, renamed, name)


def _column(found: CompositeType, columns: Sequence[Column], name: str) -> Column:
    for column in columns:
        if column.name == name:
            return column
    raise QueryError(f'column "{name}" of relation "{found.name}" does not exist', "42703")


def _ensure_new(found: CompositeType, columns: Sequence[Column], name: str) -> None:
    if any(column.name == name for column in columns):
        raise QueryError(f'column "{name}" of relation "{found.name}" already exists', "42701")


async def _lock_composite(ddl: Ddl, relation: Node) -> CompositeType:
    """Resolve and lock a composite type. Raises: 42P01, 42809."""
    if not type_oid(ddl, _names(relation)):
        raise missing(ddl, relation)
    found = await altered_type(ddl, _names(relation), None)
    if not isinstance(found, CompositeType):
        raise QueryError(f'"{found.name}" is not a composite type', "42809")
    return found
