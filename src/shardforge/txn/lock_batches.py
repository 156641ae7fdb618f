"""Locks the keys of one `Transaction.lock` call in order, batching the requests to remote leaders.

When a key's leader is remote, the locks on the following keys are requested *ahead*, in the same round trip. Each key
is then locked in order, usually from those responses. A `Wish` is a lock request whose strength can depend on whether
the key has a row. A *plain* wish has one fixed strength, and locks only the key itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.scheduler.yielding import each
from shardforge.shard.calls.locks import PLAIN, Wish
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.conditional_locks import lock_proposed, proposal
from shardforge.txn.entry_locks import follow_entry, remote_wish
from shardforge.txn.locking import holds, lock_via_leader, try_lock_row
from shardforge.txn.many_rows import try_lock_rows
from shardforge.txn.row_locks import KEYS_A_CALL, prefetch_local
from shardforge.txn.rows import Locked, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction

_PREFETCH_KEYS_MIN: Final = limits.declare(__name__, "_PREFETCH_KEYS_MIN", 64, small=2)
"""When at least this many rows are locked together, their newest versions are prefetched in one batch."""


async def lock_next_batch(
    transaction: Transaction,
    wanted: Sequence[bytes],
    strength: LockStrength,
    policy: WaitPolicy,
    are_entries: bool,
    result: list[Locked],
) -> bool:
    """Lock the next `KEYS_A_CALL` keys of `wanted`, and append them to `result`. Return False if `policy` stops early.

    When a key's leader is remote, the locks on the following keys are requested in advance, in the same round trip.
    """
    start = len(result)
    keys = wanted[start : start + KEYS_A_CALL]
    may_batch = not are_entries and policy in (WaitPolicy.BLOCK, WaitPolicy.FOUND, WaitPolicy.REQUIRED)
    if may_batch and (batch_locked := try_lock_rows(transaction, keys, strength)) is not None:
        result += batch_locked
        return True
    locks, wish = transaction.row_locks, _wish_of(strength, policy, are_entries)
    is_plain = wish is PLAIN[strength]
    if len(keys) >= _PREFETCH_KEYS_MIN:
        prefetch_local(transaction.coordinator.router, keys)
    intents: dict[bytes, bytes | None] = {}
    if transaction.streamed is not None:
        intents = await locked_intents(transaction, keys, strength)
    for index, key in enumerate(each(keys), start):
        saves_calls = index < len(wanted) - 1 or locks.has_ahead or not is_plain
        if saves_calls and remote_wish(transaction, key, wish) is not None:
            await _lock_ahead(transaction, wanted[index : index + locks.ahead_max], wish)
        if key in intents:
            locked = Locked(key, granted=True, value=intents[key], changed=False)
        elif is_plain:
            immediate = try_lock_row(transaction, key, strength, policy)
            locked = immediate or await lock_via_leader(transaction, key, strength, policy)
        else:
            locked = await _lock_with_wish(transaction, key, strength, policy, wish)
        result.append(locked)
        if policy is (WaitPolicy.REQUIRED if locked.value is None else WaitPolicy.NEW):
            return False
    return True


def _wish_of(strength: LockStrength, policy: WaitPolicy, are_entries: bool) -> Wish:
    if policy is WaitPolicy.PROPOSE:
        return proposal(strength, is_entry=are_entries)
    return Wish(strength, strength, strength) if are_entries else PLAIN[strength]


async def _lock_ahead(transaction: Transaction, keys: Sequence[bytes], wish: Wish) -> None:
    wishes = [remote_wish(transaction, key, wish) for key in each(keys)]
    await transaction.row_locks.take_ahead(transaction, dict([one for one in wishes if one is not None]))


async def _lock_with_wish(
    transaction: Transaction, key: bytes, strength: LockStrength, policy: WaitPolicy, wish: Wish
) -> Locked:
    """Lock a key proposed by ON CONFLICT, or an index entry together with the row that it points to."""
    while True:
        before = transaction.locks.get(key)
        if policy is WaitPolicy.PROPOSE:
            locked = await lock_proposed(transaction, key, strength)
        else:
            immediate = try_lock_row(transaction, key, strength, policy)
            locked = immediate or await lock_via_leader(transaction, key, strength, policy)
        row = locked.value
        if row is None or wish.named is None or await follow_entry(transaction, key, before, row, strength):
            return locked


async def locked_intents(
    transaction: Transaction, keys: Sequence[bytes], strength: LockStrength
) -> dict[bytes, bytes | None]:
    """Return the values that the transaction has already sent to the shards (its intents) for the given keys.

    Only keys that it has locked with at least `strength` are included.
    """
    unbuffered = [key for key in keys if key not in transaction.writes.values]
    if transaction.row_locks.spans is None:
        return await transaction.intents_on([key for key in unbuffered if holds(transaction, key, strength)])
    intents = await transaction.intents_on(unbuffered)
    if strength <= LockStrength.NO_KEY_UPDATE:
        return intents
    return {key: value for key, value in intents.items() if holds(transaction, key, strength)}
