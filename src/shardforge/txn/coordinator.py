"""Begins, commits and ends the transactions of one process, across all shards.

This is the package's entry point, and it exports the names that the SQL layer needs. The protocol rules are implemented
elsewhere: reads and locks in `transaction`, and the commit protocol in `commit`.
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
from shardforge.txn.replicated.cache import TableCache
from shardforge.txn.row_locks import RELEASE_WAIT_SECONDS, current_shards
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
"""The key prefix of catalog definitions and their names."""


class Coordinator:
    """Creates and tracks the transactions of one process."""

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
        """Create the coordinator.

        With `asynchronous`, a commit is acknowledged once the leader has it, before a majority does. `memory` accounts
        for uncommitted writes, and is None if this coordinator never writes.
        """
        self.client = client
        self.router = client.router
        self.oracle = oracle
        self.copies = copies
        self._membership = membership
        self.stale: Replicas | None = None
        """The local replicas that serve reads instead of the leaders, if this coordinator has no membership."""
        self.snapshots = snapshots
        self.waits = waits
        self.asynchronous = asynchronous
        self.memory = memory or WriteMemory(0)
        self.frozen: Mapping[ShardId, ReadOnly] = {}
        """Shards that are read-only because their files are corrupt and no other node has a replica."""
        self.watches: Watches | None = None
        """The registry of this process's change watchers (`feeds`). None if this coordinator serves stale reads."""
        self.active = 0
        self.live: dict[TxnId, Transaction] = {}
        """The transactions that at least one leader knows of. Each stays here until its outcome is known."""
        self.lone: dict[TxnId, NodeId] = {}
        """The leader's node for each lone change that awaits its response.

        A *lone change* is a single-row statement that a leader runs and commits in one call (`lone_change`). The leader
        must retain the result, in case the response is lost.
        """
        self.write_gate = WriteGate()
        self.records = SpentRecords(client)
        self.tasks = Tasks()
        self._incarnation_bits = 0 if membership is None else membership.incarnation << COUNTER_BITS
        self._counter: int = oracle.last  # a salvaged meta shard may reuse an incarnation number
        self.replicated = TableCache(self)

    def begin(self, isolation: Isolation, *, read_only: bool = False) -> Transaction:
        """Begin a transaction. It costs nothing until it reads, locks or writes."""
        self.active += 1
        txn = self.next_id()
        if self.stale is not None:
            return StaleTransaction(self, txn, isolation, self.stale)
        return Transaction(self, txn, isolation, read_only=read_only)

    def next_id(self) -> TxnId:
        """Allocate the id for a new transaction."""
        self._counter = (self._counter + 1) & ((1 << COUNTER_BITS) - 1)
        return TxnId(self._incarnation_bits | self._counter)

    def lone_shard(self, key: bytes) -> Shard | None:
        """Return the shard to send a `LoneChange` to, or None to use the general path.

        Only the general path can wait for a leader, report a specific error, use asynchronous replication, or mark a
        replicated table.
        """
        if self.asynchronous or self.frozen or self.oracle.full or not self.holds_lease() or self.replicated.has(key):
            return None
        shard = self.router.shard_of(key)
        led = shard.tenure > 0 if shard.local is None else shard.local.serves
        return shard if led else None

    @property
    def cluster_version(self) -> ClusterVersion:
        """The cluster version, which determines the formats that this process may store."""
        return self.client.host.gate.version

    @property
    def membership(self) -> Membership:
        """This process's entry on the roster of live processes. Commits and strong reads require it."""
        assert self._membership is not None, "stale reads need none"
        return self._membership

    @property
    def is_alone(self) -> bool:
        """Whether transactions run without calling any other process."""
        return self.stale is not None or len(self.oracle.members) <= 1

    def begin_past(self, timestamp: Timestamp) -> Transaction:
        """Begin a read-only transaction that sees everything committed at or before `timestamp`.

        Its first read raises 22023 if the timestamp is in the future, and 72000 if its versions are no longer retained.
        """
        transaction = self.begin(Isolation.REPEATABLE_READ, read_only=True)
        transaction.as_of, transaction.names_past = timestamp, True
        return transaction

    def begin_at(self, resolve: Callable[[Timeline, Timestamp], Timestamp]) -> Transaction:
        """Like `begin_past`, for a wall-clock time. `resolve` converts it, given the timeline and a fresh timestamp."""
        transaction = self.begin_past(INFINITY)
        transaction.find_as_of = resolve
        return transaction

    async def past(self, timestamp: Timestamp, now: Timestamp) -> Timestamp:
        """Validate that `timestamp` can be read, and return it. `now` must be a freshly allocated timestamp."""
        if timestamp > now:
            raise QueryError("cannot read as of a time in the future", "22023")
        described = await self.client.ask_over([(KEY_SPACE_START, KEY_SPACE_END)], Describe())
        if any(timestamp < description.collected for _, description in described):
            raise too_old()
        return timestamp

    # ---- write checks ----------------------------------------------------------------------------

    def check_disk_space(self) -> None:
        """Raise StorageError 53100 if a disk is so full that only deletes are allowed."""
        if self.oracle.full:
            raise disk_full(self.oracle.full)

    def check_not_frozen(self, key: bytes) -> None:
        """Raise StorageError if the key's shard is read-only, or if the catalog has lost definitions."""
        if META_SHARD in self.frozen:
            if key < META_START or key.startswith(_DEFINITIONS):
                raise StorageError(
                    "cannot write: the catalog has lost definitions, and no other node has a replica",
                    "25006",
                    hint="Save what is left with: shardforge salvage",
                )
            return
        shard = self.router.shard_of(key).id
        if shard in self.frozen:
            raise StorageError(
                f"cannot write to shard {shard}: its files are corrupt, and no other node has a replica",
                "25006",
                hint="Save what is left with: shardforge salvage",
            )

    # ---- reads without a timestamp ---------------------------------------------------------------

    def holds_lease(self) -> bool:
        """Whether this process holds its lease. If so, it cannot have been declared dead and has missed no DDL."""
        return self._membership is not None and self._membership.held()

    def try_newest(self, key: bytes) -> Entry | None:
        """Return the newest committed version, or None if that would require waiting.

        A cached row of a replicated table has the timestamp 0.
        """
        if self.stale is not None:
            self.client.note_read(key)
            return self.stale.try_version(key, self.stale.closed)
        cached = self.replicated.try_entry(key, INFINITY)
        if cached is not None:
            return cached
        leader = self.router.shard_of(key).local
        return leader.try_newest(key) if leader is not None and self.holds_lease() else None

    def try_newest_in_copy(self, key: bytes) -> Entry | None:
        """Like `try_newest`, but reads the data of a leader that runs in another process on this machine.

        Two such reads do not form a snapshot.
        """
        copy = self.router.shard_of(key).copy
        found = None if copy is None or self.stale is not None else copy.try_newest(key)
        if found is None or not self.holds_lease():
            return None
        self.client.replica_reads += 1
        self.client.note_read(key)
        return found

    def try_snapshot(self) -> Timestamp:
        """Return a snapshot timestamp if one is available without a message, or else 0.

        The oracle's responses include the roster of live processes, which shows that this process has not been declared
        dead. A timestamp obtained here has no such proof, so the process must hold its lease (rule R8).
        """
        snapshot = self.copies.try_snapshot()
        return snapshot if self.holds_lease() else Timestamp(0)

    async def statement_snapshot(self) -> Timestamp:
        """Return a statement snapshot that includes every acknowledged commit. Statements may share one."""
        snapshot = self.try_snapshot()
        if snapshot:
            return snapshot
        if self.holds_lease():
            floor = self.oracle.last
            self.snapshots.pin(floor)  # the result is at least `floor`; retain its versions while the call is in flight
            try:
                snapshot = (await self.copies.ask_for_snapshot().wait()).timestamp
            finally:
                self.snapshots.unpin(floor)
            if self.holds_lease():
                return snapshot
        return await self.oracle.next()

    def newest_timestamp(self) -> Timestamp:
        """Return a read timestamp that sees the newest state of the local shards, or 0 without a lease.

        The timestamp is above all their versions, and above the lower bounds of their pending commits.
        """
        return Timestamp(self.oracle.last + 1 if self.holds_lease() else 0)

    async def newest(self, key: bytes) -> Entry:
        """Return the newest committed version. This is a strong read of one key, and needs no timestamp (rule R2)."""
        if self.stale is not None:
            self.client.note_read(key)
            return await self.stale.version(key, self.stale.closed)
        found = self.try_newest(key)
        if found is not None:
            return found
        response = await self.client.ask_at(key, ReadKeys((key,), INFINITY))
        if not self.holds_lease():
            await self.membership.wait()
        newest: Entry = response.versions[0]
        return newest

    async def read_latest(self, key: bytes) -> bytes | None:
        """Return the value of the newest committed version."""
        return (await self.newest(key))[1]

    async def clear(self, groups: Sequence[Sequence[tuple[bytes, bytes]]], horizon: Timestamp) -> None:
        """Delete all keys in spans that are no longer read or written. Stale reads below `horizon` are then rejected.

        Each group of spans becomes one command per shard, and all commands are sent in parallel.

        Raises: ConsensusError 57P03 if a shard becomes unavailable. Deletions that were already made are not undone.
        """
        while groups:
            parts: dict[tuple[Shard, int], list[tuple[bytes, bytes]]] = {}
            for number, spans in enumerate(groups):
                for start, end in spans:
                    for shard, low, high in self.router.shards_of(start, end):
                        parts.setdefault((shard, number), []).append((low, high))
            responses = await ask_all([(part[0], Order(Clear(some, horizon))) for part, some in parts.items()])
            groups = [some for some, done in zip(parts.values(), responses, strict=True) if done is None]

    # ---- ending a transaction --------------------------------------------------------------------

    def commit(self, transaction: Transaction, reply: Callable[[DatabaseError | None], None]) -> CommitProcess:
        """Commit a transaction's writes.

        `reply` is called with the client's error or None, possibly before this returns.
        """
        if transaction.is_counted:
            transaction.record_number()
        transaction.become(TxnState.COMMITTING)
        process = CommitProcess(self, transaction, reply)
        process.begin()
        return process

    async def await_commit(self, transaction: Transaction) -> None:
        """Await `commit` and raise its error. Cancellation does not stop the attempt in progress."""
        outcome: asyncio.Future[DatabaseError | None] = asyncio.get_running_loop().create_future()
        process = self.commit(transaction, partial(settle, outcome))
        try:
            error = await outcome
        except asyncio.CancelledError:
            process.abandon()
            raise
        if error is not None:
            raise error

    def forget(self, transaction: Transaction) -> None:
        """Release this process's state for a transaction. Lock reclaims no longer report its locks."""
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
        """Call `begin_finish`, and wait until the locks are released."""
        finishing = self.begin_finish(transaction, verdict, ahead=ahead, checked=checked)
        if finishing is not None:
            await finishing.awaited().wait()

    def begin_finish(
        self, transaction: Transaction, verdict: Verdict, *, ahead: bool = False, checked: bool = False
    ) -> Finishing | None:
        """End a transaction in all its shards. Return None if that needed no calls.

        `checked` is for a transaction that wrote nothing. It gets 40001 if it has lost any of its locks (rule R3).
        """
        txn, locks = transaction.id, transaction.row_locks
        self.forget(transaction)
        unfinished: dict[Shard, Timestamp] = {}
        for shard, lock_epoch in locks.present().items():
            leader = None if ahead or locks.abandoned else shard.local
            if leader is None or not leader.try_finish(txn, verdict, lock_epoch if checked else None):
                unfinished[shard] = lock_epoch if checked else NO_LOCKS
        if not unfinished:
            return None
        call = Finish(txn, timestamp_of(verdict), NO_LOCKS, ahead, locks.abandoned)
        finishing = Finishing(self.router, call, unfinished, patient=checked or is_large(transaction))
        finishing.send()
        return finishing


