"""From which timestamp on a table's rows and indexes can be read (rule R9). PURE.

A descriptor is written before its commit has a timestamp. So it names only the times of earlier commits, and whatever
it does not name counts from the commit of the descriptor itself. Each process fills that in when it installs or loads
the descriptor, and the next DDL stores it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number

ALWAYS: Final = 0


def _parts(table: Table) -> list[int]:
    """The numbers of its storage, and of the other indexes that queries read."""
    return [storage_number(table), *[index.number for index in table.indexes[1:] if index.state == "public"]]


def loaded(table: Table, timestamp: int) -> Table:
    """A stored descriptor with all its times. `timestamp` is that of its row."""
    return _with_times(table, table.readable_from, timestamp)


def committed(before: Table | None, table: Table, timestamp: int, unseen: Collection[int]) -> Table:
    """A descriptor that was just committed, with all its times. `unseen`: see `Revision`.

    An older snapshot sees a new table as empty, unless a part of it was committed ahead of its descriptor.
    """
    if before is not None:
        return _with_times(table, before.readable_from, timestamp)
    ahead = storage_number(table) in unseen or any(index.id in unseen for index in table.indexes)
    return _with_times(table, {}, timestamp if ahead else ALWAYS)


def _with_times(table: Table, known: dict[int, int], otherwise: int) -> Table:
    times = {number: known.get(number, otherwise) for number in _parts(table)}
    return table if times == table.readable_from else replace(table, readable_from=times)
