"""Implements CREATE TABLE (LIKE source INCLUDING ...), which copies columns and the requested properties.

Source: PostgreSQL 15, src/backend/parser/parse_utilcmd.c (transformTableLikeClause, expandTableLikeClause).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql.catalog.descriptors import Column, CompositeType, Table, View
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.kinds import unsupported_for
from shardforge.sql.catalog.table_parts import ColumnStorage
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find, missing, range_name, schema_of
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.definition import (
    CheckDefinition,
    ColumnDefinition,
    Definition,
    KeyDefinition,
    NotNullDefinition,
)
from shardforge.sql.ddl.tables.text_orders import renewed
from shardforge.sql.ddl.types import require_storable
from shardforge.sql.stored.chosen_names import index_names
from shardforge.sql.stored.not_nulls import not_nulls

# The bits of the parser's `options` field, one per INCLUDING clause. `wanted` below is a mask of them.
COMMENTS: Final = 1
COMPRESSION: Final = 2
CONSTRAINTS: Final = 4
DEFAULTS: Final = 8
GENERATED: Final = 16
IDENTITY: Final = 32
INDEXES: Final = 64
STATISTICS: Final = 128
STORAGE: Final = 256


async def copy_like(ddl: Ddl, node: Node, into: Definition) -> tuple[Table, int]:
    """Add the source's columns and constraints to a definition. Returns the arguments for `finish_like`."""
    source = await _source(ddl, node["relation"])
    including = int(node.get("options", 0))
    for column in build.visible_columns(source):
        require_storable(ddl, column.type_oid)
        into.columns.append(_column(ddl, source, column, including))
    for one in not_nulls(ddl.catalog, source):
        plain = one.column.not_null_constraint is None
        into.not_nulls.append(NotNullDefinition(one.column.name, one.name, no_inherit=one.no_inherit, of_column=plain))
    if including & CONSTRAINTS:
        into.checks.extend(
            CheckDefinition(
                check.name, None, text=check.expression, no_inherit=check.no_inherit, enforced=check.enforced
            )
            for check in source.checks
        )
    if including & INDEXES:
        keys = (index for index in build.public_indexes(source) if index.constraint and not index.exclusion)
        into.keys.extend(key_like(source, index) for index in keys)
    return source, including


def key_like(table: Table, index: Index) -> KeyDefinition:
    """Build an unnamed key definition that copies an index's PRIMARY KEY or UNIQUE constraint."""
    names = {column.id: column.name for column in table.columns}
    return KeyDefinition(
        None,
        index.is_primary_key,
        [names[part.column_id] for part in index.columns],
        [names[attnum] for attnum in index.include],
        deferrable=index.deferrable,
        initially_deferred=index.initially_deferred,
        nulls_not_distinct=index.nulls_not_distinct,
        copied=True,
    )


async def _source(ddl: Ddl, node: Node) -> Table:
    """Resolve and lock LIKE's source, converting a view or composite type to a Table. Raises: 42P01, 42809, 42501."""
    found = find(ddl, node) or ddl.catalog.row_type(ddl.catalog.user_type(*range_name(ddl, node), ddl.search_path))
    if found is None:
        raise missing(ddl, node)
    if not isinstance(found, Table | View | CompositeType):
        raise QueryError(f'relation "{found.name}" is invalid in LIKE clause', "42809", detail=unsupported_for(found))
    if ddl.ctx.access is not None:
        ddl.ctx.access.require(found, "U" if isinstance(found, CompositeType) else "r")
    if isinstance(found, CompositeType):
        found = await ddl.lock_type(found, TableLockMode.ACCESS_SHARE)
        view = View(TableId(found.id), found.name, found.schema_id, "", found.columns)
        return replace(view.as_table(), column_comments=found.column_comments)
    locked = await ddl.lock(found, TableLockMode.ACCESS_SHARE)
    return replace(locked.as_table(), column_comments=locked.column_comments) if isinstance(locked, View) else locked


def _column(ddl: Ddl, source: Table, column: Column, including: int) -> ColumnDefinition:
    storage = source.storage_of(column.id)
    copied = ColumnDefinition(
        column.name,
        column.type_oid,
        column.typmod,
        not_null=column.not_null,
        collation=column.collation,
        domain=column.domain,
        storage=ColumnStorage(
            storage.mode if including & STORAGE else "", storage.compression if including & COMPRESSION else ""
        ),
    )
    if including & DEFAULTS:
        copied.default_text = column.default
    if including & GENERATED:
        copied.generated_text, copied.virtual = column.generated, column.virtual
    if including & IDENTITY and column.identity:
        copied.identity = column.identity
        owned = ddl.catalog.parts.owned_sequences.get((source.id, column.id))
        if owned is not None:
            copied.identity_options = [
                {"DefElem": {"defname": name, "arg": {"Integer": {"ival": value}}}}
                for name, value in (
                    ("increment", owned.increment),
                    ("minvalue", owned.minimum),
                    ("maxvalue", owned.maximum),
                    ("start", owned.start),
                    ("cache", owned.cache),
                )
            ] + [{"DefElem": {"defname": "cycle", "arg": {"Boolean": {"boolval": owned.cycle}}}}]
    if including & COMMENTS:
        copied.comment = source.column_comments.get(column.id)
    return copied


async def finish_like(ddl: Ddl, table: Table, source: Table, including: int) -> Table:
    """Copy the source's comments, plain indexes and exclusion constraints to the table, if requested."""
    if including & COMMENTS and including & CONSTRAINTS:
        checks = {check.name for check in source.checks}
        comments = {name: text for name, text in source.constraint_comments.items() if name in checks}
        table = replace(table, constraint_comments=table.constraint_comments | comments)
    if not including & INDEXES:
        return table
    ids = {
        column.id: new.id
        for column in build.visible_columns(source)
        if (new := build.column_named(table, column.name)) is not None
    }
    for index in build.public_indexes(source):
        parts = tuple(
            part if part.column_id == 0 else replace(part, column_id=ids[part.column_id]) for part in index.columns
        )
        copied = replace(index, comment=index.comment if including & COMMENTS else None)
        if not index.constraint or index.exclusion:
            table = await _add_index(ddl, table, copied, parts, ids)
        elif copied.comment is not None:
            table = _with_key_comment(table, copied, parts)
    return table


def _with_key_comment(table: Table, key: Index, parts: tuple[IndexColumn, ...]) -> Table:
    """Copy the comment of a source's key to the index that was created for its copy."""
    for position, index in enumerate(table.indexes):
        same = index.constraint and index.is_primary_key == key.is_primary_key and index.comment is None
        if same and [part.column_id for part in index.columns] == [part.column_id for part in parts]:
            commented = replace(index, comment=key.comment)
            return replace(table, indexes=(*table.indexes[:position], commented, *table.indexes[position + 1 :]))
    return table


async def _add_index(
    ddl: Ddl, table: Table, index: Index, parts: tuple[IndexColumn, ...], ids: dict[int, int]
) -> Table:
    schema = schema_of(ddl, table)
    taken = {i.name for i in table.indexes} | {table.name}
    oid = TableId(await ddl.new_oid())
    include = tuple(ids[i] for i in index.include)
    names = index_names(ddl.catalog, table, parts, "excl" if index.exclusion else "idx", include)
    copied = replace(
        index,
        id=oid,
        columns=parts,
        number=oid,
        include=include,
        name=ddl.free_name(schema, names, taken),
        constraint_oid=await ddl.new_oid() if index.exclusion else 0,
        parent=0,
        replica_identity=False,
        clustered=False,
    )
    return build.with_index(table, renewed(ddl, table, copied))
