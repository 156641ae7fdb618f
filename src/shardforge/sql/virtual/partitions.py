"""pg_partitioned_table and pg_inherits."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.catalog.collations import collation_oid
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.form import packed_list
from shardforge.sql.catalog.indexes import IndexColumn
from shardforge.sql.catalog.operator_classes import class_of
from shardforge.sql.catalog.partitioning import HASH, PartitionColumn
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.stored.definitions import collation_below
from shardforge.sql.virtual.base import Record, cached_rows_of, rows_of
from shardforge.sql.virtual.indexes import vector


@rows_of("pg_partitioned_table")
def pg_partitioned_table(ctx: VirtualContext) -> Iterator[Record]:
    """The partition key of each partitioned table."""
    for table in ctx.snapshot.tables():
        if table.partitioning is None:
            continue
        columns = table.partitioning.columns
        parts = [IndexColumn(c.column_id, c.expression, c.type_oid, operator_class=c.operator_class) for c in columns]
        method = "hash" if table.partitioning.strategy == HASH else "btree"
        classes = [0 if (found := class_of(method, part)) is None else found.oid for part in parts]
        expressions = [part.expression for part in parts if part.expression is not None]
        yield {
            "partrelid": table.id,
            "partstrat": table.partitioning.strategy,
            "partnatts": len(parts),
            "partdefid": _default(ctx, table),
            "partattrs": vector([part.column_id for part in parts]),
            "partclass": vector([column.own_class or oid for column, oid in zip(columns, classes, strict=True)]),
            "partcollation": vector(
                [_collation(table, column, part) for column, part in zip(columns, parts, strict=True)]
            ),
            "partexprs": packed_list(expressions),
        }


def _collation(table: Table, column: PartitionColumn, part: IndexColumn) -> int:
    return collation_oid(column.collation or collation_below(table, part), part.type_oid)


def _default(ctx: VirtualContext, table: Table) -> int:
    found = map(ctx.snapshot.table_by_id, table.partitions)
    return next((part.id for part in found if part is not None and part.bound and part.bound.default), 0)


@cached_rows_of("pg_inherits", by_relation=True)
def pg_inherits(ctx: VirtualContext) -> Iterator[Record]:
    """The parent of each partition and partition index, and the parents of each inheritance child."""
    for table in ctx.snapshot.tables():
        pairs = [(index.id, index.parent) for index in table.indexes if index.parent]
        if table.bound is not None:
            pairs.insert(0, (table.id, table.bound.parent))
        for child_oid, parent_oid in pairs:
            yield {"inhrelid": child_oid, "inhparent": parent_oid, "inhseqno": 1, "inhdetachpending": False}
        for number, parent in enumerate(() if table.inheritance is None else table.inheritance.parents, start=1):
            yield {"inhrelid": table.id, "inhparent": parent, "inhseqno": number, "inhdetachpending": False}
