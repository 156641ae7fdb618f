"""Defines `Leader`: the in-memory state of one tenure, and the basic operations that call handlers use.

A *tenure* is a period in which one replica leads a shard with one lock table. None of this state carries over to the
next tenure, which rebuilds the lock table by asking every process for its locks (a *lock reclaim*).

Invariant: the lock table contains every lock that a live process believes it holds in the shard, unless that process
has missed a lock reclaim since the lock was granted. So one comparison, in `stands`, validates all of a transaction's
locks (rule R4).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Protocol

from shardforge import limits
from shardforge.errors import DatabaseError, TransactionError, declared_dead, disk_full
from shardforge.ids import Timestamp, TxnId, incarnation_of
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.waiting import Signal, Tasks, settle
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.calls.controller import Renew
from shardforge.shard.calls.locks import FirstLocked, NextLocked
from shardforge.shard.calls.messages import Answer, Call, Handled, Location, MovedError, TxnCall
from shardforge.shard.calls.replies import Later
from shardforge.shard.calls.stored import Describe
from shardforge.shard.client.local_access import Tenure
from shardforge.shard.host.lease import Lease
from shardforge.shard.host.quarantine import quarantine_of
from shardforge.shard.leader import fragments
from shardforge.shard.leader.garbage import Superseded
from shardforge.shard.leader.lone_changes import LoneChanges
from shardforge.shard.leader.quarantine import restricted
from shardforge.shard.leader.receipts import Receipts
from shardforge.shard.leader.request_rate import RequestRate
from shardforge.shard.leader.span_locks import HeldSpans, conflicting_spans
from shardforge.shard.locks.claims import ClaimIndex
from shardforge.shard.locks.key_spans import KeySpans
from shardforge.shard.locks.locks import LockStrength, LockTable
from shardforge.shard.locks.pending import PendingCommit, Phase
from shardforge.shard.replica.proposals import Done
from shardforge.shard.replica.reader import LargeRowError
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.application import nothing_prepared
from shardforge.shard.state.command import Command, Commit, CommitRecord, KeyValue, Outcome, Prepare, intent_at
from shardforge.shard.state.weights import largest_value
from shardforge.storage.changes import ChangeReader
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError
from shardforge.storage.newest_cache import Entry

if TYPE_CHECKING:
    from shardforge.shard.leader.service import Leaders


LOCKS_A_TURN: Final = limits.declare(__name__, "LOCKS_A_TURN", 2048, small=2)
"""The number of locks that are acquired or released between yields."""
OCCUPYING: Final = limits.declare(__name__, "OCCUPYING", 10_000, small=10)
"""A transaction with more locks or intents than this would slow down the start of the next tenure."""
REPLACED_SECONDS: Final = 10.0
"""How long a reader of corrupt files waits for them to be rebuilt, or for another node to become leader."""
DECISION_SECONDS: Final = 1.0
"""After waiting this long for an intent, a reader checks that the shard with its commit record has a leader."""


class CommitListener(Protocol):
    """A subscriber to a shard's commits."""

    def note(self, keys: Iterable[bytes], timestamp: Timestamp) -> None:
        """Called when `keys` are committed at `timestamp`, before their pending commit is removed."""
        ...


class Holder:
    """A leader's state for one transaction, other than its pending commit."""

    def __init__(self, txn: TxnId) -> None:
        self.txn = txn
        self.step = 0
        """The transaction's latest *step*: the sequence number of its calls, by which delayed calls are detected."""
        self.locks: KeyTable[int] = KeyTable()
        """The rows that the transaction holds or waits for, each with the version that a write would replace."""
        self.claims: ClaimIndex | None = None
        self.allocated: tuple[int, NextLocked] | None = None
        """The step and the answer of the last `LockNext`, cached for retries."""
        self.chosen: tuple[int, FirstLocked] | None = None
        """The step and the answer of the last `LockFirst`, cached for retries."""
        self.named: tuple[int, dict[bytes, LockStrength | None]] | None = None
        """The last step that locked rows through index entries, and each row's lock strength before that step."""
        self.writes: Sequence[KeyValue] = ()
        self.rewrites = False
        """Whether the writes may replace versions that are not recorded in `locks`."""
        self.streamed: KeyTable[bool] | None = None
        """The keys of the streamed intents, mapped to True for a value and False for a deletion."""
        self.written: KeySpans | None = None
        """Spans that cover the streamed intents that are no longer listed in `streamed`."""
        self.streamed_bytes = 0
        self.stream_step = 0
        """The step of the last accepted `Stream`."""
        self.loaded: KeyTable[None] | None = None
        """The keys of the rows that arrive in files."""
        self.sending = b""
        """The name of the file that the transaction is sending or sent last."""
        self.linked: tuple[bytes, ...] = ()
        """The first keys of the files for which an `Ingest` has been proposed."""
        self.busy = 0
        """The number of commands in flight. The transaction cannot end until their outcomes are known."""
        self.committing = False
        """Whether the client may receive its COMMIT response before these locks are released."""
        self.refusal: DatabaseError | None = None
        """The error that rejected the commit. Duplicates of the call get the same error."""
        self.ticks = 0
        """The holder's age in ticks of `Orphans`."""

    def note_claim(self, key: bytes) -> None:
        """Record that a lock is a *claim*, which exposes an uncommitted value to other writers (`calls/locks.py`)."""
        if self.claims is None:
            self.claims = ClaimIndex()
        self.claims.add(key)


