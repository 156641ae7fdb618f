"""Enforces what a partition key requires of a table's columns, unique indexes and incoming foreign keys.

A column in the key cannot be dropped or change its type. A unique or exclusion constraint must include all key columns,
because each partition enforces it separately.

Source: PostgreSQL 15, src/backend/catalog/partition.c (has_partition_attrs), src/backend/commands/indexcmds.c.
"""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.partitioning import PartitionColumn
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.pgdata import operator_by_oid
from shardforge.sql.stored.expressions import columns_of
from shardforge.sql.types.collation.orders import unrecorded


def columns_in(ddl: Ddl, table: Table, part: PartitionColumn) -> set[int]:
    """The columns that one part of a partition key is computed from."""
    return {part.column_id} if part.expression is None else columns_of(expressions.bind(ddl, table, part.expression))


def is_in_key(ddl: Ddl, table: Table, column: Column) -> bool:
    """Whether the table's partition key uses a column."""
    parts = () if table.partitioning is None else table.partitioning.columns
    return any(column.id in columns_in(ddl, table, part) for part in parts)


def check_not_in_key(ddl: Ddl, table: Table, column: Column, verb: str) -> None:
    """Raise 42P16 if a column being dropped or altered is in the partition key."""
    if is_in_key(ddl, table, column):
        message = f'cannot {verb} column "{column.name}" because it is part of the partition key of relation'
        raise QueryError(f'{message} "{table.name}"', "42P16")


def check_unique(table: Table, index: Index) -> None:
    """Raise 0A000 for a unique or exclusion constraint under which rows of different partitions could conflict."""
    if table.partitioning is None or not index.name or not (index.admits_once or index.exclusion):
        return
    word = "EXCLUDE" if index.exclusion else "PRIMARY KEY" if index.is_primary_key else "UNIQUE"
    if any(part.expression is not None for part in table.partitioning.columns):
        raise QueryError(
            f"unsupported {word} constraint with partition key definition",
            "0A000",
            detail=f"{word} constraints cannot be used when partition keys include expressions.",
        )
    for part in table.partitioning.columns:
        # Strings that the index considers equal must be in the same partition.
        orders = {"", unrecorded(part.recorded_sort_keys)}
        covered = {own.column_id for own in index.columns if unrecorded(own.sort_keys) in orders}
        column = next(column for column in table.columns if column.id == part.column_id)
        if part.column_id in covered and index.exclusion:
            _check_equality(index, column)
        if part.column_id not in covered:
            raise QueryError(
                "unique constraint on partitioned table must include all partitioning columns",
                "0A000",
                detail=f'{word} constraint on table "{table.name}" lacks column "{column.name}"'
                " which is part of the partition key.",
            )


def check_indexes(table: Table) -> None:
    """Raise 0A000 if any constraint of a partitioned table could be enforced only within each partition."""
    for index in table.indexes:
        check_unique(table, index)


def _check_equality(index: Index, column: Column) -> None:
    pairs = zip(index.columns, map(operator_by_oid, index.exclusion), strict=True)
    names = [operator.oprname for part, operator in pairs if operator and part.column_id == column.id]
    if "=" not in names:
        message = f'cannot match partition key to index on column "{column.name}" using non-equal operator "{names[0]}"'
        raise QueryError(message, "0A000")


def check_referable(ddl: Ddl, table: Table) -> None:
    """Raise 0A000 if a foreign key could not locate referenced rows at some level of the partition hierarchy."""
    for level in with_partitions(ddl.catalog, table):
        if level.partitioning is not None:
            level.partitioning.check_referable()
