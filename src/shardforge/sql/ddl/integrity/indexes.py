"""Compares the stored entries of an index with the entries computed from the table's rows.

Both sets are first compared by checksum. If they differ, they are sorted together by key to find the missing entries,
the stray entries (which no row produces), and the wrong entries (which point to another row).
"""

from __future__ import annotations

from contextlib import aclosing

from shardforge.scheduler.yielding import yield_now
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.ddl.backfill.by_rows import index_writer
from shardforge.sql.ddl.integrity.findings import Subject, shortened
from shardforge.sql.ddl.integrity.sorting import Batches, Sorter, items_of
from shardforge.sql.execute.dml.rowwriter import IndexWriter
from shardforge.sql.execute.entries import EntryReader


async def check_index(subject: Subject, index: Index) -> None:
    """Find missing, stray and wrong entries. The entries are sorted only if the two sides' checksums differ."""
    writer = index_writer(subject.ddl, subject.table, index)
    if await _checksum(_stored(subject, writer)) == await _checksum(_expected(subject, writer)):
        return
    with Sorter(subject.ddl) as sorter:
        await sorter.add(_stored(subject, writer))
        await sorter.add(_expected(subject, writer))
        for key, items in sorter.groups():
            _, first, is_stored = next(items)
            if not is_stored:
                subject.broken("missing entries", describe_keyed_row, subject, writer, first)
            elif (expected := next(items, None)) is None:
                subject.broken("stray entries", _describe_stray, subject, writer, key, first)
            # Rows that share an entry are duplicates, which the unique key check reports.
            elif expected[1] != first and all(row_key != first for _, row_key, _ in items):
                subject.broken("wrong entries", describe_keyed_row, subject, writer, expected[1])


async def _stored(subject: Subject, writer: IndexWriter) -> Batches:
    async with aclosing(subject.ddl.transaction.scan_index(writer.space)) as chunks:
        async for chunk in chunks:
            yield [(key, row_key, True) for key, row_key in chunk]
            await yield_now()


def _expected(subject: Subject, writer: IndexWriter) -> Batches:
    context = subject.ddl.ctx.execution
    return items_of(
        subject.ddl, subject.table, lambda key, row: [(entry.key, key, False) for entry in writer.entries(row, context)]
    )


async def _checksum(batches: Batches) -> int:
    """An order-independent checksum: the sum of the entries' 64-bit hashes."""
    total = 0
    async with aclosing(batches):
        async for items in batches:
            total += sum([hash(key + row_key) for key, row_key, _ in items])
    return total


def describe_keyed_row(subject: Subject, writer: IndexWriter, row_key: bytes) -> str:
    """Describe a row together with its index key values."""
    row = subject.scanned(row_key)
    values = writer.values(row, subject.ddl.ctx.execution)
    return f"{subject.index_key(writer.index, values)} in {subject.row(row_key, row)}"


def _describe_stray(subject: Subject, writer: IndexWriter, key: bytes, row_key: bytes) -> str:
    """Describe an entry by its values, or by its bytes if they cannot be decoded."""
    attnums = [attnum for attnum, _ in writer.space.told() if attnum > 0]
    if len(attnums) == len(writer.index.columns):
        [values] = EntryReader(subject.table, writer.index, attnums).rows([(key, row_key)])
        entry = subject.values(attnums, values)
    else:
        entry = shortened(f"0x{key.hex()}")
    row = subject.fetch(row_key)
    return f"{entry} for {'no row' if row is None else subject.row(row_key, row)}"
