"""Finds the row that conflicts with a row proposed by ON CONFLICT, or else locks all its keys in the arbiter indexes.

The arbiter indexes are the unique indexes that the ON CONFLICT clause covers, and the proposed row has one key in each.
The statement waits for one key at a time, and tries the others without waiting. If one of the others is in use, it
releases all keys and waits for that key next. So, as in PostgreSQL, a proposed row holds none of its keys while it
waits, or after a conflict has been found.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from shardforge.shard.calls.locks import Wish
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.locking import lock_via_leader, set_back, try_lock_row
from shardforge.txn.rows import HeldLock, Locked, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction

type Proposal = Mapping[bytes, Wish]
"""The lock request for each key of a proposed row in the arbiter indexes."""
type Before = Sequence[tuple[bytes, HeldLock | None]]
"""The locks that a transaction held on some keys before it proposed them."""


def held_before(transaction: Transaction, proposal: Proposal) -> Before:
    """Capture the current locks on the proposed keys, so that `withdraw` can restore them."""
    return [(key, transaction.locks.get(key)) for key in proposal]


def withdraw(transaction: Transaction, before: Before) -> None:
    """Release the keys of a proposed row that will not be inserted."""
    for key, held in before:
        if key in transaction.locks and key not in transaction.writes.values:
            set_back(transaction, key, held)


async def meet(transaction: Transaction, proposal: Proposal, strength: LockStrength) -> Locked | None:
    """Return the conflicting row, locked with `strength`. If there is none, lock all the keys and return None."""
    in_use = [key for key in proposal if transaction.row_locks.is_in_use(key)]  # starting with these saves a call
    awaited = next(iter(in_use or proposal), None)
    before = held_before(transaction, proposal)
    while awaited is not None:
        is_entry = proposal[awaited].named is not None
        [locked] = await transaction.lock([awaited], strength, WaitPolicy.PROPOSE, are_entries=is_entry)
        if locked.value is not None:
            return locked
        awaited = await _first_in_use(transaction, [key for key in proposal if key != awaited])
        if awaited is not None:
            withdraw(transaction, before)
    return None


async def _first_in_use(transaction: Transaction, keys: Sequence[bytes]) -> bytes | None:
    """Lock keys without waiting. Stop at the first one that has a row or another holder, and return it."""
    exclusive, policy = LockStrength.UPDATE, WaitPolicy.BLOCK
    for key in keys:
        immediate = try_lock_row(transaction, key, exclusive, policy)
        locked = immediate or await lock_via_leader(transaction, key, exclusive, policy, may_wait=False)
        if not locked.granted or locked.value is not None:
            return key
    return None
