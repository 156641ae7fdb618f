"""Executes *lone changes*: single-row transactions that the leader locks, computes and commits in one call.

An example is an autocommit `UPDATE t SET n = n + 1 WHERE id = 7`. It takes one round trip, and many such updates of the
same row can commit in one log entry.

The lone changes of one round of group commit (a *turn*) form a batch, with one lock holder, one pending commit and one
command. Each change gets its own timestamp in order of arrival, so it may depend on an earlier change of its batch. A
change waits for an earlier batch, or for a transaction that holds its row (`lone_waits`). On any other conflict the
change is *declined*: it has no effect, and its sender runs the statement as a normal transaction (the general path).

Invariant: a call is executed at most once, and all duplicates get the same answer, which the batch stores in a
*receipt* (`receipts`). The locks last only while this replica leads, so a new leader need not recover them (rule R4).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from shardforge.errors import DatabaseError, StorageError, declared_dead
from shardforge.ids import Timestamp, TxnId, incarnation_of
from shardforge.scheduler.fast_paths import failures
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.yielding import run_or_decline
from shardforge.shard.calls.lone_changes import (
    DECLINED,
    ChangeAnswer,
    ChangeDeclined,
    ChangeMade,
    ChangeRow,
    FindReceipt,
)
from shardforge.shard.calls.messages import Handled, MovedError
from shardforge.shard.calls.replies import Later
from shardforge.shard.leader.allocation import Writer
from shardforge.shard.leader.garbage import note_superseded
from shardforge.shard.leader.lone_waits import LoneWait, Obstacle, has_row
from shardforge.shard.leader.span_locks import conflicting_spans
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.locks.pending import PendingCommit
from shardforge.shard.replica.turns import Turns
from shardforge.shard.state.command import CommitEach, KeyValue, Outcome
from shardforge.shard.state.weights import COMMAND_BYTES_MAX, size_of
from shardforge.storage.newest_cache import Entry

if TYPE_CHECKING:
    from shardforge.shard.leader.leader import Leader

CHANGE_BYTES_MAX: Final = 1 << 16
"""A change is declined if its writes and result exceed this size."""


class Draft(Later[ChangeAnswer]):
    """One lone change. It buffers its locks and writes during computation, and applies them only on success."""

    def __init__(self, leader: Leader, call: ChangeRow) -> None:
        super().__init__()
        self.txn: TxnId = call.txn
        self.sender = incarnation_of(self.txn)
        self.key: bytes = call.key
        self.call = call
        self.began_us: int | None = call.began_us
        """The transaction's start time. If None, the change is declined instead of waiting for another transaction."""
        self.writes: list[KeyValue] = []
        self.locks: list[tuple[bytes, LockStrength, int]] = []
        self.result = b""
        self.blocker: TxnId | None = None
        """The transaction or batch that blocked the change."""
        self.obstacle: Obstacle | None = None
        """What the change would have to wait for, if the conflict is on its own row."""
        self.lone_wait: LoneWait | None = None
        self.dependent = False
        """Whether the change has read an uncommitted write of its batch."""
        self._leader = leader

    def read(self, key: bytes) -> bytes | None:
        """Return the newest value of a key. Raises DeclinedError."""
        return self._newest(key)[1]

    def lock(self, key: bytes, strength: LockStrength) -> bytes | None:
        """Return the newest value of a key, and request a lock on it until the commit. Raises DeclinedError."""
        leader, batch = self._leader, self._leader.lone.gathering
        # Check span locks first, because they no longer block a transaction that was granted the row from its queue.
        spans = conflicting_spans(leader, self.txn, key, strength) if leader.spans else None
        if spans is not None:
            raise self._blocked(key, spans.txn, (spans.key, LockStrength.KEY_SHARE))
        for holder in leader.locks.holders_against(key, self.txn, strength):
            if batch is None or holder != batch.txn:
                raise self._blocked(key, holder, (key, strength))
        if leader.locks.waiting and (batch is None or key not in batch.locks):
            overdue = leader.locks.overdue_waiter(key, self.txn, strength)
            if overdue is not None:
                raise self._blocked(key, overdue, (key, strength))
        version, value = self._newest(key)
        self.locks.append((key, strength, version))
        return value

    def _newest(self, key: bytes) -> Entry:
        leader, batch = self._leader, self._leader.lone.gathering
        if batch is not None and key in batch.values:
            self.dependent = True
            return batch.locks.get(key) or 0, batch.values[key]
        newest = leader.try_newest(key, counted=False) if leader.lone.spans(key) else None
        if newest is None:
            commit = leader.pending.by_key.get(key)
            raise DeclinedError if commit is None else self._blocked(key, commit.txn, commit)
        return newest

    def _blocked(self, key: bytes, blocker: TxnId, obstacle: Obstacle) -> DeclinedError:
        self.blocker = blocker
        self.obstacle = obstacle if key == self.key else None
        return DeclinedError()

    def stop_waiting(self) -> None:
        """Decline the change if it is waiting for another transaction, and prevent future waits."""
        self.began_us = None
        if self.lone_wait is not None:
            self.lone_wait.decline()


