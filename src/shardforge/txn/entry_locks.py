"""Locks a row that is reached through a unique entry, as ON CONFLICT and foreign keys do (rule R11).

Whoever removes an entry holds its row first. So a transaction that comes the other way keeps the entry only if it gets
the row at once. Otherwise it gives the entry back, waits for the row, and looks at the entry again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardforge.errors import serialization_failure
from shardforge.ids import INFINITY
from shardforge.shard.calls.locks import PLAIN, Wish
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Found, ReadKeys
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.locking import holds, is_worth_locking_ahead, lock_in_turn, set_back, try_lock_row
from shardforge.txn.rows import HeldLock, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


async def follow_entry(
    transaction: Transaction, entry: bytes, before: HeldLock | None, row: bytes, strength: LockStrength
) -> bool:
    """Lock the row that an entry names. The caller has just locked the entry, and had the lock `before` until then.

    False means that the entry has changed during the wait. Neither lock is kept then, and the caller begins again.
    """
    if holds(transaction, row, strength):
        return True
    if row in transaction.writes.values and row not in transaction.locks:  # it has a new row number, or a span holds it
        return True
    locked = try_lock_row(transaction, row, strength, WaitPolicy.BLOCK)
    if locked is None:
        is_own = entry in await transaction.changed_among([entry])  # the lock of a written key has to stay
        locked = await lock_in_turn(transaction, row, strength, WaitPolicy.BLOCK, may_wait=is_own)
    if locked.granted:
        if locked.value is None:  # the lock on the entry was lost
            raise serialization_failure()
        return True
    set_back(transaction, entry, before)
    row_before = transaction.locks.get(row)
    locked = await lock_in_turn(transaction, row, strength, WaitPolicy.FOUND)
    if locked.granted and await _newest(transaction, entry) == row:
        return True  # the lock on the row keeps the entry as it is
    set_back(transaction, row, row_before)
    return False


async def _newest(transaction: Transaction, key: bytes) -> bytes | None:
    while True:
        try:
            found: Found = await transaction.coordinator.router.shard_of(key).ask(ReadKeys([key], INFINITY))
        except MovedError:
            continue
        return found.versions[0][1]


def remote_wish(transaction: Transaction, key: bytes, wish: Wish) -> tuple[bytes, Wish] | None:
    """What to ask another process for ahead of a key's turn: the key, or the row that a local entry names."""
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
