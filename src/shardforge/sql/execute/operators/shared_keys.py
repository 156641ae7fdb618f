"""Detects serialization failures of FOR KEY SHARE at REPEATABLE READ and SERIALIZABLE.

Stronger locks fail on any row that was updated after the snapshot. FOR KEY SHARE protects only the keys that a foreign
key can reference, so it accepts such a row if its unique keys are unchanged. This module compares those keys in the
row's newest version with the version in the snapshot.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.errors import serialization_failure
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.inheritance import members
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.context import Run
from shardforge.sql.plan.table_forms import codec_of, space_of
from shardforge.txn.rows import Locked


async def check_keys_unchanged(held: Sequence[Locked], tables: Sequence[Table], run: Run) -> None:
    """Raise 40001 if the unique keys of a locked row of these tables differ from those in the snapshot."""
    transaction, catalog = run.transaction, run.exec.session.catalog
    updated: dict[bytes, bytes] = {}
    for lock in each(held):
        record = transaction.locks.get(lock.key)
        if lock.value is not None and record is not None and record.version > transaction.snapshot:
            updated[lock.key] = lock.value
    if not updated:
        return
    snapshot_values = await transaction.get_many(list(updated))
    stored = [
        part for one in tables for member, _ in members(catalog, one) for part in with_partitions(catalog, member)
    ]
    for table in each(stored):
        if offsets := _key_offsets(table):
            keys_of = codec_of(table).decoder(offsets)
            for (key, value), old in zip(each(updated.items()), snapshot_values, strict=True):
                if old is not None and _has_row(table, key) and repr(keys_of(old)) != repr(keys_of(value)):
                    raise serialization_failure()


def _key_offsets(table: Table) -> list[int]:
    """Return the offsets of the columns that a foreign key can reference through a secondary unique index.

    The primary key needs no check: both versions are stored under it.
    """
    unique_indexes = [index for index in table.indexes[1:] if index.admits_once and index.predicate is None]
    keys = [[part.column_id for part in index.columns] for index in unique_indexes]
    columns = {attnum for key in keys if all(key) for attnum in key}
    return [offset for offset, (attnum, _) in enumerate(table.layouts[-1]) if attnum in columns]


def _has_row(table: Table, key: bytes) -> bool:
    space = space_of(table, table.indexes[0])
    owns = space.owner()
    return any(start <= key < end for start, end in space.whole()) and (owns is None or owns(key))
