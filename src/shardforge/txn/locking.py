"""Locks one row for a transaction, and determines which value of the locked row the transaction sees.

`try_lock_row` is the fast path that needs no call, and `lock_via_leader` calls the row's leader. Both record the lock
in the transaction and return the row's newest value. `Transaction.lock` uses them to lock many rows, and `row_locks`
makes the calls.

A lock is taken *ahead* if it was requested in a batch before the statement reached its row. An *intent* is a write that
a large transaction has already sent to its shard, so that its value is no longer in the write buffer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.errors import TransactionError, serialization_failure
from shardforge.ids import Timestamp
from shardforge.shard.calls.locks import LockWaitPolicy, Wish
from shardforge.shard.locks.locks import LockStrength
from shardforge.storage.newest_cache import Entry
from shardforge.txn.rows import HeldLock, Isolation, Locked, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction

_WAIT_POLICIES: Final = {
    WaitPolicy.BLOCK: LockWaitPolicy.ALWAYS,
    WaitPolicy.LEAVING: LockWaitPolicy.ALWAYS,
    WaitPolicy.ERROR: LockWaitPolicy.NEVER,
    WaitPolicy.SKIP: LockWaitPolicy.NEVER,
    WaitPolicy.PROPOSE: LockWaitPolicy.UNLESS_STAYING,
    WaitPolicy.NEW: LockWaitPolicy.UNLESS_STAYING,
    WaitPolicy.EXISTING: LockWaitPolicy.FOR_ROW,
    WaitPolicy.FOUND: LockWaitPolicy.FOR_ROW,
    WaitPolicy.REQUIRED: LockWaitPolicy.FOR_ROW,
}


# ---- acquiring a lock ----------------------------------------------------------------------------


def holds(transaction: Transaction, key: bytes, strength: LockStrength) -> bool:
    """Whether the transaction has a row lock of at least this strength on the key. Span locks do not count."""
    held = transaction.locks.get(key)
    return held is not None and held.strength >= strength


def may_write(transaction: Transaction, key: bytes, strength: LockStrength) -> bool:
    """Whether the transaction has a row lock or a span lock of this strength on the key."""
    if holds(transaction, key, strength):
        return True
    spans = transaction.row_locks.spans
    if spans is None:
        return False
    return transaction.may_be_intent(key) or any(kind[0] >= strength and spans[kind].covers(key) for kind in spans)


def _needs_row(policy: WaitPolicy) -> bool:
    return policy is WaitPolicy.EXISTING or policy is WaitPolicy.FOUND or policy is WaitPolicy.REQUIRED


def _has_written_and_holds(transaction: Transaction, key: bytes, strength: LockStrength) -> bool:
    """Whether the transaction has a buffered write to the key, and needs no further lock for this strength.

    A row whose key is a newly generated row number is written without a lock. No other transaction can delete such a
    row, so the write alone satisfies KEY SHARE.
    """
    if key not in transaction.writes.values:
        return False
    return strength is LockStrength.KEY_SHARE or holds(transaction, key, strength)


def is_worth_locking_ahead(transaction: Transaction, key: bytes, wish: Wish) -> bool:
    """Whether locking the row would need a call to another process that has not been made yet."""
    locks = transaction.row_locks
    if transaction.coordinator.router.shard_of(key).local is not None or locks.is_ahead(key):
        return False
    strength = LockStrength.NO_KEY_UPDATE if wish.present is None else wish.present
    if _has_written_and_holds(transaction, key, strength):
        return False
    if locks.remembered(key) is not None and holds(transaction, key, strength):
        return False
    return not transaction.may_be_intent(key)


def try_lock_row(transaction: Transaction, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Locked | None:
    """Lock one row without a call. Return None if the row needs `lock_via_leader`.

    No call is needed if the transaction has written or cached the row, if the row was locked in advance, or if its
    leader is in this process and can grant the lock immediately.
    """
    if _has_written_and_holds(transaction, key, strength):
        return Locked(key, granted=True, value=transaction.writes.values[key], changed=False)
    existing = policy is WaitPolicy.EXISTING
    if transaction.may_be_intent(key) or (existing and transaction.isolation is not Isolation.READ_COMMITTED):
        return None  # whether the row exists depends on an intent or the snapshot, and reading either may wait
    locks, shard = transaction.row_locks, transaction.coordinator.router.shard_of(key)
    leader, cached = shard.local, locks.remembered(key)
    if cached is not None and holds(transaction, key, strength):
        return _as_seen(transaction, key, cached, strength, policy)
    newest = locks.take_locked_ahead(key, strength) if leader is None else leader.try_newest(key)
    if newest is None:
        return None
    if newest[1] is None and _needs_row(policy) and not _is_own(transaction, key):
        if leader is None:
            locks.restore(key)
        return _missing_row(transaction, key, newest[0])
    if leader is not None and not (
        locks.try_enter(transaction, shard)
        and leader.try_lock(transaction.id, locks.next_step(), key, strength, newest[0])
    ):
        return None
    if existing:
        _note_by_key(transaction, key, strength)
    record_lock(transaction, key, strength, newest)
    return _as_seen(transaction, key, newest, strength, policy)


async def lock_via_leader(
    transaction: Transaction, key: bytes, strength: LockStrength, policy: WaitPolicy, *, may_wait: bool = True
) -> Locked:
    """Lock one row by calling its leader, and wait in the row's queue if the policy allows it.

    If another transaction holds the row and the policy forbids waiting, the result has the row's value but is not
    granted. If `may_wait` is false, it has no value either.
    """
    wait = wait_policy(transaction, key, policy) if may_wait else LockWaitPolicy.NEVER
    if policy is WaitPolicy.EXISTING and transaction.isolation is not Isolation.READ_COMMITTED:
        if await transaction.get(key) is None:
            return Locked(key, granted=False, value=None, changed=False)
        wait = LockWaitPolicy.ALWAYS
    may_be_streamed = transaction.may_be_intent(key) and key not in transaction.writes.values
    intents = await transaction.intents_on((key,)) if may_be_streamed else None
    if intents and wait is not LockWaitPolicy.NEVER:
        wait = LockWaitPolicy.ALWAYS
    ahead = transaction.row_locks.take_locked_ahead(key, strength)
    row = (True, ahead) if ahead is not None else await transaction.row_locks.take(transaction, key, strength, wait)
    if row[0] and intents:
        record_lock(transaction, key, strength, row[1])
        return Locked(key, granted=True, value=intents[key], changed=False)
    return record_lock_result(transaction, key, strength, policy, row)


def wait_policy(transaction: Transaction, key: bytes, policy: WaitPolicy) -> LockWaitPolicy:
    """Translate a statement's wait policy into the policy that the leader applies.

    The leader does not see the transaction's buffered writes. So for a key that the transaction has written, it must
    not use the committed row to decide whether to wait.
    """
    wait = _WAIT_POLICIES[policy]
    is_own = _is_own(transaction, key) if wait is LockWaitPolicy.FOR_ROW else key in transaction.writes.values
    return LockWaitPolicy.ALWAYS if is_own and wait is not LockWaitPolicy.NEVER else wait


def _is_own(transaction: Transaction, key: bytes) -> bool:
    return key in transaction.locks or key in transaction.writes.values


# ---- recording a lock, and the row's visibility --------------------------------------------------


def record_lock_result(
    transaction: Transaction, key: bytes, strength: LockStrength, policy: WaitPolicy, row: tuple[bool, Entry]
) -> Locked:
    """Record a leader's response to `LockRow`, and return the row as the transaction sees it.

    `row` holds whether the lock was granted, and the newest version. The transaction must have no intent on the key.
    """
    granted, newest = row
    if not granted:
        return _not_granted(transaction, key, newest, policy)
    before = transaction.locks.get(key)
    if policy is WaitPolicy.EXISTING:
        _note_by_key(transaction, key, strength)
    record_lock(transaction, key, strength, newest)
    locked = _as_seen(transaction, key, newest, strength, policy)
    if locked.value is None and _needs_row(policy):
        set_back(transaction, key, before)
        return Locked(key, granted=False, value=None, changed=locked.changed)
    return locked


def _note_by_key(transaction: Transaction, key: bytes, strength: LockStrength) -> None:
    before = transaction.locks.get(key)
    if before is None or before.strength < strength:
        transaction.row_locks.last_by_key = key, before


def record_lock(transaction: Transaction, key: bytes, strength: LockStrength, newest: Entry) -> None:
    """Record a granted lock in the transaction, and log it for ROLLBACK TO if it is new or stronger."""
    version = 0 if newest[1] is None else newest[0]
    held, record = transaction.locks.get(key), transaction.row_locks.last_record
    if held is not None and held.strength >= strength:
        strength = held.strength
    elif transaction.savepoints is not None:
        transaction.savepoints.lock_log.append((key, held))
    if record is None or record.version != version or record.strength is not strength:
        record = transaction.row_locks.last_record = HeldLock(strength, Timestamp(version))
    transaction.locks[key] = record


def _as_seen(transaction: Transaction, key: bytes, newest: Entry, strength: LockStrength, policy: WaitPolicy) -> Locked:
    """Return a locked row as the transaction sees it: its own write, or else the newest committed version.

    Above READ COMMITTED, a version newer than the snapshot raises 40001, with two exceptions. KEY SHARE and LEAVING
    only require that the key still exists. An INSERT at REPEATABLE READ gets the row, so that it can report the
    duplicate.
    """
    version, value = newest
    values = transaction.writes.values
    if values and key in values:
        return Locked(key, granted=True, value=values[key], changed=False)
    changed = 0 < transaction.snapshot < version and not _is_in_own_index(transaction, key)
    if changed and transaction.isolation is not Isolation.READ_COMMITTED:
        if value is not None and (strength is LockStrength.KEY_SHARE or policy is WaitPolicy.LEAVING):
            return Locked(key, granted=True, value=value, changed=False)
        if policy is not WaitPolicy.NEW or value is None or transaction.isolation is Isolation.SERIALIZABLE:
            raise serialization_failure()
    return Locked(key, granted=True, value=value, changed=changed)


def _missing_row(transaction: Transaction, key: bytes, version: int) -> Locked:
    """Return the result for an unlocked key without a row. Above READ COMMITTED, a concurrent deletion raises 40001."""
    transaction.row_locks.last_missing = key
    changed = 0 < transaction.snapshot < version
    if changed and transaction.isolation is not Isolation.READ_COMMITTED:
        raise serialization_failure()
    return Locked(key, granted=False, value=None, changed=changed)


def _is_in_own_index(transaction: Transaction, key: bytes) -> bool:
    return any(has_key(key) for has_key in transaction.built_indexes)


def _not_granted(transaction: Transaction, key: bytes, newest: Entry, policy: WaitPolicy) -> Locked:
    """Return the result for a row that another transaction holds and that the leader did not wait for.

    Raises 55P03 for NOWAIT, and 40001 if the row is newer than the snapshot and the isolation level forbids that.
    """
    if policy is WaitPolicy.ERROR:
        raise TransactionError("could not obtain lock on row", "55P03")
    version, value = newest
    if _needs_row(policy):
        return _missing_row(transaction, key, version)
    if value is not None and policy is WaitPolicy.PROPOSE:
        return conflicting_row(transaction, key, version, value, held=False)
    if value is not None and transaction.isolation is Isolation.SERIALIZABLE and transaction.snapshot < version:
        raise serialization_failure()
    return Locked(key, granted=False, value=value, changed=False)


def conflicting_row(transaction: Transaction, key: bytes, version: int, value: bytes, *, held: bool) -> Locked:
    """Return the row that ON CONFLICT has found under a proposed key, and count it as read rather than locked."""
    changed = 0 < transaction.snapshot < version and not _is_in_own_index(transaction, key)
    if changed and transaction.isolation is not Isolation.READ_COMMITTED:
        raise serialization_failure()
    if transaction.reads is not None:
        transaction.reads.keys[key] = None
    return Locked(key, granted=held, value=value, changed=changed)


# ---- releasing a lock ----------------------------------------------------------------------------


def set_back(transaction: Transaction, key: bytes, before: HeldLock | None) -> None:
    """Downgrade the key's lock to `before`, or release it if that is None. The key must not have been written since."""
    if before is not None:
        weaken(transaction, key, before.strength)
        return
    if transaction.locks.pop(key) is not None:
        transaction.row_locks.restore(key)


def weaken(transaction: Transaction, key: bytes, strength: LockStrength) -> None:
    """Downgrade a lock that the transaction holds to `strength`, if it is stronger."""
    held = transaction.locks[key]
    if held.strength > strength:
        transaction.locks[key] = HeldLock(strength, held.version)
        transaction.row_locks.restore(key)
