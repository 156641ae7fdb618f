"""Locking a key for a row that may be there already, as INSERT ... ON CONFLICT does.

A free key is locked for writing, as for any new row. A row that is there is locked only as the statement says, and not
at all where it says KEY SHARE: then it is enough that nobody was deleting it. Otherwise transactions that propose the
same rows would wait for one another to the end, and so would those that refer to them by foreign keys.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.errors import serialization_failure
from shardforge.txn.locks import LockStrength
from shardforge.txn.rows import HeldLock, Isolation, Locked, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


async def lock_proposed(transaction: Transaction, key: bytes, existing: LockStrength) -> Locked:
    """Lock a key for writing if it is free, or the row there as `existing` says.

    Raises: as `Transaction.lock`.
    """
    before = transaction.locks.get(key)
    locked = transaction.lock_now(key, LockStrength.UPDATE)
    if locked is None:
        [locked] = await transaction.lock([key], existing, WaitPolicy.BLOCK)
        if locked.value is None:  # two that both keep the weaker lock while they ask for the stronger would deadlock
            _set_back(transaction, key, before)
            [locked] = await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
    if locked.value is None or key in transaction.writes.values:
        return locked
    if existing is not LockStrength.KEY_SHARE:
        _weaken(transaction, key, existing if before is None else max(existing, before.strength))
        return locked
    repeats = transaction.isolation is not Isolation.READ_COMMITTED
    if repeats and 0 < transaction.snapshot < transaction.locks[key].version:
        raise serialization_failure()
    if transaction.reads is not None:
        transaction.reads.keys[key] = None
    _set_back(transaction, key, before)
    return Locked(key, granted=before is not None, value=locked.value, changed=locked.changed)


def _set_back(transaction: Transaction, key: bytes, before: HeldLock | None) -> None:
    """Hold the key's lock as before."""
    if before is not None:
        _weaken(transaction, key, before.strength)
        return
    held = transaction.locks.pop(key)
    if held is not None:
        held.participant.locks.release(key, transaction.id)
        if transaction.lock_log:
            del transaction.lock_log[-1]  # it says that the lock was taken, and nothing was locked since


def _weaken(transaction: Transaction, key: bytes, strength: LockStrength) -> None:
    held = transaction.locks[key]
    if held.strength > strength:
        held.participant.locks.downgrade(key, transaction.id, strength)
        transaction.locks[key] = held._replace(strength=strength)
