"""Implements INHERITS, which merges what a new table inherits from its parents with its own definitions.

Columns, defaults, NOT NULL and CHECK constraints are inherited. Keys, foreign keys, identities and triggers are not. A
`Descent` records how many parents a column or CHECK is inherited from, and whether it is also defined locally.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (MergeAttributes, MergeCheckConstraint),
src/backend/catalog/heap.c (MergeWithExistingConstraint).
"""

from __future__ import annotations

from dataclasses import dataclass, field

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Check, Column, Table
from shardforge.sql.catalog.inheritance import Descent, Inheritance
from shardforge.sql.catalog.object_names import collation_label
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.catalog.typenames import declared_name
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.expressions import are_alike
from shardforge.sql.ddl.names import find_existing
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.column_storage import merged_storage
from shardforge.sql.ddl.tables.definition import (
    CheckDefinition,
    ColumnDefinition,
    Definition,
    can_override_generated,
    check_same_kind,
)


@dataclass(slots=True)
class InheritedDefinitions:
    """The definitions that a new table inherits from its parents, by name."""

    parents: list[Table]
    columns: dict[str, Descent] = field(default_factory=dict)
    checks: dict[str, Descent] = field(default_factory=dict)
    again: list[CheckDefinition] = field(default_factory=list)
    """The table's own CHECKs that have the same name as an inherited one."""


