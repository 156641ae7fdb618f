"""The calls of COMMIT up to its decision: marks, then a timestamp, then the record (rules R1 and R5).

Invariant: from before the timestamp is drawn until the outcome is in the engine, every written key has a mark or an
intent. The anchor's marks are only in memory, so only the tenure that has set them decides.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from shardforge.errors import DatabaseError, StorageError, TransactionError
from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler.waiting import settle
from shardforge.shard.command import AbortRecord, Commit, CommitRecord, KeyValue, Outcome, Prepare, record_of
from shardforge.shard.leader.bulk_loads import mark_large, way_cleared
from shardforge.shard.leader.endings import announce
from shardforge.shard.leader.leader import LOCKS_A_TURN, Holder, Leader, lost_locks
from shardforge.shard.leader.marks import PendingCommit, Phase
from shardforge.shard.leader.messages import (
    DONE,
    Decide,
    Decided,
    Done,
    Inquire,
    OnePhaseCommit,
    Prewrite,
    Reads,
    Settle,
)
from shardforge.shard.leader.validation import check_locks, check_reads, try_check_reads
from shardforge.storage.damage import DamageError


class Deciding:
    """The entry that commits a transaction. It goes on whatever becomes of the caller."""

    def __init__(self, leader: Leader, holder: Holder, commit: PendingCommit, told: Callable[[Outcome], None]) -> None:
        self._leader = leader
        self._holder = holder
        self._commit = commit
        self._told = told
        holder.busy += 1

    def done(self, outcome: Outcome) -> None:
        """The entry's fate is known. Writes that came with it need no `Finish`, unless the locks are many."""
        leader, holder, commit = self._leader, self._holder, self._commit
        holder.busy -= 1
        if not leader.over and commit.phase is Phase.MARKED:
            if outcome is Outcome.APPLIED:
                announce(leader, holder, commit)
                leader.pending.remove(commit)
                if len(holder.locks) <= LOCKS_A_TURN:
                    leader.dismiss(holder.txn)
                    leader.release(holder)
                holder.writes = ()
            elif outcome is Outcome.UNKNOWN:
                leader.leaders.renew(leader)
            else:
                leader.pending.remove(commit)
        leader.changed.send()
        self._told(outcome)


def try_commit(
    leader: Leader,
    txn: TxnId,
    lock_epoch: Timestamp,
    writes: Sequence[KeyValue],
    reads: Reads | None,
    told: Callable[[Outcome], None],
) -> Timestamp:
    """Order the commit of a transaction of this process, if nothing has to be waited for; else return 0.

    It needs no record. The caller knows the timestamp, and so can tell from the row whether the entry was applied.
    """
    if not leader.open or leader.streams or leader.expects_late_calls(txn):
        return Timestamp(0)
    timestamp = leader.oracle.try_next()  # nobody runs between this and the marks
    if timestamp is None or not leader.stands(txn, lock_epoch):
        return Timestamp(0)
    if reads is not None and not try_check_reads(leader, txn, reads, timestamp):
        return Timestamp(0)
    commit = PendingCommit(txn, timestamp, [key for key, _ in writes])
    commit.timestamp = timestamp
    if not leader.pending.add(commit):
        return Timestamp(0)
    holder = leader.holder(txn)
    holder.writes = writes
    leader.propose(Commit(txn, timestamp, leader.term, writes), Deciding(leader, holder, commit, told).done)
    return timestamp


async def one_phase_commit(leader: Leader, call: OnePhaseCommit) -> Decided:
    """See `OnePhaseCommit`."""
    known = await _earlier_decision(leader, call.txn, call.anchor) if leader.expects_late_calls(call.txn) else None
    if known is not None:
        return known
    holder = leader.holder(call.txn)
    try:
        await _mark(leader, holder, call.lock_epoch, call.anchor, call.writes)
        timestamp = leader.oracle.try_next() or await leader.oracle.next()
        return await _decide(leader, holder, call, timestamp)
    except (TransactionError, StorageError) as error:
        _refuse(holder, error)
        raise


async def prewrite(leader: Leader, call: Prewrite) -> Done:
    """See `Prewrite`."""
    holder = leader.holder(call.txn)
    if call.writes:
        await _mark(leader, holder, call.lock_epoch, call.anchor, call.writes)
    else:
        check_locks(leader, call.txn, call.lock_epoch)
        await mark_large(leader, holder, call)
    return DONE


