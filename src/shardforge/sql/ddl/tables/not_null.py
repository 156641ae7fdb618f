"""Implements NOT NULL as a named table constraint, including NO INHERIT and NOT VALID.

ALTER TABLE can refer to a NOT NULL constraint by its column (DROP NOT NULL) or by its name (DROP CONSTRAINT).
`by_column` normalizes both forms to a command on the column. That command can be repeated on the table's descendants,
because a column has the same name in all of them while its constraint may not.

Source: PostgreSQL 18, src/backend/catalog/heap.c (AddRelationNotNullConstraints), src/backend/commands/tablecmds.c.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.inheritance import has_children
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.inheritance import NotNull
from shardforge.sql.ddl.backfill.by_rows import verify_not_null
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.definition import NotNullDefinition, read_not_null
from shardforge.sql.stored.not_nulls import (
    NotNullConstraint,
    free_name,
    names_all_not_nulls,
    not_null_named,
    not_nulls,
    parents_of,
)

VALIDATE: Final = "AT_ValidateNotNull"
SET_INHERIT: Final = "AT_InheritNotNull"
PASSED_DOWN: Final = frozenset({"AT_SetNotNull", "AT_DropNotNull", VALIDATE, SET_INHERIT})
"""The commands that `by_column` produces. Their `origin` field is the oid of the table that the statement names."""


def by_column(ddl: Ddl, table: Table, command: Node, *, only: bool) -> Node:
    """Convert a command on a NOT NULL to one on its column. Other commands are unchanged. Raises: 42P16, 42809."""
    subtype = command["subtype"]
    skips_children = only and (has_children(table) or bool(table.partitions))
    if subtype == "AT_AddConstraint" and command["def"]["Constraint"]["contype"] == "CONSTR_NOTNULL":
        definition = read_not_null(command["def"]["Constraint"])
        if only and has_children(table) and not definition.no_inherit:
            raise QueryError("constraint must be added to child tables too", "42P16")
        return {"subtype": "AT_SetNotNull", "name": definition.column, "origin": table.id, "wanted": definition}
    if subtype in PASSED_DOWN:
        return {**command, "origin": table.id, "alone": only and has_children(table)}
    if subtype not in ("AT_DropConstraint", "AT_ValidateConstraint", "AT_AlterConstraint"):
        return command
    altered = command["def"]["ATAlterConstraint"] if subtype == "AT_AlterConstraint" else None
    found = not_null_named(ddl.catalog, table, command["name"] if altered is None else altered["conname"])
    if found is None:
        return command
    base = {"name": found.column.name, "origin": table.id}
    if altered is not None:
        if not altered.get("alterInheritability") or altered.get("alterDeferrability"):
            return command
        return {**base, "subtype": SET_INHERIT, "no_inherit": bool(altered.get("noinherit")), "alone": skips_children}
    if subtype == "AT_DropConstraint":
        _check_not_inherited(table, found)
        return {**base, "subtype": "AT_DropNotNull"}
    if skips_children and not found.validated and not found.no_inherit:
        raise QueryError("constraint must be validated on child tables too", "42P16")
    return {**base, "subtype": VALIDATE}


def goes_down(before: Table, command: Node) -> bool:
    """Whether a command from `by_column` also applies to descendants. `before` is the table before the statement."""
    column = build.column_named(before, command["name"])
    no_inherit = column is not None and column.not_null and not column.is_not_null_inherited
    return command["subtype"] == SET_INHERIT or not no_inherit


# ---- new tables and columns ----------------------------------------------------------------------


def with_not_nulls(ddl: Ddl, table: Table, written: Sequence[NotNullDefinition], parents: Sequence[Table]) -> Table:
    """Add NOT NULL constraints to new columns, without validating any rows. Raises: 42601, 42710, 42804."""
    names_all = names_all_not_nulls(ddl.catalog)
    for name in dict.fromkeys(one.column for one in sorted(written, key=lambda one: one.name is None)):
        for_column = [one for one in written if one.column == name]
        if not names_all and all(one.of_column and not one.no_inherit for one in for_column):
            continue
        column, no_inherit = _column(table, name), for_column[0].no_inherit
        must_inherit = column.identity or _is_in_primary_key(table, column)
        if any(one.no_inherit != no_inherit for one in for_column) or (no_inherit and must_inherit):
            raise QueryError(f'conflicting NO INHERIT declaration for not-null constraint on column "{name}"', "42601")
        given = list(dict.fromkeys(one.name for one in for_column if one.name))
        if len(given) > 1:
            raise QueryError(f'conflicting not-null constraint names "{given[0]}" and "{given[1]}"', "42601")
        if no_inherit and _inheritable_constraints(ddl, parents, name):
            message = f'cannot define not-null constraint with NO INHERIT on column "{name}"'
            raise QueryError(message, "42804", detail="The column has an inherited not-null constraint.")
        definition = NotNullDefinition(name, given[0] if given else None, no_inherit=no_inherit)
        table = _with(table, column, _new(table, column, definition))
    return with_names(ddl, table, parents)


def with_names(ddl: Ddl, table: Table, parents: Sequence[Table] | None = None) -> Table:
    """Return the table with the default names of its NOT NULLs stored, so that later changes cannot alter them.

    Does nothing if the database emulates a PostgreSQL version in which NOT NULL constraints have no default names.
    """
    for one in not_nulls(ddl.catalog, table, parents) if names_all_not_nulls(ddl.catalog) else ():
        if one.column.not_null_constraint is None:
            table = _with(table, one.column, one.stored())
    return table


async def store_names(ddl: Ddl, table: Table) -> Table:
    """Apply `with_names` to a locked table and store the result."""
    named = with_names(ddl, table)
    return table if named is table else await ddl.revise(named)


def as_partition(table: Table, partition: Table) -> Table:
    """Mark the NOT NULLs that a newly attached partition shares with its parent as no longer local."""
    for column in build.visible_columns(partition):
        if column.not_null_constraint and build.existing_column(table, column.name).not_null:
            partition = _with(partition, column, replace(column.not_null_constraint, local=False))
    return partition


def renamed(table: Table, old: str, name: str) -> Table:
    """Return the table with the NOT NULL constraint `old` renamed, if it has one."""
    for column in table.columns:
        if column.not_null_constraint and column.not_null_constraint.name == old:
            return _with(table, column, replace(column.not_null_constraint, name=name))
    return table


def _new(table: Table, column: Column, definition: NotNullDefinition) -> NotNull:
    if definition.no_inherit:
        _check_not_partitioned(table)
    taken = table.constraint_names()
    if definition.name in taken:
        raise build.duplicate_constraint(definition.name, table.name)
    return NotNull(definition.name or free_name(table, column, taken), definition.validated, definition.no_inherit)


# ---- ALTER TABLE ---------------------------------------------------------------------------------


async def set_not_null(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute SET NOT NULL or ADD NOT NULL, validating the rows unless NOT VALID. Raises: 23502, 55000."""
    definition: NotNullDefinition | None = command.get("wanted")
    column = build.existing_column(table, command["name"]) if definition is None else _column(table, command["name"])
    if command.get("origin") != table.id:
        return await _sync_with_parents(ddl, table, column)
    existing = _find_constraint(ddl, table, column)
    if existing is None:
        if definition is None and names_all_not_nulls(ddl.catalog):
            definition = NotNullDefinition(column.name, None, no_inherit=command["alone"])
        return await _store(ddl, table, column, None if definition is None else _new(table, column, definition))
    if definition is not None:
        _check_same(table, existing, definition)
        return await _store(ddl, table, column, replace(existing.stored(), local=True))
    if existing.no_inherit and not command["alone"]:
        raise _no_inherit_conflict(table, existing, "0A000")
    if column.not_null_constraint is None and not names_all_not_nulls(ddl.catalog):
        return table
    return await _store(ddl, table, column, replace(existing.stored(), local=True, validated=True))