async def read_parents(ddl: Ddl, node: Node, *, temporary: bool) -> list[Table]:
    """Resolve the tables of INHERITS and lock them against column changes. Raises: 42809, 42P07, 42501."""
    parents: list[Table] = []
    if node.get("inhRelations") and "partspec" in node:
        raise QueryError("cannot create partitioned table as inheritance child", "42P17")
    for item in node.get("inhRelations", []):
        found = find_existing(ddl, item["RangeVar"])
        if not isinstance(found, Table) or found.query is not None:
            raise QueryError(f'inherited relation "{found.name}" is not a table or foreign table', "42809")
        check_parent(ddl, found, temporary=temporary)
        parent = await ddl.lock(found, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
        if any(parent.id == known.id for known in parents):
            raise QueryError(f'relation "{parent.name}" would be inherited from more than once', "42P07")
        parents.append(parent)
    return parents


def check_parent(ddl: Ddl, found: Table, *, temporary: bool) -> None:
    """Raise an error if a table cannot be inherited from, or if the user does not own it."""
    if found.partitioning is not None and found.bound is None:
        raise QueryError(f'cannot inherit from partitioned table "{found.name}"', "42809")
    if found.bound is not None:
        raise QueryError(f'cannot inherit from partition "{found.name}"', "42809")
    if found.temporary_session and not temporary:
        raise QueryError(f'cannot inherit from temporary relation "{found.name}"', "42809")
    ddl.require_owner(found)


def merge(ddl: Ddl, parents: list[Table], into: Definition) -> InheritedDefinitions:
    """Merge the parents' columns and CHECKs into a definition by name, ahead of its own."""
    inherited = InheritedDefinitions(parents)
    columns: dict[str, ColumnDefinition] = {}
    conflicts: dict[str, str] = {}
    for parent in parents:
        for column in build.visible_columns(parent):
            existing = columns.get(column.name)
            if existing is None:
                columns[column.name] = ColumnDefinition.inherited(column, parent)
                inherited.columns[column.name] = Descent(1, local=False)
            else:
                _merge_inherited(ddl, existing, column, conflicts, parent)
                inherited.columns[column.name] = Descent(inherited.columns[column.name].parents + 1, local=False)
    _merge_local_columns(ddl, columns, into.columns, inherited, conflicts)
    for name, message in conflicts.items():
        word = "generation expression" if columns[name].generated_text is not None else "default"
        raise QueryError(message, "42611", hint=f"To resolve the conflict, specify a {word} explicitly.")
    into.columns[:] = columns.values()
    _merge_checks(ddl, parents, into, inherited)
    return inherited


def _type(column: Column | ColumnDefinition) -> tuple[int, int, int]:
    return column.type_oid, column.typmod, column.domain


def _check_mergeable(ddl: Ddl, known: ColumnDefinition, other: Column | ColumnDefinition, word: str) -> None:
    """Check that two merged columns have the same type and collation. Raises: 42804, 42P21."""
    if _type(known) != _type(other):
        types = [
            declared_name(one.domain or one.type_oid, one.typmod, ddl.catalog, ddl.search_path)
            for one in (known, other)
        ]
        message = f'{word} "{known.name}" has a type conflict'
        raise QueryError(message, "42804", detail=f"{types[0]} versus {types[1]}")
    if known.collation != other.collation:
        names = [f'"{collation_label(ddl.catalog, one.collation or "default")}"' for one in (known, other)]
        message = f'{word} "{known.name}" has a collation conflict'
        raise QueryError(message, "42P21", detail=f"{names[0]} versus {names[1]}")


def _merge_inherited(
    ddl: Ddl, merged: ColumnDefinition, column: Column, conflicts: dict[str, str], parent: Table
) -> None:
    """Merge a column inherited from several parents.

    If their defaults or generation expressions differ, the error message is added to `conflicts` instead of being
    raised, because the new table may resolve the conflict by specifying its own.
    """
    ddl.notice(f'merging multiple inherited definitions of column "{column.name}"')
    _check_mergeable(ddl, merged, column, "inherited column")
    merged.storage = merged_storage(column.name, merged.storage, parent.storage_of(column.id))
    if (merged.generated_text is None) != (column.generated is None) or merged.virtual != column.virtual:
        raise QueryError(f'inherited column "{column.name}" has a generation conflict', "42804")
    merged.not_null = merged.not_null or column.is_not_null_inherited
    if merged.default_text is None:
        merged.default_text = column.default
    elif column.default is not None and not are_alike(ddl, parent, column.default, merged.default_text):
        conflicts[column.name] = f'column "{column.name}" inherits conflicting default values'
    if not are_alike(ddl, parent, column.generated, merged.generated_text):
        conflicts[column.name] = f'column "{column.name}" inherits conflicting generation expressions'


def _merge_local_columns(
    ddl: Ddl,
    columns: dict[str, ColumnDefinition],
    local_columns: list[ColumnDefinition],
    inherited: InheritedDefinitions,
    conflicts: dict[str, str],
) -> None:
    """Merge in the table's own columns. One that is also inherited keeps the inherited position."""
    positions = {name: position for position, name in enumerate(columns)}
    new: set[str] = set()
    for position, column in enumerate(local_columns):
        existing = columns.get(column.name)
        if existing is None:
            columns[column.name] = column
            new.add(column.name)
            continue
        if column.name in new or inherited.columns[column.name].local:
            raise QueryError(f'column "{column.name}" specified more than once', "42701")
        if positions[column.name] == position:
            ddl.notice(f'merging column "{column.name}" with inherited definition')
        else:
            detail = "User-specified column moved to the position of the inherited column."
            ddl.notice(f'moving and merging column "{column.name}" with inherited definition', detail=detail)
        _check_mergeable(ddl, existing, column, "column")
        column.storage = merged_storage(column.name, existing.storage, column.storage)
        has_default = column.default is not None or column.default_text is not None or column.serial
        _check_generated(ddl, existing, column, has_default=has_default)
        column.not_null = column.not_null or existing.not_null
        if has_default or column.generated is not None or column.generated_text is not None:
            conflicts.pop(column.name, None)
        elif not column.identity:
            column.default_text, column.generated_text = existing.default_text, existing.generated_text
            column.virtual = existing.virtual
        columns[column.name] = column
        inherited.columns[column.name] = Descent(inherited.columns[column.name].parents)


def _check_generated(ddl: Ddl, inherited: ColumnDefinition, local: ColumnDefinition, *, has_default: bool) -> None:
    """Raise 42611 if a local column's default or generation clause conflicts with the inherited column."""
    if inherited.generated_text is None and not local.virtual:
        return
    generated = local.generated is not None or local.generated_text is not None
    if generated and inherited.generated_text is not None and can_override_generated(ddl):
        check_same_kind(local.name, parent_virtual=inherited.virtual, virtual=local.virtual)
    elif generated:
        raise QueryError(
            f'child column "{local.name}" specifies generation expression',
            "42611",
            hint="Omit the generation expression in the definition of the child table column to inherit the"
            " generation expression from the parent table.",
        )
    if has_default or local.identity:
        word = "identity" if local.identity else "default"
        raise QueryError(f'column "{local.name}" inherits from generated column but specifies {word}', "42611")


def _merge_checks(ddl: Ddl, parents: list[Table], into: Definition, found: InheritedDefinitions) -> None:
    texts: dict[str, str] = {}
    for parent in parents:
        for check in parent.checks:
            if check.no_inherit:
                continue
            if not are_alike(ddl, parent, texts.setdefault(check.name, check.expression), check.expression):
                message = f'check constraint name "{check.name}" appears multiple times but with different expressions'
                raise QueryError(message, "42710")
            known = found.checks.get(check.name)
            found.checks[check.name] = Descent(1 if known is None else known.parents + 1, local=False)
    found.again = [check for check in into.checks if check.name in texts]
    local_checks = [check for check in into.checks if check.name not in texts]
    enforced = {check.name for parent in parents for check in parent.checks if check.enforced and not check.no_inherit}
    inherited = [CheckDefinition(name, None, text=text, enforced=name in enforced) for name, text in texts.items()]
    into.checks[:] = [*inherited, *local_checks]


async def with_inherited_definitions(ddl: Ddl, table: Table, heritage: InheritedDefinitions) -> Table:
    """Return the new table with its inheritance metadata. Raises: 42710 if CHECKs with the same name differ."""
    for restated in heritage.again:
        assert restated.name is not None, "it has the name of a parent's CHECK"
        table = await build.restate_check(ddl, table, restated)
        heritage.checks[restated.name] = Descent(heritage.checks[restated.name].parents)
    return replace(
        table,
        inheritance=Inheritance(
            parents=tuple(parent.id for parent in heritage.parents),
            columns={
                c.id: heritage.columns[c.name] for c in build.visible_columns(table) if c.name in heritage.columns
            },
            checks={check.oid: heritage.checks[check.name] for check in table.checks if check.name in heritage.checks},
        ),
    )


async def register_with_parents(ddl: Ddl, table: Table, parents: list[Table]) -> None:
    """Register a new child in its parents' descriptors."""
    with ddl.permitted():
        for parent in parents:
            current = ddl.existing_table(parent.id)
            inheritance = current.inheritance or Inheritance()
            inheritance = replace(inheritance, children=(*inheritance.children, table.id))
            await ddl.revise(current, inheritance=inheritance)


def with_inheritance(table: Table, inheritance: Inheritance) -> Table:
    """Replace a table's inheritance metadata, or clear it if no parents or children remain."""
    return replace(table, inheritance=inheritance if inheritance.parents or inheritance.children else None)


def check_descent(table: Table, check: Check) -> Descent:
    """The inheritance count and local flag of a CHECK."""
    return Descent() if table.inheritance is None else table.inheritance.checks.get(check.oid, Descent())


def with_check_descent(table: Table, check: Check, descent: Descent) -> Table:
    """Return the table with a new inheritance count and local flag for a CHECK."""
    inheritance = table.inheritance or Inheritance()
    return replace(table, inheritance=replace(inheritance, checks={**inheritance.checks, check.oid: descent}))


def column_descent(table: Table, column: Column) -> Descent:
    """The inheritance count and local flag of a column."""
    return Descent() if table.inheritance is None else table.inheritance.columns.get(column.id, Descent())


# ---- attaching an existing table as a child or partition -----------------------------------------


def check_same_type(child: Table, own: Column, column: Column) -> None:
    """Raises: 42804 or 42P21 unless a child's column has the type and collation of its parent's."""
    if _type(own) != _type(column):
        raise QueryError(f'child table "{child.name}" has different type for column "{own.name}"', "42804")
    if own.collation != column.collation:
        raise QueryError(f'child table "{child.name}" has different collation for column "{own.name}"', "42P21")
    if own.virtual != column.virtual and None in (own.generated, column.generated):
        must = "must not" if own.virtual else "must"
        raise QueryError(f'column "{own.name}" in child table {must} be a generated column', "42804")
    check_same_kind(own.name, parent_virtual=column.virtual, virtual=own.virtual, sqlstate="42804")


def _check_not_null(child: Table, child_column: Column, column: Column) -> None:
    """Raise 42804 or 42P17 unless a child's column has a NOT NULL at least as strict as its parent's."""
    above, mine = column.not_null_constraint, child_column.not_null_constraint
    if not child_column.not_null:
        named = "" if above is None else f' "{child.name}"'
        raise QueryError(f'column "{column.name}" in child table{named} must be marked NOT NULL', "42804")
    if mine is not None and (mine.no_inherit or (not mine.validated and (above is None or above.validated))):
        raise _conflict(child, mine.name, "non-inherited" if mine.no_inherit else "NOT VALID")


def _conflict(child: Table, name: str, reason: str) -> QueryError:
    return QueryError(f'constraint "{name}" conflicts with {reason} constraint on child table "{child.name}"', "42P17")


def matching_column(ddl: Ddl, table: Table, column: Column) -> Column:
    """Find and validate the table's column that matches a parent's column. Raises: 42804, 42P21."""
    child_column = build.column_named(table, column.name)
    if child_column is None:
        raise QueryError(f'child table is missing column "{column.name}"', "42804")
    check_same_type(table, child_column, column)
    if column.is_not_null_inherited:
        _check_not_null(table, child_column, column)
    if column.generated is not None and child_column.generated is None:
        raise QueryError(f'column "{column.name}" in child table must be a generated column', "42804")
    differs = column.generated is not None and not are_alike(ddl, table, child_column.generated, column.generated)
    if differs and not can_override_generated(ddl):
        message = f'column "{column.name}" in child table has a conflicting generation expression'
        raise QueryError(message, "42804")
    return child_column


def matching_check(ddl: Ddl, table: Table, check: Check) -> Check:
    """Find and validate the table's CHECK that matches a parent's CHECK. Raises: 42804, 42P17."""
    child_check = next((child_check for child_check in table.checks if child_check.name == check.name), None)
    if child_check is None:
        raise QueryError(f'child table is missing constraint "{check.name}"', "42804")
    if not are_alike(ddl, table, child_check.expression, check.expression):
        message = f'child table "{table.name}" has different definition for check constraint "{check.name}"'
        raise QueryError(message, "42804")
    reason = "non-inherited" if child_check.no_inherit else build.weakness(child_check, check)
    if reason:
        raise _conflict(table, child_check.name, reason)
    return child_check
