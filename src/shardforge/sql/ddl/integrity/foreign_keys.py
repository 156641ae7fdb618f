"""Checks a foreign key for `cluster verify --constraints`, without relying on any index.

The keys of the referenced rows and of the referencing rows are sorted together. A referencing key that does not follow
an equal referenced key is an orphan. All partitions of both tables share one sort, so each is read only once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from shardforge.sql.bind.partitions import attnums_in, partitions_of, with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.ddl.backfill.by_rows import Row, has_rows
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.integrity.findings import Finding, Subject
from shardforge.sql.ddl.integrity.sorting import Batches, Item, Sorter, items_of, unsharded
from shardforge.sql.execute.constraints.key_types import KeyTypes
from shardforge.sql.execute.constraints.referenced_keys import ReferencedKeys
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.plan.changes import referenced
from shardforge.sql.plan.table_changes import Referenced
from shardforge.storage.rows.rowcodec import picker

type Pick = Callable[[Row], Sequence[Any]]


def own_keys(catalog: CatalogSnapshot, table: Table) -> list[ForeignKey]:
    """The foreign keys of a table, excluding those inherited from its partitioned parent."""
    parent = None if table.bound is None else catalog.table_by_id(table.bound.parent)
    inherited = () if parent is None else [key.oid for key in parent.foreign_keys]
    return [key for key in table.foreign_keys if key.parent not in inherited]


async def check_foreign_key(ddl: Ddl, findings: list[Finding], table: Table, key: ForeignKey) -> None:
    """Find the rows of a table, or of its partitions, whose referenced row is missing."""
    sources: list[tuple[Subject, ForeignKey]] = []
    for leaf, leaf_key in _leaves(ddl.catalog, table, key):
        subject = Subject(ddl, findings, leaf, "foreign key", leaf_key.name)
        if not (leaf_key.validated and leaf_key.enforced):
            subject.note("skipped", "NOT VALID" if leaf_key.enforced else "NOT ENFORCED")
        elif await has_rows(ddl, leaf):
            sources.append((subject, leaf_key))
    if not sources:
        return
    target = ddl.existing_table(key.target)
    keys = ReferencedKeys(Referenced(key, unsharded(target), referenced(ddl.catalog, key, target).index))
    with Sorter(ddl) as sorter:
        for part in with_partitions(ddl.catalog, target):
            if part.partitioning is None:
                names = attnums_in(target, part)
                await sorter.add(_referenced_items(ddl, part, [names[attnum] for attnum in key.target_columns], keys))
        for number, (subject, leaf_key) in enumerate(sources):
            await sorter.add(_referencing_items(subject, leaf_key, number, keys))
        parent = None
        for item in sorter.ordered():  # a referenced key sorts right before the rows referencing it
            if len(item) == 1:
                parent = item[0]
            elif item[0] != parent:
                subject, leaf_key = sources[item[1]]
                subject.broken("orphans", _describe_row, subject, leaf_key, item[2])


def _leaves(catalog: CatalogSnapshot, table: Table, key: ForeignKey) -> Iterator[tuple[Table, ForeignKey]]:
    if table.partitioning is None:
        yield table, key
    for partition in partitions_of(catalog, table):
        for leaf_key in partition.foreign_keys:
            if leaf_key.parent == key.oid:
                yield from _leaves(catalog, partition, leaf_key)


def _picker(table: Table, attnums: Sequence[int]) -> Pick:
    position = stored_positions(table)
    return picker([position[attnum] for attnum in attnums])


def _referenced_items(ddl: Ddl, table: Table, attnums: Sequence[int], keys: ReferencedKeys) -> Batches:
    pick = _picker(table, attnums)
    return items_of(ddl, table, lambda _, row: [] if None in (values := pick(row)) else [(keys.of(values, ddl),)])


def _referencing_items(subject: Subject, key: ForeignKey, number: int, keys: ReferencedKeys) -> Batches:
    ddl, table = subject.ddl, subject.table
    pick, to_target = _picker(table, key.columns), KeyTypes(table, key, ddl.existing_table(key.target)).to_target

    def make(row_key: bytes, row: Row) -> list[Item]:
        values = pick(row)
        if None not in values:
            return [(keys.of(to_target(values), ddl), number, row_key)]
        if key.match_full and any(value is not None for value in values):
            subject.broken("partly null keys", _describe_row, subject, key, row_key)
        return []

    return items_of(ddl, table, make)


def _describe_row(subject: Subject, key: ForeignKey, row_key: bytes) -> str:
    row = subject.scanned(row_key)
    return f"{subject.columns(row, key.columns)} in {subject.row(row_key, row)}"
