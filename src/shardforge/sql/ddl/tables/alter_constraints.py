"""Implements the ALTER TABLE commands that add, alter and validate constraints.

Rows are stored under their primary key, so adding or dropping one rewrites the table. Any other constraint is validated
against the existing rows, unless it is NOT VALID.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Check, Table
from shardforge.sql.catalog.indexes import Index, identifying_index
from shardforge.sql.catalog.inheritance import Descent
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import (
    build_index,
    keep_referenced,
    verify_check,
    verify_foreign_key,
    verify_not_null,
)
from shardforge.sql.ddl.backfill.rewrite import rewrite
from shardforge.sql.ddl.backfill.row_conversion import copied_columns
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.indexes.drop_index import forget_reference, remove_index
from shardforge.sql.ddl.indexes.exclusions import add_exclusion
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.definition import (
    CheckDefinition,
    Definition,
    ForeignKeyDefinition,
    KeyDefinition,
    read_constraint,
)
from shardforge.sql.ddl.tables.inheritance import check_descent, with_check_descent
from shardforge.sql.ddl.tables.row_keys import with_row_key
from shardforge.sql.ddl.tables.storage_options import read_options


async def add_constraint(ddl: Ddl, table: Table, command: Node) -> Table:
    """ADD [CONSTRAINT name] PRIMARY KEY | UNIQUE | CHECK | FOREIGN KEY [NOT VALID] | EXCLUDE."""
    definition = Definition()
    read_constraint(command["def"]["Constraint"], definition)
    if not definition.foreign_keys and not any(key.primary for key in definition.keys):
        table = await ddl.lock_exclusively(table)
    for key in definition.keys:
        table = await add_key(ddl, table, key)
    for check in definition.checks:
        table = await ddl.revise(await _with_check(ddl, table, check))
    for foreign_key in definition.foreign_keys:
        table = await add_foreign_key(ddl, table, foreign_key)
    for exclusion in definition.exclusions:
        table = await add_exclusion(ddl, table, exclusion)
    return table


async def _with_check(ddl: Ddl, table: Table, definition: CheckDefinition) -> Table:
    """Return the table with a new CHECK. If the table inherits the same CHECK, mark that one as local instead."""
    for position, existing in enumerate(table.checks):
        if existing.name == definition.name and not check_descent(table, existing).local:
            table = await build.restate_check(ddl, table, definition)
            if table.checks[position].validated and not existing.validated:
                await verify_check(ddl, table, existing)
            return with_check_descent(table, existing, Descent(check_descent(table, existing).parents))
    table = await build.add_check(ddl, table, definition)
    if definition.validated:
        await verify_check(ddl, table, table.checks[-1])
    return table


async def add_foreign_key(ddl: Ddl, table: Table, definition: ForeignKeyDefinition) -> Table:
    """Add a foreign key and, unless it is NOT VALID, validate the existing rows."""
    extras = build.Extras()
    await build.add_foreign_key(ddl, table, definition, extras)  # a dry run, to validate the names before locking
    for target in extras.targets.values():
        await keep_referenced(ddl, target)
    extras = build.Extras()
    table = await build.add_foreign_key(ddl, table, definition, extras)
    key = table.foreign_keys[-1]
    target = extras.targets.get(key.target, table)
    if definition.validated:
        await verify_foreign_key(ddl, table, key, target)
    table = replace(table, version=table.version + 1)
    await ddl.put(table, *extras.targets.values())
    return table


# ---- keys ----------------------------------------------------------------------------------------


async def add_key(ddl: Ddl, table: Table, wanted: KeyDefinition) -> Table:
    """Add a PRIMARY KEY, which rewrites the table, or a UNIQUE constraint, which builds or adopts an index."""
    read_options(wanted.options, index=True)
    taken = None
    if wanted.using_index is not None:
        taken = _existing_index(ddl, table, wanted)
        by_id = {c.id: c.name for c in table.columns}
        wanted.columns = [by_id[part.column_id] for part in taken.columns]
        wanted.include = [by_id[attnum] for attnum in taken.include]
        wanted.nulls_not_distinct = taken.nulls_not_distinct
        if wanted.name is not None and wanted.name != taken.name:
            ddl.notice(f'ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index "{taken.name}" to "{wanted.name}"')
        wanted.name = wanted.name or taken.name
        if not wanted.primary and not wanted.deferrable:
            named = replace(taken, name=wanted.name, constraint=True, constraint_oid=await ddl.new_oid())
            indexes = tuple(named if i.id == taken.id else i for i in table.indexes)
            return await ddl.revise(table, indexes=indexes)
        if wanted.deferrable and _is_needed_by_foreign_key(ddl, table, taken):
            hint = "Create a second unique index on the same columns first."
            raise unsupported("making an index deferrable that a foreign key references", hint=hint)
        table = await remove_index(ddl, table, taken)
    if not build.places_rows(table, wanted):
        table = await ddl.lock_exclusively(table)
        if wanted.primary and build.primary_key(table) is None and ROWID_COLUMN not in dict(table.layouts[-1]):
            table = await _rekeyed(ddl, table, table)  # the rows are still under a primary key that is being replaced
        before = table
        table = await build.add_key(ddl, table, wanted)
        for column in table.columns:
            if column.not_null and column not in before.columns:
                await verify_not_null(ddl, before, column)
        return await build_index(ddl, table, table.indexes[-1])
    return await _add_primary_key(ddl, table, wanted)


def _is_needed_by_foreign_key(ddl: Ddl, table: Table, index: Index) -> bool:
    """Whether a foreign key has no other index to check against. A deferrable index cannot serve one."""
    columns = {part.column_id for part in index.columns}
    others = (one for one in table.indexes if one.id != index.id and one.is_unique_key and one.state == "public")
    if any({part.column_id for part in one.columns} == columns for one in others):
        return False
    owners = (table, *filter(None, map(ddl.catalog.table_by_id, table.referenced_by)))
    keys = (key for owner in owners for key in owner.foreign_keys if key.target == table.id)
    return any(set(key.target_columns) == columns for key in keys)


def _existing_index(ddl: Ddl, table: Table, definition: KeyDefinition) -> Index:
    if table.partitioning is not None:
        raise QueryError("ALTER TABLE / ADD CONSTRAINT USING INDEX is not supported on partitioned tables", "0A000")
    index = next((i for i in table.indexes if i.name == definition.using_index), None)
    if index is None:
        raise QueryError(f'index "{definition.using_index}" does not exist', "42704")
    if index.constraint:
        raise QueryError(f'index "{index.name}" is already associated with a constraint', "55000")
    if index.state != "public":
        raise QueryError(f'index "{index.name}" is not valid', "55000")
    detail = "Cannot create a primary key or unique constraint using such an index."
    if not index.unique:
        raise QueryError(f'"{index.name}" is not a unique index', "42809", detail=detail)
    if index.predicate is not None:
        raise QueryError(f'"{index.name}" is a partial index', "42809", detail=detail)
    if any(part.column_id == 0 for part in index.columns):
        raise QueryError(f'index "{index.name}" contains expressions', "42809", detail=detail)
    for number, part in enumerate(index.columns, start=1):
        if part.descending or part.nulls_first or part.operator_class or part.collation:
            message = f'index "{index.name}" column number {number} does not have default sorting behavior'
            raise QueryError(message, "42809", detail=detail)
    return index


async def _add_primary_key(ddl: Ddl, old: Table, definition: KeyDefinition) -> Table:
    """Rewrite the table so that its row key contains the new primary key."""
    if build.primary_key(old) is not None:
        raise QueryError(f'multiple primary keys for table "{old.name}" are not allowed', "42P16")
    return await _rekeyed(ddl, old, await build.add_key(ddl, old, definition))


async def _rekeyed(ddl: Ddl, old: Table, new: Table) -> Table:
    """Rewrite a table under the row key that its new primary key, or the lack of one, requires."""
    new = with_row_key(ddl, new)
    return await rewrite(ddl, old, new, copied_columns(old, new))


async def drop_key(ddl: Ddl, table: Table, index: Index) -> Table:
    """Drop a primary key or unique constraint. Rows that lose their primary key are keyed by row number instead."""
    if index.id != identifying_index(table.indexes).id:
        return await remove_index(ddl, table, index)
    remaining = tuple(one for one in table.indexes if one.id != index.id)
    return await _rekeyed(ddl, table, replace(table, indexes=remaining))


# ---- DROP and VALIDATE ---------------------------------------------------------------------------


def without_check(table: Table, check: Check) -> Table:
    """Return the table without the given CHECK."""
    return replace(without_comment(table, check.name), checks=tuple(c for c in table.checks if c.oid != check.oid))


def without_comment(table: Table, name: str) -> Table:
    """Remove a constraint's comment, which the next constraint of that name would otherwise inherit."""
    comments = {known: text for known, text in table.constraint_comments.items() if known != name}
    return replace(table, constraint_comments=comments)


