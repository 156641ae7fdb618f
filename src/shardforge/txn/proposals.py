"""Finds the row that a proposed row of ON CONFLICT meets, or else locks all its keys in the arbiter indexes.

As in PostgreSQL, a proposal holds none of its keys while it waits, and none after it has met a row.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from shardforge.shard.calls.locks import Wish
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.locking import lock_in_turn, set_back, try_lock_row
from shardforge.txn.rows import HeldLock, Locked, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction

type Proposal = Mapping[bytes, Wish]
"""The keys of a proposed row in the arbiter indexes."""
type Before = Sequence[tuple[bytes, HeldLock | None]]
"""How a transaction held some keys before it proposed them."""


def held_before(transaction: Transaction, proposal: Proposal) -> Before:
    """What `withdraw` needs."""
    return [(key, transaction.locks.get(key)) for key in proposal]


def withdraw(transaction: Transaction, before: Before) -> None:
    """Give back the keys of a row that is not inserted."""
    for key, held in before:
        if key in transaction.locks and key not in transaction.writes.values:
            set_back(transaction, key, held)


async def meet(transaction: Transaction, proposal: Proposal, strength: LockStrength) -> Locked | None:
    """Return a key that has a row, which is then locked with `strength`. None: all keys are vacant, and locked."""
    in_use = [key for key in proposal if transaction.row_locks.is_in_use(key)]  # beginning there saves a call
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
    """Lock keys without waiting, up to the first that has a row or another holder."""
    whole, policy = LockStrength.UPDATE, WaitPolicy.BLOCK
    for key in keys:
        at_once = try_lock_row(transaction, key, whole, policy)
        locked = at_once or await lock_in_turn(transaction, key, whole, policy, may_wait=False)
        if not locked.granted or locked.value is not None:
            return key
    return None
