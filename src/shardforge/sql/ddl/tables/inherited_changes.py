"""Propagates ALTER TABLE through an inheritance hierarchy, and implements INHERIT and NO INHERIT.

`alter_with_descendants` locks the hierarchy and alters the named table first. It then passes added and dropped columns
and CHECKs down level by level, and runs the other inheritable commands once on each descendant.

For each column and CHECK, a child records a `Descent`: how many parents it is inherited from, and whether it is also
defined locally. A child loses a column or CHECK once no parent has it, unless it is local.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATPrepCmd, ATExecAddColumn, ATExecDropColumn,
ATAddCheckConstraint, ATExecDropConstraint, ATExecAddInherit, ATExecDropInherit).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.inheritance import children_of, descendants, has_children
from shardforge.sql.catalog.descriptors import Check, Column, Table
from shardforge.sql.catalog.inheritance import Descent, Inheritance
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import verify_check
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find_table, range_var, strings
from shardforge.sql.ddl.routines.triggers import refuse_row_transitions
from shardforge.sql.ddl.tables import not_null
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.alter_column_type import drops_read_by_using
from shardforge.sql.ddl.tables.alter_constraints import without_check
from shardforge.sql.ddl.tables.alter_locks import lock_mode
from shardforge.sql.ddl.tables.inheritance import (
    check_descent,
    check_parent,
    check_same_type,
    column_descent,
    matching_check,
    matching_column,
    register_with_parents,
    with_check_descent,
    with_inheritance,
)
from shardforge.sql.ddl.tables.partition_changes import as_stored
from shardforge.sql.ddl.tables.partition_rules import has_inherited_check
from shardforge.sql.stored.not_nulls import not_null_named

Alter = Callable[[Ddl, Node], Awaitable[str]]
_SAME: Final = frozenset(
    {"AT_AlterColumnType", "AT_ColumnDefault", "AT_SetExpression", "AT_DropExpression", "AT_ValidateConstraint"}
    | {"AT_SetStorage"}
)
"""Commands that run once on each descendant. Added and dropped columns and CHECKs propagate level by level instead."""


async def alter_with_descendants(ddl: Ddl, found: Table, node: Node, alter: Alter) -> str:
    """Execute ALTER TABLE on a table and, unless ONLY is specified, on its descendants."""
    commands = [item["AlterTableCmd"] for item in node["cmds"]]
    only = not node["relation"].get("inh")
    for command in commands:
        _check_command(ddl, found, command, only=only)
    mode = lock_mode(commands)
    before = await ddl.lock(found, mode) if has_children(found) else found
    for descendant, _ in () if only else descendants(ddl.catalog, before):
        await ddl.lock(descendant, mode)  # lock all before any change: one may gain a child concurrently
    tag = await alter(ddl, {**node, "cmds": [{"AlterTableCmd": {**command, "only": only}} for command in commands]})
    with ddl.permitted():
        same = [command for command in commands if command["subtype"] in _SAME] + _not_null_by_key(commands)
        same += [one for one in commands if one["subtype"] in not_null.PASSED_DOWN and not_null.goes_down(before, one)]
        names = {command["name"] for command in commands if command["subtype"] == "AT_DropConstraint"}
        await _pass_lost_checks(ddl, before, names, only=only)  # first: a dropped CHECK must not reject new values
        if any(command["subtype"] == "AT_DropColumn" for command in commands):
            await _release_checks(ddl, before)
        retyped = [command for command in same if command["subtype"] == "AT_AlterColumnType"]
        early = retyped if drops_read_by_using(commands) else []  # before descendants drop the columns that USING reads
        await _alter_descendants(ddl, found, node, [] if only else early, alter)
        await _pass_columns(ddl, before, node, commands, alter, only=only)
        await _alter_descendants(ddl, found, node, [] if only else [one for one in same if one not in early], alter)
        await _propagate_added_checks(ddl, before)
    return tag


def _not_null_by_key(commands: list[Node]) -> list[Node]:
    """Build SET NOT NULL commands for a new primary key's columns. Descendants inherit NOT NULL, but not the key."""
    constraints = [command["def"]["Constraint"] for command in commands if command["subtype"] == "AT_AddConstraint"]
    keys = [strings(one.get("keys", [])) for one in constraints if one["contype"] == "CONSTR_PRIMARY"]
    return [{"subtype": "AT_SetNotNull", "name": name} for key in keys for name in key]


def _applies_to(table: Table, command: Node) -> bool:
    """Whether a command applies to a descendant. VALIDATE CONSTRAINT applies only if it names an inherited CHECK."""
    validated = command["subtype"] == "AT_ValidateConstraint"
    return not validated or any(check.name == command["name"] for check in table.checks)


