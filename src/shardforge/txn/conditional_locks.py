"""Takes locks that depend on whether a key has a row: for INSERT, ON CONFLICT, and changes by primary key.

A statement that changes nothing must neither hold a lock nor wait for one, or transactions that succeed in PostgreSQL
would deadlock here. So a change by key does not lock a key that has no row. An insert waits for an existing row only
while another transaction may be deleting it. ON CONFLICT locks the conflicting row with the strength that the statement
needs, and does not lock the row at all if that strength is KEY SHARE.

A `Wish` is a conditional lock request, with one strength for a key that has a row and another for one that has none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from shardforge.ids import Timestamp
from shardforge.shard.calls.locks import Wish
from shardforge.shard.client.client import Shard
from shardforge.shard.client.local_access import LocalAccess
from shardforge.shard.locks.locks import LockStrength
from shardforge.txn.locking import conflicting_row, holds, lock_via_leader, set_back, try_lock_row, weaken
from shardforge.txn.rows import HeldLock, Isolation, Locked, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

_VACANT: Final = HeldLock(LockStrength.UPDATE, Timestamp(0))
_VACANT_ONLY: Final = Wish(LockStrength.UPDATE, None)


def proposal(existing: LockStrength, *, is_entry: bool = False) -> Wish:
    """Return the lock request for `lock_proposed`.

    With `is_entry`, the key is a unique index entry, and the request also locks the row that the entry points to.
    """
    if existing is LockStrength.KEY_SHARE:
        return _VACANT_ONLY
    return Wish(LockStrength.UPDATE, existing, existing if is_entry else None)


def lock_vacant(transaction: Transaction, coordinator: Coordinator, keys: Sequence[bytes]) -> bool:
    """Lock keys for new rows without waiting. If any key has a row or a lock holder, lock none and return False.

    This is all-or-nothing, so that two statements that lock the same keys in the same order cannot deadlock.
    """
    locks, shard_of = transaction.locks, coordinator.router.shard_of
    # This also rejects keys that the transaction has written, because it holds locks on them. The caller checks for
    # written keys whose locks were escalated to span locks.
    if locks.has_any(keys):
        return False
    shards: dict[Shard, list[bytes]] = {}
    for key in keys:
        shards.setdefault(shard_of(key), []).append(key)
    grants: list[tuple[LocalAccess, list[bytes]]] = []
    for shard, shard_keys in shards.items():
        if shard.local is None:
            return False
        since = shard.local.vacant_since(transaction.id, shard_keys)
        if since is None or (since > transaction.snapshot and transaction.isolation is not Isolation.READ_COMMITTED):
            return False
        grants.append((shard.local, shard_keys))
    # Record the lock epochs (which identify the leaders that grant the locks) only after the checks above. The epoch of
    # a leader without a lease would invalidate the locks that its successor grants (rule R4).
    if not all(transaction.row_locks.try_enter(transaction, shard) for shard in shards):
        return False
    for leader, shard_keys in grants:
        leader.lock_vacant(transaction.id, transaction.row_locks.next_step(), shard_keys)
    locks.set_all(keys, _VACANT)
    return True


async def lock_proposed(transaction: Transaction, key: bytes, existing: LockStrength) -> Locked:
    """Lock a key that an INSERT proposes: exclusively if it has no row, and otherwise with the strength `existing`.

    Raises: the same errors as `Transaction.lock`.
    """
    known = _try_existing_row(transaction, key, existing)
    if known is not None and known.value is not None:
        return known
    before, whole = transaction.locks.get(key), LockStrength.UPDATE
    locked = try_lock_row(transaction, key, whole, WaitPolicy.BLOCK)
    if locked is None:
        only_read = existing is LockStrength.KEY_SHARE and before is None
        locked = await lock_via_leader(transaction, key, whole, WaitPolicy.PROPOSE if only_read else WaitPolicy.SKIP)
        if only_read and not locked.granted:
            return locked
    while not locked.granted:
        locked = await lock_via_leader(transaction, key, existing, WaitPolicy.BLOCK)
        if locked.value is None:  # two transactions that both upgraded while holding the weaker lock would deadlock
            set_back(transaction, key, before)
            locked = await lock_via_leader(transaction, key, whole, WaitPolicy.PROPOSE)
    if locked.value is None or key in transaction.writes.values:
        return locked
    if existing is not LockStrength.KEY_SHARE:
        weaken(transaction, key, existing if before is None else max(existing, before.strength))
        return locked
    met = conflicting_row(transaction, key, transaction.locks[key].version, locked.value, held=before is not None)
    set_back(transaction, key, before)
    return met


def _try_existing_row(transaction: Transaction, key: bytes, existing: LockStrength) -> Locked | None:
    """Return the row under a proposed key, or None if that would need a call or a lock stronger than `existing`."""
    locks = transaction.row_locks
    if key in transaction.writes.values:
        is_held = holds(transaction, key, LockStrength.NO_KEY_UPDATE)
        return try_lock_row(transaction, key, existing, WaitPolicy.BLOCK) if is_held else None
    cached = locks.remembered(key)
    if (cached is None and not locks.is_ahead(key)) or transaction.may_be_intent(key):
        return None
    if existing is not LockStrength.KEY_SHARE:
        return try_lock_row(transaction, key, existing, WaitPolicy.BLOCK)
    newest = cached or locks.take_conflict_ahead(key)
    if newest is None or newest[1] is None:
        return None
    return conflicting_row(transaction, key, newest[0], newest[1], held=key in transaction.locks)
