"""Implements ATTACH and DETACH PARTITION, and selects the ALTER TABLE commands that propagate to partitions.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecAttachPartition, ATExecDetachPartition, ATPrepCmd).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import verify_foreign_key
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find, find_existing, find_table
from shardforge.sql.ddl.routines.triggers import ENABLED, refuse_row_transitions, switch_for_partitions
from shardforge.sql.ddl.tables import not_null
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.ddl.tables.inheritance import matching_check, matching_column
from shardforge.sql.ddl.tables.partition_layouts import take_layout, with_kept_layout
from shardforge.sql.ddl.tables.partition_rules import check_persistence
from shardforge.sql.ddl.tables.partitions import (
    check_rows,
    join,
    lineage,
    lock_with_partitions,
    pass_on,
    read_bound,
    same_definition,
)
from shardforge.sql.ddl.types import serial_type

_PROPAGATED_COMMANDS: Final = frozenset(
    {
        "AT_DropColumn",
        "AT_AlterColumnType",
        "AT_ColumnDefault",
        *not_null.PASSED_DOWN,
        "AT_SetExpression",
        "AT_DropExpression",
        "AT_SetStorage",
        "AT_ValidateConstraint",
        "AT_AlterConstraint",
    }
)
"""Commands that run unchanged on each partition. `partitions.pass_on` propagates added and dropped constraints."""


def commands_for_partitions(before: Table, table: Table, commands: list[Node]) -> list[Node]:
    """The commands to run on the partitions after they have run on the table."""
    found = []
    dropped = {command["name"] for command in commands if command["subtype"] == "AT_DropColumn"}
    surviving = {column.name for column in build.visible_columns(before)} - dropped
    for command in commands:
        subtype = command["subtype"]
        if subtype == "AT_AddColumn" and command["def"]["ColumnDef"]["colname"] not in surviving:
            found.append({**command, "def": {"ColumnDef": as_stored(table, command["def"]["ColumnDef"])}})
        elif subtype == "AT_DropConstraint" and any(check.name == command["name"] for check in before.checks):
            found.append({**command, "missing_ok": True})
        elif subtype in ENABLED:
            found.append(switch_for_partitions(table, command))
        elif subtype in _PROPAGATED_COMMANDS:
            found.append(command)
    return found


def for_partition(table: Table, partition: Table, command: Node) -> Node:
    """Translate a foreign key's name in a command to the name of the partition's copy of that key."""
    names = {
        key.name: own.name for key in table.foreign_keys for own in partition.foreign_keys if own.parent == key.oid
    }
    if command["subtype"] == "AT_ValidateConstraint":
        return {**command, "name": names.get(command["name"], command["name"])}
    if command["subtype"] == "AT_AlterConstraint":
        node = command["def"]["ATAlterConstraint"]
        return {**command, "def": {"ATAlterConstraint": {**node, "conname": names.get(node["conname"])}}}
    return command


def as_stored(table: Table, node: Node) -> Node:
    """Adapt an added column for a descendant, omitting the parent's own constraints and serial sequence."""
    column = build.existing_column(table, node["colname"])
    constraints = [item for item in node.get("constraints", []) if item["Constraint"]["contype"] == "CONSTR_GENERATED"]
    if column.default is not None:
        default = {"contype": "CONSTR_DEFAULT", "raw_expr": {"StoredExpr": {"text": column.default}}}
        constraints.append({"Constraint": default})
    if column.is_not_null_inherited:
        constraints.append({"Constraint": {"contype": "CONSTR_NOTNULL"}})
    adapted = {**node, "constraints": constraints, "inherited": True}
    if serial_type(node["typeName"]):
        adapted["typeName"] = {"typeOid": column.type_oid}
    return adapted


