"""Implements CREATE TABLE, and creates the target table of CREATE TABLE AS and SELECT INTO.

`create_table` collects the clauses into a `Definition`, including those that come from a parent, a type or LIKE. It
then builds the table's descriptor (`table_builder`), stores it with its sequences, and registers the table with its
parents.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (DefineRelation), src/backend/parser/parse_utilcmd.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.ids import TableId
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.catalog.descriptors import Schema, Table
from shardforge.sql.catalog.operator_classes import check_table_method
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.extensions.guards import check_reusable
from shardforge.sql.ddl.indexes.exclusions import with_exclusion
from shardforge.sql.ddl.indexes.statistics import copy_statistics
from shardforge.sql.ddl.names import checked_name, creation_schema, find_table, strings
from shardforge.sql.ddl.tables import partitions
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.alter_options import sharding_for, with_replication, with_sharding
from shardforge.sql.ddl.tables.default_shard_keys import default_layout
from shardforge.sql.ddl.tables.definition import (
    ColumnDefinition,
    Definition,
    output_collation,
    read_column,
    read_column_options,
    read_constraint,
)
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.inheritance import merge, read_parents, register_with_parents, with_inherited_definitions
from shardforge.sql.ddl.tables.like import COMMENTS, STATISTICS, copy_like, finish_like
from shardforge.sql.ddl.tables.not_null import with_not_nulls
from shardforge.sql.ddl.tables.partition_keys import check_indexes
from shardforge.sql.ddl.tables.partition_rules import check_persistence
from shardforge.sql.ddl.tables.self_references import finding
from shardforge.sql.ddl.tables.storage_options import kept, read_options
from shardforge.sql.ddl.tables.text_orders import first_text_order, with_text_order
from shardforge.sql.ddl.tables.typed_tables import table_type
from shardforge.sql.ddl.tablespaces import DEFAULT_TABLESPACE, check_tablespace
from shardforge.sql.ddl.types import require_storable, require_usage
from shardforge.sql.stored.layouts import has_explicit_layout, layout_in_force
from shardforge.sql.types.registry import type_by_oid

Options = dict[str, Any]


async def create_table(ddl: Ddl, node: Node) -> str:
    """CREATE [TEMP] TABLE [IF NOT EXISTS]."""
    _refuse(node)
    relation = node["relation"]
    schema = await creation_schema(ddl, relation)
    name = checked_name(relation["relname"])
    if not await free_or_skip(ddl, schema, name, skip=bool(node.get("if_not_exists"))):
        return "CREATE TABLE"
    options = read_options(node.get("options", []))
    definition = Definition()
    parent = await _lock_partition_parent(ddl, node)
    if parent is not None:
        check_persistence(parent, temporary=bool(schema.temporary_session), verb="create")
        partitions.inherited(parent, definition)
    of_type = await table_type(ddl, node["ofTypename"]) if "ofTypename" in node else None
    if of_type is not None:
        definition.columns += map(ColumnDefinition.inherited, of_type.columns)
    likes: list[tuple[Table, int]] = []
    for element in node.get("tableElts", []):
        match element:
            case {"ColumnDef": column} if parent is not None:
                read_column_options(ddl, column, name, definition, "partitions")
            case {"ColumnDef": column} if of_type is not None:
                read_column_options(ddl, column, name, definition, "typed tables")
            case {"ColumnDef": column}:
                read_column(ddl, column, name, definition)
            case {"Constraint": constraint}:
                read_constraint(constraint, definition)
            case {"TableLikeClause": like}:
                likes.append(await copy_like(ddl, like, definition))
            case _:
                raise AssertionError("the grammar has no other element of CREATE TABLE")
    parents = [] if parent is not None else await read_parents(ddl, node, temporary=bool(schema.temporary_session))
    inherited = merge(ddl, parents, definition) if parents else None
    layout = None if parent is None else layout_in_force(ddl.catalog, parent)
    table, extras = await _build(ddl, schema, relation, definition, options, layout, node.get("partspec"))
    table = with_not_nulls(ddl, table, definition.not_nulls, parents if parent is None else [parent])
    if inherited is not None:
        table = await with_inherited_definitions(ddl, table, inherited)
    table = replace(table, on_commit=_on_commit(schema, node.get("oncommit")), of_type=of_type.id if of_type else 0)
    for source, like_options in likes:
        table = await finish_like(ddl, table, source, like_options)
    check_indexes(table)
    bound = None if parent is None else await partitions.read_bound(ddl, parent, name, node["partbound"])
    await _write(ddl, table, extras)
    for source, like_options in likes:
        if like_options & STATISTICS:
            await copy_statistics(ddl, source, table, comments=bool(like_options & COMMENTS))
    if parent is not None and bound is not None:
        await partitions.join(ddl, parent, table, bound, empty=True)
    await register_with_parents(ddl, table, parents)
    return "CREATE TABLE"


async def _lock_partition_parent(ddl: Ddl, node: Node) -> Table | None:
    """Resolve and lock the parent named by PARTITION OF, if there is one."""
    if "partbound" not in node:
        return None
    found = find_table(ddl, node["inhRelations"][0]["RangeVar"])
    ddl.require_owner(found)
    await refuse_in_use(ddl, found, "CREATE TABLE .. PARTITION OF")
    return await ddl.lock_exclusively(found)


def _refuse(node: Node) -> None:
    if "accessMethod" in node and "partspec" in node:
        raise QueryError("specifying a table access method is not supported on a partitioned table", "0A000")
    check_table_method(node.get("accessMethod", "heap"))
    check_tablespace(node.get("tablespacename", DEFAULT_TABLESPACE))


def _on_commit(schema: Schema, option: str | None) -> str:
    """The ON COMMIT action of a temporary table. Raises: 42P16 if one is given for a permanent table."""
    if option not in (None, "ONCOMMIT_NOOP") and not schema.temporary_session:
        raise QueryError("ON COMMIT can only be used on temporary tables", "42P16")
    return {"ONCOMMIT_DROP": "drop", "ONCOMMIT_DELETE_ROWS": "delete"}.get(option or "", "")


async def free_or_skip(ddl: Ddl, schema: Schema, name: str, *, skip: bool) -> bool:
    """Whether a relation name is free. A taken name yields a notice with `skip`, and error 42P07 otherwise.

    With `skip`, this waits for the outcome of any concurrent transaction that is creating the name.
    """
    if ddl.catalog.relation_in(schema, name) is None:
        ddl.ensure_no_type(schema, name)
        if not skip or await ddl.claim_name(schema, name):
            return True
    if not skip:
        raise QueryError(f'relation "{name}" already exists', "42P07")
    check_reusable(ddl, ddl.catalog.relation_in(schema, name))
    ddl.notice(f'relation "{name}" already exists, skipping', "42P07")
    return False


async def _build(
    ddl: Ddl,
    schema: Schema,
    relation: Node,
    definition: Definition,
    options: Options,
    layout: Options | None,
    partition_by: Node | None = None,
) -> tuple[Table, build.Extras]:
    """Build the descriptor of a new table. `layout` applies if `options` has none; None means the schema's default."""
    oid, row_type = await ddl.new_oid(), await ddl.new_row_type()
    table = Table(
        id=TableId(oid),
        name=checked_name(relation["relname"]),
        unlogged=relation.get("relpersistence") == "u",
        schema_id=schema.id,
        columns=(),
        indexes=(),
        sharding=Sharding("hash"),
        layouts=(),
        owner=ddl.owner,
        type_oid=row_type,
        array_type_oid=row_type + 1,
        storage_id=oid,
        text_order=first_text_order(ddl, (column.collation for column in definition.columns)),
        letters=ddl.catalog.database.letters,
        options=kept(options),
        temporary_session=schema.temporary_session,
    )
    extras = build.Extras()
    seen: set[str] = set()
    for column in definition.columns:
        if column.name in seen:
            raise QueryError(f'column "{column.name}" specified more than once', "42701")
        seen.add(column.name)
        table = await build.add_column(ddl, table, column, extras)
    for column in definition.columns:
        table = build.add_default(ddl, table, column, extras.sequences)
        table = build.add_generated(ddl, table, column)
    if partition_by is not None:
        partitioning = await partitions.read_partitioning(ddl, table, partition_by)
        table = with_text_order(ddl, table, replace(table, partitioning=partitioning))
    inherited = {check.name for check in definition.checks if check.inherited}
    for check in definition.checks:
        add = build.restate_check if check.name in inherited and not check.inherited else build.add_check
        with finding(ddl, (table, *extras.sequences), check.expression):
            table = await add(ddl, table, check)
    definition.merge_repeated()
    for key in definition.keys:
        if key.using_index is not None:
            raise QueryError("cannot use an existing index in CREATE TABLE", "0A000")
        read_options(key.options, index=True)
        table = await build.add_key(ddl, table, key)
    for exclusion in definition.exclusions:
        table = await with_exclusion(ddl, table, exclusion)
    if has_explicit_layout(table):
        layout = options
    elif layout is None:
        layout = default_layout(ddl, schema, table)
    table = with_replication(ddl, with_sharding(ddl, table, sharding_for(ddl, table, layout)), layout)
    for foreign_key in definition.foreign_keys:
        table = await build.add_foreign_key(ddl, table, foreign_key, extras)
    return table, extras


