"""Implements the renames that change more than the name of one object.

A column, constraint or trigger is also renamed in a table's descendants and partitions. A table's expressions refer to
its columns by name, so they are rewritten too. Roles and databases must not be in use by the session.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table, View, fields_of
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.databases import rename_database
from shardforge.sql.ddl.indexes.statistics import rewrite_statistics_expressions
from shardforge.sql.ddl.names import (
    schema_of,
    wrong_kind_error,
)
from shardforge.sql.ddl.objects.lookup import find_altered
from shardforge.sql.ddl.privileges.roles import rename_role
from shardforge.sql.ddl.replication.dependents import rewrite_row_filters
from shardforge.sql.ddl.routines.triggers import rename_trigger
from shardforge.sql.ddl.tables import not_null
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.inherited_changes import descendants_to_rename
from shardforge.sql.ddl.tables.table_texts import retexted
from shardforge.sql.ddl.usertypes.attribute_changes import values_follow
from shardforge.sql.ddl.usertypes.composite_types import rename_attribute
from shardforge.sql.stored.not_nulls import not_null_named


async def _rename_column(ddl: Ddl, node: Node, name: str) -> None:
    found = find_altered(ddl, node, node.get("relationType", "OBJECT_TABLE"))
    if found is None:
        return
    if not isinstance(found, (Table, View)):
        raise QueryError(f'cannot rename columns of relation "{found.name}"', "42809")
    if isinstance(found, Table) and found.of_type:
        raise QueryError("cannot rename column of typed table", "42809")
    await _rename_with_descendants(ddl, found, node, name)


async def _rename_with_descendants(ddl: Ddl, found: Table | View, node: Node, name: str) -> None:
    members = descendants_to_rename(ddl, found, node) if isinstance(found, Table) else []
    for relation in (found, *members):  # lock all before any change: one of them may gain a child concurrently
        await ddl.lock_exclusively(relation)
    for relation in (found, *members):
        await _rename_column_of(ddl, relation, node["subname"], name)


async def _rename_column_of(ddl: Ddl, found: Table | View, old: str, name: str) -> None:
    """Rename a column of a relation, and of its partitions."""
    relation: Any = await ddl.lock_exclusively(found)
    live = [c for c in relation.columns if not c.dropped and not c.hidden]
    column = next((c for c in live if c.name == old), None)
    if column is None:
        if old in build.SYSTEM_COLUMNS:
            raise QueryError(f'cannot rename system column "{old}"', "0A000")
        raise QueryError(f'column "{old}" does not exist', "42703")
    if name in build.SYSTEM_COLUMNS:
        raise QueryError(f'column name "{name}" conflicts with a system column name', "42701")
    if any(c.name == name for c in live):
        raise QueryError(f'column "{name}" of relation "{relation.name}" already exists', "42701")
    columns = tuple(replace(c, name=name) if c.id == column.id else c for c in relation.columns)
    changed = replace(relation, columns=columns, version=relation.version + 1)
    if isinstance(changed, Table):
        changed = retexted(ddl, relation, changed)
    async with values_follow(ddl, relation, fields_of(changed)):
        await ddl.put(changed)
    if isinstance(changed, Table):
        await rewrite_statistics_expressions(ddl, relation, changed)
        await rewrite_row_filters(ddl, relation, changed)
    for partition in partitions_of(ddl.catalog, changed) if isinstance(changed, Table) else ():
        await _rename_column_of(ddl, partition, old, name)


async def _rename_constraint(ddl: Ddl, node: Node, name: str) -> None:
    found = find_altered(ddl, node, "OBJECT_TABLE")
    if found is None:
        return
    if not isinstance(found, Table):
        raise wrong_kind_error(found, "table")
    members = descendants_to_rename(ddl, found, node)
    for relation in (found, *members):  # lock all before any change: one of them may gain a child concurrently
        await ddl.lock_exclusively(relation)
    for relation in (found, *members):
        await _rename_constraint_of(ddl, relation, node["subname"], name)


async def _rename_constraint_of(ddl: Ddl, found: Table, old: str, name: str) -> None:
    """Rename a table's constraint. CHECK and NOT NULL constraints are also renamed in its partitions."""
    table = not_null.with_names(ddl, await ddl.lock_exclusively(found))
    names = table.constraint_names()
    if old not in names:
        raise QueryError(f'constraint "{old}" for table "{table.name}" does not exist', "42704")
    if name in names:
        raise build.duplicate_constraint(name, table.name)
    for index in table.indexes:
        if index.constraint and index.name == old:
            ddl.ensure_name_unused(schema_of(ddl, table), name)
    await ddl.put(
        replace(
            not_null.renamed(table, old, name),
            version=table.version + 1,
            indexes=tuple(replace(i, name=name) if i.constraint and i.name == old else i for i in table.indexes),
            checks=tuple(replace(c, name=name) if c.name == old else c for c in table.checks),
            foreign_keys=tuple(replace(k, name=name) if k.name == old else k for k in table.foreign_keys),
            constraint_comments={
                (name if key == old else key): text for key, text in table.constraint_comments.items()
            },
        )
    )
    if any(check.name == old for check in table.checks) or not_null_named(ddl.catalog, table, old):
        for partition in partitions_of(ddl.catalog, table):
            if old in partition.constraint_names():
                await _rename_constraint_of(ddl, partition, old, name)


SPECIAL_RENAMES: Final[dict[str, Callable[[Ddl, Node, str], Awaitable[None]]]] = {
    "OBJECT_ATTRIBUTE": lambda ddl, node, name: rename_attribute(ddl, node, name, _rename_with_descendants),
    "OBJECT_COLUMN": _rename_column,
    "OBJECT_DATABASE": lambda ddl, node, name: rename_database(ddl, node["subname"], name),
    "OBJECT_ROLE": lambda ddl, node, name: rename_role(ddl, node["subname"], name),
    "OBJECT_TABCONSTRAINT": _rename_constraint,
    "OBJECT_TRIGGER": rename_trigger,
}
