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
    newer: dict[bytes, bytes] = {}
    for lock in each(held):
        record = transaction.locks.get(lock.key)
        if lock.value is not None and record is not None and record.version > transaction.snapshot:
            newer[lock.key] = lock.value
    if not newer:
        return
    seen = await transaction.get_many(list(newer))
    stored = [
        part for one in tables for member, _ in members(catalog, one) for part in with_partitions(catalog, member)
    ]
    for table in each(stored):
        if places := _key_places(table):
            keys_of = codec_of(table).decoder(places)
            for (key, value), old in zip(each(newer.items()), seen, strict=True):
                if old is not None and _has_row(table, key) and repr(keys_of(old)) != repr(keys_of(value)):
                    raise serialization_failure()


def _key_places(table: Table) -> list[int]:
    """Return the offsets of the columns that a foreign key can reference through a secondary unique index.

    The primary key needs no check: both versions are stored under it.
    """
    whole = [index for index in table.indexes[1:] if index.admits_once and index.predicate is None]
    keys = [[part.column_id for part in index.columns] for index in whole]
    columns = {attnum for key in keys if all(key) for attnum in key}
    return [place for place, (attnum, _) in enumerate(table.layouts[-1]) if attnum in columns]


def _has_row(table: Table, key: bytes) -> bool:
    space = space_of(table, table.indexes[0])
    owns = space.owner()
    return any(start <= key < end for start, end in space.whole()) and (owns is None or owns(key))
