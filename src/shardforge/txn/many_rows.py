"""Locks and reads a *run* in one step. A run is many existing rows of one shard that the transaction has not written.

An UPDATE or DELETE of a whole table would otherwise spend most of its time locking and seeking row by row. These
functions handle either the whole run or none of it. A run that contains a special case falls back to `locking`.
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
from shardforge.txn.locking import record_lock
from shardforge.txn.rows import HeldLock, Locked

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


async def lock_run(transaction: Transaction, keys: Sequence[bytes], strength: LockStrength, before: int) -> bool:
    """Lock the rows if all are free and unchanged since the snapshot. Otherwise lock none and return False.

    `before` is the number of rows that the statement has already locked. Once those are too many to track individually,
    further runs take span locks directly, as the next escalation would do anyway.
    """
    shard, locks, coordinator = _run_shard(transaction, keys), transaction.row_locks, transaction.coordinator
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
    if answer.versions is None or shard.retired:  # a new leader would not know of these locks (rule R6)
        return False
    locks.enter(transaction, shard, answer.lock_epoch)
    if as_spans:
        assert locks.spans is not None, "it has escalated"
        locks.spans.setdefault((strength, False), KeySpans()).widen(bounds_of(sorted(keys)))
    else:
        _record_locks(transaction, keys, strength, answer.versions)
    return True


def try_lock_rows(transaction: Transaction, keys: Sequence[bytes], strength: LockStrength) -> list[Locked] | None:
    """Like `lock_run`, but only for a leader in this process. Return the rows, or None if they were not locked."""
    shard = _run_shard(transaction, keys)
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
    _record_locks(transaction, keys, strength, versions)
    return [Locked(key, granted=True, value=rows[index][1], changed=False) for index, key in enumerate(keys)]


def _record_locks(
    transaction: Transaction, keys: Sequence[bytes], strength: LockStrength, versions: Sequence[int]
) -> None:
    held = transaction.locks
    if held.has_any(keys):
        for index, key in enumerate(keys):
            record_lock(transaction, key, strength, (versions[index], b""))
        return
    if transaction.savepoints is not None:
        transaction.savepoints.lock_log += [(key, None) for key in keys]
    record = HeldLock(strength, Timestamp(versions[0]))
    for index, key in enumerate(keys):
        if versions[index] != record.version:
            record = HeldLock(strength, Timestamp(versions[index]))
        held[key] = record


async def locked_values(transaction: Transaction, keys: Sequence[bytes]) -> list[bytes] | None:
    """Return the values of a run that is covered by row or span locks, or None if `lock` has to read them."""
    shard = _run_shard(transaction, keys)
    if shard is None:
        return None
    values: list[bytes] = []
    while len(values) < len(keys):
        try:
            found: Found = await shard.ask(ReadKeys(keys[len(values) :], INFINITY))
        except MovedError:
            return None
        for _, value in found.versions:
            if value is None:  # the locks have been lost
                return None
            values.append(value)
    return values


def _run_shard(transaction: Transaction, keys: Sequence[bytes]) -> Shard | None:
    """Return the shard of the keys if they form a run, and None otherwise."""
    if len(keys) < RUN_KEYS_MIN or not transaction.row_locks.is_plain:
        return None
    router = transaction.coordinator.router
    shard = router.shard_of(min(keys))
    if shard is not router.shard_of(max(keys)) or transaction.writes.values.has_any(keys):
        return None
    if transaction.streamed is not None and transaction.streamed.may_have_any(keys):
        return None
    return shard
