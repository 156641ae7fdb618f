"""Locks and reads many existing rows in one step, where their leader is in this process.

An UPDATE or DELETE of a whole table would spend most of its time on one lock and one seek after the other.
These steps take a portion of rows as a whole or not at all. A portion with an unusual row is left to `locking`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from shardforge.ids import Timestamp
from shardforge.shard.client.client import Shard
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.rows import HeldLock, Locked

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction

ROWS_MIN: Final = 64
"""Fewer rows go through the cache of newest versions, where the next statement may want them."""


def try_lock_rows(transaction: Transaction, keys: Sequence[bytes], strength: LockStrength) -> list[Locked] | None:
    """Lock rows that nobody holds, and that have not changed since the snapshot. Else do nothing and return None."""
    shard = _plain_shard(transaction, keys)
    if shard is None or shard.local is None or transaction.locks.has_any(keys):
        return None
    locks, rows = transaction.row_locks, shard.local.try_rows(keys)
    if rows is None or 0 < transaction.snapshot < max([row[0] for row in rows]):
        return None
    if not locks.try_enter(transaction, shard):
        return None
    if not shard.local.try_lock_rows(transaction.id, locks.next_step(), keys, strength, rows):
        return None
    if transaction.savepoints is not None:
        transaction.savepoints.lock_log += [(key, None) for key in keys]
    found: list[Locked] = []
    record = HeldLock(strength, Timestamp(rows[0][0]))
    for place, key in enumerate(keys):
        version, value = rows[place]
        if version != record.version:
            record = HeldLock(strength, Timestamp(version))
        locks.held[key] = record
        found.append(Locked(key, granted=True, value=value, changed=False))
    return found


def try_locked_values(transaction: Transaction, keys: Sequence[bytes]) -> list[bytes] | None:
    """Return the values of rows that the transaction has locked, singly or by spans. None: `lock` has to read them."""
    shard = _plain_shard(transaction, keys)
    rows = None if shard is None or shard.local is None else shard.local.try_rows(keys)
    return None if rows is None else [row[1] for row in rows]


def _plain_shard(transaction: Transaction, keys: Sequence[bytes]) -> Shard | None:
    """The shard of all keys, if they are many, it is led here, and the transaction has written none of them."""
    if len(keys) < ROWS_MIN or not transaction.row_locks.is_plain:
        return None
    router = transaction.coordinator.router
    shard = router.shard_of(min(keys))
    if shard.local is None or shard is not router.shard_of(max(keys)) or transaction.writes.values.has_any(keys):
        return None
    if transaction.streamed is not None and transaction.streamed.may_have_any(keys):
        return None
    return shard