def _check_same(table: Table, existing: NotNullConstraint, wanted: NotNullDefinition) -> None:
    """Raise 55000 unless a column's existing NOT NULL is compatible with the one being added."""
    if existing.no_inherit != wanted.no_inherit:
        raise _no_inherit_conflict(table, existing, "55000")
    if wanted.validated:
        build.require_valid_not_null(table, existing.column)
    if wanted.name not in (None, existing.name):
        raise QueryError(
            f'cannot create not-null constraint "{wanted.name}" on column "{wanted.column}" of table "{table.name}"',
            "55000",
            detail=f'A not-null constraint named "{existing.name}" already exists for this column.',
        )


async def _sync_with_parents(ddl: Ddl, table: Table, column: Column) -> Table:
    """Update a descendant's column to match its parents' current NOT NULL constraints."""
    inherited = _inheritable_constraints(ddl, parents_of(ddl.catalog, table), column.name)
    if not inherited:
        return table
    validated, existing = any(one.validated for one in inherited), _find_constraint(ddl, table, column)
    if existing is not None:
        if existing.no_inherit:
            raise _no_inherit_conflict(table, existing, "55000")
        if existing.validated or not validated:
            return table
        return await _store(ddl, table, column, replace(existing.stored(), validated=True))
    if all(one.column.not_null_constraint is None for one in inherited):
        return await _store(ddl, table, column, None)
    taken = table.constraint_names()
    name = free_name(table, column, taken) if inherited[0].name in taken else inherited[0].name
    return await _store(ddl, table, column, NotNull(name, validated, local=False))