async def remove_foreign_key(ddl: Ddl, table: Table, oid: int) -> Table:
    """Remove a foreign key, and update the referenced table's `referenced_by`."""
    gone = next(key for key in table.foreign_keys if key.oid == oid)
    kept = tuple(key for key in table.foreign_keys if key.oid != oid)
    table = await ddl.revise(without_comment(table, gone.name), foreign_keys=kept)
    await forget_reference(ddl, gone.target, table)
    return ddl.existing_table(table.id)


async def alter_constraint(ddl: Ddl, table: Table, command: Node) -> Table:
    """ALTER CONSTRAINT [NOT] DEFERRABLE [INITIALLY ...] and [NOT] ENFORCED of a foreign key."""
    node = command["def"]["ATAlterConstraint"]
    key = _altered_key(table, node)
    if node.get("alterDeferrability"):
        key = replace(key, deferrable=bool(node.get("deferrable")), initially_deferred=bool(node.get("initdeferred")))
    enforced = bool(node.get("is_enforced"))
    if node.get("alterEnforceability") and enforced != key.enforced:
        key = replace(key, enforced=enforced, validated=enforced)
        await keep_referenced(ddl, _target_of(ddl, key))
        if enforced:
            await verify_foreign_key(ddl, table, key, _target_of(ddl, key))
    keys = tuple(key if other.oid == key.oid else other for other in table.foreign_keys)
    return await ddl.revise(table, foreign_keys=keys)


