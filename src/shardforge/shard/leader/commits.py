"""Implements the leader's side of COMMIT, up to the decision.

`txn/commit.py` is the caller's side, and `endings` handles what follows the decision. A transaction's *anchor* is the
key at which its commit record is stored. An *intent* is a replicated provisional write, and a *tenure* is a period in
which one replica leads.

A transaction that wrote to one shard sends `OnePhaseCommit`. The leader prewrites its keys, allocates a timestamp,
validates its reads, and proposes one entry with the new versions.

A transaction that wrote to several shards first sends `Prewrite` to each of them. It then sends `Decide` to the shard
of its anchor, which writes the commit record. A process or leader that missed the outcome asks that shard with
`Inquire` or `Settle` (rule R5).

To *prewrite* keys is to add a pending commit for them, which makes their readers wait (rule R2). Calls that arrive
together prewrite in the next round of group commit (a *turn*), and share one timestamp allocation (`allocation`). They
continue through callbacks. A call gets a task only if it must wait for another commit, has many reads to validate, or
its log entry failed.

Invariant: from before a commit's timestamp is allocated until its outcome is in the engine, every written key has a
pending commit or an intent (rule R1). The anchor's pending commit exists only in memory, so only the tenure that
created it may decide the commit.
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
from shardforge.shard.client.local_access import LocalDecision
from shardforge.shard.leader.allocation import Writer
from shardforge.shard.leader.bulk_loads import are_keys_free, prewrite_large, way_cleared
from shardforge.shard.leader.endings import announce
from shardforge.shard.leader.leader import LOCKS_A_TURN, Leader, lost_locks
from shardforge.shard.leader.validation import check_locks, check_reads, try_check_reads
from shardforge.shard.locks.pending import PendingCommit, Phase
from shardforge.shard.state.command import AbortRecord, Commit, CommitRecord, KeyValue, Outcome, Prepare, record_of
from shardforge.shard.state.parcels import fit_a_parcel
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError

# Cached, because compiled code looks up an enum member on every use.
_APPLIED: Final = Outcome.APPLIED
_PREWRITTEN: Final = Phase.PREWRITTEN


class _CommitCall[A: Answer](Writer):
    """Base class for a `Prewrite` or a deciding call in progress, from its arrival to its response."""

    def __init__(self, leader: Leader, call: TxnCall[A], lock_epoch: Timestamp, answer: Later[A]) -> None:
        self.leader = leader
        self._answer = answer
        self._original_call = call
        """The leader retries this call from the start if a step encounters corrupt files."""
        self._holder = leader.holder(call.txn)
        self._lock_epoch = lock_epoch
        self._has_waited = False
        """Whether one of the call's steps has needed a task."""

    def join_turn(self) -> Later[A]:
        """Schedule `prewrite` for the next turn, and return the call's future answer."""
        self.leader.allocation.add(self)
        return self._answer

    def fail(self, error: DatabaseError) -> None:
        """Fail the call. Any pending commit that it added remains until the caller sends `Finish`."""
        self._answer.settle(error)

    def _check_still_valid(self) -> None:
        """Raise MovedError if the tenure has ended, or 40001 if the transaction ended or lost its locks (R4, R8)."""
        self.leader.check_holder(self._holder)
        check_locks(self.leader, self._holder.txn, self._lock_epoch)

    def _try_prewrite(self, writes: Sequence[KeyValue]) -> PendingCommit | None:
        """Prewrite the written keys, and return the transaction's pending commit.

        Return None if another transaction may still commit one of the keys, or if an earlier command of this
        transaction is in flight. A task then waits for that to end, and retries the call in a later turn.
        """
        leader, holder, pending = self.leader, self._holder, self.leader.pending
        keys = [key for key, _ in writes]
        self._check_still_valid()
        may_conflict = bool(leader.streams) or pending.has_any(keys)
        if holder.busy or (may_conflict and not are_keys_free(leader, holder, keys, resolved=False)):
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
            # This tenure recovered the intents of an earlier attempt, and keeps their pending commit and its floor. If
            # the shard has been merged since, the transaction has additional keys here.
            pending.widen(commit, [key for key in keys if pending.by_key.get(key) is not commit])
        return commit

    async def _retry_when_clear(self, keys: list[bytes]) -> None:
        """Wait until the keys can be prewritten, and retry in the next turn."""
        await self.leader.idle(self._holder.txn)
        await way_cleared(self.leader, self._holder, keys, resolved=False)
        self.join_turn()

    def _in_task(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step that has to wait in a task.

        From now on, later steps deliver their answer to that task, which forwards it to the caller. This lets the task
        retry the whole call after a repair if the step encounters corrupt files.
        """
        to_caller, self._answer, self._has_waited = self._answer, Later(), True
        self.leader.resume(self._original_call, to_caller, self._answer_after(step, self._answer))

    async def _answer_after(self, step: Callable[[], Awaitable[None]], answer: Later[A]) -> A:
        """Run the step, and return the answer that it or a later step produces. `Leader.resume` handles corruption."""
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

    Every shard except the anchor's also replicates the writes as intents, so that they survive a leader change. A call
    without writes comes from a large transaction that has already sent its rows (`bulk_loads`).
    """
    if call.writes:
        return _Prewriting(leader, call).join_turn()
    holder = leader.holder(call.txn)
    holder.rewrites = call.rewrites
    check_locks(leader, call.txn, call.lock_epoch)
    return prewrite_large(leader, holder, call)


class _Prewriting(_CommitCall[Done | Prewritten]):
    """A `Prewrite` in progress. It replicates its intents and allocates its timestamp concurrently."""

    def __init__(self, leader: Leader, call: Prewrite) -> None:
        super().__init__(leader, call, call.lock_epoch, Later())
        self._call = call
        self._result: Done | Prewritten | None = None if call.allocates else DONE
        """The answer, or None while the timestamp allocation is outstanding."""
        self._replicating = False
        """Whether the intents have been proposed but not yet applied."""

    def prewrite(self) -> int:
        """Prewrite the keys, and propose the intents unless the anchor is here or they are already replicated."""
        leader, call = self.leader, self._call
        self._holder.rewrites = call.rewrites
        commit = self._try_prewrite(call.writes)
        if commit is None:
            return 0
        is_first = commit.phase is _PREWRITTEN  # otherwise an earlier tenure may have left per-key intents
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
        """Record the timestamp. The roster that came with it may show that the caller is dead (rule R8)."""
        self._check_still_valid()
        self._result = Prewritten(timestamps[first])
        self._answer_if_ready()

    def _answer_if_ready(self) -> None:
        if self._result is not None and not self._replicating:
            self._answer.settle(self._result)

    def _on_outcome(self, outcome: Outcome) -> None:
        """Handle the outcome of the intents' entry. Their values are cached, so that they need not be read back."""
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
    """Commit a transaction, and respond when its entry is applied.

    If the call may be a retry, an earlier attempt may already have decided the commit. The commit record then
    determines the answer.
    """
    if leader.expects_late_calls(call.txn):
        return _decide_unless_decided(leader, call)
    return Decision(leader, call).join_turn()


async def _decide_unless_decided(leader: Leader, call: OnePhaseCommit | Decide) -> Decided:
    recorded = await _recorded_decision(leader, call.txn, call.anchor)
    return recorded or await Decision(leader, call).join_turn().wait()


class Decision(_CommitCall[Decided]):
    """A `OnePhaseCommit` or `Decide` in progress. Its entry commits the transaction even if the caller is gone."""

    def __init__(self, leader: Leader, call: OnePhaseCommit | Decide, local: LocalDecision | None = None) -> None:
        """A caller in the leader's own process passes `local`, and receives its answer there.

        Such an answer cannot be lost, so the commit needs no commit record unless a step has to wait.
        """
        super().__init__(leader, call, call.lock_epoch, Later() if local is None else local)
        self._call = call
        self._local = local
        self._timestamp = Timestamp(0)

    def prewrite(self) -> int:
        """Prewrite the keys of a `OnePhaseCommit`. A `Decide` already has its timestamp, so it proceeds to `stamp`."""
        call = self._call
        if isinstance(call, OnePhaseCommit):
            self._holder.rewrites = call.rewrites
            return 0 if self._try_prewrite(call.writes) is None else 1
        self.stamp((call.timestamp,), 0)
        return 0

    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        """Set the commit timestamp, validate the transaction's reads (rule R3), and propose its entry."""
        commit, reads = self._standing_commit(), self._call.reads
        self._timestamp = timestamps[first]
        # The oracle must learn this timestamp before the pending commit exposes it, because a scan without a snapshot
        # does not wait for commits above its process's last seen timestamp (rule R2). A commit with intents here
        # exposes only its lower bound (`floor`) until `Finish`, because its timestamp may be reserved.
        if commit.phase is _PREWRITTEN:
            self.leader.oracle.hear(self._timestamp)
            commit.timestamp = self._timestamp
        if reads is None or try_check_reads(self.leader, commit.txn, reads, self._timestamp):
            self._propose(commit)
        else:
            # Validation took too long or found a conflict. The conflict may be spurious: a later commit of this turn
            # has no timestamp yet. By the time the task validates again, that commit has a later timestamp, and no
            # longer conflicts.
            self._in_task(partial(self._check_slowly, reads))

    async def _check_slowly(self, reads: Reads) -> None:
        """Validate the reads, yielding as needed, and propose the entry.

        Raises 40001 if a row that was read changed.
        """
        await check_reads(self.leader, self._holder.txn, reads, self._timestamp)
        self._propose(self._standing_commit())

    def fail(self, error: DatabaseError) -> None:
        """Fail the call. A rejection is reported to the client as an abort, so no duplicate of the call may commit."""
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
        """Propose the entry that commits the transaction. It contains this shard's writes, unless they are intents."""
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
        """Respond as soon as the entry is durable on the leader alone (asynchronous replication)."""
        self._answer.settle(Decided(self._timestamp, final=False))

    def _on_outcome(self, outcome: Outcome) -> None:
        """Handle the outcome of the entry, and respond.

        If the entry contained the writes, the transaction is complete in this shard, and releasing its locks here saves
        the caller a `Finish`. A very large number of locks is left to `Finish`, which releases them in batches.
        """
        leader, holder = self.leader, self._holder
        holder.busy -= 1
        commit = None if leader.over else leader.pending.commits.get(holder.txn)
        if outcome is Outcome.UNKNOWN:
            leader.renew()  # the entry may still be applied; only the next tenure can find out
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
        """Respond after the commit record was not applied. If another record was written first, that record decides."""
        recorded = await _recorded_decision(self.leader, self._holder.txn, self._call.anchor)
        if recorded is None:
            raise self.leader.failure(outcome)
        self._answer.settle(recorded)


async def _recorded_decision(leader: Leader, txn: TxnId, anchor: bytes) -> Decided | None:
    """Wait for the transaction's in-flight entries, then return the decision in its commit record, if it has one."""
    await leader.idle(txn)
    record = record_of(leader.engine, anchor, txn)
    if record is not None and txn in leader.repeated:
        leader.ended.add(txn)  # a late duplicate must be rejected even after the record is removed
    return None if record is None else Decided(record.timestamp)


async def inquire(leader: Leader, call: Inquire | Settle) -> Decided:
    """Return the outcome of a commit (rule R5).

    If the transaction has no record and the caller needs a final answer, the leader proposes an abort record. A commit
    record may still reach the log before it. The first of the two wins, so the record is read again afterwards.
    """
    txn, anchor = call.txn, call.anchor
    aborts = isinstance(call, Settle) or call.abort
    if aborts:
        leader.repeated.add(txn)  # its deciding call may still arrive, and must then check for a record
    known = await _recorded_decision(leader, txn, anchor)
    if known is None and aborts:
        outcome = await leader.ordered(AbortRecord(txn, anchor))
        leader.has_strays = True  # no process is responsible for removing this record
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