type Compute = Callable[[Any, Draft], bytes | ChangeDeclined]
"""Fills a draft from a call's `change`, and returns the result for the sender. An exception declines the change."""


class Batch(Writer):
    """The lone changes of one log entry, which commit atomically. The batch uses the id of its first change."""

    def __init__(self, leader: Leader, txn: TxnId) -> None:
        self.leader = leader
        self.txn = txn
        self.locks: KeyTable[int] = KeyTable()
        """The locked rows, each with the version that the next write replaces."""
        self.values: dict[bytes, bytes | None] = {}
        self.size = 0
        self.waiting: list[Draft] = []
        """The changes to recompute when this batch ends."""
        self._drafts: list[Draft] = []
        self._made: dict[TxnId, ChangeMade] = {}
        self._receipt = b""

    def add(self, draft: Draft) -> None:
        """Acquire the locks and add the writes of a change that was just computed."""
        wait = draft.lone_wait
        if wait is not None:
            wait.transfer_row_lock(self.txn)
        for key, strength, version in draft.locks:
            # A batch that already holds the row takes precedence even over a waiter that has waited too long.
            if not self.leader.locks.acquire(key, self.txn, strength):
                assert not list(self.leader.locks.holders_against(key, self.txn, strength)), "the draft found it free"
                self.leader.locks.impose(key, self.txn, strength)
            self.locks[key] = version
        for key, value in draft.writes:
            self.values[key] = value
        self._drafts.append(draft)
        if self.leader.load.sample is not None:
            self.leader.load.sample.add_commit([write[0] for write in draft.writes], ())
        if wait is not None:  # must come last, or the next waiter could get a lock that conflicts with those above
            wait.close()

    def prewrite(self) -> int:
        """Add the pending commit before the timestamps are allocated (rule R1)."""
        leader, keys = self.leader, list(self.values)
        if leader.lone.gathering is self:
            leader.lone.gathering = None
        streamed = leader.meets_stream(self.txn, keys)
        if leader.over or streamed or not leader.pending.add(PendingCommit(self.txn, leader.oracle.last, keys)):
            self._end()
            return 0
        return len(self._drafts)

    def stamp(self, timestamps: Sequence[Timestamp], first: int) -> None:
        """Propose the command, unless a sender is missing from the roster that came with the timestamps (rule R8)."""
        leader = self.leader
        if leader.over or not all(draft.sender in leader.oracle.members for draft in self._drafts):
            self._end()
            return
        writes: list[KeyValue] = []
        times: list[Timestamp] = []
        for place, draft in enumerate(self._drafts):
            timestamp = timestamps[first + place]
            self._made[draft.txn] = ChangeMade(timestamp, draft.result)
            for write in draft.writes:
                writes.append(write)
                times.append(timestamp)
        leader.pending.commits[self.txn].floor = Timestamp(times[0] - 1)
        receipt = leader.receipts.issue(self._made, times[0])
        self._receipt = receipt[0]
        leader.propose(CommitEach(leader.term, writes, times, receipt), self._ordered)

    def fail(self, error: DatabaseError) -> None:
        """Decline all changes because the allocation failed. The general path reports the cause to the clients."""
        self._end()

    def _ordered(self, outcome: Outcome) -> None:
        leader = self.leader
        if outcome is Outcome.APPLIED and not leader.over:
            leader.receipts.keep(self._receipt, self._made, leader.receipts.vacant)
            self._announce()
        elif outcome is Outcome.NO_ROOM:
            leader.receipts.vacant.append(self._receipt)
        else:
            leader.renew()  # the next tenure learns the outcome from the presence of the receipt
        self._end()

    def _announce(self) -> None:
        leader = self.leader
        for draft in self._drafts:
            timestamp: Timestamp = self._made[draft.txn].timestamp
            for listener in leader.listeners:
                listener.note([key for key, _ in draft.writes], timestamp)
            note_superseded(leader.garbage, draft.writes, self.locks, timestamp)
            for key, _ in draft.writes:
                if key in self.locks:
                    self.locks[key] = timestamp

    def _end(self) -> None:
        """Release the locks and respond. Changes without a receipt are declined."""
        leader, lone = self.leader, self.leader.lone
        if leader.over or lone.batches.pop(self.txn, None) is None:
            return
        if (commit := leader.pending.commits.get(self.txn)) is not None:
            leader.pending.remove(commit)
        for key in self.locks:
            leader.locks.release(key, self.txn)
        for draft in self.waiting:  # before the responses, because a client may then send its next change at once
            lone.compute_again(draft)
        for draft in self._drafts:
            lone.conclude(draft, leader.receipts.answers.get(draft.txn, DECLINED))
        leader.changed.send()


