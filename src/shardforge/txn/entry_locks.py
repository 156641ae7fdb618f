"""Locks a row that was found through a unique index entry, as ON CONFLICT and foreign keys do (rule R11).

A transaction that removes an entry locks the row first and the entry second. A lookup through the index locks them in
the opposite order, which could deadlock. So the lookup keeps its lock on the entry only if it gets the row without
waiting. Otherwise it releases the entry, waits for the row, and rereads the entry.
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import TYPE_CHECKING

from shardforge.errors import serialization_failure
from shardforge.ids import INFINITY
from shardforge.shard.calls.locks import PLAIN, Wish
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Found, ReadKeys
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.locking import holds, is_worth_locking_ahead, lock_via_leader, set_back, try_lock_row
from shardforge.txn.rows import HeldLock, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


async def follow_entry(
    transaction: Transaction, entry: bytes, before: HeldLock | None, row: bytes, strength: LockStrength
) -> bool:
    """Lock the row that an entry points to.

    The caller has just locked the entry. `before` is the lock that the transaction held on the entry before that.

    Return False if the entry changed during the wait. Neither lock is kept in that case, and the caller retries.
    """
    if holds(transaction, row, strength):
        return True
    # A row that was written without a row lock has a new row number, or is covered by a span lock.
    if row in transaction.writes.values and row not in transaction.locks:
        return True
    locked = try_lock_row(transaction, row, strength, WaitPolicy.BLOCK)
    if locked is None:
        is_own = entry in await transaction.changed_among([entry])  # a written key must stay locked
        locked = await lock_via_leader(transaction, row, strength, WaitPolicy.BLOCK, may_wait=is_own)
    if locked.granted:
        if locked.value is None:  # the lock on the entry was lost
            raise serialization_failure()
        return True
    set_back(transaction, entry, before)
    row_before = transaction.locks.get(row)
    # A row that has only moved to another key still satisfies KEY SHARE, so the entry decides whether the row is gone.
    with transaction.as_of_now() if strength is LockStrength.KEY_SHARE else nullcontext():
        locked = await lock_via_leader(transaction, row, strength, WaitPolicy.FOUND)
    if locked.granted and await newest_value(transaction, entry) == row:
        return True  # the row lock prevents the entry from changing
    set_back(transaction, row, row_before)
    return False


async def newest_value(transaction: Transaction, key: bytes) -> bytes | None:
    """Read the newest committed value of a key without locking it."""
    while True:
        try:
            found: Found = await transaction.coordinator.router.shard_of(key).ask(ReadKeys([key], INFINITY))
        except MovedError:
            continue
        return found.versions[0][1]


def remote_wish(transaction: Transaction, key: bytes, wish: Wish) -> tuple[bytes, Wish] | None:
    """Return the key and lock request to send to a remote leader in advance, or None if no call would be saved.

    The key is `key` itself or, if `key` is an index entry in a local shard, the row that the entry points to.
    """
    if is_worth_locking_ahead(transaction, key, wish):
        return key, wish
    named: LockStrength | None = wish.named
    if named is None or transaction.coordinator.is_alone:
        return None
    leader = transaction.coordinator.router.shard_of(key).local
    newest = None if leader is None else leader.try_newest(key)
    row = None if newest is None else newest[1]
    if row is None or holds(transaction, row, named) or not is_worth_locking_ahead(transaction, row, PLAIN[named]):
        return None
    return row, PLAIN[named]
