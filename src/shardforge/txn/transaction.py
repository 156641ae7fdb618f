"""One transaction as its session sees it: reads at a snapshot, row locks, buffered writes, savepoints.

READ COMMITTED allocates a snapshot a statement, REPEATABLE READ and SERIALIZABLE one a transaction; none is
allocated before something is read. Locks are taken at the shards' leaders at once and held to the end; writes
stay here until `commit` hands them to `commit.CommitProcess`.

Methods that need not wait do not suspend. Invariant: a row is written only under a NO_KEY_UPDATE or UPDATE
lock (`blind` writes are index entries, which their row's lock protects).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Final, Protocol

from shardforge.errors import DatabaseError, QueryError, TransactionError, serialization_failure
from shardforge.ids import NodeId, Timestamp, TxnId
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, preemptible, yield_now, yield_point
from shardforge.shard.calls.messages import LockWaitPolicy
from shardforge.shard.leader.local import LOCKS_A_TURN
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.state.descriptor import META_START
from shardforge.shard.timeline.timeline import Timeline
from shardforge.storage.newest_cache import Entry
from shardforge.txn.bulk.loaded import Source
from shardforge.txn.bulk.streamed import load
from shardforge.txn.bulk.streaming import stream, undo_streamed
from shardforge.txn.conditional_locks import lock_proposed, lock_vacant, not_granted, set_back
from shardforge.txn.escalation import escalate
from shardforge.txn.point_reads import get_many, try_version, values_at
from shardforge.txn.read_views import PresentView, ReadView
from shardforge.txn.reader import Reader
from shardforge.txn.row_locks import KEYS_A_CALL, RowLocks, try_fetch
from shardforge.txn.rows import HeldLock, Isolation, Locked, ReadSet, WaitPolicy
from shardforge.txn.savepoints import Savepoints
from shardforge.txn.states import TxnState, may_follow

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator


ROW_BYTES_MAX = 256 * 1024 * 1024
"""The log holds a command in one record of at most 1 GiB."""
_MANY = 64
"""Keys locked at once from which on their newest versions are read together."""
_OF_ROWS: Final = ("21", "22", "23", "44", "P0")
"""The classes of errors that depend on the rows which a transaction has seen."""
_WRITE_STRENGTH = LockStrength.NO_KEY_UPDATE
_WAIT_POLICIES: Final = {
    WaitPolicy.BLOCK: LockWaitPolicy.ALWAYS,
    WaitPolicy.ERROR: LockWaitPolicy.NEVER,
    WaitPolicy.SKIP: LockWaitPolicy.NEVER,
    WaitPolicy.PROPOSE: LockWaitPolicy.UNLESS_STAYING,
    WaitPolicy.NEW: LockWaitPolicy.UNLESS_STAYING,
    WaitPolicy.EXISTING: LockWaitPolicy.FOR_ROW,
}


class Definitions(Protocol):
    """The catalog of this process, which must not be older than what a statement reads (rule R9)."""

    def has_pending_ddl(self) -> bool: ...

    async def catch_up(self) -> None: ...


class Transaction(Reader):
    """A transaction of one session. Not for use by several tasks at once."""

    def __init__(self, coordinator: Coordinator, txn: TxnId, isolation: Isolation, *, read_only: bool) -> None:
        super().__init__(coordinator)
        self.id = txn
        self.isolation = isolation
        self.read_only = read_only
        self.writes_temporary = False
        """Whether it writes although it is read-only: its session has seen to it that the tables are temporary."""
        self.definitions: Definitions | None = None
        """None where no statement runs in it."""
        self.lock_timeout_ms = 0
        self.as_of = Timestamp(0)
        """The earlier timestamp that is read at; 0: the present."""
        self.moment: Callable[[Timeline, Timestamp], Timestamp] | None = None
        """What finds `as_of`, until that is known; see `Coordinator.begin_at`."""
        self.has_read = False
        """Whether it has ever allocated one."""
        self.has_emitted = False
        """Whether it has written a message for slots, so that they have to get its further changes in order."""
        self.built: tuple[Callable[[bytes], bool], ...] = ()
        """Tells the keys of indexes that it has built. They were committed after its snapshot, but by nobody else."""
        self.row_locks = RowLocks(coordinator, txn)
        self.locks = self.row_locks.held
        self.began_us = 0
        """When its session began it, by the wall clock. The youngest is the victim of a deadlock."""
        self.waits_at = NodeId(0)
        """The node that it asks for a row at this moment."""
        self._last: HeldLock | None = None
        self.reads = ReadSet() if isolation is Isolation.SERIALIZABLE and not read_only else None
        self.state = TxnState.OPEN
        self.timestamp = Timestamp(0)
        """That of its commit."""
        self.on_end: Callable[[bool], None] | None = None
        """Called once with whether it is committed, when a commit that nobody waits for any more is decided."""
        self.savepoints: Savepoints | None = None
        self.view: ReadView | None = None
        """The top of the stack of read views."""
        self.snapshots = coordinator.snapshots

    @property
    def is_open(self) -> bool:
        """Whether neither commit nor rollback has begun."""
        return self.state is TxnState.OPEN

    @property
    def undecided(self) -> bool:
        """Whether its commit is under way, or has ended without anybody knowing how."""
        return not (self.committed or self.is_open or self.state is TxnState.ENDED)

    @property
    def committed(self) -> bool:
        """Whether its commit is known to have happened."""
        return self.state is TxnState.COMMITTED

    def become(self, state: TxnState) -> None:
        """Take the next step of its life."""
        assert may_follow(self.state, state), f"a transaction cannot go from {self.state} to {state}"
        self.state = state

    @property
    def has_written(self) -> bool:
        """Whether there is anything to commit."""
        return bool(self.writes.values) or self.streamed is not None

    def has_changed(self, key: bytes) -> bool:
        """Whether it may have written or deleted a key. Only after an escalation is there any doubt."""
        return key in self.writes.values or self._may_be_intent(key)

    async def changed_among(self, keys: Sequence[bytes]) -> set[bytes]:
        """Exactly those of the keys that it has written or deleted."""
        if self.row_locks.spans is None:
            return {key for key in keys if self.has_changed(key)}
        buffered = {key for key in keys if key in self.writes.values}
        return buffered.union(await self.intents_on([key for key in keys if key not in buffered]))

    # ---- reads -----------------------------------------------------------------------------------

    def begin_statement(self) -> None:
        """A new statement: in READ COMMITTED the next read allocates a new snapshot."""
        if not self.is_in_stable_view:
            self.writes.hidden = None
            if self.snapshot and self.isolation is Isolation.READ_COMMITTED:
                self.drop_snapshot()

    def drop_snapshot(self) -> None:
        """The next read allocates a new snapshot. Above READ COMMITTED, nothing may have been read at this one."""
        self._coordinator.snapshots.unpin(self.snapshot)
        self.snapshot = Timestamp(0)

    def as_of_now(self) -> AbstractContextManager[None]:
        """Within it the transaction reads and locks what is newest, as PostgreSQL's DDL does at every level."""
        return nullcontext() if self.isolation is Isolation.READ_COMMITTED else PresentView(self)

    @property
    def kept_snapshot(self) -> Timestamp | None:
        """The snapshot that it goes back to after `as_of_now`; 0 if it has not read yet, and None if it keeps none."""
        view = self.view
        while view is not None and not isinstance(view, PresentView):
            view = view.outer
        return None if view is None else view.snapshot

    @property
    def is_in_stable_view(self) -> bool:
        """Whether a new statement sees what the statement around it sees."""
        return self.view is not None and self.view.is_stable

    async def past_timestamp(self) -> Timestamp:
        """`as_of`, found now if only its time is known."""
        moment, oracle = self.moment, self._coordinator.oracle
        if moment is not None:
            now = await oracle.next()
            self.as_of, self.moment = moment(oracle.timeline, now), None
        return self.as_of

    async def read_timestamp(self) -> Timestamp:
        """The snapshot, allocated now if there is none."""
        if not self.snapshot:
            coordinator = self._coordinator
            if self.moment is not None:
                await self.past_timestamp()
            allocated = coordinator.oracle.try_next()
            if allocated is None:
                allocated = await coordinator.oracle.next_snapshot()
            coordinator.membership.check()
            if self.as_of:
                allocated = await coordinator.past(self.as_of, allocated)
            coordinator.snapshots.pin(allocated)
            self.snapshot, self.has_read = allocated, True
            if self.definitions is not None and self.definitions.has_pending_ddl():
                await self.definitions.catch_up()
        return self.snapshot

    async def read_at(self, timestamp: Timestamp) -> None:
        """Take another's snapshot, before the first read. Raises: 72000 if its versions may be gone."""
        coordinator = self._coordinator
        await coordinator.past(timestamp, await coordinator.oracle.next())
        coordinator.snapshots.pin(timestamp)
        self.snapshot, self.has_read = timestamp, True

    async def get(self, key: bytes) -> bytes | None:
        """The value of `key`: own write, or as of the snapshot."""
        if self.writes.values or self.streamed is not None:
            seen, value = self.writes.seen(key)
            if seen:
                return value
            if seen is None and self._may_be_intent(key):
                own = await self.intents_on((key,))
                if own:
                    return own[key]
        timestamp = self.snapshot or await self.read_timestamp()
        if self.reads is not None:
            self.reads.keys[key] = None
        found = try_version(self._coordinator.router.shard_of(key), key, timestamp)
        return (await values_at(self._coordinator.client, (key,), timestamp))[0] if found is None else found[1]

    def try_newest(self, key: bytes) -> Entry | None:
        """The row that a READ COMMITTED statement sees if it reads nothing but `key`; None when it takes `get`.

        Its snapshot is this moment, in which the newest committed version is the one to be seen: none is allocated.
        """
        values = self.writes.values
        if values and key in values:
            return None if self.writes.hidden else (0, values[key])
        return self._coordinator.try_newest(key) if self.sees_newest else None

    @property
    def sees_newest(self) -> bool:
        """Whether its next statement sees the newest committed versions, under nothing but the writes in memory."""
        return self.isolation is Isolation.READ_COMMITTED and self.streamed is None and not self.is_in_stable_view

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values of `keys`, in their order."""
        return await get_many(self, self._coordinator.client, keys)

    # ---- locks -----------------------------------------------------------------------------------

    async def lock(self, keys: Sequence[bytes], strength: LockStrength, policy: WaitPolicy) -> list[Locked]:
        """Lock the rows, in the order given, and return their newest values.

        Raises 55P03 (NOWAIT, or the lock timeout), 40P01 (chosen as a deadlock's victim), and 40001 when a
        row changed after the snapshot of a REPEATABLE READ or SERIALIZABLE transaction.
        """
        if not self.snapshot and self.isolation is not Isolation.READ_COMMITTED:
            await self.read_timestamp()
        if self._is_escalation_due():
            await self._escalate()
        result: list[Locked] = [] if len(keys) <= LOCKS_A_TURN else Pile()
        of_statement = self.row_locks.has_ahead  # see `statement_locks`
        try:
            for start in range(0, len(keys), KEYS_A_CALL):
                if start and not start % LOCKS_A_TURN:
                    await yield_now()
                await self._lock_portion(keys, start, strength, policy, result)
        finally:
            if not of_statement:
                self.row_locks.drop_ahead()
        await self.settle_locks()
        return result

    async def settle_locks(self) -> None:
        """Wait until the locks that were given back are free, and the catalog is as new as the rows (rule R9)."""
        if self.row_locks.returning is not None:
            await self.row_locks.settled()
        if self.definitions is not None and self.definitions.has_pending_ddl():
            await self.definitions.catch_up()

    async def _lock_portion(
        self, wanted: Sequence[bytes], start: int, strength: LockStrength, policy: WaitPolicy, result: list[Locked]
    ) -> None:
        keys = wanted[start : start + KEYS_A_CALL]
        router, locks, proposes = self._coordinator.router, self.row_locks, policy is WaitPolicy.PROPOSE
        if len(keys) >= _MANY:
            try_fetch(router, keys)
        own: dict[bytes, bytes | None] = {}
        if self.streamed is not None:
            own = await self._locked_intents([key for key in keys if key not in self.writes.values], strength)
        for place, key in enumerate(each(keys), start):
            if key in own:
                result.append(Locked(key, granted=True, value=own[key], changed=False))
                continue
            if (place < len(wanted) - 1 or locks.has_ahead) and self.must_ask(key, strength):
                later = [one for one in each(wanted[place : place + locks.ahead_max]) if self.must_ask(one, strength)]
                await locks.take_ahead(self, dict.fromkeys(later, LockStrength.UPDATE if proposes else strength))
            if proposes:
                result.append(await lock_proposed(self, key, strength))
            else:
                result.append(
                    self.try_lock_row(key, strength, policy) or await self.lock_in_turn(key, strength, policy)
                )

    async def _locked_intents(self, keys: Sequence[bytes], strength: LockStrength) -> dict[bytes, bytes | None]:
        """The values of its intents on those keys that need no stronger lock."""
        if self.row_locks.spans is None:
            return await self.intents_on([key for key in keys if self._holds(key, strength)])
        own = await self.intents_on(keys)
        return {key: value for key, value in own.items() if strength <= _WRITE_STRENGTH or self._holds(key, strength)}

    async def lock_new(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Lock for writing what hardly any row has: keys of rows to come. What is stored under those that a row has.

        Raises: as `lock`.
        """
        if not self.snapshot and self.isolation is not Isolation.READ_COMMITTED:
            await self.read_timestamp()
        rewrites = self.row_locks.spans is not None and bool(await self.changed_among(keys))
        if not rewrites and lock_vacant(self, self._coordinator, keys):
            if self.savepoints is not None:
                self.savepoints.lock_log += [(key, None) for key in keys]
            return {}
        found = await self.lock(keys, LockStrength.UPDATE, WaitPolicy.NEW)
        return {lock.key: lock.value for lock in found if lock.value is not None}

    def try_lock(self, key: bytes, strength: LockStrength, policy: WaitPolicy = WaitPolicy.BLOCK) -> Locked | None:
        """Lock one row as `lock` does; None when nothing was done because it takes `lock`."""
        if self.isolation is not Isolation.READ_COMMITTED:
            return None
        return self.try_lock_row(key, strength, policy)

    def _holds(self, key: bytes, strength: LockStrength) -> bool:
        held = self.locks.get(key)
        return held is not None and held.strength >= strength

    def _has_own(self, key: bytes, strength: LockStrength) -> bool:
        return key in self.writes.values and self._holds(key, strength)

    def must_ask(self, key: bytes, strength: LockStrength) -> bool:
        """Whether a row is worth locking ahead: only a leader in another process knows it, and has not been asked."""
        if self._coordinator.router.shard_of(key).local is not None or self.row_locks.is_ahead(key):
            return False
        return not self._has_own(key, strength) and not self._may_be_intent(key)

    def try_lock_row(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Locked | None:
        """Lock one row without a call: its leader is here, it is locked ahead, or it is the transaction's own."""
        if self._has_own(key, strength):
            return Locked(key, granted=True, value=self.writes.values[key], changed=False)
        existing = policy is WaitPolicy.EXISTING
        if self._may_be_intent(key) or (existing and self.isolation is not Isolation.READ_COMMITTED):
            return None  # its snapshot decides whether there is a row
        locks, shard = self.row_locks, self._coordinator.router.shard_of(key)
        leader, last = shard.local, locks.last
        if last is not None and last[0] == key and self._holds(key, strength) and not locks.has_ahead:
            return self._locked(key, last[1], strength, policy)
        newest = locks.from_ahead(key, strength) if leader is None else leader.try_newest(key)
        if newest is None:
            return None
        if existing and newest[1] is None and key not in self.locks and key not in self.writes.values:
            if leader is None:
                locks.restore(key)
            return Locked(key, granted=False, value=None, changed=False)
        if leader is not None and not (
            locks.try_enter(self, shard) and leader.try_lock(self.id, locks.next_step(), key, strength, newest[0])
        ):
            return None
        self._note_lock(key, strength, newest)
        return self._locked(key, newest, strength, policy)

    def _note_lock(self, key: bytes, strength: LockStrength, newest: Entry) -> None:
        version = 0 if newest[1] is None else newest[0]
        held, last = self.locks.get(key), self._last  # many rows have the same: they keep one for all
        if held is not None and held.strength >= strength:
            strength = held.strength
        elif self.savepoints is not None:
            self.savepoints.lock_log.append((key, held))
        if last is None or last.version != version or last.strength is not strength:
            last = self._last = HeldLock(strength, Timestamp(version))
        self.locks[key] = last

    async def lock_in_turn(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Locked:
        """Lock one row by a call to its leader. A row that is not waited for comes with its value, but not granted."""
        patience = self.wait_policy(key, policy)
        if policy is WaitPolicy.EXISTING and self.isolation is not Isolation.READ_COMMITTED:
            if await self.get(key) is None:
                return Locked(key, granted=False, value=None, changed=False)
            patience = LockWaitPolicy.ALWAYS
        own = await self.intents_on((key,)) if self._may_be_intent(key) and key not in self.writes.values else None
        if own and patience is not LockWaitPolicy.NEVER:
            patience = LockWaitPolicy.ALWAYS
        ahead = self.row_locks.from_ahead(key, strength)
        row = (True, ahead) if ahead is not None else await self.row_locks.take(self, key, strength, patience)
        if row[0] and own:
            self._note_lock(key, strength, row[1])
            return Locked(key, granted=True, value=own[key], changed=False)
        return self.note_row(key, strength, policy, row)

    def wait_policy(self, key: bytes, policy: WaitPolicy) -> LockWaitPolicy:
        """When the leader is to wait for a row. One that the transaction has locked or written is there."""
        wait = _WAIT_POLICIES[policy]
        own = wait is not LockWaitPolicy.NEVER and (key in self.locks or key in self.writes.values)
        return LockWaitPolicy.ALWAYS if own else wait

    def note_row(self, key: bytes, strength: LockStrength, policy: WaitPolicy, row: tuple[bool, Entry]) -> Locked:
        """Note a leader's answer for a row that was not streamed: whether it is locked, and its version."""
        granted, newest = row
        if not granted:
            return not_granted(self, key, newest, policy)
        before = self.locks.get(key)
        self._note_lock(key, strength, newest)
        locked = self._locked(key, newest, strength, policy)
        if policy is WaitPolicy.EXISTING and locked.value is None:
            set_back(self, key, before)
            return Locked(key, granted=False, value=None, changed=False)
        return locked

    async def claim(self, key: bytes) -> Entry:
        """Lock a key that is no row for itself: its newest version, also one above the snapshot."""
        _, newest = await self.row_locks.take(self, key, LockStrength.UPDATE, LockWaitPolicy.ALWAYS)
        self._note_lock(key, LockStrength.UPDATE, newest)
        return newest

    def _locked(self, key: bytes, newest: Entry, strength: LockStrength, policy: WaitPolicy) -> Locked:
        """The row, just locked or locked before, as its transaction sees it."""
        version, value = newest
        values = self.writes.values
        if values and key in values:
            return Locked(key, granted=True, value=values[key], changed=False)
        changed = 0 < self.snapshot < version and not self._has_built(key)
        if changed and self.isolation is not Isolation.READ_COMMITTED:
            if strength is LockStrength.KEY_SHARE and value is not None:
                return Locked(key, granted=True, value=value, changed=False)  # who asks for no more wants it to stay
            if policy is not WaitPolicy.NEW or value is None or self.isolation is Isolation.SERIALIZABLE:
                raise serialization_failure()
        return Locked(key, granted=True, value=value, changed=changed)

    def _has_built(self, key: bytes) -> bool:
        return any(has(key) for has in self.built)

    # ---- writes ----------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, *, blind: bool = False) -> None:
        """Buffer a write. `blind`: an index entry, protected by the lock on its row."""
        self._check_write(key, blind=blind)
        self._check_value(key, value)
        self.writes.set(key, value)

    def put_all(self, writes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Buffer writes and deletions, all or none. Their keys are locked, or protected as `put`'s blind ones are."""
        for key, value in writes:
            self._check_write(key, blind=True)
            if value is not None:
                self._check_value(key, value)
        self.writes.set_all(writes)

    def _check_value(self, key: bytes, value: bytes) -> None:
        if self._coordinator.oracle.full and key < META_START:
            self._coordinator.check_room()
        if len(value) > ROW_BYTES_MAX:
            raise QueryError(f"row is too big: size {len(value)}, maximum size {ROW_BYTES_MAX}", "54000")

    async def load(self, keys: Sequence[bytes], source: Source) -> None:
        """Let COMMIT write new rows, which `source` has; `keys`: theirs, which are locked, and their entries'.

        Until then they are as good as there for who locks them, but nobody reads them.
        """
        if self.read_only or self._coordinator.frozen:
            for key in keys:
                self._check_write(key, blind=True)
        await load(self._coordinator, self, keys, source)

    def delete(self, key: bytes, *, blind: bool = False) -> None:
        """Buffer a deletion; `blind` as for `put`."""
        self._check_write(key, blind=blind)
        self.writes.set(key, None)

    def _check_write(self, key: bytes, *, blind: bool) -> None:
        assert self.is_open, "the transaction has ended"
        if self._coordinator.frozen:
            self._coordinator.check_thawed(key)
        if self.read_only and not self.writes_temporary:
            raise TransactionError("cannot write in a read-only transaction", "25006")
        if not blind and self.row_locks.spans is None:
            held = self.locks.get(key)
            assert held is not None, "a row is locked before it is written"
            assert held.strength >= _WRITE_STRENGTH, "the row lock is too weak to write"

    # ---- what is intents already -----------------------------------------------------------------

    async def stream(self) -> None:
        """Let the writes so far leave this node's memory, if the transaction is large. Raises as `bulk.streaming`."""
        if self.writes.large:
            await preemptible(stream(self._coordinator, self))
            if self._is_escalation_due():
                await self._escalate()

    def _is_escalation_due(self) -> bool:
        locks, streamed = self.row_locks, 0 if self.streamed is None else len(self.streamed.keys)
        if not self._coordinator.memory.are_many(max(len(locks.held) - locks.unescalated, streamed)):
            return False
        return not locks.has_ahead

    async def _escalate(self) -> None:
        await preemptible(escalate(self, self._coordinator.memory.locks_max))

    @property
    def may_load(self) -> bool:
        """Whether there is room for more keys of `load`. No span can stand for these, because they have no intents."""
        return self.streamed is None or not self._coordinator.memory.are_many(len(self.streamed.loaded))

    def _may_be_intent(self, key: bytes) -> bool:
        return self.streamed is not None and self.streamed.may_have(key)

    async def intents_on(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Its intents on these keys. One that the buffer covers is in doubt after a failure, and is not asked for."""
        return {} if self.streamed is None else await self.streamed.values(self, keys)

    # ---- savepoints ------------------------------------------------------------------------------

    def savepoint(self) -> int:
        """Mark a point to roll back to."""
        if self.savepoints is None:
            self.savepoints = Savepoints()
        return self.savepoints.add(self.writes.position())

    async def rollback_to(self, savepoint: int) -> None:
        """Undo writes and row locks made since; the savepoint itself remains. It yields. Raises as `undo_writes`."""
        savepoints = self.savepoints
        assert savepoints is not None, "the savepoint is set"
        savepoints.keep(savepoint + 1)
        await self.undo_writes(savepoint)
        while len(savepoints.lock_log) > savepoints.locks[savepoint]:
            yield_point()
            key, before = savepoints.lock_log.pop()
            if key in self.locks:  # else a statement has given the lock back
                set_back(self, key, before)

    async def undo_writes(self, savepoint: int) -> None:
        """Undo the writes made since, and keep the row locks. It yields. Raises as `undo_streamed`."""
        assert self.savepoints is not None, "the savepoint is set"
        self.writes.undo_to(self.savepoints.writes[savepoint])
        if self.has_streamed_since(savepoint):
            await undo_streamed(self, self.savepoints.writes[savepoint])

    def has_streamed_since(self, savepoint: int) -> bool:
        """Whether it takes calls to the leaders to undo the writes made since."""
        undo, savepoints = self.writes.undo, self.savepoints
        return undo is not None and savepoints is not None and undo.spilled > savepoints.writes[savepoint]

    def release(self, savepoint: int) -> None:
        """Forget the savepoint and later ones; their writes and locks stay."""
        if self.savepoints is not None:
            self.savepoints.keep(savepoint)
        if not savepoint:
            self.savepoints = self.writes.undo = None

    # ---- the end ---------------------------------------------------------------------------------

    async def cause_of(self, error: DatabaseError) -> DatabaseError:
        """The error to tell for a statement that has failed. Who has lost locks may have met what they kept away."""
        if self.is_open and self.row_locks.holds_any and error.sqlstate.startswith(_OF_ROWS):
            try:
                await self.row_locks.check()
            except DatabaseError as lost:
                return lost
        return error

    async def commit(self) -> None:
        """Make the writes durable and visible, all or none.

        Raises 40001 (nothing was written; retry the transaction) or 40003 (the outcome is unknown).
        """
        assert self.is_open, "the transaction has ended"
        if self.has_written:
            await self._coordinator.await_commit(self)
        elif self.row_locks.shards:
            await self._coordinator.finish(self, checked=self.row_locks.holds_any)
        else:
            self._coordinator.forget(self)

    async def rollback(self) -> None:
        """Drop writes and locks. No effect on a transaction that has ended."""
        if self.is_open:
            await self._coordinator.finish(self)
