"""Ends a transaction in a shard: resolves or removes its intents, and releases its locks.

An *intent* is a stored provisional write, and to *resolve* it is to turn it into a row version. The transaction sends
`Finish` once its outcome is known. `try_finish` ends a small transaction immediately, and `finish_slowly` ends any
other in a task.

Once a pending commit is COMMITTED, readers see its values immediately. They do not wait for the log entries that
resolve its intents.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from functools import partial
from itertools import islice
from typing import Any, Final

from shardforge import limits
from shardforge.errors import DatabaseError
from shardforge.ids import TxnId
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, run_preemptible, yield_now
from shardforge.shard.calls.commits import Finish, ForgetRecords, ListPending, PendingTxns
from shardforge.shard.calls.messages import DONE, Done
from shardforge.shard.calls.verdicts import ABORTED, Committed, Verdict, timestamp_of, verdict_of
from shardforge.shard.leader.garbage import note_superseded
from shardforge.shard.leader.leader import LOCKS_A_TURN, Holder, Leader, lost_locks
from shardforge.shard.leader.resolution import Resolution
from shardforge.shard.leader.span_resolution import SpanResolution
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.state.command import Forget, KeyValue, Link, Outcome
from shardforge.shard.state.weights import size_of
from shardforge.storage import mvcc

STEP: Final = limits.declare(__name__, "STEP", 1_000, small=2)
"""The number of keys that a large transaction processes between yields. That takes a few milliseconds."""


def announce(leader: Leader, holder: Holder | None, commit: PendingCommit) -> None:
    """Notify the listeners and the garbage collector of a small commit."""
    leader.oracle.hear(commit.timestamp)
    for listener in leader.listeners:
        listener.note(commit.keys, commit.timestamp)
    if holder is not None and holder.writes:
        note_superseded(leader.garbage, holder.writes, holder.locks, commit.timestamp, rewrites=holder.rewrites)
    elif commit.keys:  # an earlier leader wrote its intents
        leader.note_unqueued(commit.timestamp)


def finish(leader: Leader, call: Finish) -> Done | Coroutine[Any, Any, Done]:
    """End a transaction. First wait for its in-flight entries, which must precede their resolution in the log."""
    verdict = verdict_of(call.timestamp)
    if call.abandoned:
        leader.ended.add(call.txn)
    if not call.ahead and leader.stands(call.txn, call.lock_epoch) and try_finish(leader, call.txn, verdict):
        return DONE
    return _finish(leader, call, verdict)


async def _finish(leader: Leader, call: Finish, verdict: Verdict) -> Done:
    had_locks = leader.stands(call.txn, call.lock_epoch)
    await asyncio.wait({leader.tasks.spawn(finish_slowly(leader, call.txn, verdict, ahead=call.ahead))})
    leader.check()
    if not had_locks:
        raise lost_locks()
    return DONE


def try_finish(leader: Leader, txn: TxnId, verdict: Verdict) -> bool:
    """End a small transaction without waiting. Return False if `finish_slowly` is needed."""
    holder, commit = leader.holders.get(txn), leader.pending.commits.get(txn)
    if holder is not None and (holder.busy or holder.streamed is not None or len(holder.locks) > LOCKS_A_TURN):
        return False
    if commit is not None and not commit.ending:
        if commit.files or commit.spans is not None or len(commit.keys) > STEP:
            return False
        prepared = commit.end()
        if isinstance(verdict, Committed):
            commit.timestamp = verdict.timestamp
            announce(leader, holder, commit)
        _resolve(leader, commit, prepared, verdict, 0 if holder is None else size_of(holder.writes))
    leader.dismiss(txn)
    if holder is not None:
        leader.release(holder)
    return True


def _resolve(leader: Leader, commit: PendingCommit, prepared: bool, verdict: Verdict, size: int) -> None:
    if not prepared:
        leader.pending.remove(commit)
        return
    if isinstance(verdict, Committed):
        commit.show()
    # Later writers of these keys come after the resolution in the log. Readers wait until aborted intents are removed.
    if commit.spans is None:
        Resolution(leader, commit.txn, verdict, commit.intents, size).begin(deferred=commit.committed)
    else:
        SpanResolution(leader, commit.txn, verdict, commit.spans).begin()
    commit.wake_waiters()


async def finish_slowly(leader: Leader, txn: TxnId, verdict: Verdict, *, ahead: bool) -> None:
    """End any transaction, yielding as needed. `ahead` means that the oracle may not have reached the timestamp."""
    if ahead and txn not in leader.pending.commits and timestamp_of(verdict) > leader.oracle.last:
        await leader.oracle.reach(timestamp_of(verdict))  # the next holder of any of its locks must see its rows
    await leader.idle(txn)
    holder, commit = leader.dismiss(txn) or Holder(txn), leader.pending.commits.get(txn)
    streamed = holder.streamed
    if commit is None:
        if streamed is not None:
            leader.ended.add(txn)
            keys: list[bytes] = await run_preemptible(Pile, each(streamed))
            Resolution(leader, txn, ABORTED, keys, holder.streamed_bytes).begin(deferred=False)
        if holder.written is not None:
            SpanResolution(leader, txn, ABORTED, holder.written).begin()
    elif not commit.ending:
        prepared = commit.end()
        try:
            await _end_pending(leader, commit, verdict, ahead)
        except DatabaseError:
            leader.renew()  # the next tenure recovers the intents
            raise
        if commit.intents and streamed is None and not holder.writes:  # an earlier leader wrote its intents
            leader.note_unqueued(timestamp_of(verdict))
        _resolve(leader, commit, prepared, verdict, holder.streamed_bytes or size_of(holder.writes))
    written = iter(holder.writes) if streamed is None else map(_as_write, streamed.items())
    while isinstance(verdict, Committed) and holder.written is None and (portion := list(islice(written, STEP))):
        note_superseded(leader.garbage, portion, holder.locks, verdict.timestamp, rewrites=holder.rewrites)
        await yield_now()
    releasing = leader.release(holder)
    if releasing is not None:
        await releasing


def _as_write(item: tuple[bytes, bool]) -> KeyValue:
    return item[0], b"" if item[1] else None


async def _end_pending(leader: Leader, commit: PendingCommit, verdict: Verdict, ahead: bool) -> None:
    """Ingest or drop the files of a large commit, and notify the listeners. Its intents are left unresolved."""
    for first in commit.files:  # one entry per file, so that other commits can run in between
        await leader.log(Link(commit.txn, timestamp_of(verdict), (first,)))
    keys = commit.keys
    if isinstance(verdict, Committed):
        timestamp = verdict.timestamp
        if ahead and timestamp > leader.oracle.last:
            await leader.oracle.reach(timestamp)
        leader.oracle.hear(timestamp)
        commit.timestamp = timestamp
        for start in range(0, len(keys) if leader.listeners else 0, STEP):
            for listener in leader.listeners:
                listener.note(keys[start : start + STEP], timestamp)
            await yield_now()
    for start in range(len(commit.intents), len(keys), STEP):  # these keys came in the files
        leader.pending.release(commit, keys[start : start + STEP])
        await yield_now()
    commit.keys, commit.files = commit.intents, ()


def list_pending(leader: Leader, _call: ListPending) -> PendingTxns:
    """List the transactions whose commit records may still be needed."""
    return PendingTxns(list(leader.pending.commits))


def forget_records(leader: Leader, call: ForgetRecords) -> Done:
    """Propose the removal of commit records with the next entry, without waiting. Leftovers are cleaned up later."""
    done = partial(_on_forget_outcome, leader)
    for txn, anchor in call.records:
        # A second removal would put the anchor, which may be an erased row's key, into the log again.
        if mvcc.record(leader.engine, anchor, txn) is None:
            leader.has_strays = True  # in case it has not been applied yet
        else:
            leader.defer(Forget(txn, anchor), done)
    return DONE


def _on_forget_outcome(leader: Leader, outcome: Outcome) -> None:
    if outcome is not Outcome.APPLIED:
        leader.has_strays = True


HANDLERS: Final = [
    Finish.answered_by(finish),
    ListPending.answered_by(list_pending),
    ForgetRecords.answered_by(forget_records),
]
