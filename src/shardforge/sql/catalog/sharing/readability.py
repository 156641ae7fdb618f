"""Tracks the earliest timestamp at which a table's rows and each of its indexes can be read (rule R9). PURE.

A transaction whose snapshot predates CREATE INDEX, for example, would not see all entries of the new index, so it must
not use it. `Table.readable_from` holds these timestamps.

A table's definition (descriptor) is written before its commit timestamp is known, so it can record only the timestamps
of earlier commits. An index or storage without a recorded timestamp is readable from the descriptor's own commit. Each
process fills that in when it installs or loads the descriptor, and the next DDL persists it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number

ALWAYS: Final = 0


def _parts(table: Table) -> list[int]:
    """The numbers that identify, in keys, the table's storage and its public secondary indexes."""
    return [storage_number(table), *[index.number for index in table.indexes[1:] if index.state == "public"]]


def loaded(table: Table, timestamp: int) -> Table:
    """Fill in the missing timestamps of a stored descriptor. `timestamp` is that of its row."""
    return _with_times(table, table.readable_from, timestamp)


def committed(before: Table | None, table: Table, timestamp: int, unseen: Collection[int]) -> Table:
    """Fill in the timestamps of a descriptor that was just committed.

    `unseen` lists the indexes and storage whose data was committed separately, before the descriptor. A new table
    without such data is readable at any timestamp, because an older snapshot simply sees it as empty.
    """
    if before is not None:
        return _with_times(table, before.readable_from, timestamp)
    has_unseen_data = storage_number(table) in unseen or any(index.id in unseen for index in table.indexes)
    return _with_times(table, {}, timestamp if has_unseen_data else ALWAYS)


def _with_times(table: Table, known: dict[int, int], default: int) -> Table:
    times = {number: known.get(number, default) for number in _parts(table)}
    return table if times == table.readable_from else replace(table, readable_from=times)
