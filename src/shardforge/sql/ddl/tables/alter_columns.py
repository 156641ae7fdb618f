"""Implements the ALTER TABLE commands that add and drop columns and change their defaults and identities.

Dropping a column or adding one with a constant default changes only the descriptor. The table gets a new row layout
(the list of columns that new rows store). Older rows keep their layout, and for an added column they return the default
saved in `Column.missing`. A volatile default, an identity, a stored generated column or a type change rewrites the
table.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.encoding.storedtypes import element_of
from shardforge.errors import QueryError
from shardforge.sql.bind import bind_default
from shardforge.sql.bind.inheritance import children_of
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.bind.tables import column_default, identity_of
from shardforge.sql.catalog.descriptors import Column, Table, fields_of
from shardforge.sql.catalog.inheritance import Descent
from shardforge.sql.catalog.kinds import EXTENSION
from shardforge.sql.catalog.missing import missing_text
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.backfill.by_rows import (
    Evaluate,
    evaluator,
    has_rows,
    null_values_error,
    verify_check,
    verify_virtual,
)
from shardforge.sql.ddl.backfill.rewrite import rewrite_columns
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.drop.removal import drop_objects
from shardforge.sql.ddl.sequence_ddl import change_sequence
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.alter_constraints import add_foreign_key, add_key
from shardforge.sql.ddl.tables.definition import ColumnDefinition, Definition, read_column
from shardforge.sql.ddl.tables.generated_columns import generator
from shardforge.sql.ddl.tables.inheritance import column_descent
from shardforge.sql.ddl.tables.not_null import with_not_nulls
from shardforge.sql.ddl.tables.partition_keys import check_not_in_key
from shardforge.sql.ddl.usertypes.attribute_changes import check_not_member, refuse_stored, values_follow, with_own_rows
from shardforge.sql.objects.addresses import address_of, column_address
from shardforge.sql.objects.identities import describe
from shardforge.sql.stored.expressions import is_volatile, next_value_of
from shardforge.sql.stored.not_nulls import parents_of
from shardforge.sql.types.registry import is_row_type

# ---- ADD COLUMN ----------------------------------------------------------------------------------


async def add_column(ddl: Ddl, table: Table, command: Node) -> Table:
    """ADD COLUMN [IF NOT EXISTS], with its constraints."""
    node = command["def"]["ColumnDef"]
    if command.get("missing_ok") and build.column_named(table, node["colname"]) is not None:
        ddl.notice(
            f'column "{node["colname"]}" of relation "{table.name}" already exists, skipping',
            "42701",
        )
        return table
    definition = Definition()
    column_def = read_column(ddl, node, table.name, definition)
    definition.merge_repeated()
    extras = build.Extras()
    before = table
    table = await build.add_column(ddl, table, column_def, extras)
    table = build.add_default(ddl, table, column_def, extras.sequences)
    table = build.add_generated(ddl, table, column_def)
    if not node.get("inherited"):
        table = with_not_nulls(ddl, table, definition.not_nulls, parents_of(ddl.catalog, table))
    check_not_member(ddl, before, table.columns)
    column = build.existing_column(table, column_def.name)
    if column.default is not None or column.generated is not None or column.identity:
        refuse_stored(ddl, before)  # stored values of this row type would not get the new field's value
    await ddl.put(*extras.sequences)
    async with values_follow(ddl, before, fields_of(table)):
        table = await _store_column(ddl, before, table, column_def)
    if (padded := with_own_rows(ddl, before, table)) != table:
        table = await ddl.revise(padded)
    for check in definition.checks:
        table = await build.add_check(ddl, table, check)
        if check.enforced:
            await verify_check(ddl, table, table.checks[-1])
        table = await ddl.revise(table)
    for key in definition.keys:
        table = await add_key(ddl, table, key)
    for foreign_key in definition.foreign_keys:
        table = await add_foreign_key(ddl, table, foreign_key)
    return table


async def _store_column(ddl: Ddl, old: Table, new: Table, column_def: ColumnDefinition) -> Table:
    """Give existing rows a value for the new column, either through `Column.missing` or by a rewrite."""
    column = build.existing_column(new, column_def.name)
    new = replace(new, layouts=(*new.layouts, build.row_layout(new)))
    if column.virtual:
        await ddl.lock_exclusively(old)
        await verify_virtual(ddl, new, column)
        return await ddl.revise(new)
    value = _new_value(ddl, old, new, column)
    if value is not None and (not value.constant or is_row_type(element_of(column.type_oid) or column.type_oid)):
        return await rewrite_columns(ddl, old, new, {column.id: value.function})
    await ddl.lock_exclusively(old)
    missing = None
    if value is not None and (not column.domain or await has_rows(ddl, old)):
        missing = value.function(())
    if missing is None:
        if column.not_null and await has_rows(ddl, old):
            raise null_values_error(ddl, new, column.name)
        return await ddl.revise(new)
    text = missing_text(column.type_oid, missing)
    return await ddl.revise(build.replace_column(new, replace(column, missing=text)))


class _NewValue(NamedTuple):
    """A function that computes a new column's value from an old row, and whether the value is constant."""

    function: Evaluate
    constant: bool


