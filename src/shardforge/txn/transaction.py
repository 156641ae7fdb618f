"""Defines the `Transaction` that a session uses to read at a snapshot, lock rows, buffer writes and set savepoints.

Reads: a snapshot is a timestamp from the oracle. The first read allocates it, so a transaction that reads nothing needs
none. READ COMMITTED takes a new snapshot for each statement. REPEATABLE READ and SERIALIZABLE keep one.

Locks: row locks are held at the shard leaders until the transaction ends (`locking`, `row_locks`).

Writes: these are buffered in this process until COMMIT passes them to `commit.CommitProcess`. Only a large transaction
sends them earlier. It *streams* them to their shards as intents (`bulk`), and *escalates* its row locks to span locks
(`escalation`).

An asynchronous method suspends only if it has to wait. A method whose name starts with `try_` never waits. It returns
None instead, and its caller falls back to the asynchronous method. A method that "may yield" lets other statements run
meanwhile, so it must be called from preemptible code (`scheduler.yielding`).

Invariant: a row is written only under a NO_KEY_UPDATE or UPDATE lock, and a unique index entry only under UPDATE. Any
other index entry is written *blind*, meaning without a lock of its own, because the lock on its row protects it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Final, Protocol

from shardforge.errors import DatabaseError, QueryError, TransactionError
from shardforge.ids import NodeId, Timestamp, TxnId
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import preemptible, yield_now, yield_point
from shardforge.shard.calls.locks import LockWaitPolicy
from shardforge.shard.leader.local import LOCKS_A_TURN
from shardforge.shard.locks.locks import LockStrength
from shardforge.shard.state.descriptor import META_START
from shardforge.shard.timeline.timeline import Timeline
from shardforge.storage.newest_cache import Entry
from shardforge.txn.bulk.loaded import Source
from shardforge.txn.bulk.streamed import load
from shardforge.txn.bulk.streaming import stream, undo_streamed
from shardforge.txn.conditional_locks import lock_vacant
from shardforge.txn.escalation import escalate
from shardforge.txn.lock_batches import lock_next_batch
from shardforge.txn.locking import may_write, record_lock, set_back, try_lock_row
from shardforge.txn.many_rows import lock_run
from shardforge.txn.numbers.counter import PRESENT, committed_key
from shardforge.txn.point_reads import get_many, stored_values, try_value
from shardforge.txn.read_views import PresentView, ReadView
from shardforge.txn.reader import Reader
from shardforge.txn.row_locks import KEYS_A_CALL, RowLocks
from shardforge.txn.rows import Isolation, Locked, ReadSet, WaitPolicy
from shardforge.txn.savepoints import Savepoints
from shardforge.txn.states import TxnState, may_follow

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator


ROW_BYTES_MAX = 256 * 1024 * 1024
"""Maximum size of a row. A row is sent in one command, which must fit into a log record of at most 1 GiB."""
_ROW_ERROR_CLASSES: Final = ("21", "22", "23", "44", "P0")
"""The classes of SQLSTATE that the contents of rows can cause, such as a violated constraint or a RAISE."""

_NO_IDS: Final[frozenset[int]] = frozenset()


class Definitions(Protocol):
    """The catalog of this process. It must not be older than the rows that a statement reads (rule R9)."""

    def has_pending_ddl(self) -> bool:
        """Whether definitions are being committed that this process has not installed yet."""

    async def catch_up(self) -> None:
        """Install the definitions that have been committed so far."""


class Transaction(Reader):
    """A transaction of one session. Only one task at a time may use it."""

    def __init__(self, coordinator: Coordinator, txn: TxnId, isolation: Isolation, *, read_only: bool) -> None:
        super().__init__(coordinator)
        self.id = txn
        self.isolation = isolation
        self.read_only = read_only
        self.writes_temporary = False
        """Whether a read-only transaction may write, because its session has checked that the tables are temporary."""
        self.passes_gate = False
        """Whether this is a client's commit, which `WriteGate` rejects while the cluster is read-only."""
        self.definitions: Definitions | None = None
        """The catalog to keep up to date with the reads. It is None in an internal transaction, which runs no SQL."""
        self.lock_timeout_ms = 0
        self.as_of = Timestamp(0)
        """The past timestamp at which the transaction reads, or 0 if it reads the present."""
        self.find_as_of: Callable[[Timeline, Timestamp], Timestamp] | None = None
        """Converts the wall-clock time that the client specified into `as_of`. It is None once it has run."""
        self.names_past = False
        """Whether the transaction reads at an existing timestamp (`as_of` or an imported snapshot), not a new one."""
        self.has_read = False
        """Whether the transaction has ever taken a snapshot."""
        self.has_emitted = False
        """Whether the transaction has called `pg_logical_emit_message`.

        Replication slots must then receive the transaction's later changes after that message.
        """
        self.changed_published: frozenset[int] = _NO_IDS
        """The tables whose rows the transaction has changed while they were in a publication."""
        self.withdrawn: frozenset[int] = _NO_IDS
        """The tables that the transaction has removed from a publication."""
        self.written_since_ddl: frozenset[int] = _NO_IDS
        """The published or withdrawn tables that the transaction has written since its last DDL statement."""
        self.publishing_history: object = None
        """What `sql.ddl.replication.publication_history` has recorded about the transaction's earlier writes."""
        self.journaled: frozenset[int] = _NO_IDS
        """The table storages that the transaction has rewritten or published.

        Replication slots get the transaction's changes to these only from the replication journal.
        """
        self.rewritten_unnoted: frozenset[int] = _NO_IDS
        """The tables that the transaction has rewritten without an entry in the replication journal."""
        self.definitions_needed = 0
        """The number of the transaction's catalog changes that its journal entries refer to."""
        self.built_indexes: tuple[Callable[[bytes], bool], ...] = ()
        """For each unique index that the transaction has built, a predicate that tests whether a key belongs to it.

        The build commits the entries separately, after the snapshot. They must not count as another writer's changes.
        """
        self.row_locks = RowLocks(coordinator, txn)
        self.locks = self.row_locks.held
        """The locked rows by key. This is an alias of `row_locks.held`."""
        self.began_us = 0
        """When the transaction began, by the wall clock. In a deadlock the youngest transaction is the victim."""
        self.waits_at = NodeId(0)
        """The node from which the transaction is requesting a row lock, or 0. Deadlock detection queries that node."""
        self.reads = ReadSet() if isolation is Isolation.SERIALIZABLE and not read_only else None
        """The keys and spans that were read. COMMIT validates that they have not changed (rule R3)."""
        self.state = TxnState.OPEN
        self.timestamp = Timestamp(0)
        """The commit timestamp, or 0 until there is one."""
        self.number = 0
        """The transaction id that SQL shows, or 0 until one is requested (`numbers`)."""
        self.is_counted = False
        """Whether `number` came from the cluster-wide counter, in which case the commit must record its outcome."""
        self.on_end: Callable[[bool], None] | None = None
        """Called with whether the commit happened, for a commit that its client has stopped waiting for."""
        self.savepoints: Savepoints | None = None
        self.view: ReadView | None = None
        """The innermost read view, while a function or cursor reads at a different snapshot (`read_views`)."""
        self.snapshots = coordinator.snapshots

    @property
    def is_open(self) -> bool:
        """Whether neither commit nor rollback has begun."""
        return self.state is TxnState.OPEN

    @property
    def undecided(self) -> bool:
        """Whether COMMIT has begun, and this process does not know its outcome."""
        return not (self.committed or self.is_open or self.state is TxnState.ENDED)

    @property
    def committed(self) -> bool:
        """Whether this process knows that the transaction is committed."""
        return self.state is TxnState.COMMITTED

    def become(self, state: TxnState) -> None:
        """Move to the next state. `states` shows the allowed transitions."""
        assert may_follow(self.state, state), f"a transaction cannot go from {self.state} to {state}"
        self.state = state

    @property
    def has_written(self) -> bool:
        """Whether there is anything to commit."""
        return bool(self.writes.values) or self.streamed is not None

    @property
    def is_private(self) -> bool:
        """Whether the transaction is open and unknown to all leaders, so that `Coordinator.forget` can end it."""
        return self.is_open and not self.has_written and not self.row_locks.shards and not self.is_counted

    def has_changed(self, key: bytes) -> bool:
        """Whether the transaction may have written or deleted the key. The answer is exact until its locks escalate."""
        return key in self.writes.values or self.may_be_intent(key)

    async def changed_among(self, keys: Sequence[bytes]) -> set[bytes]:
        """Return exactly those keys that the transaction has written or deleted, asking the leaders if necessary."""
        if self.row_locks.spans is None:
            return {key for key in keys if self.has_changed(key)}
        buffered = {key for key in keys if key in self.writes.values}
        return buffered.union(await self.intents_on([key for key in keys if key not in buffered]))

    # ---- reads -----------------------------------------------------------------------------------

    def begin_statement(self) -> None:
        """Let the next statement see all earlier writes of the transaction, and at READ COMMITTED a new snapshot.

        Nothing changes inside a STABLE function, whose statements see what the calling statement sees.
        """
        if not self.is_in_stable_view:
            self.writes.hidden = None
            if self.snapshot and self.isolation is Isolation.READ_COMMITTED:
                self.drop_snapshot()

    def drop_snapshot(self) -> None:
        """Release the snapshot, so that the next read allocates a new one.

        Above READ COMMITTED this is allowed only if nothing has been read at the snapshot.
        """
        self.coordinator.snapshots.unpin(self.snapshot)
        self.snapshot = Timestamp(0)

    def as_of_now(self) -> AbstractContextManager[None]:
        """Return a context in which the transaction works at READ COMMITTED, as PostgreSQL's DDL does at any level."""
        return nullcontext() if self.isolation is Isolation.READ_COMMITTED else PresentView(self)

    @property
    def kept_snapshot(self) -> Timestamp | None:
        """The snapshot that the transaction returns to when it leaves `as_of_now`.

        It is 0 if the transaction has not read yet. It is None outside `as_of_now`, and at READ COMMITTED.
        """
        view = self.view
        while view is not None and not isinstance(view, PresentView):
            view = view.outer
        return None if view is None else view.snapshot

    @property
    def is_in_stable_view(self) -> bool:
        """Whether a new statement sees the same rows as the enclosing statement, as it does in a STABLE function."""
        return self.view is not None and self.view.is_stable

    async def past_timestamp(self) -> Timestamp:
        """Return `as_of`. If the client specified a wall-clock time, first look up its timestamp in the timeline."""
        find, oracle = self.find_as_of, self.coordinator.oracle
        if find is not None:
            now = await oracle.next()
            self.as_of, self.find_as_of = find(oracle.timeline, now), None
        return self.as_of

    async def read_timestamp(self) -> Timestamp:
        """Return the snapshot, allocating one first if there is none.

        A new snapshot is pinned, so that its row versions are not garbage collected. It is valid only if this process
        is still on the roster (rule R8), and the catalog catches up with it before anything is read (rule R9).
        """
        if not self.snapshot:
            coordinator = self.coordinator
            if self.find_as_of is not None:
                await self.past_timestamp()
            allocated = coordinator.oracle.try_next()
            if allocated is None:
                # Internal transactions, and the validation of `as_of`, need a fresh timestamp rather than a shared one.
                is_own = self.definitions is None or self.as_of
                allocated = await (coordinator.oracle.next() if is_own else coordinator.statement_snapshot())
            coordinator.membership.check()
            if self.as_of:
                allocated = await coordinator.past(self.as_of, allocated)
            coordinator.snapshots.pin(allocated)
            self.snapshot, self.has_read = allocated, True
            if self.definitions is not None and self.definitions.has_pending_ddl():
                await self.definitions.catch_up()
        return self.snapshot

    def try_snapshot(self, least: int) -> None:
        """Take a snapshot now if one that is at least `least` is available without waiting. Otherwise do nothing.

        The caller has checked that no DDL is pending, so the catalog need not catch up (rule R9).
        """
        coordinator = self.coordinator
        allocated = None if self.as_of else coordinator.oracle.try_next() or coordinator.try_snapshot()
        if allocated and allocated >= least:
            coordinator.membership.check()
            coordinator.snapshots.pin(allocated)
            self.snapshot, self.has_read = allocated, True

    async def read_at(self, timestamp: Timestamp) -> None:
        """Adopt another transaction's snapshot before the first read. Raises 72000 if its versions may be gone."""
        coordinator = self.coordinator
        await coordinator.past(timestamp, await coordinator.oracle.next())
        coordinator.snapshots.pin(timestamp)
        self.snapshot, self.has_read, self.names_past = timestamp, True, True

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`: the transaction's own write if the statement sees one, or else the snapshot's."""
        if self.writes.values or self.streamed is not None:
            seen, value = self.writes.seen(key)
            if seen:
                return value
            if seen is None and self.may_be_intent(key):
                own = await self.intents_on((key,))
                if own:
                    return own[key]
        timestamp = self.snapshot or await self.read_timestamp()
        if self.reads is not None:
            self.reads.keys[key] = None
        found = try_value(self.coordinator, key, timestamp)
        return (await stored_values(self, (key,), timestamp))[0] if found is None else found[1]

    def try_newest(self, key: bytes) -> Entry | None:
        """Return the row for a READ COMMITTED statement that reads only `key`, or None if `get` is needed.

        Such a statement needs no snapshot, because reading the newest committed version is equivalent to taking a
        snapshot at this instant. The transaction's own write is returned with timestamp 0.
        """
        values = self.writes.values
        if values and key in values:
            return None if self.writes.hidden else (0, values[key])
        return self.coordinator.try_newest(key) if self.sees_newest else None

    @property
    def sees_newest(self) -> bool:
        """Whether the next statement sees exactly the newest committed versions plus the buffered writes."""
        return self.isolation is Isolation.READ_COMMITTED and self.streamed is None and not self.is_in_stable_view

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` would return for each of the keys, in order."""
        return await get_many(self, keys)

    # ---- locks -----------------------------------------------------------------------------------

    async def lock(
        self, keys: Sequence[bytes], strength: LockStrength, policy: WaitPolicy, *, are_entries: bool = False
    ) -> list[Locked]:
        """Lock the rows in the given order, and return their newest values.

        With `are_entries`, the keys are unique index entries, and the rows that they point to are locked too
        (`entry_locks`). The result ends early at a NEW key that has a row, or at a REQUIRED key that has none.

        Raises 55P03 (NOWAIT or lock timeout), 40P01 (chosen as a deadlock victim), and 40001 if a row changed after the
        snapshot of a REPEATABLE READ or SERIALIZABLE transaction.
        """
        if not self.snapshot and self.isolation is not Isolation.READ_COMMITTED:
            await self.read_timestamp()
        if self._is_escalation_due():
            await self._escalate()
        result: list[Locked] = [] if len(keys) <= LOCKS_A_TURN else Pile()
        statement_owns_ahead = self.row_locks.has_ahead  # if so, the statement releases the locks taken ahead
        try:
            for start in range(0, len(keys), KEYS_A_CALL):
                if start and not start % LOCKS_A_TURN:
                    await yield_now()
                if not await lock_next_batch(self, keys, strength, policy, are_entries, result):
                    break
        finally:
            if not statement_owns_ahead:
                self.row_locks.drop_ahead()
        await self.settle_locks()
        return result

    async def lock_unchanged(self, keys: Sequence[bytes], strength: LockStrength, locked_count: int) -> bool:
        """Lock many rows that the statement has just read, in one step. Return False if they need `lock`.

        `locked_count` counts the rows that the statement has locked so far. Raises 57P03 and 40001.
        """
        await self.escalate_if_due()
        is_locked = await lock_run(self, keys, strength, locked_count)
        await self.settle_locks()
        return is_locked

    async def settle_locks(self) -> None:
        """Finish a round of locking, before the statement uses the rows.

        This waits until the leaders have freed any released locks, so that no other transaction sees them after the
        client has its response. A locked row may be newer than the catalog, so the catalog also catches up (rule R9).
        """
        if self.row_locks.returning is not None:
            await self.row_locks.wait_for_releases()
        if self.definitions is not None and self.definitions.has_pending_ddl():
            await self.definitions.catch_up()

    async def lock_new(self, keys: Sequence[bytes]) -> bytes | None:
        """Lock keys that are about to be inserted. Stop at the first one that has a row and return it, or else None.

        Usually no key has a row, and local leaders lock them all in one step. Raises the same errors as `lock`.
        """
        if not self.snapshot and self.isolation is not Isolation.READ_COMMITTED:
            await self.read_timestamp()
        rewrites = self.row_locks.spans is not None and bool(await self.changed_among(keys))
        if not rewrites and lock_vacant(self, self.coordinator, keys):
            if self.savepoints is not None:
                self.savepoints.lock_log += [(key, None) for key in keys]
            return None
        found = await self.lock(keys, LockStrength.UPDATE, WaitPolicy.NEW)
        return found[-1].key if found and found[-1].value is not None else None

    def try_lock(self, key: bytes, strength: LockStrength, policy: WaitPolicy = WaitPolicy.BLOCK) -> Locked | None:
        """Lock one row at READ COMMITTED without waiting. Return None if the caller has to use `lock`."""
        if self.isolation is not Isolation.READ_COMMITTED:
            return None
        return try_lock_row(self, key, strength, policy)

    async def claim(self, key: bytes) -> Entry:
        """Lock an internal key, such as a counter or a commit key, and return its newest version.

        Unlike `lock`, it accepts a version that is newer than the snapshot at every isolation level.
        """
        _, newest = await self.row_locks.take(self, key, LockStrength.UPDATE, LockWaitPolicy.ALWAYS)
        record_lock(self, key, LockStrength.UPDATE, newest)
        return newest

    # ---- writes ----------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, *, blind: bool = False) -> None:
        """Buffer a write. The key must be locked, unless it is an index entry, which is written `blind`."""
        self._check_write(key, blind=blind)
        self._check_value(key, value)
        self.writes.set(key, value)

    def put_all(self, writes: Sequence[tuple[bytes, bytes | None]], unique: Sequence[bytes]) -> None:
        """Buffer writes and deletions atomically.

        `unique` lists the rows and unique entries being inserted or deleted.
        """
        self._check_unique(unique)
        for key, value in writes:
            self._check_write(key, blind=True)
            if value is not None:
                self._check_value(key, value)
        self.writes.set_all(writes)

    def _check_unique(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            assert may_write(self, key, LockStrength.UPDATE), "a unique key is locked before it is written (rule R11)"

    def _check_value(self, key: bytes, value: bytes) -> None:
        """Reject a row that is too large, and any table row while a disk is full."""
        if self.coordinator.oracle.full and key < META_START:
            self.coordinator.check_disk_space()
        if len(value) > ROW_BYTES_MAX:
            raise QueryError(f"row is too big: size {len(value)}, maximum size {ROW_BYTES_MAX}", "54000")

    async def load(self, keys: Sequence[bytes], unique: Sequence[bytes], source: Source) -> None:
        """Add new rows that stay in `source` until COMMIT sends them to their shards as files.

        `keys` are the keys of the rows and their index entries, and `unique` is as in `put_all`. Until COMMIT, these
        keys appear occupied when the transaction locks them again, but their values cannot be read.
        """
        self._check_unique(unique)
        if self.read_only or self.coordinator.frozen:
            for key in keys:
                self._check_write(key, blind=True)
        await load(self.coordinator, self, keys, source)

    def delete(self, key: bytes, *, blind: bool = False) -> None:
        """Buffer a deletion. The key must be locked, unless it is an index entry, which is deleted `blind`."""
        self._check_write(key, blind=blind)
        self.writes.set(key, None)

    def _check_write(self, key: bytes, *, blind: bool) -> None:
        """Reject a write to a corrupt shard or in a read-only transaction, and assert that the row is locked."""
        assert self.is_open, "the transaction has ended"
        if self.coordinator.frozen:
            self.coordinator.check_not_frozen(key)
        if self.read_only and not self.writes_temporary:
            raise TransactionError("cannot write in a read-only transaction", "25006")
        assert blind or may_write(self, key, LockStrength.NO_KEY_UPDATE), "a row is locked before it is written"

    # ---- large transactions ----------------------------------------------------------------------

    async def stream(self) -> None:
        """If the buffer has grown large, send its writes to their shards as intents, and escalate if that is due.

        Raises 57P03 without a leader, 53100 on a full disk, and 40001 if locks were lost.
        """
        if self.writes.large:
            await preemptible(stream(self.coordinator, self))
            await self.escalate_if_due()

    async def escalate_if_due(self) -> None:
        """Escalate row locks to span locks if there are too many. A statement calls this before it locks rows ahead."""
        if self._is_escalation_due():
            await self._escalate()

    def _is_escalation_due(self) -> bool:
        """Whether the transaction tracks too many keys. Escalation is deferred while rows are locked ahead."""
        locks, streamed = self.row_locks, 0 if self.streamed is None else len(self.streamed.keys)
        if not self.coordinator.memory.are_many(max(len(locks.held) - locks.unescalated, streamed)):
            return False
        return not locks.has_ahead

    async def _escalate(self) -> None:
        await preemptible(escalate(self, self.coordinator.memory.locks_max))

    @property
    def may_load(self) -> bool:
        """Whether there is memory for more keys from `load`.

        Loaded keys have no intents, so escalation keeps them all.
        """
        return self.streamed is None or not self.coordinator.memory.are_many(len(self.streamed.loaded))

    def may_be_intent(self, key: bytes) -> bool:
        """Whether the transaction may have streamed a write to the key. `intents_on` gives the exact answer."""
        return self.streamed is not None and self.streamed.may_have(key)

    async def intents_on(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Return the values of the transaction's intents on these keys, by reading them back from the leaders.

        The caller must omit buffered keys, because a failed stream may have left their intents in an unknown state.
        """
        return {} if self.streamed is None else await self.streamed.values(self, keys)

    # ---- savepoints ------------------------------------------------------------------------------

    def savepoint(self) -> int:
        """Set a savepoint, and return its number."""
        if self.savepoints is None:
            self.savepoints = Savepoints()
        return self.savepoints.add(self.writes.position())

    async def rollback_to(self, savepoint: int) -> None:
        """Undo the writes and row locks since the savepoint, which stays set.

        May yield. Raises as `undo_writes` does.
        """
        savepoints = self.savepoints
        assert savepoints is not None, "the savepoint is set"
        savepoints.keep(savepoint + 1)
        await self.undo_writes(savepoint)
        while len(savepoints.lock_log) > savepoints.locks[savepoint]:
            yield_point()
            key, prior_lock = savepoints.lock_log.pop()
            if key in self.locks:  # a statement may already have released the lock
                set_back(self, key, prior_lock)

    async def undo_writes(self, savepoint: int) -> None:
        """Undo the writes since the savepoint, but keep the row locks. May yield. Raises as `undo_streamed` does."""
        assert self.savepoints is not None, "the savepoint is set"
        self.writes.undo_to(self.savepoints.writes[savepoint])
        if self.has_streamed_since(savepoint):
            await undo_streamed(self, self.savepoints.writes[savepoint])

    def has_streamed_since(self, savepoint: int) -> bool:
        """Whether writes since the savepoint were streamed, so that undoing them requires calls to the leaders."""
        undo, savepoints = self.writes.undo, self.savepoints
        return undo is not None and savepoints is not None and undo.spilled > savepoints.writes[savepoint]

    def release(self, savepoint: int) -> None:
        """Discard the savepoint and all later ones, keeping their writes and locks."""
        if self.savepoints is not None:
            self.savepoints.keep(savepoint)
        if not savepoint:
            self.savepoints = self.writes.undo = None

    # ---- commit and rollback ---------------------------------------------------------------------

    async def cause_of(self, error: DatabaseError) -> DatabaseError:
        """Return the error to report for a statement that has failed with `error`.

        If the row locks were lost, another writer may have caused this error. The lost locks are then reported instead,
        with 40001, so that the client retries the transaction.
        """
        if self.is_open and self.row_locks.holds_any and error.sqlstate.startswith(_ROW_ERROR_CLASSES):
            try:
                await self.row_locks.check()
            except DatabaseError as lost:
                return lost
        return error

    def record_number(self) -> None:
        """Write the row that marks `number` as committed. It is so small that it bypasses the memory limit."""
        if not self.has_written:  # a transaction that only read is not validated, and is allowed in a read-only cluster
            self.reads, self.passes_gate = None, False
        self.writes.values[committed_key(self.number)] = PRESENT

    async def commit(self) -> None:
        """Make the writes durable and visible, atomically.

        A transaction that has only locked rows still validates that it has kept those locks (rule R3). Raises 40001 if
        the commit had no effect and the client may retry the transaction, and 40003 if the outcome is unknown.
        """
        assert self.is_open, "the transaction has ended"
        if self.has_written or self.is_counted:
            await self.coordinator.await_commit(self)
        elif self.row_locks.shards:
            await self.coordinator.finish(self, checked=self.row_locks.holds_any)
        else:
            self.coordinator.forget(self)

    async def rollback(self) -> None:
        """Discard the writes and release the locks. Does nothing once COMMIT or an earlier rollback has started."""
        if self.is_open:
            await self.coordinator.finish(self)
