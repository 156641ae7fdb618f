"""The coordinator of a process's transactions: it begins, commits and ends them, over all shards.

It holds no rule of its own: `transaction` reads and locks, and `commit` decides. The names that SQL needs are all here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from shardforge.encoding.keys import meta_key
from shardforge.errors import DatabaseError, QueryError, StorageError, disk_full
from shardforge.ids import COUNTER_BITS, INFINITY, META_SHARD, NodeId, ShardId, Timestamp, TxnId
from shardforge.scheduler.waiting import Tasks, settle
from shardforge.scheduler.yielding import free_later
from shardforge.shard.calls.commits import Finish, Order
from shardforge.shard.calls.locks import NO_LOCKS
from shardforge.shard.calls.messages import DONE, Done
from shardforge.shard.calls.reads import ReadKeys
from shardforge.shard.calls.replies import Later
from shardforge.shard.calls.stored import Describe
from shardforge.shard.calls.verdicts import ABORTED, Verdict, timestamp_of
from shardforge.shard.client.client import Shard, ShardClient, ask_all, call_all
from shardforge.shard.client.router import Router
from shardforge.shard.disk.files import ReadOnly
from shardforge.shard.leader.watches import Watches
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.locks.waits import LockWaits
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.replica.reader import too_old
from shardforge.shard.sharing.copies import Copies
from shardforge.shard.state.command import Clear
from shardforge.shard.state.descriptor import KEY_SPACE_END, KEY_SPACE_START, META_START
from shardforge.shard.timeline.timeline import Timeline
from shardforge.storage.newest_cache import Entry
from shardforge.txn.attempt import is_large
from shardforge.txn.commit import CommitProcess
from shardforge.txn.membership import Membership
from shardforge.txn.records import SpentRecords
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.row_locks import FREED_SECONDS, current_shards
from shardforge.txn.rows import Isolation, Locked, WaitPolicy
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.stale.reader import Replicas, StaleTransaction
from shardforge.txn.states import TxnState
from shardforge.txn.transaction import Transaction
from shardforge.txn.write_gate import WriteGate
from shardforge.txn.writes import WriteMemory
from shardforge.versions import ClusterVersion

__all__ = [
    "Coordinator",
    "Isolation",
    "LockStrength",
    "Locked",
    "RemoteFilter",
    "Transaction",
    "WaitPolicy",
]

_DEFINITIONS = meta_key("catalog")[:-2]
"""The prefix of the keys of definitions, and of their names."""


class Coordinator:
    """The transactions of one process."""

    def __init__(
        self,
        client: ShardClient,
        oracle: Oracle,
        copies: Copies,
        membership: Membership | None,
        snapshots: Snapshots,
        waits: LockWaits,
        *,
        asynchronous: bool = False,
        memory: WriteMemory | None = None,
    ) -> None:
        """`asynchronous`: commits are answered when the leader has them, before a majority does.

        `memory`: of uncommitted writes; None where nothing is written.
        """
        self.client = client
        self.router = client.router
        self.oracle = oracle
        self.copies = copies
        self._membership = membership
        self.stale: Replicas | None = None
        """What its transactions read in place of the leaders, if it has no membership."""
        self.snapshots = snapshots
        self.waits = waits
        self.asynchronous = asynchronous
        self.memory = memory or WriteMemory(0)
        self.frozen: Mapping[ShardId, ReadOnly] = {}
        """Shards that are only read, because their files are damaged and nobody else has them."""
        self.watches: Watches | None = None
        """None for stale reads."""
        self.active = 0
        self.live: dict[TxnId, Transaction] = {}
        """The transactions that some leader knows of, until their outcome is known."""
        self.lone: dict[TxnId, NodeId] = {}
        """The lone changes that have no answer yet, each with its leader's node. Their receipts have to stay."""
        self.write_gate = WriteGate()
        self.records = SpentRecords(client)
        self.tasks = Tasks()
        self._incarnation_bits = 0 if membership is None else membership.incarnation << COUNTER_BITS
        self._counter: int = oracle.last  # a meta shard that was salvaged may give an incarnation again

    def begin(self, isolation: Isolation, *, read_only: bool = False) -> Transaction:
        """A new transaction. Costs nothing until it reads, locks or writes."""
        self.active += 1
        txn = self.next_id()
        if self.stale is not None:
            return StaleTransaction(self, txn, isolation, self.stale)
        return Transaction(self, txn, isolation, read_only=read_only)

    def next_id(self) -> TxnId:
        """The id of a transaction that begins now."""
        self._counter = (self._counter + 1) & ((1 << COUNTER_BITS) - 1)
        return TxnId(self._incarnation_bits | self._counter)

    def lone_shard(self, key: bytes) -> Shard | None:
        """The shard for a `LoneChange`. None: the ordinary way is better, as it can wait, explain, or answer early."""
        if self.asynchronous or self.frozen or self.oracle.full or not self.holds_lease():
            return None
        shard = self.router.shard_of(key)
        led = shard.tenure > 0 if shard.local is None else shard.local.serves
        return shard if led else None

    @property
    def cluster_version(self) -> ClusterVersion:
        """The version whose forms this process may store."""
        return self.client.host.gate.version

    @property
    def membership(self) -> Membership:
        """The place of this process on the roster, without which nothing is committed or read strongly."""
        assert self._membership is not None, "stale reads need none"
        return self._membership

    @property
    def is_alone(self) -> bool:
        """Whether its transactions call no other process."""
        return self.stale is not None or len(self.oracle.members) <= 1

    def begin_past(self, timestamp: Timestamp) -> Transaction:
        """A read-only transaction that sees what was committed at or before `timestamp`.

        Its first read raises 22023 for a time that has not come yet, and 72000 for one that is not kept any more.
        """
        transaction = self.begin(Isolation.REPEATABLE_READ, read_only=True)
        transaction.as_of, transaction.names_past = timestamp, True
        return transaction

    def begin_at(self, moment: Callable[[Timeline, Timestamp], Timestamp]) -> Transaction:
        """`begin_past` for a time. `moment` finds its timestamp, given the timeline up to a fresh one."""
        transaction = self.begin_past(INFINITY)
        transaction.find_as_of = moment
        return transaction

    async def past(self, timestamp: Timestamp, now: Timestamp) -> Timestamp:
        """`timestamp`, if reading there is possible; `now` is a timestamp that was just given."""
        if timestamp > now:
            raise QueryError("cannot read as of a time in the future", "22023")
        described = await self.client.ask_over([(KEY_SPACE_START, KEY_SPACE_END)], Describe())
        if any(timestamp < description.collected for _, description in described):
            raise too_old()
        return timestamp

    # ---- what may be written ---------------------------------------------------------------------

    def check_room(self) -> None:
        """Raise StorageError 53100 when disks are so full that only deletes go on."""
        if self.oracle.full:
            raise disk_full(self.oracle.full)

    def check_thawed(self, key: bytes) -> None:
        """Raise StorageError when the key's shard is only read, or the catalog has lost definitions."""
        if META_SHARD in self.frozen:
            if key < META_START or key.startswith(_DEFINITIONS):
                raise StorageError(
                    "cannot write: the catalog has lost definitions, and no other node has it",
                    "25006",
                    hint="Save what is left with: shardforge salvage",
                )
            return
        shard = self.router.shard_of(key).id
        if shard in self.frozen:
            raise StorageError(
                f"cannot write to shard {shard}: its files are damaged, and no other node has it",
                "25006",
                hint="Save what is left with: shardforge salvage",
            )

    # ---- reads without a timestamp ---------------------------------------------------------------

    def holds_lease(self) -> bool:
        """Whether nobody can have declared this process dead, so that it knows every definition in force."""
        return self._membership is not None and self._membership.held()

    def try_newest(self, key: bytes) -> Entry | None:
        """The newest committed version, if that is known without waiting."""
        if self.stale is not None:
            return self.stale.try_version(key, self.stale.closed)
        leader = self.router.shard_of(key).local
        return leader.try_newest(key) if leader is not None and self.holds_lease() else None

    def try_newest_in_copy(self, key: bytes) -> Entry | None:
        """As `try_newest`, from a leader in another process of this machine. Two such reads are no snapshot."""
        copy = self.router.shard_of(key).copy
        found = None if copy is None or self.stale is not None else copy.try_newest(key)
        if found is None or not self.holds_lease():
            return None
        self.client.replica_reads += 1
        return found

    def try_snapshot(self) -> Timestamp:
        """A snapshot that takes no message, or 0. It comes without the roster, so it needs the lease (rule R8)."""
        snapshot = self.copies.try_snapshot()
        return snapshot if self.holds_lease() else Timestamp(0)

    async def statement_snapshot(self) -> Timestamp:
        """A snapshot for a statement: no acknowledged commit is later. Other statements may have the same one."""
        snapshot = self.try_snapshot()
        if snapshot:
            return snapshot
        if self.holds_lease():
            floor = self.oracle.last
            self.snapshots.pin(floor)  # the answer is at least this, and its versions must stay while it is under way
            try:
                snapshot = (await self.copies.ask_for_snapshot().wait()).timestamp
            finally:
                self.snapshots.unpin(floor)
            if self.holds_lease():
                return snapshot
        return await self.oracle.next()

    def newest_timestamp(self) -> Timestamp:
        """A timestamp above all versions and pending commits' floors in the shards led here, at this moment; or 0."""
        return Timestamp(self.oracle.last + 1 if self.holds_lease() else 0)

    async def newest(self, key: bytes) -> Entry:
        """The newest committed version: a strong read of one key, which needs no timestamp (rule R2)."""
        if self.stale is not None:
            return await self.stale.version(key, self.stale.closed)
        found = self.try_newest(key)
        if found is not None:
            return found
        answer = await self.client.ask_at(key, ReadKeys((key,), INFINITY))
        if not self.holds_lease():
            await self.membership.wait()
        newest: Entry = answer.versions[0]
        return newest

    async def read_latest(self, key: bytes) -> bytes | None:
        """The value of `newest`."""
        return (await self.newest(key))[1]

    async def clear(self, groups: Sequence[Sequence[tuple[bytes, bytes]]], horizon: Timestamp) -> None:
        """Remove the keys of spans that nobody reads or writes any more. Stale reads below `horizon` are refused.

        Each group of spans is one command for a shard, and all commands are sent at once.
        Raises: ConsensusError 57P03 when a shard is lost on the way; what was removed stays so.
        """
        while groups:
            parts: dict[tuple[Shard, int], list[tuple[bytes, bytes]]] = {}
            for number, spans in enumerate(groups):
                for start, end in spans:
                    for shard, low, high in self.router.shards_of(start, end):
                        parts.setdefault((shard, number), []).append((low, high))
            answers = await ask_all([(part[0], Order(Clear(some, horizon))) for part, some in parts.items()])
            groups = [some for some, done in zip(parts.values(), answers, strict=True) if done is None]

    # ---- the end of a transaction ----------------------------------------------------------------

    def commit(self, transaction: Transaction, reply: Callable[[DatabaseError | None], None]) -> CommitProcess:
        """Commit what a transaction has written. `reply` gets the error for its client or None, maybe at once."""
        if transaction.is_counted:
            transaction.record_number()
        transaction.become(TxnState.COMMITTING)
        process = CommitProcess(self, transaction, reply)
        process.begin()
        return process

    async def await_commit(self, transaction: Transaction) -> None:
        """`commit`, which raises the error. A cancellation does not stop the attempt that is under way."""
        answer: asyncio.Future[DatabaseError | None] = asyncio.get_running_loop().create_future()
        process = self.commit(transaction, partial(settle, answer))
        try:
            error = await answer
        except asyncio.CancelledError:
            process.abandon()
            raise
        if error is not None:
            raise error

    def forget(self, transaction: Transaction) -> None:
        """Let go of what this process holds for a transaction. No reclaim hears of it from now on."""
        transaction.become(TxnState.ENDED if transaction.is_open else TxnState.FINISHING)
        self.active -= 1
        self.live.pop(transaction.id, None)
        self.write_gate.leave(transaction.id)
        transaction.row_locks.close()
        transaction.writes.forget()
        if transaction.snapshot:
            self.snapshots.unpin(transaction.snapshot)
            transaction.snapshot = Timestamp(0)
        transaction.release(0)
        if transaction.reads is not None:
            free_later(transaction.reads.spans)

    async def finish(
        self, transaction: Transaction, verdict: Verdict = ABORTED, *, ahead: bool = False, checked: bool = False
    ) -> None:
        """`begin_finish`, until the locks are free."""
        finishing = self.begin_finish(transaction, verdict, ahead=ahead, checked=checked)
        if finishing is not None:
            await finishing.awaited().wait()

    def begin_finish(
        self, transaction: Transaction, verdict: Verdict, *, ahead: bool = False, checked: bool = False
    ) -> Finishing | None:
        """End a transaction in all its shards. None: that took no call.

        `checked`: it wrote nothing, and gets 40001 unless its locks have stood until now (rule R3).
        """
        txn, locks = transaction.id, transaction.row_locks
        self.forget(transaction)
        left: dict[Shard, Timestamp] = {}
        for shard, lock_epoch in locks.present().items():
            leader = None if ahead or locks.abandoned else shard.local
            if leader is None or not leader.try_finish(txn, verdict, lock_epoch if checked else None):
                left[shard] = lock_epoch if checked else NO_LOCKS
        if not left:
            return None
        call = Finish(txn, timestamp_of(verdict), NO_LOCKS, ahead, locks.abandoned)
        finishing = Finishing(self.router, call, left, patient=checked or is_large(transaction))
        finishing.send()
        return finishing


