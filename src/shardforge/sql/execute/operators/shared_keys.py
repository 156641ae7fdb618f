"""Detects serialization failures of FOR KEY SHARE at REPEATABLE READ and SERIALIZABLE.

Stronger locks fail on any row that was updated after the snapshot. FOR KEY SHARE protects only the keys that a foreign
key can reference, so it accepts such a row if its unique keys are unchanged. This module compares those keys in the
row's newest version with the version in the snapshot. A new shard key value is no change of a key, so a row that has
moved is followed to its new row key.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.errors import serialization_failure
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.inheritance import members
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.context import Run
from shardforge.sql.execute.dml.rowwriter import identity_function
from shardforge.sql.plan.table_forms import codec_of, space_of
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from shardforge.txn.entry_locks import newest_value
from shardforge.txn.locking import set_back
from shardforge.txn.rows import Locked


async def share_unchanged_keys(
    keys: Sequence[bytes], policy: WaitPolicy, tables: Sequence[Table], run: Run
) -> list[Locked]:
    """Lock rows of these tables for KEY SHARE. Raises 40001 if their unique keys differ from those in the snapshot."""
    transaction, catalog = run.transaction, run.exec.session.catalog
    stored = [
        part for one in tables for member, _ in members(catalog, one) for part in with_partitions(catalog, member)
    ]
    held = await share_keys(keys, policy, stored, run)
    updated: dict[bytes, bytes] = {}
    for lock in each(held):
        record = transaction.locks.get(lock.key)  # a row that has moved is locked under another key
        if lock.granted and lock.value is not None and (record is None or record.version > transaction.snapshot):
            updated[lock.key] = lock.value
    if not updated:
        return held
    snapshot_values = await transaction.get_many(list(updated))
    for table in each(stored):
        if offsets := _key_offsets(table):
            keys_of = codec_of(table).decoder(offsets)
            for (key, value), old in zip(each(updated.items()), snapshot_values, strict=True):
                if old is not None and _has_row(table, key) and repr(keys_of(old)) != repr(keys_of(value)):
                    raise serialization_failure()
    return held


async def share_keys(keys: Sequence[bytes], policy: WaitPolicy, stored: Sequence[Table], run: Run) -> list[Locked]:
    """Like `Transaction.lock` for KEY SHARE on rows that were read from the tables `stored`.

    Above READ COMMITTED, a row that has moved since the snapshot is locked at its new key, but reported under the old.
    """
    transaction = run.transaction
    extended = [table for table in stored if table.indexes[0].extended]
    if not extended or transaction.isolation is Isolation.READ_COMMITTED:
        return await transaction.lock(keys, LockStrength.KEY_SHARE, policy)
    with transaction.as_of_now():
        held = await transaction.lock(keys, LockStrength.KEY_SHARE, policy)
    for position, lock in enumerate(each(held)):
        if lock.value is None and not await transaction.changed_among([lock.key]):
            held[position] = await _follow(lock.key, policy, extended, run)
    return held


async def _follow(key: bytes, policy: WaitPolicy, extended: Sequence[Table], run: Run) -> Locked:
    """Lock the row that has left `key`, wherever its PRIMARY KEY now points. Raises 40001 if the row was deleted."""
    transaction = run.transaction
    table, seen = next((one for one in extended if _has_row(one, key)), None), await transaction.get(key)
    if table is None or seen is None:
        raise serialization_failure()
    entry, vacant = identity_function(table)(seen), key
    while True:
        set_back(transaction, vacant, None)  # SKIP LOCKED and NOWAIT also lock a key that has no row
        current = await newest_value(transaction, entry)
        if current is None or current == vacant:
            raise serialization_failure()
        with transaction.as_of_now():
            [lock] = await transaction.lock([current], LockStrength.KEY_SHARE, policy)
        if lock.value is not None:
            return Locked(key, granted=lock.granted, value=lock.value, changed=False)
        vacant = current


def _key_offsets(table: Table) -> list[int]:
    """Return the offsets of the columns that a foreign key can reference through a secondary unique index.

    A primary key that stores the rows needs no check: both versions are stored under it.
    """
    unique_indexes = [index for index in table.indexes[1:] if index.admits_once and index.predicate is None]
    keys = [[part.column_id for part in index.columns] for index in unique_indexes]
    columns = {attnum for key in keys if all(key) for attnum in key}
    return [offset for offset, (attnum, _) in enumerate(table.layouts[-1]) if attnum in columns]


def _has_row(table: Table, key: bytes) -> bool:
    space = space_of(table, table.indexes[0])
    owns = space.owner()
    return any(start <= key < end for start, end in space.whole()) and (owns is None or owns(key))
