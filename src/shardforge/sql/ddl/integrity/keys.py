"""Checks primary keys, unique keys and exclusion constraints for `cluster verify --constraints`.

The indexes are not trusted. Keys are computed from the rows and sorted, which brings conflicting rows together.
"""

from __future__ import annotations

from contextlib import aclosing

from msgspec.structs import replace

from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace, equality_positions, guard_of
from shardforge.sql.ddl.backfill.by_rows import Row, index_writer, scan_rows
from shardforge.sql.ddl.integrity.findings import Subject
from shardforge.sql.ddl.integrity.indexes import describe_keyed_row
from shardforge.sql.ddl.integrity.sorting import Item, Sorter, items_of, unsharded
from shardforge.sql.execute.constraints.exclusions import Comparison
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.execute.spilling.sizes import size_of


async def check_primary(subject: Subject, index: Index) -> None:
    """Check that each row is stored under the key computed from its values, which also proves uniqueness."""
    ddl, table = subject.ddl, subject.table
    writer = RowWriter(replace(table, indexes=(index,)))
    is_proven = set(table.sharding.shard_key) <= set(writer.key_columns)
    async with aclosing(scan_rows(ddl, table, ddl.transaction)) as chunks:
        async for chunk in chunks:
            for key, row in chunk:
                if writer.row_key(row) != key:
                    is_proven = False
                    subject.broken("rows under a wrong key", subject.row, key, row)
    if index.is_primary_key and not is_proven:
        await check_unique(subject, index)


async def check_unique(subject: Subject, index: Index) -> None:
    """Count the rows that duplicate the key of an earlier row."""
    ddl, context = subject.ddl, subject.ddl.ctx.execution
    writer = index_writer(ddl, unsharded(subject.table), replace(index, unique=True))

    def make(key: bytes, row: Row) -> list[Item]:
        entry = writer.entry(row, context)
        return [(entry.key, key)] if entry is not None and entry.unique else []

    with Sorter(ddl) as sorter:
        await sorter.add(items_of(ddl, subject.table, make))
        for _, items in sorter.groups():
            _, first = next(items)
            for _, other in items:
                subject.broken("duplicates", _pair, subject, writer, first, other)


async def check_exclusion(subject: Subject, index: Index) -> None:
    """Count the rows that conflict with an earlier row under an exclusion constraint.

    Rows are sorted, and each is compared only with the earlier rows that may overlap it. Removing the counted rows
    would satisfy the constraint.
    """
    ddl, table, context = subject.ddl, unsharded(subject.table), subject.ddl.ctx.execution
    writer = index_writer(ddl, table, index)
    comparison = Comparison(writer)
    group_of, positions = IndexSpace(table, guard_of(index)).unique_key, equality_positions(index)

    def make(key: bytes, row: Row) -> list[Item]:
        if not writer.entries(row, context) or None in (values := writer.values(row, context)):
            return []
        group = group_of([values[position] for position in positions], ())
        return [(group + comparison.start(values), group, key, tuple(values))]

    with Sorter(ddl) as sorter, context.account() as account:
        await sorter.add(items_of(ddl, subject.table, make))
        current = None
        earlier: list[tuple[bytes, Row, int]] = []
        for _, group, key, values in sorter.ordered():
            earlier = [one for one in each(earlier) if group == current and comparison.reaches(one[1], values, context)]
            current = group
            other = next((one for one in each(earlier) if comparison.exclude(one[1], values, context)), None)
            if other is not None:
                subject.broken("conflicts", _pair, subject, writer, other[0], key)
            elif not earlier or earlier[-1][1] != values:  # for <>, one row represents all equal rows
                earlier.append((key, values, size_of(values)))
                account.release()
                account.hold_bytes(sum([size for _, _, size in earlier]))


def _pair(subject: Subject, writer: IndexWriter, one: bytes, other: bytes) -> str:
    return f"{describe_keyed_row(subject, writer, one)} and {describe_keyed_row(subject, writer, other)}"
