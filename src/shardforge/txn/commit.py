"""Runs COMMIT in the client's process, from the first call to the outcome (rules R1, R3 and R5).

The *anchor* is the written key whose shard stores the commit record. An *intent* is a write that is stored in its shard
but not yet committed.

A transaction that has touched only one shard sends it a single `OnePhaseCommit`. Any other takes these steps:

    1. `Prewrite` goes to all written shards in parallel. From then on, readers of those rows wait for the outcome.
    2. The commit takes the largest of the timestamps that those shards' leaders have allocated.
    3. `Check` goes to the shards where the transaction has read, or has locked rows without writing them.
    4. `Decide` makes the anchor's leader write the commit record. The transaction is committed once a majority has it.
    5. `Finish` releases the locks, and lets the leaders resolve the intents into versions.

A transaction that has written a replicated table first *marks* it in every process, until the outcome is known.

One run through these steps is an *attempt*. If a shard changes its leader or splits meanwhile, the commit retries with
a new attempt. `OnePhaseCommit` and `Decide` are the *deciding calls*.

Each step is a callback that receives the previous step's response, so a typical commit needs no task. Only long work
runs in a task: streaming writes that do not fit one command, sending files, and recovering the outcome after a lost
response. An attempt continues even if its statement is cancelled or its session ends.

Invariant: once the deciding call is sent, only its response or the anchor's next leader can determine the outcome. A
new attempt starts only when the previous one is known to have had no effect.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from shardforge import unpatched
from shardforge.errors import DatabaseError, NoLeaderError, QueryError, TransactionError
from shardforge.ids import META_SHARD, Timestamp
from shardforge.scheduler.yielding import ROWS, preemptible, run_preemptible
from shardforge.shard.calls.commits import Check, Decide, Decided, Inquire, OnePhaseCommit, Prewrite, Prewritten
from shardforge.shard.calls.locks import NO_LOCKS
from shardforge.shard.calls.messages import DONE, Answer, Call, Done, MovedError
from shardforge.shard.calls.reads import ReadKeys
from shardforge.shard.calls.replies import tell
from shardforge.shard.calls.stored import Describe
from shardforge.shard.calls.verdicts import ABORTED, RETRY, Committed, Retry, Verdict, timestamp_of, verdict_of
from shardforge.shard.client.client import call_all
from shardforge.shard.client.local_access import LocalDecision
from shardforge.shard.leader.local import VERDICT_SECONDS, lost_locks
from shardforge.shard.state.weights import DENSE, LARGE, are_small, fits_one_command
from shardforge.txn.attempt import Attempt, is_large
from shardforge.txn.bulk.loaded import announce_loaded, stage
from shardforge.txn.bulk.streamed import Streamed
from shardforge.txn.bulk.streaming import stream
from shardforge.txn.states import TxnState

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

INQUIRY_RETRY_SECONDS: Final = 0.2


_log = logging.getLogger("shardforge.txn")


def unknown_outcome() -> TransactionError:
    """Return the error for a commit that may or may not have happened."""
    return TransactionError(
        "the outcome of the commit is unknown",
        "40003",
        hint="Check whether the transaction's effects are there before retrying it.",
    )


async def until_answered[A](ask: Callable[[], Awaitable[A]], warn: Callable[[DatabaseError], None]) -> A:
    """Make a call without which a commit cannot end, retrying for as long as its shard has no leader.

    Each time no leader is found, `warn` is called with error 40003, so that the client need not keep waiting. Any other
    failure raises 40003.
    """
    while True:
        try:
            return await ask()
        except DatabaseError as error:
            if error.sqlstate != "57P03":
                raise unknown_outcome() from error
        warn(unknown_outcome())
        await unpatched.sleep(INQUIRY_RETRY_SECONDS)


def _client_error(error: DatabaseError) -> DatabaseError:
    """Convert "no leader" (57P03) into 40001 for a commit that has definitely not happened.

    Applications retry a transaction after 40001, but would treat 57P03 as a lost connection.
    """
    if error.sqlstate != "57P03":
        return error
    return NoLeaderError(f"could not commit: {error.message}", "40001", hint=error.hint)


class CommitProcess:
    """Drives one transaction from COMMIT to its outcome.

    `reply` is called at most once, with None on success or with the error for the client. The commit may continue after
    that: a client that received 40003 has its response, but the locks are held until the outcome is known.
    """

    def __init__(
        self, coordinator: Coordinator, transaction: Transaction, reply: Callable[[DatabaseError | None], None]
    ) -> None:
        self._reply: Callable[[DatabaseError | None], None] | None = reply
        self._no_retry = False
        """Whether the client has left or has received an error. No new attempt may start after that.

        The client may have checked for its rows and found none, so they must not appear later.
        """
        self._coordinator = coordinator
        self._transaction = transaction
        self._current: Attempt | None = None
        self._local_decision: LocalDecision | None = None
        """The attempt's `OnePhaseCommit`, if a local leader runs it directly. Such a commit may write no record."""
        self._has_record = False
        """Whether the anchor has a commit record, which this process has to remove later."""
        self._may_have_intents = False
        """Whether an attempt has used the two-phase path with `Prewrite`. Later attempts must then use it too."""
        self._reserved = Timestamp(0)
        """The future timestamp reserved for bulk-loaded files, whose rows are written with it. 0 if there are none."""
        self._no_waiting_until = 0.0
        """Deadline before which a successful commit can respond to the client without waiting for `Finish`.

        Until then, its leaders make even NOWAIT and SKIP LOCKED wait, so no client can observe the remaining locks.
        """
        self._marking: asyncio.Task[None] | None = None
        """The task that marks the written replicated tables, if there are any."""
        self._verdict: Verdict = ABORTED
        self._abort_error: DatabaseError | None = None
        """The error for the client if the transaction is aborted."""

    def begin(self) -> None:
        """Start the first attempt. The `tell` wrapper calls `break_off` if the attempt fails with an internal error."""
        tell(self._begin, None)

    def _begin(self, _nothing: object) -> None:
        """Run the attempt immediately, or in a task if it needs marks or has enough keys to make preparing it slow."""
        reads, gate = self._transaction.reads, self._coordinator.write_gate
        has_many_reads = reads is not None and max(len(reads.keys), len(reads.spans)) > ROWS
        if self._transaction.passes_gate and not gate.try_enter(self._transaction.id):
            self._refuse(gate.refusal("COMMIT"))
        elif has_many_reads or self._needs_streaming() or self._coordinator.replicated.written_by(self._transaction):
            self._in_task(self._prepare_attempt())
        else:
            self._run_attempt(Attempt(self._coordinator.router, self._transaction, None))

    def abandon(self) -> None:
        """Record that the client has stopped waiting. It gets no reply, and no further attempt starts."""
        if self._reply is not None:
            self._reply, self._no_retry = None, True
            if self._marking is not None:
                self._marking.cancel()

    def _answer(self, error: DatabaseError | None) -> None:
        """Reply to the client, unless it has been answered already or has left."""
        reply = self._reply
        if reply is not None:
            self._reply, self._no_retry = None, error is not None
            reply(error)

    def _in_task(self, step: Coroutine[Any, Any, None]) -> None:
        """Run a long step in a task. The step must either start the next step or raise the error for the client."""
        self._coordinator.tasks.spawn(step).add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        error = unknown_outcome() if task.cancelled() else task.exception()
        if isinstance(error, DatabaseError) and error.sqlstate != "40003" and self._is_tracked():
            tell(self._refuse, error)
        elif error is not None:
            self.break_off(error)

    def _is_tracked(self) -> bool:
        """Whether the coordinator has not forgotten the transaction yet."""
        return self._transaction.state in (TxnState.COMMITTING, TxnState.PREWRITING)

    def break_off(self, _cause: object) -> None:
        """Stop after an unexpected failure, and reply with 40003 unless the transaction is known to be committed.

        This process forgets the transaction. The leaders detect that, and finish it according to its commit record.
        Its marks stay, because it may still commit.
        """
        try:
            if self._is_tracked():
                self._coordinator.forget(self._transaction)
        finally:
            self._answer(None if self._transaction.committed else unknown_outcome())

    # ---- an attempt, up to its decision ----------------------------------------------------------

    @property
    def _attempt(self) -> Attempt:
        assert self._current is not None, "an attempt has begun"
        return self._current

    def _needs_streaming(self) -> bool:
        """Whether the writes must be streamed as intents, because some already were or they exceed one command."""
        values = self._transaction.writes.values
        if self._transaction.streamed is not None or len(values) > LARGE:
            return True
        return not fits_one_command(list(values.items()))

    def _is_dense(self) -> bool:
        """Whether a large number of writes can still be sent as one command, because they are small and in one shard.

        The typical case is the index entries of a few hundred rows. As intents, each would be written three times. They
        may still become intents if the shard splits.
        """
        transaction, router = self._transaction, self._coordinator.router
        values = transaction.writes.values
        if not LARGE < len(values) <= DENSE or is_large(transaction):
            return False
        shard = router.shard_of(min(values))
        if shard.id == META_SHARD or shard is not router.shard_of(max(values)):
            return False
        return are_small(list(values.items()))

    async def _prepare_attempt(self) -> None:
        """Stream the writes if necessary, partition the transaction by shard, and run the attempt. This can be slow."""
        if self._current is None and self._needs_streaming() and not self._is_dense():
            await preemptible(stream(self._coordinator, self._transaction, everything=True))
        if self._current is None:
            await self._mark()
        while True:
            attempt = await run_preemptible(Attempt, self._coordinator.router, self._transaction, self._current)
            if not any(shard.retired for shard in attempt.lock_epochs):  # a shard may move while this yields
                break
        for writes in attempt.parts.values():
            if len(writes) > LARGE:
                writes.sort(key=itemgetter(0))  # the engine writes consecutive keys fastest
        self._run_attempt(attempt)

    async def _mark(self) -> None:
        """Mark the written replicated tables in every process (rule C1).

        This may wait seconds for an unresponsive process. Nothing is prewritten yet, so `abandon` can still abort.
        """
        cache = self._coordinator.replicated
        storages = cache.written_by(self._transaction)
        if storages and cache.marks is not None:
            marking = self._coordinator.tasks.spawn(cache.marks.mark(self._transaction.id, storages))
            self._marking = marking
            await asyncio.wait({marking})
            if marking.cancelled():
                raise QueryError("canceling statement due to user request", "57014")
            marking.result()

    def _run_attempt(self, attempt: Attempt) -> None:
        """Commit in one call if only one shard is involved. Otherwise start with `Prewrite`."""
        transaction, home, streamed = self._transaction, attempt.home, self._transaction.streamed
        if self._current is None:
            transaction.become(TxnState.PREWRITING)
        self._current, self._local_decision = attempt, None
        if len(attempt.parts) == 1 and not attempt.checks and streamed is None and not self._may_have_intents:
            lock_epoch, writes, early = attempt.lock_epochs[home], attempt.parts[home], self._acks_early()
            reads, rewrites = attempt.reads, transaction.writes.rewrites
            self._decide(OnePhaseCommit(transaction.id, lock_epoch, attempt.anchor, writes, reads, early, rewrites))
            return
        self._may_have_intents = True
        if streamed is not None and streamed.source is not None:
            self._in_task(self._announce_files(streamed))
        else:
            self._prewrite()

    async def _announce_files(self, streamed: Streamed) -> None:
        """Before `Prewrite`, send the leaders the keys of the loaded rows, and reserve a timestamp for their files."""
        shards = {shard: self._attempt.lock_epochs[shard] for shard in self._attempt.parts}
        reserved = await preemptible(announce_loaded(self._coordinator, self._transaction, streamed, shards))
        if reserved is None:
            self._conclude(RETRY)
        else:
            self._reserved = reserved
            self._prewrite()

    def _prewrite(self) -> None:
        """Send `Prewrite` to every written shard. The leaders allocate the timestamp, unless the commit is large.

        A large commit would save no time that way, and may already have reserved a timestamp.
        """
        txn, attempt, floor = self._transaction.id, self._attempt, Timestamp(max(0, self._reserved - 1))
        client = self._coordinator.client
        allocates, rewrites = not is_large(self._transaction), self._transaction.writes.rewrites
        if allocates and not self._no_waiting_until and attempt.reaches_all_locks():
            self._no_waiting_until = client.now() + VERDICT_SECONDS / 2
        calls = [
            (shard, Prewrite(txn, attempt.lock_epochs[shard], attempt.anchor, writes, floor, allocates, rewrites))
            for shard, writes in attempt.parts.items()
        ]
        call_all(calls, self._prewritten)

    def _prewritten(self, responses: list[Done | Prewritten | None] | DatabaseError) -> None:
        """Handle the `Prewrite` responses, and choose a timestamp that was allocated after all prewrites (rule R1).

        The largest of the leaders' timestamps qualifies. If any leader did not allocate one, this process asks the
        oracle. Here and in `_check`, a response of None means that the shard's leader has changed.
        """
        if isinstance(responses, DatabaseError):
            self._refuse(responses)
        elif None in responses:
            self._conclude(RETRY)
        elif DONE in responses:
            self._coordinator.oracle.allocate(1, self._allocated)
        else:
            self._allocated([response.timestamp for response in responses if isinstance(response, Prewritten)])

    def _allocated(self, timestamps: Sequence[Timestamp] | DatabaseError) -> None:
        if isinstance(timestamps, DatabaseError):
            self._refuse(timestamps)
        else:
            self._attempt.timestamp = max(self._reserved, *timestamps)
            self._check([])

    def _check(self, responses: list[Done | None] | DatabaseError) -> None:
        """Send the next round of `Check` calls (rule R3), or proceed to the decision if none remain.

        Each round sends a shard one batch of the transaction's reads. `responses` holds the previous round's responses.
        """
        txn, attempt, streamed = self._transaction.id, self._attempt, self._transaction.streamed
        if isinstance(responses, DatabaseError):
            self._refuse(responses)
        elif None in responses:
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
            self._decide(self._decide_call())

    async def _send_files(self, streamed: Streamed) -> None:
        """Write the loaded rows to files with the commit timestamp, send the files to the leaders, and then decide."""
        attempt = self._attempt
        if await preemptible(stage(self._coordinator, self._transaction, streamed, attempt.timestamp, attempt.parts)):
            self._decide(self._decide_call())
        else:
            self._conclude(RETRY)

    # ---- the decision ----------------------------------------------------------------------------

    def _decide_call(self) -> Decide:
        txn, attempt, early = self._transaction.id, self._attempt, self._acks_early()
        return Decide(txn, attempt.lock_epochs[attempt.home], attempt.anchor, attempt.timestamp, attempt.reads, early)

    def _acks_early(self) -> bool:
        """Whether the client gets its response as soon as the leader has the decision, before a majority does.

        This is asynchronous replication. It never applies to a transaction that has streamed writes or touched the meta
        shard, and it would gain nothing in a shard with a single replica.
        """
        if not self._coordinator.asynchronous or self._transaction.streamed is not None:
            return False
        local = self._attempt.home.local
        is_single_replica = local is not None and local.applied.replica.group.alone
        return not is_single_replica and all(shard.id != META_SHARD for shard in self._attempt.lock_epochs)

    def _decide(self, call: OnePhaseCommit | Decide) -> None:
        """Send the deciding call to the anchor's leader.

        A local leader may add it directly to its next group commit.
        """
        anchor_shard = self._attempt.home
        try:
            self._coordinator.membership.check()  # rule R8: a process that may have been declared dead must not commit
        except DatabaseError as error:
            self._refuse(error)
            return
        if anchor_shard.local is not None and isinstance(call, OnePhaseCommit):
            self._local_decision = anchor_shard.local.try_commit(call)
        if self._local_decision is not None:
            self._local_decision.then(self._decided)
        elif anchor_shard.retired or not anchor_shard.tenure:
            self._in_task(self._find_leader())
        else:
            anchor_shard.call(call, self._decided)

    async def _find_leader(self) -> None:
        """Wait until the anchor's shard has a leader, and then retry with a new attempt.

        No deciding call has been sent, so the client gets 40001 rather than 40003 if no leader is found.
        """
        await self._coordinator.client.ask_at(self._attempt.anchor, Describe())
        self._conclude(RETRY)

    def _decided(self, response: Decided | DatabaseError) -> None:
        """Handle the response to the deciding call. If the outcome is still in doubt, start to recover it."""
        unrecorded = None if self._local_decision is None else self._local_decision.unrecorded
        if isinstance(response, Decided):
            assert response.timestamp is not None, "a deciding call is answered with a verdict"
            if response.final:
                if response.finished and not self._attempt.home.retired:
                    del self._transaction.row_locks.shards[self._attempt.home]
                self._has_record = unrecorded is None
                self._conclude(verdict_of(response.timestamp))
            else:  # only the leader has the decision so far, which is enough for asynchronous replication
                self._transaction.timestamp = response.timestamp
                self._in_task(self._ask_for_record(None))
                self._answer(None)
        elif response.sqlstate in ("40001", "53100"):
            self._refuse(response)  # the leader also rejects any duplicate of the call, so the outcome is certain
        elif unrecorded is not None:
            self._in_task(self._look_for_version(unrecorded))
        elif isinstance(response, MovedError):  # the leader's tenure has ended, so the call can no longer take effect
            self._in_task(self._ask_for_record(None))
        else:
            self._in_task(self._ask_for_record(response))
            if response.sqlstate == "57P03":  # no leader was found in time; do not keep the client waiting
                self._answer(unknown_outcome())

    async def _ask_for_record(self, failure: DatabaseError | None) -> None:
        """Ask the anchor's leader for the commit record, and retry with a new attempt if there is none (rule R5).

        `failure` is the error of a deciding call that may still be in flight. In that case the leader writes an
        "aborted" record unless a record exists, so that the delayed call cannot commit.
        """
        decided = await self._ask_anchor(Inquire(self._transaction.id, self._attempt.anchor, failure is not None))
        self._has_record, self._abort_error = decided.timestamp is not None, failure
        self._conclude(RETRY if decided.timestamp is None else verdict_of(decided.timestamp))

    async def _look_for_version(self, timestamp: Timestamp) -> None:
        """Determine the outcome of a commit that was proposed without a record, by reading the anchor's row.

        Commit timestamps are unique, so the commit happened if and only if the row has a version with this timestamp.
        """
        self._coordinator.snapshots.pin(timestamp)
        try:
            found = await self._ask_anchor(ReadKeys((self._attempt.anchor,), timestamp))
        finally:
            self._coordinator.snapshots.unpin(timestamp)
        self._conclude(Committed(timestamp) if found.versions[0][0] == timestamp else RETRY)

    async def _ask_anchor[A: Answer](self, call: Call[A]) -> A:
        return await until_answered(partial(self._coordinator.client.ask_at, self._attempt.anchor, call), self._answer)

    # ---- completion ------------------------------------------------------------------------------

    def _refuse(self, error: DatabaseError) -> None:
        """Abort the transaction with `error`. The caller knows that the attempt cannot commit any more."""
        self._abort_error = error
        self._conclude(ABORTED)

    def _conclude(self, outcome: Verdict | Retry) -> None:
        """End an attempt, either by retrying or by sending `Finish` with the verdict to release the locks.

        The reply waits for `Finish` if the client's next NOWAIT or SKIP LOCKED could otherwise still see the locks.
        """
        coordinator, transaction = self._coordinator, self._transaction
        if not isinstance(outcome, Retry):
            self._verdict = outcome
        elif not self._no_retry:
            self._in_task(self._prepare_attempt())
            return
        if self._has_record:
            shards = transaction.row_locks.shards if self._may_have_intents else ()
            coordinator.records.add(transaction.id, self._attempt.anchor, shards)
        if isinstance(outcome, Committed) and outcome.timestamp == self._reserved:
            self._in_task(self._finish_ahead())
            return
        finishing = coordinator.begin_finish(transaction, self._verdict)
        if finishing is None or (isinstance(outcome, Committed) and coordinator.client.now() < self._no_waiting_until):
            self._finished()
        else:
            finishing.awaited().then(self._finished)

    async def _finish_ahead(self) -> None:
        """Finish a commit with a reserved timestamp, and wait until the oracle has reached that timestamp.

        Otherwise a transaction that begins after the client's reply could get a snapshot below the commit.
        """
        await self._coordinator.finish(self._transaction, self._verdict, ahead=True)
        await until_answered(partial(self._coordinator.oracle.reach, self._reserved), self._answer)
        self._finished()

    def _finished(self, _done: object = None) -> None:
        """Store the outcome in the transaction, and answer the client."""
        transaction, committed = self._transaction, self._verdict is not ABORTED
        if transaction.timestamp and not committed:
            _log.warning("lost a commit that was acknowledged before it was replicated to a majority")
        transaction.timestamp = timestamp_of(self._verdict)
        self._coordinator.oracle.hear(transaction.timestamp)
        transaction.become(TxnState.COMMITTED if committed else TxnState.ENDED)
        marks = self._coordinator.replicated.marks
        if marks is not None and self._marking is not None:
            marks.unmark(transaction.id)
        if transaction.on_end is not None:
            transaction.on_end(committed)
        self._answer(None if committed else _client_error(self._abort_error or lost_locks()))
