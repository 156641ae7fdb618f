"""Tracks the earliest timestamp at which a table's rows and indexes can be read (rule R9). PURE.

A descriptor is written before its commit timestamp is known, so it can record only the timestamps of earlier commits.
Any part without a recorded timestamp is readable from the descriptor's own commit. Each process fills that in when it
installs or loads the descriptor, and the next DDL persists it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number

ALWAYS: Final = 0


def _parts(table: Table) -> list[int]:
    """The key numbers of the table's storage and of its public secondary indexes."""
    return [storage_number(table), *[index.number for index in table.indexes[1:] if index.state == "public"]]


def loaded(table: Table, timestamp: int) -> Table:
    """Fill in the missing timestamps of a stored descriptor. `timestamp` is that of its row."""
    return _with_times(table, table.readable_from, timestamp)


def committed(before: Table | None, table: Table, timestamp: int, unseen: Collection[int]) -> Table:
    """Fill in the timestamps of a descriptor that was just committed. For `unseen`, see `Revision`.

    An older snapshot sees a new table as empty, unless part of its data was committed before its descriptor.
    """
    if before is not None:
        return _with_times(table, before.readable_from, timestamp)
    ahead = storage_number(table) in unseen or any(index.id in unseen for index in table.indexes)
    return _with_times(table, {}, timestamp if ahead else ALWAYS)


def _with_times(table: Table, known: dict[int, int], otherwise: int) -> Table:
    times = {number: known.get(number, otherwise) for number in _parts(table)}
    return table if times == table.readable_from else replace(table, readable_from=times)
