"""The calls of COMMIT up to its decision: prewrites, then a timestamp, then the record (rules R1 and R5).

A call joins the next turn (`allocation`), and is answered when its entry is applied. Only one that has to wait for
another commit, or has many reads to check, takes a task.
Invariant: from before the timestamp is allocated until the outcome is in the engine, every written key has a pending
commit or an intent. The anchor's pending commit is only in memory, so only the tenure that has made it decides.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Generic, TypeVar

from shardforge.errors import DatabaseError, StorageError, TransactionError
from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.messages import (
    DONE,
    Answer,
    Decide,
    Decided,
    Done,
    Handled,
    Inquire,
    OnePhaseCommit,
    Prewrite,
    Prewritten,
    Reads,
    Settle,
    TxnCall,
)
from shardforge.shard.calls.replies import Later
from shardforge.shard.leader.allocation import Writer
from shardforge.shard.leader.bulk_loads import is_way_clear, prewrite_large, way_cleared
from shardforge.shard.leader.endings import announce
from shardforge.shard.leader.leader import LOCKS_A_TURN, Leader, lost_locks
from shardforge.shard.leader.validation import check_locks, check_reads, try_check_reads
from shardforge.shard.locks.pending import PendingCommit, Phase
from shardforge.shard.state.command import AbortRecord, Commit, CommitRecord, KeyValue, Outcome, Prepare, record_of
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError

A = TypeVar("A", bound=Answer)


class _CommitCall(Writer, Generic[A]):
    """A call on its way from its arrival to its answer."""

    def __init__(self, leader: Leader, call: TxnCall[A], lock_epoch: Timestamp) -> None:
        super().__init__(leader)
        self._answer: Later[A] = Later()
        self._asked = call
        self._holder = leader.holder(call.txn)
        self._lock_epoch = lock_epoch
        self._has_waited = False

    def join_turn(self) -> Later[A]:
        """Go on in the next turn."""
        self.leader.leaders.allocation.add(self)
        return self._answer

    def fail(self, error: DatabaseError) -> None:
        """Answer with an error. The pending commit stays until `Finish`."""
        self._answer.settle(error)

    def _check(self) -> None:
        """Raise unless the tenure, the transaction and its locks have lasted until now (rules R4 and R8)."""
        self.leader.check_holder(self._holder)
        check_locks(self.leader, self._holder.txn, self._lock_epoch)

    def _try_prewrite(self, writes: Sequence[KeyValue]) -> PendingCommit | None:
        """Prewrite the keys, or wait for what is in the way and join a later turn."""
        leader, holder, pending = self.leader, self._holder, self.leader.pending
        keys = [key for key, _ in writes]
        self._check()
        crowded = bool(leader.streams) or pending.has_any(keys)
        if holder.busy or (crowded and not is_way_clear(leader, holder, keys, resolved=False)):
            self._in_task(partial(self._wait_for_way, keys))
            return None
        leader.count(keys[0])
        holder.writes = writes
        commit = pending.commits.get(holder.txn)
        if commit is None:
            commit = PendingCommit(holder.txn, leader.oracle.last, keys)
            added = pending.add(commit)
            assert added, "the way is clear"
        elif commit.ending:
            raise lost_locks()
        elif commit.phase is Phase.PREPARED and commit.values is None:
            # An earlier attempt has left intents, which keep their floor. A merge may have brought further keys.
            pending.widen(commit, [key for key in keys if pending.by_key.get(key) is not commit])
        return commit

    async def _wait_for_way(self, keys: list[bytes]) -> None:
        await self.leader.idle(self._holder.txn)
        await way_cleared(self.leader, self._holder, keys, resolved=False)
        self.join_turn()

    def _in_task(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step that waits. If it meets damage, the call begins again after the repair."""
        callers, self._answer, self._has_waited = self._answer, Later(), True
        self.leader.leaders.resume(self.leader, self._asked, callers, self._answer_after(step, self._answer))

    async def _answer_after(self, step: Callable[[], Awaitable[None]], answer: Later[A]) -> A:
        try:
            await step()
        except (DamageError, EngineClosedError):
            raise
        except DatabaseError as error:
            self.fail(error)
        return await answer.wait()


# ---- the first phase -----------------------------------------------------------------------------


def prewrite(leader: Leader, call: Prewrite) -> Handled[Done | Prewritten]:
    """Answer when the keys are prewritten. A shard without the anchor waits for its intents, which outlive a leader."""
    if call.writes:
        return _Prewriting(leader, call).join_turn()
    holder = leader.holder(call.txn)
    check_locks(leader, call.txn, call.lock_epoch)
    return prewrite_large(leader, holder, call)


class _Prewriting(_CommitCall[Done | Prewritten]):
    """The intents are replicated while the timestamp is allocated. Whichever comes last answers."""

    def __init__(self, leader: Leader, call: Prewrite) -> None:
        super().__init__(leader, call, call.lock_epoch)
        self._call = call
        self._result: Done | Prewritten | None = None if call.allocates else DONE
        self._replicating = False

    def prewrite(self) -> int:
        leader, call = self.leader, self._call
        commit = self._try_prewrite(call.writes)
        if commit is None:
            return 0
        if commit.phase is Phase.PREWRITTEN and call.anchor not in leader.descriptor.span:
            commit.prepare(call.anchor)
        if commit.phase is Phase.PREPARED and commit.values is None:
            self._holder.busy += 1
            self._holder.committing = self._replicating = True
            intents = Prepare(call.txn, Timestamp(0), commit.floor, leader.term, call.anchor, call.writes)
            leader.propose(intents, self._applied)
        self._answer_if_ready()
        return 1 if call.allocates else 0

    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        self._check()
        self._result = Prewritten(timestamps[first])
        self._answer_if_ready()

    def _answer_if_ready(self) -> None:
        if self._result is not None and not self._replicating:
            self._answer.settle(self._result)

    def _applied(self, outcome: Outcome) -> None:
        leader = self.leader
        self._holder.busy -= 1
        leader.changed.send()
        if outcome is not Outcome.APPLIED or leader.over:
            self.fail(leader.failure(outcome))
            return
        commit = leader.pending.commits.get(self._holder.txn)
        if commit is not None:
            commit.values = dict(self._call.writes)
        self._replicating = False
        self._answer_if_ready()