def _new_value(ddl: Ddl, old: Table, new: Table, column: Column) -> _NewValue | None:
    """Determine a new column's value for existing rows. Returns None if it is NULL."""
    if column.generated is not None:
        return _NewValue(generator(ddl, old, column), constant=False)
    if (identity := identity_of(ddl.catalog, new, column)) is not None:
        sequence = ddl.catalog.parts.owned_sequences[identity[0].id, identity[1].id]
        text = next_value_of(sequence)
    else:
        text = column_default(column, ddl.catalog) or ("NULL" if column.domain else "")
        if not text:
            return None
    bound = expressions.of_domain(ddl, bind_default(text, column, expressions.environment(ddl)), column.domain)
    return _NewValue(evaluator(ddl, old, bound), constant=not is_volatile(bound))


# ---- DROP COLUMN ---------------------------------------------------------------------------------


async def drop_column(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute DROP COLUMN [IF EXISTS] [CASCADE], which also drops the column's indexes and constraints."""
    name = command["name"]
    column = build.column_named(table, name)
    if column is None:
        if name in build.SYSTEM_COLUMNS:
            raise QueryError(f'cannot drop system column "{name}"', "0A000")
        message = f'column "{name}" of relation "{table.name}" does not exist'
        ddl.skip_missing(message, "42703", missing_ok=bool(command.get("missing_ok")))
        return table
    catalog, inherited_drops = ddl.catalog, [] if command.get("only") else list(_inherited_drops(ddl, table, name))
    for relation, own in ((table, column), *inherited_drops):
        check_not_in_key(ddl, relation, own, "drop")
    # The descendants' columns are removed by their own commands, but their dependents are reported with this one's.
    address, later = column_address(table, column), [column_address(child, own) for child, own in inherited_drops]
    dropped = await drop_objects(
        ddl, [*later, address], cascade=command.get("behavior") == "DROP_CASCADE", kept=set(later)
    )
    if any(one.catalog == EXTENSION for one in dropped):  # the error rolls back the drop of the extension's tables
        extension = describe(catalog, ddl.search_path, next(one for one in dropped if one.catalog == EXTENSION))
        raise QueryError(
            f"cannot drop {describe(catalog, ddl.search_path, address)} because {extension} requires it", "2BP01"
        )
    return ddl.existing_table(table.id)


def _inherited_drops(ddl: Ddl, table: Table, name: str) -> Iterator[tuple[Table, Column]]:
    """Yield the partitions and descendants that lose a column along with the table, each with its own column."""
    lost_parents: Counter[int] = Counter()
    stack = [table]
    while stack:
        parent = stack.pop()
        for child in (*partitions_of(ddl.catalog, parent), *children_of(ddl.catalog, parent)):
            own = build.column_named(child, name)
            lost_parents[child.id] += 1
            if own and (child.bound or column_descent(child, own) == Descent(lost_parents[child.id], local=False)):
                yield child, own
                stack.append(child)


# ---- defaults and identity -----------------------------------------------------------------------


async def set_default(ddl: Ddl, table: Table, command: Node) -> Table:
    """SET DEFAULT and DROP DEFAULT."""
    return await ddl.revise(with_default(ddl, table, command))


def with_default(ddl: Ddl, table: Table, command: Node) -> Table:
    """Return the table with a column's default replaced or removed."""
    column = build.existing_column(table, command["name"])
    if column.identity:
        raise QueryError(
            f'column "{column.name}" of relation "{table.name}" is an identity column',
            "42601",
            hint="" if "def" in command else "Use ALTER TABLE ... ALTER COLUMN ... DROP IDENTITY instead.",
        )
    if column.generated is not None:
        raise QueryError(
            f'column "{column.name}" of relation "{table.name}" is a generated column',
            "42601",
            hint="" if "def" in command else "Use ALTER TABLE ... ALTER COLUMN ... DROP EXPRESSION instead.",
        )
    default = None
    if "def" in command:
        default = expressions.default(ddl, table, column, command["def"])
    return build.replace_column(table, replace(column, default=default))


async def add_identity(ddl: Ddl, table: Table, command: Node) -> Table:
    """ADD GENERATED ... AS IDENTITY."""
    column = build.existing_column(table, command["name"])
    node = command["def"]["Constraint"]
    subject = f'column "{column.name}" of relation "{table.name}"'
    if column.type_oid not in (20, 21, 23):  # bigint, smallint, integer
        raise QueryError("identity column type must be smallint, integer, or bigint", "22023")
    if not column.not_null:
        raise QueryError(f"{subject} must be declared NOT NULL before identity can be added", "55000")
    build.require_valid_not_null(table, column)
    if column.identity:
        raise QueryError(f"{subject} is already an identity column", "55000")
    if column.default is not None:
        raise QueryError(f"{subject} already has a default value", "55000")
    column_def = ColumnDefinition(
        column.name,
        column.type_oid,
        -1,
        identity=node["generated_when"],
        identity_options=node.get("options", []),
    )
    sequence = await build.owned_sequence(ddl, table, column_def, column.id, build.Extras())
    await ddl.put(sequence)
    changed = replace(column, identity=node["generated_when"])
    return await ddl.revise(build.replace_column(table, changed))


async def set_identity(ddl: Ddl, table: Table, command: Node) -> Table:
    """SET GENERATED, RESTART and sequence options of an identity column."""
    column = build.existing_column(table, command["name"])
    if not column.identity:
        raise QueryError(f'column "{column.name}" of relation "{table.name}" is not an identity column', "55000")
    options = command["def"]["List"]["items"]
    others = []
    for option in options:
        element = option["DefElem"]
        if element["defname"] == "generated":
            column = replace(column, identity=chr(element["arg"]["Integer"]["ival"]))
        else:
            others.append(option)
    if others:
        sequence = ddl.catalog.parts.owned_sequences[table.id, column.id]
        await change_sequence(ddl, sequence, others)
    return await ddl.revise(build.replace_column(ddl.existing_table(table.id), column))


async def drop_identity(ddl: Ddl, table: Table, command: Node) -> Table:
    """DROP IDENTITY [IF EXISTS]."""
    column = build.existing_column(table, command["name"])
    if not column.identity:
        text = f'column "{column.name}" of relation "{table.name}" is not an identity column'
        ddl.skip_missing(text, "55000", missing_ok=bool(command.get("missing_ok")))
        return table
    sequence = ddl.catalog.parts.owned_sequences[table.id, column.id]
    table = await ddl.revise(build.replace_column(table, replace(column, identity="")))
    await ddl.revise(sequence, identity=False)  # otherwise only its column could drop it
    await drop_objects(ddl, [address_of(sequence)], cascade=False)
    return ddl.existing_table(table.id)
