"""ATTACH and DETACH PARTITION, and which commands of ALTER TABLE go on to partitions.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ATExecAttachPartition, ATExecDetachPartition, ATPrepCmd).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.snapshot import IndexRelation
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import table_builder as build
from shardforge.sql.ddl.backfill import verify_foreign_key
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import find, find_table, missing
from shardforge.sql.ddl.partitions import check_rows, join, lineage, lock_whole, read_bound
from shardforge.sql.parse import parse_expression

_PASSED: Final = frozenset(
    {
        "AT_DropColumn",
        "AT_AlterColumnType",
        "AT_ColumnDefault",
        "AT_SetNotNull",
        "AT_DropNotNull",
        "AT_DropExpression",
        "AT_ValidateConstraint",
        "AT_AlterConstraint",
        "AT_EnableTrig",
        "AT_DisableTrig",
        "AT_EnableAlwaysTrig",
        "AT_EnableReplicaTrig",
    }
)
"""Commands that are the same for a partition. Constraints come and go with `partitions.pass_on`."""
_OWN_COLUMNS: Final = {"AT_DropColumn": "drop inherited", "AT_AlterColumnType": "alter inherited"}


def check_inherited(ddl: Ddl, table: Table, node: Node) -> None:
    """Raise for a command on a column that a partition has from its table, or that partitions have from this one."""
    keys = [] if table.partitioning is None else [part.column_id for part in table.partitioning.columns]
    for item in node["cmds"]:
        command = item["AlterTableCmd"]
        subtype = command["subtype"]
        if table.bound is not None and subtype == "AT_AddColumn":
            raise QueryError("cannot add column to a partition", "42809")
        if subtype in _OWN_COLUMNS and (column := build.column_named(table, command["name"])) is not None:
            if table.bound is not None:
                raise QueryError(f'cannot {_OWN_COLUMNS[subtype]} column "{column.name}"', "42P16")
            if column.id in keys:
                word = _OWN_COLUMNS[subtype].split()[0]
                raise QueryError(
                    f'cannot {word} column "{column.name}" because it is part of the partition key of relation'
                    f' "{table.name}"',
                    "42P16",
                )
        if table.bound is not None and subtype == "AT_DropConstraint":
            _check_constraint(ddl, table, command["name"])


def _check_constraint(ddl: Ddl, table: Table, name: str) -> None:
    parent = None if table.bound is None else ddl.catalog.table_by_id(table.bound.parent)
    came = {key.name for key in table.foreign_keys if key.parent} | {i.name for i in table.indexes if i.parent}
    if parent is not None:
        came |= {check.name for check in parent.checks} & {check.name for check in table.checks}
    if name in came:
        raise QueryError(f'cannot drop inherited constraint "{name}" of relation "{table.name}"', "42P16")


def passed_commands(before: Table, table: Table, commands: list[Node]) -> list[Node]:
    """What partitions have to do too, after the table has done it."""
    found = []
    dropped = {command["name"] for command in commands if command["subtype"] == "AT_DropColumn"}
    kept = {column.name for column in build.visible_columns(before)} - dropped
    for command in commands:
        subtype = command["subtype"]
        if subtype == "AT_AddColumn" and command["def"]["ColumnDef"]["colname"] not in kept:
            found.append({**command, "def": {"ColumnDef": as_stored(table, command["def"]["ColumnDef"])}})
        elif subtype == "AT_DropConstraint" and any(check.name == command["name"] for check in before.checks):
            found.append({**command, "missing_ok": True})
        elif subtype in _PASSED:
            found.append(command)
    return found


def as_stored(table: Table, node: Node) -> Node:
    """An added column without what belongs to the table alone: constraints, and the sequence of a serial column."""
    column = build.existing_column(table, node["colname"])
    constraints = [item for item in node.get("constraints", []) if item["Constraint"]["contype"] == "CONSTR_GENERATED"]
    if column.default is not None:
        default = {"contype": "CONSTR_DEFAULT", "raw_expr": parse_expression(column.default)}
        constraints.append({"Constraint": default})
    if column.not_null:
        constraints.append({"Constraint": {"contype": "CONSTR_NOTNULL"}})
    made = {**node, "constraints": constraints}
    if node["typeName"]["names"][-1]["String"]["sval"].lower().endswith(("serial", "serial2", "serial4", "serial8")):
        sizes = {20: "int8", 21: "int2", 23: "int4"}
        names = [{"String": {"sval": word}} for word in ("pg_catalog", sizes[column.type_oid])]
        made["typeName"] = {"names": names, "typemod": -1}
    return made


async def attach_partition(ddl: Ddl, table: Table, command: Node) -> Table:
    """ATTACH PARTITION: the rows of a table that has the same columns. Raises: 42804, 23514, 42P17."""
    node = command["def"]["PartitionCmd"]
    found = find_table(ddl, node["name"])
    assert found is not None, "a missing table is an error here"
    partition = await lock_whole(ddl, found)
    if partition.bound is not None:
        raise QueryError(f'"{partition.name}" is already a partition', "42809")
    family = partition.inheritance
    if family is not None and (family.parents or family.children):
        raise QueryError(f"cannot attach inheritance {'child' if family.parents else 'parent'} as partition", "42809")
    if partition.id in lineage(ddl, table):
        raise QueryError("circular inheritance not allowed", "42P07")
    if bool(partition.temporary_session) != bool(table.temporary_session):
        raise QueryError("cannot attach a temporary relation as partition of permanent relation", "42809")
    _check_columns(table, partition)
    bound = await read_bound(ddl, table, partition.name, node["bound"])
    await join(ddl, table, partition, bound, empty=False)
    now = ddl.catalog.table_by_id(table.id)
    assert now is not None, "the table is locked"
    message = f'partition constraint of relation "{partition.name}" is violated by some row'
    await check_rows(ddl, ddl.catalog.table_by_id(partition.id) or partition, message)
    return now


def _check_columns(table: Table, partition: Table) -> None:
    theirs = {column.name: column for column in build.visible_columns(partition)}
    for column in build.visible_columns(table):
        own = theirs.pop(column.name, None)
        if own is None:
            raise QueryError(f'child table is missing column "{column.name}"', "42804")
        if (own.type_oid, own.typmod, own.domain) != (column.type_oid, column.typmod, column.domain):
            raise QueryError(f'child table "{partition.name}" has different type for column "{column.name}"', "42804")
        if column.not_null and not own.not_null:
            raise QueryError(f'column "{column.name}" in child table must be marked NOT NULL', "42804")
        if (own.generated is None) != (column.generated is None):
            word = "must be" if own.generated is None else "must not be"
            raise QueryError(f'column "{column.name}" in child table {word} a generated column', "42804")
    for name in theirs:
        raise QueryError(
            f'table "{partition.name}" contains column "{name}" not found in parent "{table.name}"',
            "42804",
            detail="The new partition may contain only the columns present in parent.",
        )
    names = {check.name: check.expression for check in partition.checks}
    for check in table.checks:
        if check.name not in names:
            raise QueryError(f'child table is missing constraint "{check.name}"', "42804")
        if names[check.name] != check.expression:
            text = f'child table "{partition.name}" has different definition for check constraint "{check.name}"'
            raise QueryError(text, "42804")


async def before_detaching(ddl: Ddl, table: Table, command: Node) -> None:
    """With CONCURRENTLY, wait for older transactions before anything is locked. Raises: 25001."""
    node = command["def"]["PartitionCmd"]
    if node.get("concurrent"):
        ddl.forbid_in_block("ALTER TABLE ... DETACH CONCURRENTLY")
        partition = find(ddl, node["name"])
        await ddl.outlast(table)
        if isinstance(partition, Table):
            await ddl.outlast(partition)


async def detach_partition(ddl: Ddl, table: Table, command: Node) -> Table:
    """DETACH PARTITION [CONCURRENTLY | FINALIZE]: a table of its own again, with all that it has but triggers."""
    node = command["def"]["PartitionCmd"]
    found = find_table(ddl, node["name"])
    assert found is not None, "a missing table is an error here"
    if found.id not in table.partitions:
        raise QueryError(f'relation "{found.name}" is not a partition of relation "{table.name}"', "42P01")
    partition = await ddl.lock_exclusively(found)
    alone = replace(
        partition,
        bound=None,
        indexes=tuple(replace(index, parent=0) for index in partition.indexes),
        foreign_keys=tuple(replace(key, parent=0) for key in partition.foreign_keys),
        triggers=tuple(trigger for trigger in partition.triggers if not trigger.parent),
        version=partition.version + 1,
    )
    kept = tuple(oid for oid in table.partitions if oid != partition.id)
    table = replace(table, partitions=kept, version=table.version + 1)
    await ddl.put(table, alone)
    await _check_referring(ddl, table, partition)
    return table


async def _check_referring(ddl: Ddl, table: Table, gone: Table) -> None:
    """23503 when a row refers to one of a partition that its table has lost."""
    for oid in lineage(ddl, table):
        whole = ddl.catalog.table_by_id(oid)
        assert whole is not None, "of the table's own lineage"
        for source in filter(None, map(ddl.catalog.table_by_id, whole.referenced_by)):
            for key in source.foreign_keys if source.partitioning is None else ():
                if key.target == whole.id:
                    await ddl.lock(source, TableLockMode.SHARE)
                    try:
                        await verify_foreign_key(ddl, source, key, whole)
                    except QueryError as error:
                        error.message = f'removing partition "{gone.name}" violates foreign key constraint "{key.name}"'
                        raise


async def attach_index(ddl: Ddl, found: IndexRelation, command: Node) -> None:
    """ALTER INDEX ... ATTACH PARTITION. Raises: 55000 for an index of another table."""
    node = command["def"]["PartitionCmd"]["name"]
    part = find(ddl, node)
    if part is None:
        raise missing(ddl, node)
    if not isinstance(part, IndexRelation):
        raise QueryError(f'"{part.name}" is not an index', "42809")
    partition = await ddl.lock_exclusively(part.table)
    if partition.id not in found.table.partitions:
        raise QueryError(
            f'cannot attach index "{part.name}" as a partition of index "{found.name}"',
            "55000",
            detail=f'Index "{part.name}" is not an index on any partition of table "{found.table.name}".',
        )
    indexes = tuple(replace(i, parent=found.id) if i.id == part.id else i for i in partition.indexes)
    await ddl.put(replace(partition, indexes=indexes, version=partition.version + 1))