class Finishing(Later[Done]):
    """The `Finish` calls that end a transaction. A leader that misses one cleans up in `shard.leader.orphans`."""

    def __init__(self, router: Router[Shard], call: Finish, left: dict[Shard, Timestamp], *, patient: bool) -> None:
        """`left` maps each shard that must be called to the lock epoch that it must validate, or to NO_LOCKS.

        Only a failed validation can fail the transaction. Other errors are ignored.
        """
        super().__init__()
        self._router = router
        self._call = call
        self._left = left
        self._waits_unbounded = patient
        self._timer: asyncio.TimerHandle | None = None

    def awaited(self) -> Later[Done]:
        """Return the outcome for a client to await.

        Unless `patient` was set, the wait ends after `RELEASE_WAIT_SECONDS`, and the calls continue in the background.
        """
        if not self._waits_unbounded:
            self._timer = asyncio.get_running_loop().call_later(RELEASE_WAIT_SECONDS, self.settle, DONE)
        return self

    def send(self) -> None:
        """Call the leaders that have not responded yet."""
        call_all([(shard, replace(self._call, lock_epoch=epoch)) for shard, epoch in self._left.items()], self._heard)

    def _heard(self, answers: list[Done | None] | DatabaseError) -> None:
        if not isinstance(answers, DatabaseError) and None in answers:
            moved = [entry for entry, done in zip(self._left.items(), answers, strict=True) if done is None]
            self._left = current_shards(self._router, dict(moved))
            self.send()
            return
        if self._timer is not None:
            self._timer.cancel()
        self.settle(answers if isinstance(answers, DatabaseError) and min(self._left.values()) != NO_LOCKS else DONE)