async def _write(ddl: Ddl, table: Table, extras: build.Extras) -> None:
    for target in extras.targets.values():
        # The descriptor of a foreign key's target is stored as it was read earlier, so it must not have changed.
        await ddl.lock(target, TableLockMode.SHARE_ROW_EXCLUSIVE, as_read=True)
    await ddl.put(*extras.sequences, table, *extras.targets.values())


async def create_table_for_query(
    ddl: Ddl, into: Node, columns: Sequence[OutputColumn], *, if_not_exists: bool, is_view: bool = False
) -> Table | None:
    """Create the empty table for CREATE TABLE AS or SELECT INTO. Returns None if IF NOT EXISTS skips it."""
    _refuse(into)
    relation = into["rel"]
    schema = await creation_schema(ddl, relation)
    name = checked_name(relation["relname"])
    if not await free_or_skip(ddl, schema, name, skip=if_not_exists):
        return None
    given = strings(into.get("colNames", []))
    if len(given) > len(columns):
        raise QueryError("too many column names were specified", "42601")
    definition = Definition()
    for position, column in enumerate(columns):
        column_name = given[position] if position < len(given) else column.name
        type_oid = 25 if column.type == 705 else column.type  # type unknown becomes text
        found = type_by_oid(type_oid)
        if found.kind == "p":
            raise QueryError(f'column "{column_name}" has pseudo-type {found.display}', "42P16")
        require_storable(ddl, type_oid)
        require_usage(ddl, column.domain or type_oid)
        collation = output_collation(column)
        definition.columns.append(
            ColumnDefinition(column_name, type_oid, column.typmod, collation=collation, domain=column.domain)
        )
    options = read_options(into.get("options", []))
    table, extras = await _build(ddl, schema, relation, definition, options, {} if is_view else None)
    table = replace(table, on_commit=_on_commit(schema, into.get("onCommit")))
    await _write(ddl, table, extras)
    return ddl.catalog.table_by_id(table.id)
