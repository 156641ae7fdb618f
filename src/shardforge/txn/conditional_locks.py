"""Locks that depend on whether a key has a row: those of INSERT, of ON CONFLICT, and of changes by key.

A statement that changes nothing must hold no lock and wait for nobody, or transactions deadlock that PostgreSQL lets
pass. So a change by key does not lock a key without a row. A new row waits for one that is there only while somebody
may be deleting that. ON CONFLICT locks the row that it meets as the statement says, and not at all for KEY SHARE.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.errors import serialization_failure
from shardforge.ids import Timestamp
from shardforge.storage.damage import DamageError
from shardforge.txn.locks import LockStrength
from shardforge.txn.participant import Participant
from shardforge.txn.reads import newest_settled
from shardforge.txn.rows import HeldLock, Isolation, Locked, WaitPolicy

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction


def lock_vacant(transaction: Transaction, coordinator: Coordinator, keys: Sequence[bytes]) -> bool:
    """Lock keys for new rows at once, if none has a row or a holder; else do nothing and return False.

    It takes all or none: two statements that lock the same keys in the same order must not deadlock.
    """
    locks, shard_of = transaction.locks, coordinator.router.shard_of
    if locks.has_any(keys):  # what it has written is among them
        return False
    shards: dict[Participant, list[bytes]] = {}
    for key in keys:
        shards.setdefault(shard_of(key), []).append(key)
    deleted: dict[bytes, int] = {}
    for participant, wanted in shards.items():
        try:
            found = participant.deletions(wanted) if participant.locks.are_free(wanted) else None
        except DamageError:
            found = None
        if found is None:
            return False
        deleted.update(found)
    if (
        deleted
        and transaction.isolation is not Isolation.READ_COMMITTED
        and max(deleted.values()) > transaction.snapshot
    ):
        return False
    for participant, wanted in shards.items():
        participant.locks.acquire_all(wanted, transaction.id, LockStrength.UPDATE)
        term = participant.replica.led_term
        held = HeldLock(LockStrength.UPDATE, Timestamp(0), participant, term)
        for key in wanted:
            version = deleted.get(key, 0)
            if version != held.version:
                held = HeldLock(LockStrength.UPDATE, Timestamp(version), participant, term)
            locks[key] = held
    return True


async def lock_existing(
    transaction: Transaction, coordinator: Coordinator, key: bytes, strength: LockStrength
) -> Locked:
    """Lock a row if the statement sees one under the key. Raises: as `Transaction.lock`."""
    before, absent = transaction.locks.get(key), Locked(key, granted=False, value=None, changed=False)
    if transaction.isolation is not Isolation.READ_COMMITTED and await transaction.get(key) is None:
        return absent
    [locked] = await transaction.lock([key], strength, WaitPolicy.SKIP)
    if not locked.granted:
        _, value = await newest_settled(coordinator.router, key)
        if value is None and transaction.isolation is Isolation.READ_COMMITTED:
            return absent
        [locked] = await transaction.lock([key], strength, WaitPolicy.BLOCK)
    if locked.value is not None:
        return locked
    set_back(transaction, key, before)
    return absent


async def staying_row(transaction: Transaction, coordinator: Coordinator, key: bytes) -> tuple[int, bytes] | None:
    """The version and value of a row that others have locked, unless one of them may be deleting it."""
    others = coordinator.router.shard_of(key).locks.holders(key)
    if key in transaction.locks or not others or any(held is LockStrength.UPDATE for _, held in others):
        return None
    version, value = await newest_settled(coordinator.router, key)
    return None if value is None else (version, value)


async def lock_proposed(
    transaction: Transaction, coordinator: Coordinator, key: bytes, existing: LockStrength
) -> Locked:
    """Lock a key for writing if it is free, or the row there as `existing` says.

    Raises: as `Transaction.lock`.
    """
    before = transaction.locks.get(key)
    locked = transaction.lock_now(key, LockStrength.UPDATE)
    if locked is None:
        if existing is LockStrength.KEY_SHARE and (found := await staying_row(transaction, coordinator, key)):
            return _met(transaction, key, *found, held=False)
        [locked] = await transaction.lock([key], existing, WaitPolicy.BLOCK)
        if locked.value is None:  # two that both keep the weaker lock while they ask for the stronger would deadlock
            set_back(transaction, key, before)
            [locked] = await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
    if locked.value is None or key in transaction.writes.values:
        return locked
    if existing is not LockStrength.KEY_SHARE:
        _weaken(transaction, key, existing if before is None else max(existing, before.strength))
        return locked
    met = _met(transaction, key, transaction.locks[key].version, locked.value, held=before is not None)
    set_back(transaction, key, before)
    return met


def _met(transaction: Transaction, key: bytes, version: int, value: bytes, *, held: bool) -> Locked:
    """The row that keeps a proposed one out, which is only read."""
    changed = 0 < transaction.snapshot < version
    if changed and transaction.isolation is not Isolation.READ_COMMITTED:
        raise serialization_failure()
    if transaction.reads is not None:
        transaction.reads.keys[key] = None
    return Locked(key, granted=held, value=value, changed=changed)


def set_back(transaction: Transaction, key: bytes, before: HeldLock | None) -> None:
    """Hold the key's lock as before. Requires: the transaction has not written the key since."""
    if before is not None:
        _weaken(transaction, key, before.strength)
        return
    held = transaction.locks.pop(key)
    if held is not None:
        held.participant.locks.release(key, transaction.id)


def _weaken(transaction: Transaction, key: bytes, strength: LockStrength) -> None:
    held = transaction.locks[key]
    if held.strength > strength:
        held.participant.locks.downgrade(key, transaction.id, strength)
        transaction.locks[key] = HeldLock(strength, held.version, held.participant, held.term)
