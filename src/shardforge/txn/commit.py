"""COMMIT in the client's process: one object with one outcome (rules R1, R3 and R5).

    one shard:    OnePhaseCommit
    several:      Prewrite in all at once -> the largest of their timestamps -> Check -> Decide at the anchor -> Finish

Each step is the reply to the one before. Only long work takes a task: streaming writes that are too many for one
command, sending files, and asking after a lost answer. Nothing that happens to the session stops an attempt.
Invariant: once the deciding call is sent, only its own answer or the anchor's next leader says what became of it. A new
attempt begins only when the last one is known to have had no effect.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from shardforge.errors import DatabaseError, NoLeaderError, TransactionError
from shardforge.ids import META_SHARD, Timestamp
from shardforge.scheduler.yielding import ROWS, preemptible, run_preemptible
from shardforge.shard.calls.messages import (
    DONE,
    NO_LOCKS,
    Answer,
    Call,
    Check,
    Decide,
    Decided,
    Describe,
    Done,
    Inquire,
    MovedError,
    OnePhaseCommit,
    Prewrite,
    Prewritten,
    ReadKeys,
)
from shardforge.shard.calls.replies import tell
from shardforge.shard.calls.verdicts import ABORTED, RETRY, Committed, Retry, Verdict, timestamp_of, verdict_of
from shardforge.shard.client.client import ShardClient, call_all
from shardforge.shard.leader.local import VERDICT_SECONDS, Decision, lost_locks
from shardforge.shard.state.weights import fits_one_command
from shardforge.txn.attempt import Attempt, is_large
from shardforge.txn.bulk.loaded import announce_loaded, stage
from shardforge.txn.bulk.streamed import Streamed
from shardforge.txn.bulk.streaming import stream
from shardforge.txn.states import TxnState

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

LARGE: Final = 4_000
"""A transaction with more writes streams them, and so lets others run."""
AGAIN_SECONDS: Final = 0.2

A = TypeVar("A", bound=Answer)

_log = logging.getLogger("shardforge.txn")


def unknown_outcome() -> TransactionError:
    """The error of a commit that may or may not have happened."""
    return TransactionError(
        "the outcome of the commit is unknown",
        "40003",
        hint="Check whether the transaction's effects are there before retrying it.",
    )


async def insist(client: ShardClient, key: bytes, call: Call[A], warn: Callable[[DatabaseError], None]) -> A:
    """Ask a key's leader for an outcome. Without a leader `warn` gets 40003 and the question stays. Raises 40003."""
    while True:
        try:
            return await client.ask_at(key, call)
        except DatabaseError as error:
            if error.sqlstate != "57P03":
                raise unknown_outcome() from error
        warn(unknown_outcome())
        await asyncio.sleep(AGAIN_SECONDS)


def _for_client(error: DatabaseError) -> DatabaseError:
    """Programs repeat a transaction for 40001, and would take 57P03 for a lost connection."""
    if error.sqlstate != "57P03":
        return error
    return NoLeaderError(f"could not commit: {error.message}", "40001", hint=error.hint)