class Leader(Tenure):
    """One tenure of a shard's leader. It gets its shared services from the node's `Leaders`."""

    def __init__(self, leaders: Leaders, replica: Replica) -> None:
        super().__init__(replica)
        self.host = leaders.host
        self.oracle = leaders.oracle
        self.clock = leaders.clock
        self.blocking = leaders.blocking
        self.allocation = leaders.allocation
        self.priority = leaders.priority
        self.waits = leaders.waits
        self.sql = leaders.sql
        self.counters = leaders.counters
        self.now = leaders.client.now
        self._client = leaders.client
        self.quarantine = quarantine_of(leaders.host, replica)
        """Why the shard's rows may be wrong, in which case this tenure serves none. Empty if there is no quarantine."""
        self._handlers = leaders.handlers
        if self.quarantine:
            is_own = bool(replica.files.quarantine)
            self._handlers = restricted(leaders.handlers, replica.id, self.quarantine, is_own=is_own)
        self._call_tasks = leaders.call_tasks
        self.term = replica.led_term
        self.tenure = Timestamp(0)
        """The timestamp that identifies the tenure. It is 0 until it is allocated, and no calls arrive until then."""
        self.lock_epoch = Timestamp(0)
        """The timestamp of the last lock reclaim that took effect."""
        self.open = False
        """Whether the leader accepts locks and commits. Set when its first lock reclaim completes (rule R6)."""
        self.over = False
        self.lease = Lease(leaders.host, replica, leaders.clock)
        self.locks = LockTable()
        self.spans: dict[TxnId, HeldSpans] = {}
        self.holders: dict[TxnId, Holder] = {}
        self.streams: dict[TxnId, Holder] = {}
        """The holders of large transactions and bulk loads."""
        self.repeated: set[TxnId] = set()
        """Transactions whose calls may arrive late or more than once. Each is added to `ended` when it ends."""
        self.ended: set[TxnId] = set()
        """Transactions that have ended in this shard, and whose late calls are rejected (rule R5)."""
        self.lone = LoneChanges(self, leaders.host.turns)
        self.renew = partial(leaders.renew, self)
        """Ends this tenure because its in-memory state may be wrong. A new one starts if the replica still leads."""
        self.receipts = Receipts()
        self.contended = False
        """Whether a request has run into a conflicting lock since the last tick."""
        self.has_strays = True
        """Whether the shard may have commit records that no process will remove."""
        self.pausing_loads = 0
        self.listeners: list[CommitListener] = list(leaders.listeners)
        self.change_readers: dict[tuple[int, ...], ChangeReader] = {}
        """Change readers, cached for subsequent pages. They are created one at a time, under `reading_notes`."""
        self.reading_notes = asyncio.Lock()
        self.sweep_turn = asyncio.Lock()
        self.load = RequestRate()
        self.garbage: deque[Superseded] = deque()
        self.unqueued_until = Timestamp(0)
        """Commits up to this timestamp left garbage that is not queued, so a sweep has to find it."""
        self.tasks = Tasks()
        self.changed = Signal()
        """Signalled when the tenure opens or ends, after a repair, and when a holder's command or commit ends."""
        self._lease_checked_until = 0
        """Reads up to this timestamp skip the lease check, because the lease was held after it was allocated."""
        self._fragment_serial = 0

    @property
    def location(self) -> Location:
        """The address that other processes need to call this tenure."""
        return Location(self.descriptor, self.host.node, self.tenure)

    def check(self) -> None:
        """Raise MovedError if the tenure has ended. Handlers must call this after every wait."""
        if self.over:
            raise MovedError

    def end(self) -> None:
        """End the tenure. Commands already in the log are unaffected, and waiting callers retry at the next leader."""
        self.over, self.open = True, False
        self.machine.prepared = nothing_prepared
        self.tasks.cancel()
        self.pending.clear()
        self.lone.end()
        self.waits.lose(self.locks, MovedError())
        self.changed.send()

    def count(self, key: bytes) -> None:
        """Count a request for a key towards the shard's load."""
        self.priority.reads += 1
        self.load.count(key)

    # ---- calls -----------------------------------------------------------------------------------

    def answer[A: Answer](self, call: Call[A]) -> Handled[A]:
        """Execute a call for a coroutine. Return the answer or something to await, or raise the call's error."""
        answer = self._try_answer(call)
        return answer if isinstance(answer, (Answer, Later)) else self._answer_later(call, answer)

    def begin[A: Answer](self, call: Call[A]) -> A | DatabaseError | Later[A]:
        """Execute a call for a callback-based caller. A call that has to wait runs in a task."""
        try:
            answer = self._try_answer(call)
        except DatabaseError as error:
            return error
        if isinstance(answer, Later) or isinstance(answer, Answer):  # noqa: SIM101 - the first check is native
            return answer
        later: Later[A] = Later()
        self.resume(call, later, answer)
        return later

    def resume[A: Answer](self, call: Call[A], later: Later[A], rest: Coroutine[Any, Any, A] | None) -> None:
        """Start a task that awaits the `rest` of a call, or runs all of it if `rest` is None. `later` gets the outcome.

        If the call encounters corrupt files, the task retries it after the repair.
        """
        task = self._call_tasks.spawn(self._answer_later(call, rest))
        if rest is not None:
            task.add_done_callback(lambda _: rest.close())  # a task that is cancelled early never awaits it
        later.settle_by(task)

    def _try_answer[A: Answer](self, call: Call[A]) -> Handled[A] | None:
        try:
            return self._handlers[type(call)](self, call) if self._takes(call) else None
        except DamageError:
            return None

    def _takes(self, call: Call[Answer]) -> bool:
        if isinstance(call, TxnCall) and not (self.open and incarnation_of(call.txn) in self.oracle.members):
            return False
        return not self.over and self.lease.held(type(call) is Renew)

    async def _answer_later[A: Answer](self, call: Call[A], continuation: Coroutine[Any, Any, A] | None) -> A:
        while True:
            damage: DamageError | None = None
            try:
                if continuation is not None:
                    return await continuation
                await self._admit(call)
                answer: Handled[A] = self._handlers[type(call)](self, call)
                if isinstance(answer, Later):
                    return await answer.wait()
                return answer if isinstance(answer, Answer) else await answer
            except DamageError as error:
                damage = error
            except MovedError:
                self.renew()  # the caller will not return to this tenure
                raise
            except EngineClosedError:
                self.check()
                raise
            continuation = None
            await self.replaced(damage)

    async def _admit(self, call: Call[Answer]) -> None:
        while not self._takes(call):
            self.check()
            if not isinstance(call, TxnCall) or not self.lease.held():
                await self.host.heard()
            elif not self.open:
                await self.changed.wait()
            else:
                await self.oracle.refresh()  # the process may have only just joined
                if incarnation_of(call.txn) not in self.oracle.members:
                    raise declared_dead()

    # ---- reads -----------------------------------------------------------------------------------

    def may_read(self) -> bool:
        """Whether this process may read the shard without a call."""
        return self.lease.held() and not self.quarantine

    def reads_at(self, timestamp: int) -> bool:
        """Whether the engine and the pending commits contain every commit up to an allocated timestamp."""
        self.priority.reads += 1
        if timestamp > self._lease_checked_until:
            if not self.may_read():
                return False
            self._lease_checked_until = self.oracle.last
        return timestamp >= self.machine.collected

    def try_newest(self, key: bytes, *, counted: bool = True) -> Entry | None:
        """Return the newest committed version, or None if that would require waiting (rule R2)."""
        try:
            commit = self.pending.on(key)
            if not self.may_read() or (commit is not None and not commit.committed):
                return None
            if counted:
                self.count(key)
            return self.newest(key) if commit is None else self._committed_intent(key, commit)
        except DamageError, LargeRowError:  # fall back to a call, which can wait for the repair or read in slices
            return None

    def _committed_intent(self, key: bytes, commit: PendingCommit) -> Entry | None:
        """Return the version that a committed intent will become, or None if reading it may be slow."""
        if commit.values is not None:
            return commit.timestamp, commit.values[key]
        intent = None if self.engine.has_large_values else intent_at(self.engine, key)
        return (commit.timestamp, intent.value) if intent is not None and intent.txn == commit.txn else None

    def closed_below(self, timestamp: Timestamp) -> Timestamp:
        """Return the newest timestamp, at most `timestamp`, up to which all commits are in the engine.

        `timestamp` must be allocated, and the caller must hold the lease.
        """
        self.oracle.hear(timestamp)
        for commit in self.pending.commits.values():
            timestamp = min(timestamp, Timestamp(commit.timestamp - 1) if commit.timestamp else commit.floor)
        return timestamp

    async def wait_for(self, commit: PendingCommit) -> None:
        """Wait until a pending commit may have changed. Raises MovedError, or 57P03 if no leader can decide it."""
        decided = Signal()
        commit.when_decided(decided.send)
        if commit.committed:
            self.replica.hurry()
        client = self._client
        stopped = commit.anchor and client.failure(client.router.shard_of(commit.anchor)) is not None
        if not await decided.wait(0.0 if stopped else DECISION_SECONDS) and commit.phase is Phase.PREPARED:
            await client.ask_at(commit.anchor, Describe())
        self.check()

    async def replaced(self, damage: DamageError) -> None:
        """Wait until corrupt files are repaired or the tenure ends. Raises `damage` if neither happens."""
        deadline = self.now() + REPLACED_SECONDS
        while not self.over and self.engine.damage is not None:
            if self.replica.group.only_copy or not await self.changed.wait(deadline - self.now()):
                raise damage

    # ---- holders and their locks -----------------------------------------------------------------

    def holder(self, txn: TxnId) -> Holder:
        """Return a transaction's holder, creating it on first use. Raises 40001 if the transaction has ended here."""
        if self.ended and txn in self.ended:
            raise lost_locks()
        found = self.holders.get(txn)
        if found is None:
            found = self.holders[txn] = Holder(txn)
        return found

    def expects_late_calls(self, txn: TxnId) -> bool:
        """Whether a call of the transaction may arrive after its commit is decided."""
        return txn in self.repeated or txn in self.ended

    def check_holder(self, holder: Holder) -> None:
        """Raise MovedError if the tenure has ended, or 40001 if the transaction has. Call this after a wait."""
        self.check()
        if self.holders.get(holder.txn) is not holder:
            raise lost_locks()

    def stands(self, txn: TxnId, lock_epoch: int) -> bool:
        """Whether the transaction's locks are still valid (rules R4, R8).

        They are if its process is alive and has missed no lock reclaim since `lock_epoch`.
        """
        incarnation = incarnation_of(txn)
        missed: dict[int, Timestamp] = self.machine.ledger.missed
        return incarnation in self.oracle.members and lock_epoch >= missed.get(incarnation, 0)

    def take(self, holder: Holder, key: bytes, strength: LockStrength, version: int) -> bool:
        """Lock a row without waiting. Return False on a conflict."""
        if self.conflicts_with_spans(holder.txn, key, strength) or not self.locks.acquire(key, holder.txn, strength):
            self.contended = True
            return False
        holder.locks[key] = version
        return True

    def conflicts_with_spans(self, txn: TxnId, key: bytes, strength: LockStrength) -> bool:
        """Whether another transaction's span lock conflicts with this request for a row."""
        return len(self.spans) > 0 and conflicting_spans(self, txn, key, strength) is not None

    def meets_stream(self, txn: TxnId, keys: Sequence[bytes]) -> bool:
        """Whether another transaction has streamed an intent to any of the keys. Raises DamageError."""
        for other in self.streams.values():
            if other.txn == txn:
                continue
            if other.streamed is not None and other.streamed.has_any(keys):
                return True
            written = other.written
            if written is not None and any(written.covers(key) and self.writer_of(key) == other.txn for key in keys):
                return True
        return False

    def give_back(self, holder: Holder, key: bytes, kept: LockStrength | None) -> None:
        """Downgrade a lock to `kept`, or release it if `kept` is None."""
        if kept is None:
            holder.locks.pop(key)
            if holder.claims is not None:
                holder.claims.discard(key)
            self.locks.release(key, holder.txn)
        else:
            self.locks.downgrade(key, holder.txn, kept)

    def end_wait(self, txn: TxnId) -> None:
        """Fail the transaction's call that is waiting for a row in this shard, if there is one."""
        if self.locks.waiting:
            for wait in list(self.waits.of(txn)):
                if wait.table is self.locks:
                    wait.fail(lost_locks())

    def dismiss(self, txn: TxnId) -> Holder | None:
        """Remove and return a transaction's holder, which fails its waiting calls.

        The caller must then `release` it.
        """
        if self.repeated and txn in self.repeated:
            self.ended.add(txn)
        self.end_wait(txn)
        if self.streams:
            self.streams.pop(txn, None)
        return self.holders.pop(txn, None)

    def release(self, holder: Holder) -> asyncio.Task[None] | None:
        """Release the locks of a dismissed holder. If there are many, do so in a task and return that task."""
        if self.spans and self.spans.pop(holder.txn, None) is not None:
            # The versions that it replaced were not tracked, because span locks had replaced its row locks.
            self.note_unqueued(self.oracle.last)
        if holder.committing:
            self.changed.send()
        if len(holder.locks) > LOCKS_A_TURN:
            self.ended.add(holder.txn)  # otherwise the task might release a lock that the transaction reacquires
            return self.tasks.spawn(self._release_many(holder))
        for key in holder.locks:
            self.locks.release(key, holder.txn)
        return None

    async def _release_many(self, holder: Holder) -> None:
        remaining = iter(holder.locks)
        while batch := list(islice(remaining, LOCKS_A_TURN)):
            for key in batch:
                self.locks.release(key, holder.txn)
            await yield_now()

    async def idle(self, txn: TxnId) -> None:
        """Wait until the transaction has no command in flight. Raises MovedError."""
        while not self.over and txn in self.holders and self.holders[txn].busy:
            await self.changed.wait()
        self.check()

    # ---- the log ---------------------------------------------------------------------------------

    def prepared(self, txn: TxnId) -> Mapping[bytes, bytes | None] | None:
        """Return the values of a transaction's intents if they are cached, so that resolution need not read them."""
        commit = self.pending.commits.get(txn)
        return None if commit is None else commit.values

    def propose(self, command: Command, done: Done, stored: Callable[[], None] | None = None) -> None:
        """Propose a command, like `Replica.propose`. A very large value is sent ahead in fragments.

        If the tenure has ended, the command is rejected.
        """
        if self.over:
            done(Outcome.REFUSED)
        elif (
            isinstance(command, (Commit, Prepare, CommitRecord))
            and largest_value(command.writes) > 2 * fragments.FRAGMENT_BYTES
        ):
            self._fragment_serial += 1
            fragments.Fragments(self, command, self._fragment_serial, done, stored).begin()
        else:
            self.replica.propose(command, done, stored)

    def defer(self, command: Command, done: Done) -> None:
        """Propose a command together with the next one, or after a short delay."""
        if self.over:
            done(Outcome.REFUSED)
        else:
            self.replica.defer(command, done)

    def ordered(self, command: Command) -> asyncio.Future[Outcome]:
        """Propose a command, and return a future for its outcome."""
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.propose(command, partial(settle, outcome))
        return outcome

    def failure(self, outcome: Outcome) -> DatabaseError:
        """Return the error for a command that was not applied.

        Unless the disk was full, this also restarts the tenure, so that the next one recovers the actual state.
        """
        if outcome is Outcome.NO_ROOM:
            return disk_full(self.oracle.full or f"the disk of node {self.host.node} is full")
        self.renew()
        return MovedError()

    async def log(self, command: Command, holder: Holder | None = None) -> None:
        """Propose a command and wait until it is applied. The holder is marked busy until then.

        Raises 53100 if the disk is full, and MovedError if the tenure has ended.
        """
        if holder is not None:
            holder.busy += 1
        try:
            outcome = await self.ordered(command)
        except asyncio.CancelledError:
            self.renew()  # otherwise the command's effect would be missing from the in-memory state
            raise
        finally:
            if holder is not None:
                holder.busy -= 1
                self.changed.send()
        if outcome is not Outcome.APPLIED:
            raise self.failure(outcome)
        self.check()

    def note_unqueued(self, timestamp: Timestamp) -> None:
        """Record that commits up to `timestamp` may have left garbage that only a sweep can find."""
        self.unqueued_until = max(self.unqueued_until, timestamp)

    # ---- large work ------------------------------------------------------------------------------

    @property
    def occupied(self) -> bool:
        """Whether a large transaction or a load is in progress, so that splits and leader transfers should wait."""
        if self.streams or self.pending.with_spans:
            return True
        if any(len(holder.locks) > OCCUPYING for holder in self.holders.values()):
            return True
        return any(len(commit.keys) > OCCUPYING or bool(commit.files) for commit in self.pending.commits.values())


def lost_locks() -> TransactionError:
    """Return the error for a transaction that lost its locks because its process did not respond in time."""
    return TransactionError(
        "could not serialize access: the transaction has lost its row locks",
        "40001",
        detail="Its node did not answer the leader of a shard in time.",
        hint="The transaction might succeed if retried.",
    )
