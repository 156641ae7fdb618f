"""Implements SKIP LOCKED in one call: the leader receives several candidate rows and locks the first free ones.

This path is used only at READ COMMITTED. The leader also skips a row that has a version newer than the statement's
snapshot, which saves restarting the statement. That is valid because another transaction had the row locked at some
time during the statement, and an attempt to lock it at that time would have skipped it too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.shard.calls.locks import LockFirst
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.locking import record_lock
from shardforge.txn.rows import Isolation

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


def may_lock_first(transaction: Transaction) -> bool:
    """Whether the transaction can currently use `lock_first`."""
    locks = transaction.row_locks
    if transaction.isolation is not Isolation.READ_COMMITTED or not transaction.snapshot:
        return False
    return transaction.streamed is None and locks.spans is None and locks.is_plain


def candidates_among(transaction: Transaction, keys: Sequence[bytes | None]) -> list[bytes]:
    """Return the longest prefix of `keys` that are distinct, in one shard, and neither locked nor written yet."""
    router = transaction.coordinator.router
    candidates: dict[bytes, None] = {}
    first = keys[0]
    shard = None if first is None else router.shard_of(first)
    for key in keys:
        if key is None or key in candidates or key in transaction.locks or key in transaction.writes.values:
            break
        if router.shard_of(key) is not shard:
            break
        candidates[key] = None
    return list(candidates)


async def lock_first(transaction: Transaction, keys: list[bytes], strength: LockStrength, count: int) -> list[bool]:
    """Lock the first `count` free rows among the candidates. Return whether each key in a prefix of `keys` was locked.

    The result ends once `count` rows are locked or the candidates run out, or before a row that needs
    `Transaction.lock`. Raises 57P03 and 40001.
    """
    locks, shard = transaction.row_locks, transaction.coordinator.router.shard_of(keys[0])
    locks.enter(transaction, shard)
    try:
        granted = await shard.ask(
            LockFirst(transaction.id, locks.next_step(), keys, strength, transaction.snapshot, count)
        )
    except MovedError:
        return []
    except BaseException:
        locks.withdraw(transaction, shard, keys)
        raise
    if shard.retired:  # the leader has changed, and the new one does not know of these locks (rule R6)
        return []
    for place, newest in enumerate(granted.rows):
        if newest is not None:
            locks.enter(transaction, shard, granted.lock_epoch)
            locks.remember(keys[place], strength, newest)
            record_lock(transaction, keys[place], strength, newest)
    await transaction.settle_locks()
    return [newest is not None for newest in granted.rows]