class CommitProcess:
    """One transaction's way from COMMIT to its outcome. `reply` gets the error for the client, or None."""

    def __init__(
        self, coordinator: Coordinator, transaction: Transaction, reply: Callable[[DatabaseError | None], None]
    ) -> None:
        self._reply: Callable[[DatabaseError | None], None] | None = reply
        self._given_up = False
        """Whether the client waits no more. It may have looked for the rows, and must not get them afterwards."""
        self._coordinator = coordinator
        self._transaction = transaction
        self._current: Attempt | None = None
        self._local: Decision | None = None
        """The deciding call of the attempt, where it may do without a record."""
        self._recorded = False
        self._prepared = False
        """Whether a shard may have intents."""
        self._reserved = Timestamp(0)
        self._trusted_until = 0.0
        """Until then all its leaders make NOWAIT and SKIP LOCKED wait for its `Finish`."""
        self._verdict: Verdict = ABORTED
        self._refusal: DatabaseError | None = None

    def begin(self) -> None:
        """Make the first attempt."""
        tell(self._begin, None)

    def _begin(self, _nothing: object) -> None:
        reads = self._transaction.reads
        if self._needs_streaming() or (reads is not None and max(len(reads.keys), len(reads.spans)) > ROWS):
            self._in_task(self._begin_slowly())
        else:
            self._make(Attempt(self._coordinator.router, self._transaction, None))

    def abandon(self) -> None:
        """The client waits no more. It gets no reply, and no further attempt begins."""
        if self._reply is not None:
            self._reply, self._given_up = None, True

    def _answer(self, error: DatabaseError | None) -> None:
        reply = self._reply
        if reply is not None:
            self._reply, self._given_up = None, error is not None
            reply(error)

    def _in_task(self, step: Coroutine[Any, Any, None]) -> None:
        """Run a step that takes long. It ends by taking the next step, or by raising a refusal."""
        self._coordinator.tasks.spawn(step).add_done_callback(self._task_ended)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        error = unknown_outcome() if task.cancelled() else task.exception()
        if isinstance(error, DatabaseError) and error.sqlstate != "40003" and self._is_live():
            tell(self._refuse, error)
        elif error is not None:
            self.break_off(error)

    def _is_live(self) -> bool:
        return self._transaction.state in (TxnState.COMMITTING, TxnState.PREWRITING)

    def break_off(self, _cause: object) -> None:
        """A step has failed, and none follows. The leaders end what the transaction has left, as its record says."""
        try:
            if self._is_live():
                self._coordinator.forget(self._transaction)
        finally:
            self._answer(None if self._transaction.committed else unknown_outcome())

    # ---- an attempt, up to its decision ----------------------------------------------------------

    @property
    def _attempt(self) -> Attempt:
        assert self._current is not None, "an attempt has begun"
        return self._current

    def _needs_streaming(self) -> bool:
        values = self._transaction.writes.values
        if self._transaction.streamed is not None or len(values) > LARGE:
            return True
        return not fits_one_command(list(values.items()))

    async def _begin_slowly(self) -> None:
        if self._current is None and self._needs_streaming():
            await preemptible(stream(self._coordinator, self._transaction, everything=True))
        while True:
            attempt = await run_preemptible(Attempt, self._coordinator.router, self._transaction, self._current)
            if not any(shard.retired for shard in attempt.lock_epochs):  # others may have run meanwhile
                break
        self._make(attempt)

    def _make(self, attempt: Attempt) -> None:
        transaction, home, streamed = self._transaction, attempt.home, self._transaction.streamed
        if self._current is None:
            transaction.become(TxnState.PREWRITING)
        self._current, self._local = attempt, None
        if len(attempt.parts) == 1 and not attempt.checks and streamed is None and not self._prepared:
            lock_epoch, writes, early = attempt.lock_epochs[home], attempt.parts[home], self._is_early()
            self._decide(OnePhaseCommit(transaction.id, lock_epoch, attempt.anchor, writes, attempt.reads, early))
            return
        self._prepared = True
        if streamed is not None and streamed.source is not None:
            self._in_task(self._announce_files(streamed))
        else:
            self._prewrite()

    async def _announce_files(self, streamed: Streamed) -> None:
        shards = {shard: self._attempt.lock_epochs[shard] for shard in self._attempt.parts}
        reserved = await preemptible(announce_loaded(self._coordinator, self._transaction, streamed, shards))
        if reserved is None:
            self._conclude(RETRY)
        else:
            self._reserved = reserved
            self._prewrite()

    def _prewrite(self) -> None:
        """Send `Prewrite` to every written shard. The leaders allocate the timestamp, unless the commit is large.

        A large commit would gain no time by that, and it may have reserved a timestamp already.
        """
        txn, attempt, floor = self._transaction.id, self._attempt, Timestamp(max(0, self._reserved - 1))
        client = self._coordinator.client
        allocates = not is_large(self._transaction)
        if allocates and not self._trusted_until and attempt.reaches_all_locks():
            self._trusted_until = client.now() + VERDICT_SECONDS / 2
        calls = [
            (shard, Prewrite(txn, attempt.lock_epochs[shard], attempt.anchor, writes, floor, allocates))
            for shard, writes in attempt.parts.items()
        ]
        call_all(calls, self._prewritten)

    def _prewritten(self, answers: list[Done | Prewritten | None] | DatabaseError) -> None:
        """The largest timestamp of the leaders was allocated after all prewrites, and so is a new one (rule R1)."""
        if isinstance(answers, DatabaseError):
            self._refuse(answers)
        elif None in answers:
            self._conclude(RETRY)
        elif DONE in answers:
            self._coordinator.oracle.allocate(1, self._allocated)
        else:
            self._allocated([answer.timestamp for answer in answers if isinstance(answer, Prewritten)])

    def _allocated(self, timestamps: Sequence[Timestamp] | DatabaseError) -> None:
        if isinstance(timestamps, DatabaseError):
            self._refuse(timestamps)
        else:
            self._attempt.timestamp = max(self._reserved, *timestamps)
            self._check([])

    def _check(self, answers: list[Done | None] | DatabaseError) -> None:
        """Rule R3, in as many rounds as a shard has portions of reads. The answers are those of the last round."""
        txn, attempt, streamed = self._transaction.id, self._attempt, self._transaction.streamed
        if isinstance(answers, DatabaseError):
            self._refuse(answers)
        elif None in answers:
            self._conclude(RETRY)
        elif attempt.checks:
            lock_epochs = attempt.lock_epochs
            calls = [
                (shard, Check(txn, lock_epochs.get(shard, NO_LOCKS), attempt.timestamp, reads.pop() if reads else None))
                for shard, reads in attempt.checks.items()
            ]
            attempt.checks = {shard: reads for shard, reads in attempt.checks.items() if reads}
            call_all(calls, self._check)
        elif streamed is not None and streamed.source is not None:
            self._in_task(self._send_files(streamed))
        else:
            self._decide(self._second_phase())

    async def _send_files(self, streamed: Streamed) -> None:
        attempt = self._attempt
        if await preemptible(stage(self._coordinator, self._transaction, streamed, attempt.timestamp, attempt.parts)):
            self._decide(self._second_phase())
        else:
            self._conclude(RETRY)

    # ---- the decision ----------------------------------------------------------------------------

    def _second_phase(self) -> Decide:
        txn, attempt, early = self._transaction.id, self._attempt, self._is_early()
        return Decide(txn, attempt.lock_epochs[attempt.home], attempt.anchor, attempt.timestamp, attempt.reads, early)

    def _is_early(self) -> bool:
        """Whether the client is answered before a majority has the decision. The catalog and files wait for it."""
        if not self._coordinator.asynchronous or self._transaction.streamed is not None:
            return False
        local = self._attempt.home.local
        alone = local is not None and local.applied.replica.alone
        return not alone and all(shard.id != META_SHARD for shard in self._attempt.lock_epochs)

    def _decide(self, call: OnePhaseCommit | Decide) -> None:
        home = self._attempt.home
        try:
            self._coordinator.membership.check()  # rule R8, for a timestamp that this process has allocated
        except DatabaseError as error:
            self._refuse(error)
            return
        if home.local is not None and isinstance(call, OnePhaseCommit):
            self._local = home.local.try_commit(call)
        if self._local is not None:
            self._local.join_turn().then(self._decided)
        elif home.retired or not home.tenure:
            self._in_task(self._find_leader())
        else:
            home.call(call, self._decided)

    async def _find_leader(self) -> None:
        """Nothing is in doubt while nobody is known to lead, so the client can still be told to repeat."""
        await self._coordinator.client.ask_at(self._attempt.anchor, Describe())
        self._conclude(RETRY)

    def _decided(self, answer: Decided | DatabaseError) -> None:
        unrecorded = None if self._local is None else self._local.unrecorded
        if isinstance(answer, Decided):
            assert answer.timestamp is not None, "a deciding call is answered with a verdict"
            if answer.final:
                if answer.finished and not self._attempt.home.retired:
                    del self._transaction.row_locks.shards[self._attempt.home]
                self._recorded = unrecorded is None
                self._conclude(verdict_of(answer.timestamp))
            else:
                self._transaction.timestamp = answer.timestamp
                self._in_task(self._ask_for_record(None))
                self._answer(None)
        elif answer.sqlstate in ("40001", "53100"):
            self._refuse(answer)  # the leader refuses every copy of the call
        elif unrecorded is not None:
            self._in_task(self._look_for_version(unrecorded))
        elif isinstance(answer, MovedError):
            self._in_task(self._ask_for_record(None))
        else:
            self._in_task(self._ask_for_record(answer))
            if answer.sqlstate == "57P03":  # the client has waited long enough
                self._answer(unknown_outcome())

    async def _ask_for_record(self, failure: DatabaseError | None) -> None:
        """After a failure the call may still arrive in its tenure, so the question aborts the commit (rule R5)."""
        decided = await self._insist(Inquire(self._transaction.id, self._attempt.anchor, failure is not None))
        self._recorded, self._refusal = decided.timestamp is not None, failure
        self._conclude(RETRY if decided.timestamp is None else verdict_of(decided.timestamp))

    async def _look_for_version(self, timestamp: Timestamp) -> None:
        """An entry without a record was applied if the anchor has its timestamp, because no other commit has that."""
        self._coordinator.snapshots.pin(timestamp)
        try:
            found = await self._insist(ReadKeys((self._attempt.anchor,), timestamp))
        finally:
            self._coordinator.snapshots.unpin(timestamp)
        self._conclude(Committed(timestamp) if found.versions[0][0] == timestamp else RETRY)

    async def _insist(self, call: Call[A]) -> A:
        return await insist(self._coordinator.client, self._attempt.anchor, call, self._answer)

    # ---- the end ---------------------------------------------------------------------------------

    def _refuse(self, error: DatabaseError) -> None:
        self._refusal = error
        self._conclude(ABORTED)

    def _conclude(self, outcome: Verdict | Retry) -> None:
        """Free the locks. The answer waits for that where NOWAIT and SKIP LOCKED could else fail on them after it."""
        coordinator, transaction = self._coordinator, self._transaction
        if not isinstance(outcome, Retry):
            self._verdict = outcome
        elif not self._given_up:
            self._in_task(self._begin_slowly())
            return
        if self._recorded:
            shards = transaction.row_locks.shards if self._prepared else ()
            coordinator.records.add(transaction.id, self._attempt.anchor, shards)
        if isinstance(outcome, Committed) and outcome.timestamp == self._reserved:
            self._in_task(self._finish_ahead())
            return
        finishing = coordinator.begin_finish(transaction, self._verdict)
        if finishing is None or (isinstance(outcome, Committed) and coordinator.client.now() < self._trusted_until):
            self._finished()
        else:
            finishing.awaited().then(self._finished)

    async def _finish_ahead(self) -> None:
        """The timestamp was reserved. Whoever begins after the answer has to read above it."""
        await self._coordinator.finish(self._transaction, self._verdict, ahead=True)
        await self._coordinator.oracle.reach(self._reserved)
        self._finished()

    def _finished(self, _done: object = None) -> None:
        transaction, committed = self._transaction, self._verdict is not ABORTED
        if transaction.timestamp and not committed:
            _log.warning("a commit that was answered before a majority had it is lost")
        transaction.timestamp = timestamp_of(self._verdict)
        self._coordinator.oracle.hear(transaction.timestamp)
        transaction.become(TxnState.COMMITTED if committed else TxnState.ENDED)
        if transaction.on_end is not None:
            transaction.on_end(committed)
        self._answer(None if committed else _for_client(self._refusal or lost_locks()))
