"""Rejects ALTER TABLE commands that would make a partition inconsistent with its parent.

A partition cannot drop what it inherits from its parent. With ONLY, a parent cannot change what its partitions must
share with it.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATPrepCmd, ATPrepSetNotNull, ATExecDropConstraint).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import strings
from shardforge.sql.ddl.tables import table_builder as build

_NO_ONLY: Final = "Do not specify the ONLY keyword."
_ADDED_TO_ALL: Final = "constraint must be added to child tables too"
_REMOVED_FROM_ALL: Final = "cannot remove constraint from only the partitioned table when partitions exist"


async def check_commands(ddl: Ddl, table: Table, commands: Iterable[Node], *, only: bool) -> None:
    """Reject commands that are invalid for a partition or a partitioned table. Raises: 42P16, 42809, 0A000."""
    for command in commands:
        if table.bound is not None:
            await _check_partition(ddl, table, command)
        if only and table.partitioning is not None:
            _check_foreign_key(table, command)
            if table.partitions:
                await _check_only(ddl, table, command)


def check_persistence(table: Table, *, temporary: bool, verb: str) -> None:
    """Raises: 42809 unless a table and its new partition are both temporary, or both permanent."""
    if temporary != bool(table.temporary_session):
        own, other = ("temporary", "permanent") if temporary else ("permanent", "temporary")
        raise QueryError(f'cannot {verb} a {own} relation as partition of {other} relation "{table.name}"', "42809")


def parent_of(ddl: Ddl, partition: Table) -> Table:
    """The table that a partition belongs to."""
    parent = None if partition.bound is None else ddl.catalog.table_by_id(partition.bound.parent)
    assert parent is not None, "a partition's table exists while it does"
    return parent


def has_inherited_check(ddl: Ddl, table: Table, name: str) -> bool:
    """Whether the table is a partition that inherits a CHECK with this name from its parent."""
    return table.bound is not None and any(check.name == name for check in parent_of(ddl, table).checks)


async def _check_partition(ddl: Ddl, table: Table, command: Node) -> None:
    subtype, name = command["subtype"], command.get("name", "")
    if subtype == "AT_AddColumn":
        raise QueryError("cannot add column to a partition", "42809")
    if subtype == "AT_DropConstraint":
        inherited = {key.name for key in table.foreign_keys if key.parent} | {i.name for i in table.indexes if i.parent}
        if name in inherited or has_inherited_check(ddl, table, name):
            raise QueryError(f'cannot drop inherited constraint "{name}" of relation "{table.name}"', "42P16")
    if subtype == "AT_AlterConstraint":
        name = command["def"]["ATAlterConstraint"]["conname"]
        if any(key.parent and key.name == name for key in table.foreign_keys):
            message = f'cannot alter constraint "{name}" on relation "{table.name}"'
            raise QueryError(message, "42P16", hint="You may alter the constraint it derives from instead.")
    column = build.column_named(table, name)
    if column is None:
        return
    if subtype == "AT_DropColumn":
        raise QueryError(f'cannot drop inherited column "{name}"', "42P16")
    if subtype == "AT_AlterColumnType":
        raise QueryError(f'cannot alter inherited column "{name}"', "42P16")
    if subtype == "AT_DropExpression" and column.generated is not None:
        raise QueryError("cannot drop generation expression from inherited column", "42P16")
    if subtype == "AT_DropNotNull":
        parent = await ddl.lock(parent_of(ddl, table), TableLockMode.ACCESS_SHARE)
        if build.existing_column(parent, name).not_null:
            raise QueryError(f'column "{name}" is marked NOT NULL in parent table', "42P16")


def _check_foreign_key(table: Table, command: Node) -> None:
    constraint = command["def"]["Constraint"] if command["subtype"] == "AT_AddConstraint" else {}
    if constraint.get("contype") == "CONSTR_FOREIGN":
        message = f'cannot use ONLY for foreign key on partitioned table "{table.name}"'
        raise QueryError(f'{message} referencing relation "{constraint["pktable"]["relname"]}"', "42809")


async def _check_only(ddl: Ddl, table: Table, command: Node) -> None:
    subtype, name = command["subtype"], command.get("name", "")
    if subtype == "AT_AddColumn" and build.column_named(table, command["def"]["ColumnDef"]["colname"]) is None:
        raise QueryError("column must be added to child tables too", "42P16")
    if subtype == "AT_AddConstraint":
        constraint = command["def"]["Constraint"]
        if constraint["contype"] == "CONSTR_CHECK" and not constraint.get("is_no_inherit"):
            raise QueryError(_ADDED_TO_ALL, "42P16")
        if constraint["contype"] == "CONSTR_PRIMARY":
            await _check_not_null(ddl, table, strings(constraint.get("keys", [])))
    for check in table.checks:
        if check.name == name and subtype == "AT_DropConstraint":
            raise QueryError(_REMOVED_FROM_ALL, "42P16", hint=_NO_ONLY)
        if check.name == name and subtype == "AT_ValidateConstraint" and not check.validated:
            raise QueryError("constraint must be validated on child tables too", "42P16")
    if build.column_named(table, name) is None:
        return
    if subtype == "AT_DropColumn":
        message = "cannot drop column from only the partitioned table when partitions exist"
        raise QueryError(message, "42P16", hint=_NO_ONLY)
    if subtype == "AT_AlterColumnType":
        raise QueryError(f'type of inherited column "{name}" must be changed in child tables too', "42P16")
    if subtype == "AT_DropExpression":
        raise QueryError("ALTER TABLE / DROP EXPRESSION must be applied to child tables too", "0A000")
    if subtype == "AT_DropNotNull":
        raise QueryError(_REMOVED_FROM_ALL, "42P16", hint=_NO_ONLY)
    if subtype == "AT_SetNotNull":
        await _check_not_null(ddl, table, [name])


async def _check_not_null(ddl: Ddl, table: Table, names: list[str]) -> None:
    """Raise 42P16 unless these columns are already NOT NULL in all partitions."""
    for known in partitions_of(ddl.catalog, await ddl.lock_exclusively(table)):
        partition = await ddl.lock(known, TableLockMode.ACCESS_SHARE)
        for column in build.visible_columns(partition):
            own = column.not_null_constraint
            if column.name in names and not (column.is_not_null_inherited and (own is None or own.validated)):
                detail = f'Column "{column.name}" of relation "{partition.name}" is not already NOT NULL.'
                raise QueryError(_ADDED_TO_ALL, "42P16", detail=detail, hint=_NO_ONLY)