async def attach_partition(ddl: Ddl, table: Table, command: Node) -> Table:
    """Attach an existing table with the same columns as a partition. Raises: 42804, 23514, 42P17."""
    node = command["def"]["PartitionCmd"]
    _require_partitioned(table)
    found = find_table(ddl, node["name"])
    ddl.require_owner(found)
    partition = await lock_with_partitions(ddl, found)
    if partition.query is not None:
        raise QueryError(f'"{partition.name}" is not a table', "42809")
    if partition.bound is not None:
        raise QueryError(f'"{partition.name}" is already a partition', "42809")
    bound = await read_bound(ddl, table, partition.name, node["bound"])
    if partition.of_type:
        raise QueryError("cannot attach a typed table as partition", "42809")
    family = partition.inheritance
    if family is not None and (family.parents or family.children):
        raise QueryError(f"cannot attach inheritance {'child' if family.parents else 'parent'} as partition", "42809")
    if partition.id in lineage(ddl, table):
        raise QueryError("circular inheritance not allowed", "42P07")
    check_persistence(table, temporary=bool(partition.temporary_session), verb="attach")
    _check_columns(ddl, table, partition)
    refuse_row_transitions(partition, "a partition", "partitions")
    for key in table.foreign_keys:
        if key.target == partition.id:
            message = f'cannot attach table "{partition.name}" as a partition because it is referenced by foreign key'
            raise QueryError(f'{message} "{key.name}"', "0A000")
    partition = await take_layout(ddl, table, partition)
    await _lock_related(ddl, table)
    await join(ddl, table, not_null.as_partition(table, partition), bound, empty=False)
    updated = ddl.existing_table(table.id)
    message = 'partition constraint of relation "{}" is violated by some row'
    await check_rows(ddl, ddl.catalog.table_by_id(partition.id) or partition, message, added=partition)
    return updated


async def _lock_related(ddl: Ddl, table: Table) -> None:
    """Block writes to tables linked to this one by foreign keys, whose checks would miss the new partition."""
    above = [found for oid in lineage(ddl, table) if (found := ddl.catalog.table_by_id(oid)) is not None]
    related = {oid for one in above for oid in (*one.referenced_by, *[key.target for key in one.foreign_keys])}
    for other in _top_down(ddl, related):
        await ddl.lock(other, TableLockMode.SHARE_ROW_EXCLUSIVE)


def _top_down(ddl: Ddl, oids: Iterable[int]) -> Iterator[Table]:
    """Yield parents before their partitions, because a writer that holds a parent may lock any of them next.

    Tables that are dropped while the caller waits are skipped.
    """
    tables = filter(None, map(ddl.catalog.table_by_id, oids))
    for _, oid in sorted([(len(lineage(ddl, table)), table.id) for table in tables]):
        if (found := ddl.catalog.table_by_id(oid)) is not None:
            yield found


def _require_partitioned(table: Table) -> None:
    if table.partitioning is None:
        raise QueryError(f'table "{table.name}" is not partitioned', "42P17")


def _check_columns(ddl: Ddl, table: Table, partition: Table) -> None:
    """Raise 42804, 42P21 or 42P17 unless a new partition has exactly its parent's columns and all its CHECKs."""
    for own in build.visible_columns(partition):
        if build.column_named(table, own.name) is None:
            raise QueryError(
                f'table "{partition.name}" contains column "{own.name}" not found in parent "{table.name}"',
                "42804",
                detail="The new partition may contain only the columns present in parent.",
            )
    for column in build.visible_columns(table):
        if matching_column(ddl, partition, column).generated is not None and column.generated is None:
            raise QueryError(f'column "{column.name}" in child table must not be a generated column', "42804")
    for check in table.checks:
        matching_check(ddl, partition, check)


async def before_detaching(ddl: Ddl, table: Table, command: Node) -> None:
    """For DETACH CONCURRENTLY, wait for the tables' current users before taking any lock. Raises: 55000."""
    node = command["def"]["PartitionCmd"]
    if node.get("concurrent"):
        if any(part.bound and part.bound.default for part in partitions_of(ddl.catalog, table)):
            raise QueryError("cannot detach partitions concurrently when a default partition exists", "55000")
        partition = find(ddl, node["name"])
        await ddl.outlast(table)
        if isinstance(partition, Table):
            await ddl.outlast(partition)


