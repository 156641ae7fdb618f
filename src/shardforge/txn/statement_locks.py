"""Locks of several kinds that a statement gets from other processes in one round trip.

    try:
        await ask_ahead(transaction, new, referenced)
        ...                                     the new keys are locked in their turn, without a message
        await keep_referenced(transaction, referenced)
    finally:
        transaction.row_locks.drop_ahead()

Asking ahead decides nothing: a key that is missing here is locked in its turn, and a needless one is given back.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import islice
from typing import Final

from shardforge.scheduler.yielding import each
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.locking import is_worth_locking_ahead, try_lock_row
from shardforge.txn.row_locks import Serial
from shardforge.txn.rows import Isolation, WaitPolicy
from shardforge.txn.transaction import Transaction

REFERENCED_MAX: Final = 4096
"""This many rows that foreign keys refer to are locked together, and remembered."""


def is_kept(transaction: Transaction, key: bytes) -> bool:
    """Whether a row is known to be there, and locked against its deletion."""
    referenced = transaction.row_locks.referenced
    return referenced is not None and key in referenced and not transaction.has_changed(key)


async def ask_ahead(
    transaction: Transaction, new: Iterable[bytes], referenced: Collection[bytes], serial: Serial | None = None
) -> int | None:
    """Ask for the keys of new rows, and for the rows that these refer to; see `RowLocks.take_ahead`."""
    wanted = {key: LockStrength.KEY_SHARE for key in each(referenced) if not is_kept(transaction, key)}
    wanted.update(dict.fromkeys(new, LockStrength.UPDATE))
    wanted = {
        key: strength for key, strength in each(wanted.items()) if is_worth_locking_ahead(transaction, key, strength)
    }
    if not wanted and serial is None:
        return None
    if transaction.isolation is not Isolation.READ_COMMITTED:
        await transaction.read_timestamp()
    return await transaction.row_locks.take_ahead(transaction, wanted, serial)


async def keep_referenced(transaction: Transaction, keys: Collection[bytes]) -> None:
    """Lock rows for the checks of foreign keys that follow, up to the first that is missing or has to be waited for.

    Raises 40001 for a row that was deleted after the snapshot, as its check would.
    """
    locks = transaction.row_locks
    if not locks.has_ahead:
        return
    if locks.referenced is None or len(locks.referenced) > REFERENCED_MAX:
        locks.referenced = set()
    for key in each(keys):
        if is_kept(transaction, key) or transaction.has_changed(key):
            continue
        lock = try_lock_row(transaction, key, LockStrength.KEY_SHARE, WaitPolicy.BLOCK)
        if lock is None or lock.value is None:
            break
        locks.referenced.add(key)
    locks.drop_ahead()
    await transaction.settle_locks()


async def lock_referenced(transaction: Transaction, keys: Iterable[bytes]) -> None:
    """Both steps, for checks that are due."""
    referenced = list(islice(keys, REFERENCED_MAX))
    try:
        await ask_ahead(transaction, (), referenced)
        await keep_referenced(transaction, referenced)
    finally:
        transaction.row_locks.drop_ahead()