async def _mark(
    leader: Leader, holder: Holder, lock_epoch: Timestamp, anchor: bytes, writes: Sequence[KeyValue]
) -> None:
    txn, pending = holder.txn, leader.pending
    keys = [key for key, _ in writes]
    leader.count(keys[0])
    if holder.busy:
        await leader.idle(txn)
    if leader.streams or pending.by_key.has_any(keys):
        await way_cleared(leader, holder, keys, resolved=False)
    leader.check_holder(holder)
    check_locks(leader, txn, lock_epoch)
    holder.writes = writes
    commit = pending.commits.get(txn)
    if commit is None:
        commit = PendingCommit(txn, leader.oracle.last, keys)
        added = pending.add(commit)
        assert added, "the way was cleared"
        if anchor not in leader.descriptor.span:
            commit.prepare(anchor)
            await leader.log(Prepare(txn, Timestamp(0), commit.floor, leader.term, anchor, writes), holder)
            commit.values = dict(writes)
    elif commit.ending:
        raise lost_locks()
    elif commit.phase is Phase.PREPARED and commit.values is None:
        # An earlier attempt has left intents, which keep their floor. They may not be all: two shards may be one now.
        pending.widen(commit, [key for key in keys if pending.by_key.get(key) is not commit])
        await leader.log(Prepare(txn, Timestamp(0), commit.floor, leader.term, anchor, writes), holder)


async def decide(leader: Leader, call: Decide) -> Decided:
    """See `Decide`."""
    known = await _earlier_decision(leader, call.txn, call.anchor) if leader.expects_late_calls(call.txn) else None
    if known is not None:
        return known
    holder = leader.holder(call.txn)
    try:
        return await _decide(leader, holder, call, call.timestamp)
    except (TransactionError, StorageError) as error:
        _refuse(holder, error)
        raise


def _refuse(holder: Holder, error: DatabaseError) -> None:
    if not isinstance(error, DamageError):  # the call is made again after the repair
        holder.refusal = error


async def _decide(leader: Leader, holder: Holder, call: OnePhaseCommit | Decide, timestamp: Timestamp) -> Decided:
    txn, anchor = call.txn, call.anchor
    if call.reads is not None:
        await check_reads(leader, txn, call.reads, timestamp)
    leader.check_holder(holder)
    check_locks(leader, txn, call.lock_epoch)
    commit = leader.pending.commits.get(txn)
    if holder.refusal is not None or commit is None or commit.ending:
        raise holder.refusal or lost_locks()
    commit.timestamp = timestamp
    fate: asyncio.Future[Outcome | None] = asyncio.get_running_loop().create_future()
    record = CommitRecord(
        txn, timestamp, leader.term, anchor, (), holder.writes if commit.phase is Phase.MARKED else ()
    )
    stored = partial(settle, fate, None) if call.early else None
    leader.propose(record, Deciding(leader, holder, commit, partial(settle, fate)).done, stored)
    outcome = await fate
    if outcome is None or outcome is Outcome.APPLIED:
        return Decided(timestamp, outcome is not None, txn not in leader.holders)
    known = await _earlier_decision(leader, txn, anchor)
    if known is None:
        raise leader.failure(outcome)
    return known


async def _earlier_decision(leader: Leader, txn: TxnId, anchor: bytes) -> Decided | None:
    await leader.idle(txn)
    record = record_of(leader.engine, anchor, txn)
    if record is not None and txn in leader.repeated:
        leader.ended.add(txn)  # another copy of the call may come when the record has gone
    return None if record is None else Decided(record.timestamp)


async def inquire(leader: Leader, call: Inquire | Settle) -> Decided:
    """Answer with the record, once no entry of the transaction is under way. Of two records the log keeps the first."""
    txn, anchor = call.txn, call.anchor
    aborts = isinstance(call, Settle) or call.abort
    if aborts:
        leader.repeated.add(txn)
    known = await _earlier_decision(leader, txn, anchor)
    if known is None and aborts:
        outcome = await leader.ordered(AbortRecord(txn, anchor))
        leader.has_strays = True
        known = await _earlier_decision(leader, txn, anchor)
        if known is None:
            raise leader.failure(outcome)
        leader.leaders.locks_lost += not known.timestamp
    return known or Decided(None)
