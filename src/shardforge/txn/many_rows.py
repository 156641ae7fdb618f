"""Locks and reads a *run* in one step: many existing rows of one shard, none of which the transaction has written.

An UPDATE or DELETE of a whole table would spend most of its time on one lock and one seek after the other.
These steps take a run as a whole or not at all. A run with an unusual row is left to `locking`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.ids import INFINITY, Timestamp
from shardforge.shard.calls.locks import LockRun, RunLocked
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Found, ReadKeys
from shardforge.shard.client.client import Shard
from shardforge.shard.leader.local import RUN_KEYS_MIN
from shardforge.shard.locks.key_spans import KeySpans, bounds_of
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.state.descriptor import META_START
from shardforge.txn.locking import note_lock
from shardforge.txn.rows import HeldLock, Locked

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


async def lock_run(transaction: Transaction, keys: Sequence[bytes], strength: LockStrength, before: int) -> bool:
    """Lock rows that nobody else holds, and that are as the snapshot has them. Else do nothing and return False.

    `before` counts the rows that the statement has locked. Once these are too many to remember, spans take the others
    at once, as they would at the next escalation.
    """
    shard, locks, coordinator = _plain_shard(transaction, keys), transaction.row_locks, transaction.coordinator
    if shard is None or not transaction.snapshot:
        return False
    as_spans = locks.spans is not None and coordinator.memory.are_many(before) and max(keys) < META_START
    locks.enter(transaction, shard)
    call = LockRun(transaction.id, locks.next_step(), keys, strength, transaction.snapshot, as_spans)
    try:
        answer: RunLocked = await shard.ask(call)
    except MovedError:
        return False
    except BaseException:
        locks.withdraw(transaction, shard, keys)
        raise
    if answer.versions is None or shard.retired:  # the reclaim has not heard of these locks (rule R6)
        return False
    locks.enter(transaction, shard, answer.lock_epoch)
    if as_spans:
        assert locks.spans is not None, "it has escalated"
        locks.spans.setdefault((strength, False), KeySpans()).widen(bounds_of(sorted(keys)))
    else:
        _note_locks(transaction, keys, strength, answer.versions)
    return True


def try_lock_rows(transaction: Transaction, keys: Sequence[bytes], strength: LockStrength) -> list[Locked] | None:
    """Lock a run as `lock_run` does and return its rows, if its leader is in this process. Else return None."""
    shard = _plain_shard(transaction, keys)
    if shard is None or shard.local is None:
        return None
    locks, rows = transaction.row_locks, shard.local.try_rows(keys)
    if rows is None:
        return None
    versions = [row[0] for row in rows]
    if 0 < transaction.snapshot < max(versions) or not locks.try_enter(transaction, shard):
        return None
    if not shard.local.try_lock_rows(transaction.id, locks.next_step(), keys, strength, rows):
        return None
    _note_locks(transaction, keys, strength, versions)
    return [Locked(key, granted=True, value=rows[place][1], changed=False) for place, key in enumerate(keys)]


def _note_locks(
    transaction: Transaction, keys: Sequence[bytes], strength: LockStrength, versions: Sequence[int]
) -> None:
    held = transaction.locks
    if held.has_any(keys):
        for place, key in enumerate(keys):
            note_lock(transaction, key, strength, (versions[place], b""))
        return
    if transaction.savepoints is not None:
        transaction.savepoints.lock_log += [(key, None) for key in keys]
    record = HeldLock(strength, Timestamp(versions[0]))
    for place, key in enumerate(keys):
        if versions[place] != record.version:
            record = HeldLock(strength, Timestamp(versions[place]))
        held[key] = record


async def locked_values(transaction: Transaction, keys: Sequence[bytes]) -> list[bytes] | None:
    """Return the values of a run that the transaction has locked, singly or by spans. None: `lock` has to read them."""
    shard = _plain_shard(transaction, keys)
    if shard is None:
        return None
    values: list[bytes] = []
    while len(values) < len(keys):
        try:
            found: Found = await shard.ask(ReadKeys(keys[len(values) :], INFINITY))
        except MovedError:
            return None
        for _, value in found.versions:
            if value is None:  # the locks are lost
                return None
            values.append(value)
    return values


def _plain_shard(transaction: Transaction, keys: Sequence[bytes]) -> Shard | None:
    """The shard of the keys, if they are a run."""
    if len(keys) < RUN_KEYS_MIN or not transaction.row_locks.is_plain:
        return None
    router = transaction.coordinator.router
    shard = router.shard_of(min(keys))
    if shard is not router.shard_of(max(keys)) or transaction.writes.values.has_any(keys):
        return None
    if transaction.streamed is not None and transaction.streamed.may_have_any(keys):
        return None
    return shard