class Finishing(Later[Done]):
    """The calls that end a transaction. A leader that they miss finds out by itself (`shard.leader.orphans`)."""

    def __init__(self, router: Router[Shard], call: Finish, left: dict[Shard, Timestamp], *, patient: bool) -> None:
        """`left`: the shards, with the lock epochs to check. Only such a check can fail the transaction."""
        super().__init__()
        self._router = router
        self._call = call
        self._left = left
        self._patient = patient
        self._timer: asyncio.TimerHandle | None = None

    def awaited(self) -> Later[Done]:
        """The outcome for a client, which waits only a moment for a few locks. The calls go on."""
        if not self._patient:
            self._timer = asyncio.get_running_loop().call_later(FREED_SECONDS, self.settle, DONE)
        return self

    def send(self) -> None:
        """Call the leaders that have not answered."""
        call_all([(shard, replace(self._call, lock_epoch=epoch)) for shard, epoch in self._left.items()], self._heard)

    def _heard(self, answers: list[Done | None] | DatabaseError) -> None:
        if not isinstance(answers, DatabaseError) and None in answers:
            moved = [left for left, done in zip(self._left.items(), answers, strict=True) if done is None]
            self._left = current_shards(self._router, dict(moved))
            self.send()
            return
        if self._timer is not None:
            self._timer.cancel()
        self.settle(answers if isinstance(answers, DatabaseError) and min(self._left.values()) != NO_LOCKS else DONE)