async def _alter_descendants(ddl: Ddl, table: Table, node: Node, commands: list[Node], alter: Alter) -> None:
    for descendant, _ in descendants(ddl.catalog, ddl.existing_table(table.id)) if commands else ():
        await _alter_one(ddl, descendant, node, [one for one in commands if _applies_to(descendant, one)], alter)


async def _alter_one(ddl: Ddl, table: Table, node: Node, commands: list[Node], alter: Alter) -> None:
    if commands:
        relation = {**range_var(ddl.catalog, table), "inh": False}
        await alter(ddl, {**node, "relation": relation, "cmds": [{"AlterTableCmd": command} for command in commands]})


# ---- changes that inheritance forbids ------------------------------------------------------------


def _check_command(ddl: Ddl, table: Table, command: Node, *, only: bool) -> None:
    """Reject a change to something inherited, or a change with ONLY that descendants would also need."""
    subtype = command["subtype"]
    column = build.column_named(table, command.get("name", ""))
    is_inherited = column is not None and column_descent(table, column).parents > 0
    skips_children = only and has_children(table)
    if subtype == "AT_DropColumn" and is_inherited:
        raise QueryError(f'cannot drop inherited column "{command["name"]}"', "42P16")
    if subtype == "AT_AlterColumnType" and column is not None:
        if is_inherited:
            raise QueryError(f'cannot alter inherited column "{column.name}"', "42P16")
        if skips_children:
            raise QueryError(f'type of inherited column "{column.name}" must be changed in child tables too', "42P16")
        _check_other_parents(ddl, table, column)
    if subtype == "AT_DropExpression" and column is not None and column.generated is not None:
        if is_inherited:
            raise QueryError("cannot drop generation expression from inherited column", "42P16")
        if skips_children:
            raise QueryError("ALTER TABLE / DROP EXPRESSION must be applied to child tables too", "0A000")
    if subtype == "AT_AddColumn" and has_children(table):
        if skips_children and build.column_named(table, command["def"]["ColumnDef"]["colname"]) is None:
            raise QueryError("column must be added to child tables too", "42P16")
        constraints = [item["Constraint"] for item in command["def"]["ColumnDef"].get("constraints", [])]
        if any(constraint["contype"] == "CONSTR_IDENTITY" for constraint in constraints):
            raise QueryError("cannot recursively add identity column to table that has child tables", "42P16")
    if subtype == "AT_AddConstraint" and skips_children:
        constraint = command["def"]["Constraint"]
        if constraint["contype"] == "CONSTR_CHECK" and not constraint.get("is_no_inherit"):
            raise QueryError("constraint must be added to child tables too", "42P16")
    check = next((check for check in table.checks if check.name == command.get("name")), None)
    if check is not None and subtype == "AT_DropConstraint" and check_descent(table, check).parents:
        raise QueryError(f'cannot drop inherited constraint "{check.name}" of relation "{table.name}"', "42P16")
    if check is not None and subtype == "AT_ValidateConstraint" and skips_children and not check.no_inherit:
        raise QueryError("constraint must be validated on child tables too", "42P16")


def _check_other_parents(ddl: Ddl, table: Table, column: Column) -> None:
    """Raise 42P16 if a descendant also inherits the column from a table outside this hierarchy."""
    for descendant, edges in descendants(ddl.catalog, table):
        own = build.column_named(descendant, column.name)
        if own is not None and column_descent(descendant, own).parents > edges:
            message = f'cannot alter inherited column "{column.name}" of relation "{descendant.name}"'
            raise QueryError(message, "42P16")


# ---- columns -------------------------------------------------------------------------------------


async def _pass_columns(ddl: Ddl, before: Table, node: Node, commands: list[Node], alter: Alter, *, only: bool) -> None:
    """Propagate to the children the columns that their parent has added and dropped since `before`."""
    table = ddl.existing_table(before.id)
    dropped = {command["name"] for command in commands if command["subtype"] == "AT_DropColumn"}
    surviving = {column.name for column in build.visible_columns(before)} - dropped
    changes_columns = any(command["subtype"] in ("AT_AddColumn", "AT_DropColumn") for command in commands)
    for child in children_of(ddl.catalog, table) if changes_columns else ():
        child_before = child = await ddl.lock_exclusively(child)
        child_commands: list[Node] = []
        for command in commands:
            if command["subtype"] == "AT_DropColumn":
                own = build.column_named(child, command["name"])
                descent = Descent() if own is None else column_descent(child, own)
                if own is None or not descent.parents:
                    continue
                if descent == Descent(1, local=False) and not only:
                    child_commands.append({**command, "missing_ok": True})
                else:
                    child = await _descended(ddl, child, own, Descent(descent.parents - 1, descent.local or only))
            elif command["subtype"] == "AT_AddColumn" and command["def"]["ColumnDef"]["colname"] not in surviving:
                column = build.existing_column(table, command["def"]["ColumnDef"]["colname"])
                own = build.column_named(child, column.name)
                if own is None or own.name in dropped:
                    added = as_stored(table, command["def"]["ColumnDef"])
                    child_commands.append({**command, "def": {"ColumnDef": added}})
                else:
                    child = await _merge_column(ddl, child, own, column)
        await _alter_one(ddl, child, node, child_commands, alter)
        child = ddl.existing_table(child.id)
        for command in child_commands:
            if command["subtype"] == "AT_AddColumn":
                column = build.existing_column(child, command["def"]["ColumnDef"]["colname"])
                child = await _descended(ddl, child, column, Descent(1, local=False))
        if child_commands:
            await _pass_columns(ddl, child_before, node, child_commands, alter, only=False)


