"""A leader's side of COMMIT, up to the decision. `txn/commit.py` is the caller's side, and `endings` does the rest.

A transaction that has written in one shard sends `OnePhaseCommit`. The leader prewrites its keys, allocates a
timestamp, checks its reads, and proposes one entry with the new versions.

A transaction that has written in several shards first sends `Prewrite` to each of them. Then it sends `Decide` to the
shard of its anchor, whose entry holds the commit record. Whoever has missed the outcome asks there by `Inquire` or
`Settle` (rule R5).

To *prewrite* keys is to add a pending commit for them, which makes their readers wait (rule R2). The calls that arrive
together prewrite in the next turn, and share one allocation of timestamps (`allocation`). They go on by callbacks.
A call gets a task only if it must wait for another commit, has many reads to check, or has failed in the log.

Invariant: from before a commit's timestamp is allocated until its outcome is in the engine, every written key has a
pending commit or an intent (rule R1). The anchor's pending commit is only in memory, so only the tenure that has made
it may decide.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from shardforge.errors import DatabaseError, StorageError, TransactionError
from shardforge.ids import Timestamp, TxnId
from shardforge.shard.calls.commits import Decide, Decided, Inquire, OnePhaseCommit, Prewrite, Prewritten, Reads, Settle
from shardforge.shard.calls.messages import DONE, Answer, Done, Handled, TxnCall
from shardforge.shard.calls.replies import Later
from shardforge.shard.client.door import LocalDecision
from shardforge.shard.leader.allocation import Writer
from shardforge.shard.leader.bulk_loads import is_way_clear, prewrite_large, way_cleared
from shardforge.shard.leader.endings import announce
from shardforge.shard.leader.leader import LOCKS_A_TURN, Leader, lost_locks
from shardforge.shard.leader.validation import check_locks, check_reads, try_check_reads
from shardforge.shard.locks.pending import PendingCommit, Phase
from shardforge.shard.state.command import AbortRecord, Commit, CommitRecord, KeyValue, Outcome, Prepare, record_of
from shardforge.shard.state.parcels import fit_a_parcel
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError

# Compiled code looks the members of these enumerations up at each use.
_APPLIED: Final = Outcome.APPLIED
_PREWRITTEN: Final = Phase.PREWRITTEN


class _CommitCall[A: Answer](Writer):
    """The state and the steps that `Prewrite` and the deciding calls share, from a call's arrival to its answer."""

    def __init__(self, leader: Leader, call: TxnCall[A], lock_epoch: Timestamp, answer: Later[A]) -> None:
        self.leader = leader
        self._answer = answer
        self._original_call = call
        """The leader runs this call again from its beginning if a step meets damaged files."""
        self._holder = leader.holder(call.txn)
        self._lock_epoch = lock_epoch
        self._has_waited = False
        """Whether one of the call's steps has needed a task."""

    def join_turn(self) -> Later[A]:
        """Have `prewrite` called in the next turn, and return the call's future answer."""
        self.leader.allocation.add(self)
        return self._answer

    def fail(self, error: DatabaseError) -> None:
        """Answer the call with an error. A pending commit that it has added stays until the caller sends `Finish`."""
        self._answer.settle(error)

    def _check_still_valid(self) -> None:
        """Raise MovedError if the tenure is over, and 40001 if the transaction or its locks are (rules R4 and R8)."""
        self.leader.check_holder(self._holder)
        check_locks(self.leader, self._holder.txn, self._lock_epoch)

    def _try_prewrite(self, writes: Sequence[KeyValue]) -> PendingCommit | None:
        """Prewrite the keys of the writes, and return the transaction's pending commit.

        Return None if another transaction may still commit one of the keys, or if an earlier command of this one is
        under way. A task then waits for that to end, and lets the call join a later turn.
        """
        leader, holder, pending = self.leader, self._holder, self.leader.pending
        keys = [key for key, _ in writes]
        self._check_still_valid()
        may_conflict = bool(leader.streams) or pending.has_any(keys)
        if holder.busy or (may_conflict and not is_way_clear(leader, holder, keys, resolved=False)):
            self._in_task(partial(self._retry_when_clear, keys))
            return None
        leader.load.count_commit(keys, holder.locks)
        holder.writes = writes
        commit = pending.commits.get(holder.txn)
        if commit is None:
            commit = PendingCommit(holder.txn, leader.oracle.last, keys)
            added = pending.add(commit)
            assert added, "no other transaction is committing these keys"
        elif commit.ending:
            raise lost_locks()
        elif commit.phase is Phase.PREPARED and commit.values is None:
            # This tenure has found the intents of an earlier attempt, and keeps their pending commit with its floor.
            # If the shard was merged since, the transaction has further keys here.
            pending.widen(commit, [key for key in keys if pending.by_key.get(key) is not commit])
        return commit

    async def _retry_when_clear(self, keys: list[bytes]) -> None:
        """Wait until nothing keeps the keys from being prewritten, and try again in the next turn."""
        await self.leader.idle(self._holder.txn)
        await way_cleared(self.leader, self._holder, keys, resolved=False)
        self.join_turn()

    def _in_task(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step that has to wait in a task.

        From now on the caller gets its answer from that task, and the later steps answer the task. So the task can run
        the whole call again after a repair, if the step meets damaged files.
        """
        to_caller, self._answer, self._has_waited = self._answer, Later(), True
        self.leader.resume(self._original_call, to_caller, self._answer_after(step, self._answer))

    async def _answer_after(self, step: Callable[[], Awaitable[None]], answer: Later[A]) -> A:
        """Run the step, and return the answer that it or a later step gives. `Leader.resume` deals with damage."""
        try:
            await step()
        except DamageError, EngineClosedError:
            raise
        except DatabaseError as error:
            self.fail(error)
        return await answer.wait()


# ---- the first phase -----------------------------------------------------------------------------


def prewrite(leader: Leader, call: Prewrite) -> Handled[Done | Prewritten]:
    """Prewrite a transaction's keys in this shard, and allocate a timestamp if the call asks for one.

    Every shard but the anchor's also replicates the writes as intents, because these must outlive its leader.
    A call without writes comes from a large transaction, which has sent its rows ahead (`bulk_loads`).
    """
    if call.writes:
        return _Prewriting(leader, call).join_turn()
    holder = leader.holder(call.txn)
    holder.rewrites = call.rewrites
    check_locks(leader, call.txn, call.lock_epoch)
    return prewrite_large(leader, holder, call)


class _Prewriting(_CommitCall[Done | Prewritten]):
    """A `Prewrite` under way. Its intents are replicated while its timestamp is allocated, and it waits for both."""

    def __init__(self, leader: Leader, call: Prewrite) -> None:
        super().__init__(leader, call, call.lock_epoch, Later())
        self._call = call
        self._result: Done | Prewritten | None = None if call.allocates else DONE
        """The answer, or None while the timestamp for it is missing."""
        self._replicating = False
        """Whether the intents are on their way through the log."""

    def prewrite(self) -> int:
        """Prewrite the keys, and propose the intents unless the anchor is here or they are replicated already."""
        leader, call = self.leader, self._call
        self._holder.rewrites = call.rewrites
        commit = self._try_prewrite(call.writes)
        if commit is None:
            return 0
        is_first = commit.phase is _PREWRITTEN  # else an earlier tenure may have left single intents
        if is_first and call.anchor not in leader.descriptor.span:
            commit.prepare(call.anchor)
        if commit.phase is Phase.PREPARED and commit.values is None:
            self._holder.busy += 1
            self._holder.committing = self._replicating = True
            is_parcel = is_first and fit_a_parcel(call.writes)
            intents = Prepare(call.txn, Timestamp(0), commit.floor, leader.term, call.anchor, call.writes, is_parcel)
            leader.propose(intents, self._on_outcome)
        self._answer_if_ready()
        return 1 if call.allocates else 0

    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        """Take the timestamp. The roster has come with it, and may show that the caller is dead (rule R8)."""
        self._check_still_valid()
        self._result = Prewritten(timestamps[first])
        self._answer_if_ready()

    def _answer_if_ready(self) -> None:
        if self._result is not None and not self._replicating:
            self._answer.settle(self._result)

    def _on_outcome(self, outcome: Outcome) -> None:
        """Act on the outcome of the intents' entry. Their values stay in memory, so nobody has to read them back."""
        leader = self.leader
        self._holder.busy -= 1
        leader.changed.send()
        if outcome is not _APPLIED or leader.over:
            self.fail(leader.failure(outcome))
            return
        commit = leader.pending.commits.get(self._holder.txn)
        if commit is not None:
            commit.values = dict(self._call.writes)
        self._replicating = False
        self._answer_if_ready()


# ---- the decision --------------------------------------------------------------------------------


def decide(leader: Leader, call: OnePhaseCommit | Decide) -> Handled[Decided]:
    """Commit a transaction, and answer when its entry is applied.

    If the call may be a repetition, an earlier copy may have decided already. Its commit record is then the answer.
    """
    if leader.expects_late_calls(call.txn):
        return _decide_unless_decided(leader, call)
    return Decision(leader, call).join_turn()


async def _decide_unless_decided(leader: Leader, call: OnePhaseCommit | Decide) -> Decided:
    known = await _recorded_decision(leader, call.txn, call.anchor)
    return known or await Decision(leader, call).join_turn().wait()


class Decision(_CommitCall[Decided]):
    """A `OnePhaseCommit` or a `Decide` under way. Its entry commits the transaction, even if the caller has gone."""

    def __init__(self, leader: Leader, call: OnePhaseCommit | Decide, local: LocalDecision | None = None) -> None:
        """A caller in the leader's own process passes `local`, and gets its answer there.

        No message to such a caller can be lost. So its commit needs no record, unless a step has to wait.
        """
        super().__init__(leader, call, call.lock_epoch, Later() if local is None else local)
        self._call = call
        self._local = local
        self._timestamp = Timestamp(0)

    def prewrite(self) -> int:
        """Prewrite the keys of a `OnePhaseCommit`. A `Decide` is prewritten and has its timestamp, so it goes on."""
        call = self._call
        if isinstance(call, OnePhaseCommit):
            self._holder.rewrites = call.rewrites
            return 0 if self._try_prewrite(call.writes) is None else 1
        self.stamp((call.timestamp,), 0)
        return 0

    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        """Take the commit timestamp, check the transaction's reads (rule R3), and propose its entry."""
        commit, reads = self._standing_commit(), self._call.reads
        self._timestamp = timestamps[first]
        # A scan without a snapshot does not wait for a commit above the last timestamp that its process has heard of
        # (rule R2). So the process must hear of this timestamp before the pending commit shows it.
        # A commit with intents here shows only its floor until `Finish`, because its timestamp may be a reserved one.
        if commit.phase is _PREWRITTEN:
            self.leader.oracle.hear(self._timestamp)
            commit.timestamp = self._timestamp
        if reads is None or try_check_reads(self.leader, commit.txn, reads, self._timestamp):
            self._propose(commit)
        else:
            # The check has taken long, or has found a conflict. That may be a later commit of this turn, which has no
            # timestamp yet. When the task checks again, that commit has a later timestamp and is no conflict.
            self._in_task(partial(self._check_slowly, reads))

    async def _check_slowly(self, reads: Reads) -> None:
        """Check the reads while other tasks run, and propose the entry. Raises 40001 if a read row has changed."""
        await check_reads(self.leader, self._holder.txn, reads, self._timestamp)
        self._propose(self._standing_commit())

    def fail(self, error: DatabaseError) -> None:
        """Answer with an error. After a refusal the client is told of an abort, so no copy of the call may commit."""
        if isinstance(error, (TransactionError, StorageError)):
            self._holder.refusal = error
        self._answer.settle(error)

    def _standing_commit(self) -> PendingCommit:
        """Return the transaction's pending commit. Raises unless the transaction may still commit in this tenure."""
        self._check_still_valid()
        commit = self.leader.pending.commits.get(self._holder.txn)
        if self._holder.refusal is not None or commit is None or commit.ending:
            raise self._holder.refusal or lost_locks()
        return commit

    def _propose(self, commit: PendingCommit) -> None:
        """Propose the entry that commits the transaction. It holds this shard's writes, unless they are intents."""
        leader, holder, timestamp = self.leader, self._holder, self._timestamp
        holder.busy += 1
        if self._local is not None and not self._has_waited:
            self._local.unrecorded = timestamp
            leader.propose(Commit(holder.txn, timestamp, leader.term, holder.writes), self._on_outcome)
        else:
            writes = holder.writes if commit.phase is _PREWRITTEN else ()
            record = CommitRecord(holder.txn, timestamp, leader.term, self._call.anchor, (), writes)
            leader.propose(record, self._on_outcome, self._answer_early if self._call.early else None)

    def _answer_early(self) -> None:
        """Answer as soon as the leader alone has the entry on disk. This is asynchronous replication."""
        self._answer.settle(Decided(self._timestamp, final=False))

    def _on_outcome(self, outcome: Outcome) -> None:
        """Act on the outcome of the entry, and answer.

        If the entry held the writes, the transaction is over in this shard, and its locks are released here. That saves
        the caller a `Finish`. Very many locks are left to `Finish`, which releases them in portions.
        """
        leader, holder = self.leader, self._holder
        holder.busy -= 1
        commit = None if leader.over else leader.pending.commits.get(holder.txn)
        if outcome is Outcome.UNKNOWN:
            leader.renew()  # the entry may still be applied, and only the next tenure can tell
        elif commit is not None and commit.phase is _PREWRITTEN:
            if outcome is _APPLIED:
                announce(leader, holder, commit)
            leader.pending.remove(commit)
            holder.writes = ()
            if outcome is _APPLIED and len(holder.locks) <= LOCKS_A_TURN:
                leader.dismiss(holder.txn)
                leader.release(holder)
        leader.changed.send()
        if outcome is _APPLIED:
            self._answer.settle(Decided(self._timestamp, True, holder.txn not in leader.holders))
        elif self._local is not None and self._local.unrecorded is not None:
            self.fail(leader.failure(outcome))
        else:
            self._in_task(partial(self._answer_by_record, outcome))

    async def _answer_by_record(self, outcome: Outcome) -> None:
        """Answer after the log has not taken the commit record. If another record was there first, that one counts."""
        known = await _recorded_decision(self.leader, self._holder.txn, self._call.anchor)
        if known is None:
            raise self.leader.failure(outcome)
        self._answer.settle(known)


async def _recorded_decision(leader: Leader, txn: TxnId, anchor: bytes) -> Decided | None:
    """Return the decision in the transaction's record, if it has one. Its entries under way are awaited first."""
    await leader.idle(txn)
    record = record_of(leader.engine, anchor, txn)
    if record is not None and txn in leader.repeated:
        leader.ended.add(txn)  # a late copy of the call must be refused, even after the record is removed
    return None if record is None else Decided(record.timestamp)


async def inquire(leader: Leader, call: Inquire | Settle) -> Decided:
    """Tell the caller what has become of a commit (rule R5).

    If the transaction has no record and the caller wants a final answer, the leader proposes the record "aborted".
    A commit record may still overtake that one. The log keeps the first of the two, so the record is read again.
    """
    txn, anchor = call.txn, call.anchor
    aborts = isinstance(call, Settle) or call.abort
    if aborts:
        leader.repeated.add(txn)  # its deciding call may still arrive, and must look for the record then
    known = await _recorded_decision(leader, txn, anchor)
    if known is None and aborts:
        outcome = await leader.ordered(AbortRecord(txn, anchor))
        leader.has_strays = True  # no process will remove this record
        known = await _recorded_decision(leader, txn, anchor)
        if known is None:
            raise leader.failure(outcome)
        leader.counters.locks_lost += not known.timestamp
    return known or Decided(None)


HANDLERS: Final = [
    OnePhaseCommit.answered_by(decide),
    Prewrite.answered_by(prewrite),
    Decide.answered_by(decide),
    Inquire.answered_by(inquire),
    Settle.answered_by(inquire),
]