async def detach_partition(ddl: Ddl, table: Table, command: Node) -> Table:
    """Execute DETACH PARTITION [CONCURRENTLY | FINALIZE].

    The partition keeps its indexes and foreign keys, but loses the triggers that were cloned from its parent.
    """
    node = command["def"]["PartitionCmd"]
    _require_partitioned(table)
    found = find_table(ddl, node["name"])
    if found.id not in table.partitions:
        raise QueryError(f'relation "{found.name}" is not a partition of relation "{table.name}"', "42P01")
    partition = await ddl.lock(found, ddl.strongest_lock(table))
    detached = replace(
        with_kept_layout(ddl, partition),
        bound=None,
        indexes=tuple(replace(index, parent=0) for index in partition.indexes),
        foreign_keys=tuple(replace(key, parent=0) for key in partition.foreign_keys),
        triggers=tuple(trigger for trigger in partition.triggers if not trigger.parent),
        version=partition.version + 1,
    )
    remaining = tuple(oid for oid in table.partitions if oid != partition.id)
    table = replace(table, partitions=remaining, version=table.version + 1)
    await ddl.put(table, detached)
    await pass_on(ddl, partition)  # sub-partitions lose the cloned triggers too
    await _check_referring(ddl, table, partition)
    return table


async def _check_referring(ddl: Ddl, table: Table, gone: Table) -> None:
    """Raise 23503 if a foreign key still references a row of the detached partition."""
    for oid in lineage(ddl, table):
        ancestor = ddl.existing_table(oid)  # the table or one of its ancestors
        for referrer in _top_down(ddl, ancestor.referenced_by):
            source = await ddl.lock(referrer, TableLockMode.SHARE)
            for key in source.foreign_keys if source.partitioning is None else ():
                if key.target == ancestor.id and key.enforced:
                    try:
                        await verify_foreign_key(ddl, source, key, ancestor)
                    except QueryError as error:
                        error.message = f'removing partition "{gone.name}" violates foreign key constraint "{key.name}"'
                        raise


async def attach_index(ddl: Ddl, found: IndexRelation, command: Node) -> None:
    """Execute ALTER INDEX ... ATTACH PARTITION. Raises: 55000 if it cannot be attached, 42P17 for a mismatch."""
    node = command["def"]["PartitionCmd"]
    if "bound" in node:
        raise QueryError(f'"{found.name}" is not a partitioned table', "42P17")
    if found.table.partitioning is None:
        raise QueryError(f'index "{found.name}" is not partitioned', "42P17")
    child = find_existing(ddl, node["name"])
    if not isinstance(child, IndexRelation):
        raise QueryError(f'"{child.name}" is not an index', "42P17")
    table = await ddl.lock(found.table, TableLockMode.SHARE_UPDATE_EXCLUSIVE, as_read=True)
    partition = await ddl.lock(child.table, TableLockMode.SHARE_UPDATE_EXCLUSIVE, as_read=True)
    if child.index.parent == found.id:
        return
    _check_attachable(ddl, table, found.index, partition, child.index)
    indexes = tuple(replace(i, parent=found.id) if i.id == child.id else i for i in partition.indexes)
    await ddl.revise(partition, indexes=indexes)


def _check_attachable(ddl: Ddl, table: Table, index: Index, partition: Table, own: Index) -> None:
    if any(other.parent == index.id for other in partition.indexes):
        sqlstate, detail = "55000", f'Another index is already attached for partition "{partition.name}".'
    elif own.parent:
        sqlstate, detail = "55000", f'Index "{own.name}" is already attached to another index.'
    elif partition.id not in table.partitions:
        sqlstate, detail = "55000", f'Index "{own.name}" is not an index on any partition of table "{table.name}".'
    elif not same_definition(ddl, table, index, partition, own):
        sqlstate, detail = "42P17", "The index definitions do not match."
    elif index.constraint and not own.constraint:
        sqlstate = "42P17"
        detail = (
            f'The index "{index.name}" belongs to a constraint in table "{table.name}"'
            f' but no constraint exists for index "{own.name}".'
        )
    else:
        return
    message = f'cannot attach index "{own.name}" as a partition of index "{index.name}"'
    raise QueryError(message, sqlstate, detail=detail)
