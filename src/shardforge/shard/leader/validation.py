"""Validates a commit after its timestamp is allocated: its locks must be held and its reads unchanged (rule R3).

Only serializable transactions send a read set. It counts as changed if another transaction wrote to one of its keys or
spans after the snapshot, or has a pending commit there that may get an earlier timestamp than this commit. In a
span of tables with a shard key, only the keys of the scanned index count.

Validating many rows yields to other tasks. That is safe, because any commit that starts in the meantime gets a later
timestamp.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits
from shardforge.encoding.colocated_indexes import ColocatedIndex
from shardforge.errors import DatabaseError, TransactionError
from shardforge.ids import INFINITY, Bounds, Timestamp, TxnId
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import unbroken, yield_now
from shardforge.shard.calls.commits import Check, Reads
from shardforge.shard.calls.messages import DONE, Done, Handled
from shardforge.shard.leader.leader import Leader, lost_locks
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.replica.reader import ShardReader
from shardforge.storage import mvcc
from shardforge.storage.engine import Outline
from shardforge.storage.index_changes import ChangeSearch

CHECKS_A_TURN: Final = limits.declare(__name__, "CHECKS_A_TURN", 256, small=2)
"""The number of keys or spans that are validated between yields."""


def check(leader: Leader, call: Check) -> Handled[Done]:
    """Raise 40001 if validation fails. A pending commit that may come first fails it too, without a wait."""
    if call.timestamp != INFINITY and call.txn in leader.holders:
        leader.holders[call.txn].committing = True
    if call.reads is not None and not try_check_reads(leader, call.txn, call.reads, call.timestamp):
        return _check_slowly(leader, call, call.reads)
    check_locks(leader, call.txn, call.lock_epoch)
    return DONE


async def _check_slowly(leader: Leader, call: Check, reads: Reads) -> Done:
    await check_reads(leader, call.txn, reads, call.timestamp)
    check_locks(leader, call.txn, call.lock_epoch)
    return DONE


def check_locks(leader: Leader, txn: TxnId, lock_epoch: Timestamp) -> None:
    """Raise 40001 unless the transaction has held its locks continuously (rule R4)."""
    leader.check()
    if not leader.stands(txn, lock_epoch):
        raise lost_locks()


async def check_reads(leader: Leader, txn: TxnId, reads: Reads, until: Timestamp) -> None:
    """Raise 40001 if another transaction wrote, or may still write, to the read set after the snapshot."""
    since = reads.snapshot
    leader.check()
    for number, key in enumerate(reads.keys, 1):
        if _key_changed(leader, txn, key, since, until):
            raise _dependency_failure()
        if not number % CHECKS_A_TURN:
            await yield_now()
            leader.check()
    for number, span in enumerate(reads.spans, 1):
        only = reads.indexes.get(number - 1)
        index = None if only is None else ColocatedIndex(only[0], only[1])
        if await _span_changed(leader, txn, span, index, since, until):
            raise _dependency_failure()
        if not number % CHECKS_A_TURN:
            await yield_now()
        leader.check()
    if since < leader.machine.collected:  # a tombstone may have been garbage-collected
        raise _dependency_failure()


def try_check_reads(leader: Leader, txn: TxnId, reads: Reads, until: Timestamp) -> bool:
    """Return whether `check_reads` passes without yielding."""
    checking = check_reads(leader, txn, reads, until)
    try:
        unbroken(checking.send, None)
    except StopIteration:
        return True
    except DatabaseError, DeclinedError:  # the caller's fallback to `check_reads` reports the cause
        return False
    checking.close()
    return False


def _key_changed(shard: ShardReader, txn: TxnId, key: bytes, since: Timestamp, until: Timestamp) -> bool:
    commit = shard.pending.on(key)
    while commit is not None:
        if commit.txn != txn and _may_commit_between(commit, since, until):
            return True
        commit = commit.below.get(key)
    return since < shard.changed_at(key)


async def _span_changed(
    leader: Leader, txn: TxnId, span: Bounds, index: ColocatedIndex | None, since: Timestamp, until: Timestamp
) -> bool:
    start, end = span
    for commit in leader.pending.commits.values():
        if commit.txn != txn and _may_commit_between(commit, since, until) and commit.touches(start, end, index):
            return True
    if index is not None:
        search = ChangeSearch(leader.engine, leader.gaps, index, span, since, until)
        try:
            while search.step():
                await yield_now()
                leader.check()  # after the tenure, the vacancies may describe another engine
        finally:
            search.close()
        return search.found
    for number, found in enumerate(mvcc.version_portions(Outline(leader.engine), start, end, since, until)):
        if found:
            return True
        if number:
            await yield_now()
    return False


def _may_commit_between(commit: PendingCommit, since: Timestamp, until: Timestamp) -> bool:
    if commit.timestamp:
        return since < commit.timestamp <= until
    return commit.floor < until


def _dependency_failure() -> TransactionError:
    return TransactionError(
        "could not serialize access due to read/write dependencies among transactions",
        "40001",
        hint="The transaction might succeed if retried.",
    )


HANDLERS: Final = [Check.answered_by(check)]