# ---- the decision --------------------------------------------------------------------------------


def decide(leader: Leader, call: OnePhaseCommit | Decide) -> Handled[Decided]:
    """Answer when the record is applied. A call that may be a copy gets the record of the first, if there is one."""
    if leader.expects_late_calls(call.txn):
        return _decide_once(leader, call)
    return Decision(leader, call, local=False).join_turn()


async def _decide_once(leader: Leader, call: OnePhaseCommit | Decide) -> Decided:
    known = await _earlier_decision(leader, call.txn, call.anchor)
    return known or await Decision(leader, call, local=False).join_turn().wait()


class Decision(_CommitCall[Decided]):
    """The call whose entry commits a transaction. It goes on whatever becomes of the caller."""

    def __init__(self, leader: Leader, call: OnePhaseCommit | Decide, *, local: bool) -> None:
        """`local`: the caller keeps this object, so a commit that does not wait needs no record."""
        super().__init__(leader, call, call.lock_epoch)
        self.unrecorded: Timestamp | None = None
        """The timestamp of an entry without a record. The caller can tell from its rows whether that was applied."""
        self._call = call
        self._local = local
        self._timestamp = Timestamp(0)

    def prewrite(self) -> int:
        """A commit in two phases is prewritten already, and has its timestamp."""
        call = self._call
        if isinstance(call, OnePhaseCommit):
            return 0 if self._try_prewrite(call.writes) is None else 1
        self.stamp((call.timestamp,), 0)
        return 0

    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        """Check the reads (rule R3), and order the entry."""
        commit, reads = self._standing_commit(), self._call.reads
        self._timestamp = timestamps[first]
        # A scan without a snapshot passes a commit above the last timestamp that its process has heard of (rule R2).
        if commit.phase is Phase.PREWRITTEN:  # intents keep their floor until `Finish`, as theirs may be reserved
            self.leader.oracle.hear(self._timestamp)
            commit.timestamp = self._timestamp
        if reads is None or try_check_reads(self.leader, commit.txn, reads, self._timestamp):
            self._order(commit)
        else:  # by then the later commits of this turn have their timestamps, and are no conflict
            self._in_task(partial(self._check_slowly, reads))

    async def _check_slowly(self, reads: Reads) -> None:
        await check_reads(self.leader, self._holder.txn, reads, self._timestamp)
        self._order(self._standing_commit())

    def fail(self, error: DatabaseError) -> None:
        """The caller believes a refusal, so every copy of the call gets it too."""
        if isinstance(error, (TransactionError, StorageError)):
            self._holder.refusal = error
        self._answer.settle(error)

    def _standing_commit(self) -> PendingCommit:
        self._check()
        commit = self.leader.pending.commits.get(self._holder.txn)
        if self._holder.refusal is not None or commit is None or commit.ending:
            raise self._holder.refusal or lost_locks()
        return commit

    def _order(self, commit: PendingCommit) -> None:
        leader, holder, timestamp = self.leader, self._holder, self._timestamp
        holder.busy += 1
        if self._local and not self._has_waited:
            self.unrecorded = timestamp
            leader.propose(Commit(holder.txn, timestamp, leader.term, holder.writes), self._applied)
        else:
            writes = holder.writes if commit.phase is Phase.PREWRITTEN else ()
            record = CommitRecord(holder.txn, timestamp, leader.term, self._call.anchor, (), writes)
            leader.propose(record, self._applied, self._stored if self._call.early else None)

    def _stored(self) -> None:
        self._answer.settle(Decided(self._timestamp, final=False))

    def _applied(self, outcome: Outcome) -> None:
        """The entry's fate is known. Writes that came with it need no `Finish`, unless the locks are many."""
        leader, holder = self.leader, self._holder
        holder.busy -= 1
        commit = None if leader.over else leader.pending.commits.get(holder.txn)
        if outcome is Outcome.UNKNOWN:
            leader.leaders.renew(leader)
        elif commit is not None and commit.phase is Phase.PREWRITTEN:
            if outcome is Outcome.APPLIED:
                announce(leader, holder, commit)
            leader.pending.remove(commit)
            holder.writes = ()
            if outcome is Outcome.APPLIED and len(holder.locks) <= LOCKS_A_TURN:
                leader.dismiss(holder.txn)
                leader.release(holder)
        leader.changed.send()
        if outcome is Outcome.APPLIED:
            self._answer.settle(Decided(self._timestamp, True, holder.txn not in leader.holders))
        elif self.unrecorded is not None:
            self.fail(leader.failure(outcome))
        else:
            self._in_task(partial(self._explain, outcome))

    async def _explain(self, outcome: Outcome) -> None:
        """The log has not taken the record, perhaps because another one was there first."""
        known = await _earlier_decision(self.leader, self._holder.txn, self._call.anchor)
        if known is None:
            raise self.leader.failure(outcome)
        self._answer.settle(known)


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