class LoneChanges:
    """Tracks one tenure's lone changes in progress."""

    def __init__(self, leader: Leader, turns: Turns) -> None:
        self._turns = turns
        self.running: dict[TxnId, Draft] = {}
        self.batches: dict[TxnId, Batch] = {}
        self.gathering: Batch | None = None
        """The batch that accepts more changes until the next turn."""
        self._leader = leader
        self._start: bytes = leader.descriptor.span.start
        self._end: bytes = leader.descriptor.span.end

    def spans(self, key: bytes) -> bool:
        """Whether a key lies in the shard."""
        return self._start <= key < self._end

    def compute(self, draft: Draft) -> None:
        """Compute a change. It then joins the open batch, waits, or is answered immediately."""
        leader = self._leader
        if leader.over:
            return
        try:
            result = run_or_decline(leader.sql.compute, draft.call.change, draft)
        except Exception as error:  # noqa: BLE001
            failures.note(error)
            result = DECLINED
        if draft.blocker is not None:
            self._wait(draft, draft.blocker)
        elif not isinstance(result, bytes):
            self.conclude(draft, result)
        elif not draft.writes:  # this answer is a read, so it must not depend on uncommitted writes
            self.conclude(draft, DECLINED if draft.dependent else ChangeMade(Timestamp(0), result))
        else:
            draft.result = result
            self._gather(draft)

    def compute_again(self, draft: Draft) -> None:
        """Recompute a change that has waited, against the current rows."""
        draft.writes, draft.locks, draft.blocker, draft.dependent = [], [], None, False
        self.compute(draft)

    def _wait(self, draft: Draft, blocker: TxnId) -> None:
        """Make a change wait for its blocker, or decline it."""
        wait, obstacle, began_us = draft.lone_wait, draft.obstacle, draft.began_us
        if wait is not None and wait.is_waiting:
            return
        if blocker in self.batches:
            self.batches[blocker].waiting.append(draft)
        elif obstacle is None or began_us is None or not has_row(self._leader, draft.key):
            self.conclude(draft, DECLINED)
        else:
            if wait is None:
                wait = draft.lone_wait = LoneWait(self._leader, draft)
            wait.begin(obstacle, began_us)

    def _gather(self, draft: Draft) -> None:
        size, batch = size_of(draft.writes) + len(draft.result), self.gathering
        if size > CHANGE_BYTES_MAX or not all(self.spans(key) for key, _ in draft.writes):
            self.conclude(draft, DECLINED)
            return
        if batch is None:
            batch = self.batches[draft.txn] = Batch(self._leader, draft.txn)
        batch.add(draft)
        batch.size += size
        self.gathering = batch if batch.size < COMMAND_BYTES_MAX else None
        if batch.txn == draft.txn:
            self._leader.allocation.add(batch)
        else:
            self._turns.want()  # the pacing of turns depends on the number of changes

    def conclude(self, draft: Draft, answer: ChangeAnswer, refusal: DatabaseError | None = None) -> None:
        """Record a change's final answer, even if it wrote nothing, and respond.

        If `refusal` is given, the original call fails with that error, while duplicates of the call get `answer`.
        """
        self.running.pop(draft.txn, None)
        self._leader.receipts.answers[draft.txn] = answer
        if draft.lone_wait is not None:
            draft.lone_wait.close()
            self._leader.locks.release(draft.key, draft.txn)
            self._leader.changed.send()
        draft.settle(answer if refusal is None else refusal)

    def stop_dead_waiters(self) -> None:
        """Remove the changes of dead processes from the lock queues. They would make their batches fail (rule R8)."""
        for draft in self.running.values():
            if draft.sender not in self._leader.oracle.members:
                draft.stop_waiting()

    def end(self) -> None:
        """Fail all running changes at the end of the tenure. Their senders ask the next leader for the receipts."""
        while self.running:
            self.running.popitem()[1].settle(MovedError())


def change_row(leader: Leader, call: ChangeRow) -> Handled[ChangeAnswer]:
    """Start a lone change, unless the call is a duplicate."""
    for confirmed in call.confirmed:
        leader.receipts.confirm(confirmed)
    txn: TxnId = call.txn
    if txn in leader.lone.running or not leader.receipts.is_new(txn):
        return find_receipt(leader, call)
    leader.count(call.key)
    draft = leader.lone.running[txn] = Draft(leader, call)
    leader.lone.compute(draft)
    return draft


async def find_receipt(leader: Leader, call: ChangeRow | FindReceipt) -> ChangeAnswer:
    """Wait for a lone change to end, and return its answer. A change that has not arrived is declined permanently."""
    if isinstance(call, FindReceipt) and call.txn in leader.lone.running:
        leader.lone.running[call.txn].stop_waiting()
    while call.txn in leader.lone.running:
        await leader.changed.wait()
    leader.check()
    if incarnation_of(call.txn) not in leader.oracle.members:  # its receipt may have been removed
        raise declared_dead()
    if call.txn not in leader.receipts.answers and not leader.receipts.whole:
        raise StorageError(f"the receipts of shard {leader.replica.id} cannot be read", "XX001")
    return leader.receipts.answers.setdefault(call.txn, DECLINED)


HANDLERS: Final = [ChangeRow.answered_by(change_row), FindReceipt.answered_by(find_receipt)]