async def validate(ddl: Ddl, table: Table, command: Node) -> Table:
    """VALIDATE CONSTRAINT of a NOT NULL. Raises: 23502."""
    existing = _find_constraint(ddl, table, build.existing_column(table, command["name"]))
    if existing is None or existing.validated:
        return table
    return await _store(ddl, table, existing.column, replace(existing.stored(), validated=True))


async def set_inherit(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute ALTER CONSTRAINT ... [NO] INHERIT. Children keep their existing NOT NULL. Raises: 55000, 42P16."""
    column, no_inherit = build.existing_column(table, command["name"]), command["no_inherit"]
    existing = _find_constraint(ddl, table, column)
    if command["origin"] != table.id:
        if no_inherit and existing is not None:
            return await _store(ddl, table, column, existing.stored())
        return await _sync_with_parents(ddl, table, column)
    if existing is None:
        raise QueryError(f'column "{column.name}" of relation "{table.name}" has no not-null constraint', "42704")
    if no_inherit:
        _check_not_partitioned(table)
        if existing.parents:
            raise QueryError(f'cannot alter inherited constraint "{existing.name}" on relation "{table.name}"', "55000")
    elif command["alone"] and existing.no_inherit:
        raise QueryError("constraint must be altered in child tables too", "42P16")
    return await _store(ddl, table, column, replace(existing.stored(), no_inherit=no_inherit))


async def drop_not_null(ddl: Ddl, table: Table, command: Node) -> Table:
    """DROP NOT NULL. Raises: 42P16 for a primary key column, 42601 for an identity column."""
    column = build.existing_column(table, command["name"])
    existing, stored = _find_constraint(ddl, table, column), column.not_null_constraint
    if existing is None:
        return table
    if stored is not None or names_all_not_nulls(ddl.catalog):  # up to version 17, a child may differ from its parent
        if command["origin"] == table.id:
            _check_not_inherited(table, existing)
        elif existing.parents or (stored is not None and stored.local):
            return table
    if column.identity:
        raise QueryError(f'column "{column.name}" of relation "{table.name}" is an identity column', "42601")
    if _is_in_primary_key(table, column):
        raise QueryError(f'column "{column.name}" is in a primary key', "42P16")
    if any(part.column_id == column.id for index in table.indexes if index.replica_identity for part in index.columns):
        raise QueryError(f'column "{column.name}" is in index used as replica identity', "42P16")
    comments = {name: text for name, text in table.constraint_comments.items() if name != existing.name}
    table = build.replace_column(table, replace(column, not_null=False, not_null_constraint=None))
    return await ddl.revise(table, constraint_comments=comments)


async def _store(ddl: Ddl, table: Table, column: Column, constraint: NotNull | None) -> Table:
    """Store a column's NOT NULL constraint. The rows are validated if it becomes valid now."""
    previous = column.not_null_constraint
    if (constraint is None or constraint.validated) and (not column.not_null or (previous and not previous.validated)):
        await verify_not_null(ddl, table, column)
    return await ddl.revise(_with(table, column, constraint))


def _with(table: Table, column: Column, constraint: NotNull | None) -> Table:
    return build.replace_column(table, replace(column, not_null=True, not_null_constraint=constraint))


def _find_constraint(ddl: Ddl, table: Table, column: Column) -> NotNullConstraint | None:
    return next((one for one in not_nulls(ddl.catalog, table) if one.column.id == column.id), None)


def _inheritable_constraints(ddl: Ddl, parents: Sequence[Table], column: str) -> list[NotNullConstraint]:
    found = (one for parent in parents for one in not_nulls(ddl.catalog, parent))
    return [one for one in found if one.column.name == column and not one.no_inherit]


def _column(table: Table, name: str) -> Column:
    if name in build.SYSTEM_COLUMNS:
        raise QueryError(f'cannot add not-null constraint on system column "{name}"', "0A000")
    return build.existing_column(table, name)


def _is_in_primary_key(table: Table, column: Column) -> bool:
    key = build.primary_key(table)
    return key is not None and any(part.column_id == column.id for part in key.columns)


def _check_not_partitioned(table: Table) -> None:
    if table.partitioning is not None:
        raise QueryError("not-null constraints on partitioned tables cannot be NO INHERIT", "0A000")


def _check_not_inherited(table: Table, existing: NotNullConstraint) -> None:
    if existing.parents:
        raise QueryError(f'cannot drop inherited constraint "{existing.name}" of relation "{table.name}"', "42P16")


def _no_inherit_conflict(table: Table, existing: NotNullConstraint, sqlstate: str) -> QueryError:
    message = f'cannot change NO INHERIT status of NOT NULL constraint "{existing.name}" on relation "{table.name}"'
    return QueryError(message, sqlstate)
