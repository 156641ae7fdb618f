"""COMMIT in the client's process: one object with one outcome (rules R1, R3 and R5).

    one shard:    OnePhaseCommit
    several:      Prewrite in all at once -> timestamp -> Check -> Decide at the anchor -> Finish

Writes that are too many for one command are streamed first. Rows that come in files are sent between the timestamp and
the decision. Nothing that happens to the session stops an attempt.
Invariant: once the deciding call is sent, only its own answer or the anchor's next leader says what became of it. A new
attempt begins only when the last one is known to have had no effect.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, cast

from shardforge.errors import DatabaseError, NoLeaderError, TransactionError
from shardforge.ids import INFINITY, META_SHARD, Timestamp
from shardforge.scheduler.yielding import each, preemptible
from shardforge.shard.client import Shard, ask_all
from shardforge.shard.command import KeyValue, Outcome
from shardforge.shard.descriptor import Span
from shardforge.shard.leader.local import CHECKS_A_TURN, LOCKS_A_TURN, LocalLeader, lost_locks
from shardforge.shard.leader.messages import (
    Call,
    Check,
    Decide,
    Decided,
    Describe,
    Found,
    Inquire,
    MovedError,
    OnePhaseCommit,
    Prewrite,
    ReadKeys,
    Reads,
)
from shardforge.shard.leader.verdicts import ABORTED, RETRY, Committed, Retry, Verdict, timestamp_of, verdict_of
from shardforge.shard.weights import COMMAND_BYTES_MAX, fits_one_command, largest_value
from shardforge.txn.bulk.loaded import announce_loaded, stage
from shardforge.txn.bulk.streamed import stream
from shardforge.txn.row_locks import current_shards
from shardforge.txn.rows import ReadSet
from shardforge.txn.states import TxnState

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

LARGE: Final = 4_000
"""A transaction with more writes streams them, and so lets others run."""
READS_A_CALL: Final = 2_000
AGAIN_SECONDS: Final = 0.2

_log = logging.getLogger("shardforge.txn")


def unknown_outcome() -> TransactionError:
    """The error of a commit that may or may not have happened."""
    return TransactionError(
        "the outcome of the commit is unknown",
        "40003",
        hint="Check whether the transaction's effects are there before retrying it.",
    )


def _unreachable(error: DatabaseError) -> TransactionError:
    """Programs repeat a transaction for 40001, and would take 57P03 for a lost connection."""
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
        self._anchor = b""
        """The written key beside which the record is. It is chosen once."""
        self._leader: LocalLeader | None = None
        self._timestamp = Timestamp(0)
        """The timestamp of an entry without a record; see `try_commit`."""
        self._recorded = False
        self._prepared = False
        """Whether a shard may have intents."""
        self._reserved = Timestamp(0)

    def begin(self) -> None:
        """Begin to commit."""
        if not self._try_begin():
            _ = self._coordinator.tasks.spawn(self._run())

    def abandon(self) -> None:
        """The client waits no more. It gets no reply, and no further attempt begins."""
        if self._reply is not None:
            self._reply, self._given_up = None, True

    def _answer(self, error: DatabaseError | None) -> None:
        reply = self._reply
        if reply is not None:
            self._reply, self._given_up = None, error is not None
            reply(error)

    # ---- one shard of this process, without a task -----------------------------------------------

    def _try_begin(self) -> bool:
        transaction, router = self._transaction, self._coordinator.router
        values, shards = transaction.writes.values, transaction.row_locks.shards
        if len(shards) > 1 or self._is_large():
            return False
        writes: list[KeyValue] = list(values.items())
        home = router.shard_of(writes[0][0])
        leader = home.local
        if leader is None or (shards and home not in shards) or not fits_one_command(writes) or self._is_early(home):
            return False
        for key, _ in writes:
            if router.shard_of(key) is not home:
                return False
        reads: Reads | None = None
        if transaction.reads is not None and transaction.snapshot:
            reads = _few_reads(transaction.reads, transaction.snapshot, home.descriptor.span)
            if reads is None:
                return False
        transaction.row_locks.enter(transaction, home)
        self._leader = leader
        self._timestamp = leader.try_commit(transaction.id, shards[home], writes, reads, self._ordered_here)
        if self._timestamp:
            self._anchor = writes[0][0]
            transaction.become(TxnState.MARKING)
        return self._timestamp > 0

    def _ordered_here(self, outcome: Outcome) -> None:
        leader = self._leader
        assert leader is not None, "it has ordered the entry"
        failure = leader.failure(outcome)
        if failure is None:
            self._coordinator.forget(self._transaction)
            self._decided(Committed(self._timestamp))
            self._answer(None)
            return
        if outcome is Outcome.NO_ROOM:
            _ = self._coordinator.tasks.spawn(self._end(ABORTED, failure))
            return
        _ = self._coordinator.tasks.spawn(self._run())

    def _is_large(self) -> bool:
        transaction = self._transaction
        return (
            transaction.streamed is not None
            or len(transaction.writes.values) > LARGE
            or len(transaction.locks) > LOCKS_A_TURN
        )

    def _is_early(self, home: Shard) -> bool:
        """Whether the client is answered before a majority has the decision. The catalog and files wait for it."""
        if not self._coordinator.asynchronous or self._transaction.streamed is not None:
            return False
        alone = home.local is not None and home.local.applied.replica.alone
        return (
            not alone
            and home.id != META_SHARD
            and all(shard.id != META_SHARD for shard in self._transaction.row_locks.shards)
        )

    # ---- attempts --------------------------------------------------------------------------------

    async def _run(self) -> None:
        refusal: DatabaseError | None = None
        try:
            try:
                verdict = await self._applied_here() if self._timestamp else RETRY
                while isinstance(verdict, Retry):
                    large = self._is_large() or self._transaction.reads is not None
                    verdict = await (preemptible(self._attempt()) if large else self._attempt())
            except DatabaseError as error:
                verdict, refusal = ABORTED, _unreachable(error) if error.sqlstate == "57P03" else error
            if refusal is None or refusal.sqlstate != "40003":
                await self._end(verdict, refusal)
        finally:
            if self._transaction.state in (TxnState.COMMITTING, TxnState.MARKING):  # the leaders end what it has left
                self._coordinator.forget(self._transaction)
            if self._reply is not None:
                self._answer(None if self._transaction.committed else unknown_outcome())

    async def _attempt(self) -> Verdict | Retry:
        """One attempt. Raises a refusal."""
        transaction, locks = self._transaction, self._transaction.row_locks
        first = transaction.state is TxnState.COMMITTING
        if not first and self._given_up:
            return ABORTED
        if first and self._needs_streaming():
            await preemptible(stream(self._coordinator, transaction, everything=True))
        parts = self._parts()
        lock_epochs, home = dict(locks.present()), self._coordinator.router.shard_of(self._anchor)
        checks = self._checks(lock_epochs)
        reads = checks[home].pop() if checks.get(home) else None
        if not checks.get(home):
            checks.pop(home, None)
        if any(shard.retired for shard in lock_epochs):  # others may have run amid a large transaction's work
            return RETRY
        if first:
            transaction.become(TxnState.MARKING)
        txn, early = transaction.id, self._is_early(home)
        if len(parts) == 1 and not checks and parts[home] and not self._prepared:
            return await self._decide(
                home, OnePhaseCommit(txn, lock_epochs[home], self._anchor, parts[home], reads, early)
            )
        self._prepared = True
        timestamp = await self._mark(parts, lock_epochs)
        if isinstance(timestamp, Retry) or (checks and not await self._check(checks, lock_epochs, timestamp)):
            return RETRY
        streamed = transaction.streamed
        if streamed is not None and streamed.source is not None:
            staged = await stage(self._coordinator, transaction, streamed, timestamp, list(parts))
            if not staged:
                return RETRY
        return await self._decide(home, Decide(txn, lock_epochs[home], self._anchor, timestamp, reads, early))

    def _needs_streaming(self) -> bool:
        values = self._transaction.writes.values
        if self._transaction.streamed is not None or len(values) > LARGE:
            return True
        return not fits_one_command(list(values.items()))

    def _parts(self) -> dict[Shard, list[KeyValue]]:
        """The writes of each shard; none where they were streamed. The first call chooses the anchor."""
        transaction, router = self._transaction, self._coordinator.router
        parts: dict[Shard, list[KeyValue]] = {}
        if transaction.streamed is not None:
            self._anchor = transaction.streamed.anchor
            parts = {shard: [] for shard in current_shards(router, transaction.streamed.shards)}
        else:
            for write in transaction.writes.values.items():
                parts.setdefault(router.shard_of(write[0]), []).append(write)
            self._anchor = self._anchor or max(parts.items(), key=_fitness)[1][0][0]
        for shard in parts:
            transaction.row_locks.enter(transaction, shard)
        return parts

    def _checks(self, lock_epochs: dict[Shard, Timestamp]) -> dict[Shard, list[Reads]]:
        """The shards that rule R3 asks, each with what was read there. A mark stands for the lock of a written row."""
        transaction, router = self._transaction, self._coordinator.router
        checks: dict[Shard, list[Reads]] = {}
        if self._is_large():
            checks = {shard: [] for shard, lock_epoch in lock_epochs.items() if lock_epoch != INFINITY}
        elif len(lock_epochs) > 1:
            values = transaction.writes.values
            checks = {router.shard_of(key): [] for key in transaction.locks if key not in values}
        reads, snapshot = transaction.reads, transaction.snapshot
        if reads is not None and snapshot:
            for key in each(reads.keys):
                _portion(checks, router.shard_of(key), snapshot).keys.append(key)
            for span in each(reads.spans):
                for shard, low, high in router.shards_of(span[0], span[1]):
                    _portion(checks, shard, snapshot).spans.append((low, high))
        return checks

    async def _mark(self, parts: dict[Shard, list[KeyValue]], lock_epochs: dict[Shard, Timestamp]) -> Timestamp | Retry:
        """Mark all writes, and only then draw the timestamp (rule R1)."""
        transaction, oracle = self._transaction, self._coordinator.oracle
        streamed = transaction.streamed
        if streamed is not None and streamed.source is not None:
            shards = {shard: lock_epochs[shard] for shard in parts}
            reserved = await announce_loaded(self._coordinator, transaction, streamed, shards)
            if reserved is None:
                return RETRY
            self._reserved = reserved
        floor = Timestamp(max(0, self._reserved - 1))
        marks: list[tuple[Shard, Call]] = [
            (shard, Prewrite(transaction.id, lock_epochs[shard], self._anchor, writes, floor))
            for shard, writes in parts.items()
        ]
        if None in await ask_all(marks):
            return RETRY
        return max(oracle.try_next() or await oracle.next(), self._reserved)

    async def _check(
        self, checks: dict[Shard, list[Reads]], lock_epochs: dict[Shard, Timestamp], timestamp: Timestamp
    ) -> bool:
        txn = self._transaction.id
        while checks:
            calls: list[tuple[Shard, Call]] = [
                (shard, Check(txn, lock_epochs.get(shard, INFINITY), timestamp, reads.pop() if reads else None))
                for shard, reads in checks.items()
            ]
            if None in await ask_all(calls):
                return False
            checks = {shard: reads for shard, reads in checks.items() if reads}
        return True

    # ---- the decision ----------------------------------------------------------------------------

    async def _decide(self, home: Shard, call: Call) -> Verdict | Retry:
        self._coordinator.membership.check()  # by the roster that came with the timestamp (rule R8)
        if home.retired:
            return RETRY
        if not home.tenure:  # nothing is in doubt while nobody is known to lead
            await self._coordinator.client.ask_at(self._anchor, Describe())
            return RETRY
        decided: Decided | None = None
        failure: DatabaseError | None = None
        try:
            decided = await home.ask(call)
        except MovedError:
            decided = None
        except DatabaseError as error:
            if error.sqlstate in ("40001", "53100"):
                raise  # the leader refuses every copy of the call
            failure = error
            if error.sqlstate == "57P03":  # the client has waited long enough
                self._answer(unknown_outcome())
        if decided is not None and not decided.final:
            self._transaction.timestamp = decided.timestamp or Timestamp(0)
            self._answer(None)
        if decided is None or not decided.final:
            decided = cast(
                "Decided", await self._insist(Inquire(self._transaction.id, self._anchor, failure is not None))
            )
        if decided.finished and not home.retired:
            del self._transaction.row_locks.shards[home]
        self._recorded = decided.timestamp is not None
        if failure is not None and not decided.timestamp:
            raise failure
        return RETRY if decided.timestamp is None else verdict_of(decided.timestamp)

    async def _applied_here(self) -> Verdict | Retry:
        """Whether an entry without a record was applied: no other commit has its timestamp."""
        timestamp, snapshots = self._timestamp, self._coordinator.snapshots
        snapshots.pin(timestamp)
        try:
            found: Found = await self._insist(ReadKeys((self._anchor,), timestamp))
        finally:
            snapshots.unpin(timestamp)
        return Committed(timestamp) if found.versions[0][0] == timestamp else RETRY

    async def _insist(self, call: Call) -> Any:
        """Ask the anchor's leader. While there is none the client gets 40003, and the question stays. Raises 40003."""
        while True:
            try:
                return await self._coordinator.client.ask_at(self._anchor, call)
            except DatabaseError as error:
                if error.sqlstate != "57P03":
                    raise unknown_outcome() from error
                self._answer(unknown_outcome())
            await asyncio.sleep(AGAIN_SECONDS)

    async def _end(self, verdict: Verdict, refusal: DatabaseError | None) -> None:
        """Free the locks, and then answer: NOWAIT and SKIP LOCKED must not meet them after the answer."""
        coordinator, transaction = self._coordinator, self._transaction
        if self._recorded:
            coordinator.records.add(
                transaction.id, self._anchor, transaction.row_locks.shards if self._prepared else ()
            )
        if verdict is ABORTED and transaction.timestamp:
            _log.warning("a commit that was answered before a majority had it is lost")
        ahead = isinstance(verdict, Committed) and verdict.timestamp == self._reserved
        await coordinator.finish(transaction, verdict, ahead=ahead)
        if ahead:  # whoever begins after the answer has to read above it
            await coordinator.oracle.reach(self._reserved)
        self._decided(verdict)
        self._answer(None if transaction.committed else refusal or lost_locks())

    def _decided(self, verdict: Verdict) -> None:
        transaction = self._transaction
        transaction.timestamp = timestamp_of(verdict)
        self._coordinator.oracle.hear(transaction.timestamp)
        transaction.become(TxnState.COMMITTED if isinstance(verdict, Committed) else TxnState.ENDED)
        if transaction.on_end is not None:
            transaction.on_end(transaction.committed)


def _fitness(part: tuple[Shard, list[KeyValue]]) -> tuple[bool, bool, int]:
    """The anchor's writes need no intents, and a shard that is led here needs no messages."""
    shard, writes = part
    return largest_value(writes) > COMMAND_BYTES_MAX, shard.local is not None, len(writes)


def _few_reads(reads: ReadSet, snapshot: Timestamp, span: Span) -> Reads | None:
    """What was read, if that is little and lies within a span."""
    if len(reads.keys) + len(reads.spans) > CHECKS_A_TURN:
        return None
    start, end = span.bounds
    within = all(start <= key < end for key in reads.keys) and all(
        start <= one[0] and one[1] <= end for one in reads.spans
    )
    return (
        Reads(snapshot, list(reads.keys), [(one[0], one[1]) for one in reads.spans if one[0] < one[1]])
        if within
        else None
    )


def _portion(checks: dict[Shard, list[Reads]], shard: Shard, snapshot: Timestamp) -> Reads:
    """The portion of a shard's reads that has room for one more."""
    portions = checks.setdefault(shard, [])
    if not portions or len(portions[-1].keys) + len(portions[-1].spans) >= READS_A_CALL:
        portions.append(Reads(snapshot, [], []))
    return portions[-1]