def _altered_key(table: Table, node: Node) -> ForeignKey:
    """Look up the foreign key that ALTER CONSTRAINT names. Raises: 42704, 42809."""
    name = node["conname"]
    what = f'constraint "{name}" of relation "{table.name}"'
    if name not in table.constraint_names():
        raise QueryError(f"{what} does not exist", "42704")
    key = next((key for key in table.foreign_keys if key.name == name), None)
    if key is None and node.get("alterEnforceability"):
        raise QueryError(f"cannot alter enforceability of {what}", "42809")
    if node.get("alterInheritability"):
        raise QueryError(f"{what} is not a not-null constraint", "42809")
    if key is None:
        raise QueryError(f"{what} is not a foreign key constraint", "42809")
    return key


def _target_of(ddl: Ddl, key: ForeignKey) -> Table:
    return ddl.existing_table(key.target)  # the foreign key guarantees that it exists


async def switch_foreign_keys(ddl: Ddl, table: Table, command: Node) -> Table:
    """Enable or disable foreign key checks, as part of ENABLE or DISABLE TRIGGER ALL."""
    return await ddl.revise(table, foreign_keys_off=command["subtype"] == "AT_DisableTrigAll")


async def validate_constraint(ddl: Ddl, table: Table, command: Node) -> Table:
    """VALIDATE CONSTRAINT of a NOT VALID check or foreign key."""
    name = command["name"]
    constraints: list[Check | ForeignKey] = [*table.checks, *table.foreign_keys]
    if any(one.name == name and not one.enforced for one in constraints):
        raise QueryError("cannot validate NOT ENFORCED constraint", "55000")
    for check in table.checks:
        if check.name == name:
            await verify_check(ddl, table, check)
            checks = tuple(replace(c, validated=True) if c.oid == check.oid else c for c in table.checks)
            return await ddl.revise(table, checks=checks)
    for key in table.foreign_keys:
        if key.name == name:
            target = await ddl.lock(_target_of(ddl, key), TableLockMode.ROW_SHARE)
            await verify_foreign_key(ddl, table, key, target)
            keys = tuple(replace(k, validated=True) if k.oid == key.oid else k for k in table.foreign_keys)
            return await ddl.revise(table, foreign_keys=keys)
    if any(index.constraint and index.name == name for index in table.indexes):
        raise QueryError(
            f'constraint "{name}" of relation "{table.name}" is not a foreign key or check constraint',
            "42809",
        )
    raise QueryError(f'constraint "{name}" of relation "{table.name}" does not exist', "42704")