async def _descended(ddl: Ddl, table: Table, column: Column, descent: Descent) -> Table:
    """Update a column's inheritance count and local flag."""
    inheritance = table.inheritance or Inheritance()
    inheritance = replace(inheritance, columns={**inheritance.columns, column.id: descent})
    return await ddl.revise(table, inheritance=inheritance)


async def _merge_column(ddl: Ddl, child: Table, own: Column, column: Column) -> Table:
    """Merge a parent's new column with the child's existing column of that name. Raises: 42804, 42P21."""
    check_same_type(child, own, column)
    ddl.notice(f'merging definition of column "{own.name}" for child "{child.name}"')
    descent = column_descent(child, own)
    return await _descended(ddl, child, own, Descent(descent.parents + 1, descent.local))


# ---- CHECKs --------------------------------------------------------------------------------------


def _checks_not_in(table: Table, other: Table) -> list[Check]:
    """The inheritable CHECKs that `table` has and `other`, another version of the same table, does not."""
    known = {check.oid for check in other.checks}
    return [check for check in table.checks if check.oid not in known and not check.no_inherit]


async def _pass_lost_checks(ddl: Ddl, before: Table, names: set[str], *, only: bool) -> None:
    """Propagate to the children the CHECKs with these names that their parent has dropped since `before`."""
    table = ddl.existing_table(before.id)
    gone = [check for check in _checks_not_in(before, table) if check.name in names]
    for known in children_of(ddl.catalog, table) if gone else ():
        start = child = await ddl.lock_exclusively(known)
        for check in gone:
            child = await _drop_inherited_check(ddl, child, check, only=only)
        await _pass_lost_checks(ddl, start, names, only=False)


async def _release_checks(ddl: Ddl, before: Table) -> None:
    """Recount the parents of the CHECKs in descendants that keep their own copy of a dropped column.

    A CHECK without parents becomes local. PostgreSQL keeps counting the parent, so that pg_dump omits the CHECK.
    """
    for child, _ in descendants(ddl.catalog, ddl.existing_table(before.id)):
        parents = list(filter(None, map(ddl.catalog.table_by_id, (child.inheritance or Inheritance()).parents)))
        for check in child.checks:
            count = sum(own.name == check.name and not own.no_inherit for one in parents for own in one.checks)
            if count < (descent := check_descent(child, check)).parents:
                locked = await ddl.lock_exclusively(child)
                await ddl.revise(with_check_descent(locked, check, Descent(count, descent.local or not count)))


async def _propagate_added_checks(ddl: Ddl, before: Table) -> None:
    """Propagate to the children the CHECKs that their parent has added since `before`."""
    table = ddl.existing_table(before.id)
    added = _checks_not_in(table, before)
    for known in children_of(ddl.catalog, table) if added else ():
        start = child = await ddl.lock_exclusively(known)
        for check in added:
            child = await _add_inherited_check(ddl, child, check)
        await _propagate_added_checks(ddl, start)


def _named(table: Table, check: Check) -> Check | None:
    return next((own for own in table.checks if own.name == check.name), None)


async def _drop_inherited_check(ddl: Ddl, child: Table, check: Check, *, only: bool) -> Table:
    own = _named(child, check)
    if own is None or not (descent := check_descent(child, own)).parents:
        return child
    if descent == Descent(1, local=False) and not only:
        return await ddl.revise(without_check(child, own))
    return await ddl.revise(with_check_descent(child, own, Descent(descent.parents - 1, descent.local or only)))


async def _add_inherited_check(ddl: Ddl, child: Table, check: Check) -> Table:
    """Add or merge a parent's CHECK in a child. Raises: 42710 for a different constraint of that name; 23514."""
    if check.name not in child.constraint_names():
        copied = replace(check, oid=await ddl.new_oid())
        if copied.validated:
            await verify_check(ddl, child, copied)
        child = replace(child, checks=(*child.checks, copied))
        return await ddl.revise(with_check_descent(child, copied, Descent(1, local=False)))
    merged = build.merge_check(ddl, child, check)
    descent = check_descent(child, merged)
    return await ddl.revise(with_check_descent(child, merged, Descent(descent.parents + 1, descent.local)))


def descendants_to_rename(ddl: Ddl, table: Table, node: Node) -> list[Table]:
    """The descendants in which a renamed column or constraint must be renamed too. Raises: 42P16."""
    name, of_column = node["subname"], node["renameType"] == "OBJECT_COLUMN"

    def parents(member: Table) -> int | None:
        """The inheritance count of the column or constraint in `member`, or None if it has no such thing."""
        if of_column:
            column = build.column_named(member, name)
            return None if column is None else column_descent(member, column).parents
        if (own := not_null_named(ddl.catalog, member, name)) is not None:
            return None if own.no_inherit else own.parents
        named = (check for check in member.checks if check.name == name and not check.no_inherit)
        return next((check_descent(member, check).parents for check in named), None)

    if parents(table) is None:
        return []
    what = f'inherited {"column" if of_column else "constraint"} "{name}"'
    if table.bound is not None and (of_column or has_inherited_check(ddl, table, name)):
        raise QueryError(f"cannot rename {what}", "42P16")
    found = descendants(ddl.catalog, table)
    if (found or table.partitions) and not node["relation"].get("inh"):
        raise QueryError(f"{what} must be renamed in child tables too", "42P16")
    if any((parents(member) or 0) > edges for member, edges in [(table, 0), *found]):
        raise QueryError(f"cannot rename {what}", "42P16")
    return [member for member, _ in found if parents(member) is not None]


# ---- INHERIT and NO INHERIT ----------------------------------------------------------------------


async def add_parent(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute INHERIT. The table must already have the parent's columns and CHECKs. Raises: 42P07, 42804, 42809."""
    _check_no_partition(table)
    found = find_table(ddl, command["def"]["RangeVar"])
    check_parent(ddl, found, temporary=bool(table.temporary_session))
    parent = await ddl.lock(found, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    if parent.id in {table.id, *(child.id for child, _ in descendants(ddl.catalog, table))}:
        detail = f'"{parent.name}" is already a child of "{table.name}".'
        raise QueryError("circular inheritance not allowed", "42P07", detail=detail)
    inheritance = table.inheritance or Inheritance()
    if parent.id in inheritance.parents:
        raise QueryError(f'relation "{parent.name}" would be inherited from more than once', "42P07")
    refuse_row_transitions(table, "an inheritance child", "inheritance hierarchies")
    columns, checks = dict(inheritance.columns), dict(inheritance.checks)
    for column in build.visible_columns(parent):
        child_column = matching_column(ddl, table, column)
        descent = column_descent(table, child_column)
        columns[child_column.id] = Descent(descent.parents + 1, descent.local)
    for check in parent.checks:
        if not check.no_inherit:
            child_check = matching_check(ddl, table, check)
            descent = check_descent(table, child_check)
            checks[child_check.oid] = Descent(descent.parents + 1, descent.local)
    inheritance = replace(inheritance, parents=(*inheritance.parents, parent.id), columns=columns, checks=checks)
    table = await ddl.revise(table, inheritance=inheritance)
    await register_with_parents(ddl, table, [parent])
    return ddl.existing_table(table.id)


def _check_no_partition(table: Table) -> None:
    if table.bound is not None:
        raise QueryError("cannot change inheritance of a partition", "42809")
    if table.partitioning is not None:
        raise QueryError("cannot change inheritance of partitioned table", "42809")


async def drop_parent(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute NO INHERIT. Columns and CHECKs inherited only from that parent become local. Raises: 42P01."""
    _check_no_partition(table)
    found = find_table(ddl, command["def"]["RangeVar"])
    parent = await ddl.lock(found, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    place = table.inheritance
    if place is None or parent.id not in place.parents:
        raise QueryError(f'relation "{parent.name}" is not a parent of relation "{table.name}"', "42P01")
    parent_columns = {column.name for column in build.visible_columns(parent)}
    own = {column.id for column in build.visible_columns(table) if column.name in parent_columns}
    checks = {check.oid for check in table.checks if _named(parent, check) is not None}
    place = replace(
        place,
        parents=tuple(oid for oid in place.parents if oid != parent.id),
        columns={key: _minus_one_parent(descent) if key in own else descent for key, descent in place.columns.items()},
        checks={key: _minus_one_parent(descent) if key in checks else descent for key, descent in place.checks.items()},
    )
    above = parent.inheritance or Inheritance()
    above = replace(above, children=tuple(oid for oid in above.children if oid != table.id))
    table = await ddl.revise(with_inheritance(table, place))
    with ddl.permitted():
        await ddl.revise(with_inheritance(parent, above))
    return ddl.existing_table(table.id)


def _minus_one_parent(descent: Descent) -> Descent:
    left = max(descent.parents - 1, 0)
    return Descent(left, descent.local or not left)
