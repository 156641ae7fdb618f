"""One transaction as its session sees it: reads at a snapshot, row locks, buffered writes, savepoints.

READ COMMITTED draws a snapshot a statement, REPEATABLE READ and SERIALIZABLE one a transaction; none is
drawn before something is read. Locks are taken at the shards' leaders at once and held to the end; writes
stay here until `commit` hands them to `commit.CommitProcess`.

Methods that need not wait do not suspend. Invariant: a row is written only under a NO_KEY_UPDATE or UPDATE
lock (`blind` writes are index entries, which their row's lock protects).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from shardforge.errors import QueryError, TransactionError, serialization_failure
from shardforge.ids import Timestamp, TxnId
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import each, free_later, takes_long, yield_now, yield_point
from shardforge.shard.descriptor import META_START
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import Entry
from shardforge.storage.past_damage import Gap
from shardforge.txn.bulk.loaded import Source
from shardforge.txn.bulk.streamed import Streamed, load, stream
from shardforge.txn.chunks import chunks_of, count_spans
from shardforge.txn.conditional_locks import lock_existing, lock_proposed, lock_vacant, staying_row
from shardforge.txn.locks import LockStrength
from shardforge.txn.participant import LargeRowError, Participant
from shardforge.txn.point_reads import get_many
from shardforge.txn.reads import CHUNK_MAX, CHUNK_MIN, Chunk, ReadSet, begun, newest_settled, read_settled
from shardforge.txn.remote_filter import RemoteFilter
from shardforge.txn.rows import HeldLock, Isolation, Locked, WaitPolicy
from shardforge.txn.scan import UNLIMITED, Head, Scan, Span, heads
from shardforge.txn.spans import SpanScan
from shardforge.txn.writes import WriteBuffer

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator


ROW_BYTES_MAX = 256 * 1024 * 1024
"""The log holds a command in one record of at most 1 GiB."""
LOCKS_A_TURN = 2048
"""Locks taken, or released, before others run."""
_FETCHED = 256
"""Keys whose newest versions are read together, in a millisecond or two."""
_MANY = 64
"""Keys locked at once from which on their newest versions are read together."""
_WRITE_STRENGTH = LockStrength.NO_KEY_UPDATE


class Transaction:
    """A transaction of one session. Not for use by several tasks at once."""

    __slots__ = (
        "_coordinator",
        "_last",
        "_open",
        "_savepoints",
        "as_of",
        "built",
        "committed",
        "floor",
        "id",
        "isolation",
        "keeps_snapshot",
        "lock_log",
        "lock_timeout_ms",
        "locks",
        "number",
        "on_end",
        "passes_gap",
        "read_only",
        "reads",
        "set_aside",
        "snapshot",
        "stays",
        "streamed",
        "undecided",
        "unlocking",
        "writes",
        "writes_temporary",
    )

    def __init__(self, coordinator: Coordinator, txn: TxnId, isolation: Isolation, *, read_only: bool) -> None:
        self._coordinator = coordinator
        self.id = txn
        self.isolation = isolation
        self.read_only = read_only
        self.writes_temporary = False
        """Whether it writes although it is read-only: its session has seen to it that the tables are temporary."""
        self.passes_gap: Callable[[Gap], None] | None = None
        """The callback for missing rows, where the transaction reads past damaged files."""
        self.lock_timeout_ms = 0
        self.as_of = Timestamp(0)
        """The earlier timestamp that is read at; 0: the present."""
        self.snapshot = Timestamp(0)
        """The read timestamp; 0 until the next read draws one."""
        self.keeps_snapshot = False
        """Whether, within `as_of_now`, it will go back to a snapshot for all its statements."""
        self.built: tuple[Callable[[bytes], bool], ...] = ()
        """Tells the keys of indexes that it has built. They were committed after its snapshot, but by nobody else."""
        self.set_aside = Timestamp(0)
        """The read timestamp that counts again after `as_of_now`."""
        self.floor = Timestamp(0)
        """The latest read timestamp so far (rule R1)."""
        self.writes = WriteBuffer(coordinator.memory)
        self.streamed: Streamed | None = None
        """The writes that the transaction has streamed to its shards, once it is large."""
        self.locks: KeyTable[HeldLock] = KeyTable()
        self.unlocking: asyncio.Task[None] | None = None
        """The task that releases its locks after its end, where they are many."""
        self._last: HeldLock | None = None
        self.reads = ReadSet() if isolation is Isolation.SERIALIZABLE and not read_only else None
        self.undecided = False
        """Whether its commit is under way, or has ended without anybody knowing how."""
        self.committed = False
        """Whether its commit is known to have happened."""
        self.number = 0
        """The number by which a gateway may ask for its outcome; 0: none does."""
        self.on_end: Callable[[bool], None] | None = None
        """Called once with whether it is committed, when a commit that nobody waits for any more is decided."""
        self._savepoints: list[tuple[int, int]] = []
        self.lock_log: list[tuple[bytes, HeldLock | None]] = []
        """The locks taken since the first savepoint, each with the one that the row had before."""
        self._open = True
        self.stays = False
        """Whether statements that begin inside another one read at its snapshot."""

    @property
    def is_open(self) -> bool:
        """Whether neither commit nor rollback has begun."""
        return self._open

    @property
    def has_written(self) -> bool:
        """Whether there is anything to commit."""
        return bool(self.writes.values) or self.streamed is not None

    # ---- reads -----------------------------------------------------------------------------------

    def begin_statement(self) -> None:
        """A new statement: in READ COMMITTED the next read draws a new snapshot."""
        if not self.stays:
            self.writes.hidden = None
        if self.snapshot and self.isolation is Isolation.READ_COMMITTED and not self.stays:
            self._coordinator.snapshots.unpin(self.snapshot)
            self.snapshot = Timestamp(0)

    @contextmanager
    def as_of_now(self) -> Iterator[None]:
        """Within it the transaction reads and locks what is newest, and that is not validated: for what is locked
        against others otherwise. PostgreSQL's DDL sees the catalog and the rows so at every isolation level."""
        if self.isolation is Isolation.READ_COMMITTED:
            yield
            return
        isolation, reads = self.isolation, self.reads
        self.isolation, self.reads = Isolation.READ_COMMITTED, None
        self.set_aside, self.snapshot = self.snapshot, Timestamp(0)
        self.keeps_snapshot = True
        try:
            yield
        finally:
            self.keeps_snapshot = False
            self.isolation, self.reads = isolation, reads
            if self.set_aside:  # else the transaction begins to read here
                if self.snapshot:
                    self._coordinator.snapshots.unpin(self.snapshot)
                self.snapshot, self.set_aside = self.set_aside, Timestamp(0)

    def enter_body(self, *, keep: bool) -> tuple[Timestamp, bool]:
        """Statements run inside the current one until `leave_body`: each at its own snapshot, or `keep` the current."""
        before = self.snapshot, self.stays
        self.stays = self.stays or keep
        if not self.stays:
            self.writes.enter()
            if self.isolation is Isolation.READ_COMMITTED:
                self.snapshot = Timestamp(0)
        return before

    def leave_body(self, before: tuple[Timestamp, bool]) -> None:
        """The statement that was set aside goes on."""
        inside, self.stays = self.stays, before[1]
        if not inside:
            if self.isolation is Isolation.READ_COMMITTED:
                self.begin_statement()
                self.snapshot = before[0]
            self.writes.leave()

    async def read_timestamp(self) -> Timestamp:
        """The snapshot, drawn now if there is none."""
        if not self.snapshot:
            coordinator = self._coordinator
            drawn = coordinator.oracle.try_next()
            if drawn is None:
                drawn = await coordinator.oracle.next()
            if self.as_of:
                drawn = await coordinator.past(self.as_of, drawn)
            coordinator.snapshots.pin(drawn)
            self.snapshot = self.floor = drawn
        return self.snapshot

    async def get(self, key: bytes) -> bytes | None:
        """The value of `key`: own write, or as of the snapshot."""
        if self.writes.values or self.streamed is not None:
            seen, value = self.writes.seen(key)
            if seen:
                return value
            if seen is None and self._is_intent(key):
                takes_long()
                return await self._streamed_value(key)
        timestamp = self.snapshot or await self.read_timestamp()
        if self.reads is not None:
            self.reads.keys[key] = None
        router = self._coordinator.router
        participant = router.shard_of(key)
        slowly = key in participant.pending.by_key or not participant.replica.led_term
        if not slowly:
            try:
                return participant.read_now(key, timestamp)
            except (DamageError, LargeRowError):
                slowly = True
        takes_long()
        return await read_settled(router, key, timestamp)

    def newest_now(self, key: bytes) -> Entry | None:
        """The row that a READ COMMITTED statement sees if it reads nothing but `key`; None when it takes `get`.

        Its snapshot is this moment, in which the newest committed version is the one to be seen: none is drawn.
        """
        values = self.writes.values
        if values and key in values:
            return None if self.writes.hidden else (0, values[key])
        return self._coordinator.newest_now(key) if self.sees_newest else None

    @property
    def sees_newest(self) -> bool:
        """Whether its next statement sees the newest committed versions, under nothing but the writes in memory."""
        return self.isolation is Isolation.READ_COMMITTED and self.streamed is None and not self.stays

    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values of `keys`, in their order."""
        return await get_many(self, self._coordinator.router, keys)

    def open_scan(
        self, spans: list[Span], most: int = UNLIMITED, *, reverse: bool, remote_filter: RemoteFilter | None = None
    ) -> Scan:
        """A scan of the spans, own writes included. What does not pass the remote filter may be left out."""
        return SpanScan(self, self._coordinator, spans, most, reverse, remote_filter)

    async def spans_many(
        self, spans: list[Span], most: int, *, reverse: bool = False, remote_filter: RemoteFilter | None = None
    ) -> list[Head]:
        """The first `most` rows of each span, and what is left of it."""
        return await heads(self.open_scan(spans, most, reverse=reverse, remote_filter=remote_filter))

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False, limit: int | None = None
    ) -> AsyncGenerator[Chunk, None]:
        """Chunks of (key, value) of [start, end) in key order, or against it; own writes included."""
        return chunks_of(self.open_scan([(start, end)], limit or UNLIMITED, reverse=reverse), CHUNK_MIN)

    def scan_spans(self, spans: Sequence[Span], *, reverse: bool = False) -> AsyncGenerator[Chunk, None]:
        """Chunks of (key, value) of one span after the other."""
        return chunks_of(self.open_scan(list(spans), reverse=reverse), CHUNK_MAX)

    def count(self, spans: Sequence[tuple[bytes, bytes]]) -> AsyncGenerator[int, None]:
        """How many rows there are in the spans, portion by portion; their bounds are prefixes of keys."""
        return count_spans(self, self._coordinator, spans)

    # ---- locks -----------------------------------------------------------------------------------

    async def lock(self, keys: Sequence[bytes], strength: LockStrength, policy: WaitPolicy) -> list[Locked]:
        """Lock the rows, in the order given, and return their newest values.

        Raises 55P03 (NOWAIT, or the lock timeout), 40P01 (chosen as a deadlock's victim), and 40001 when a
        row changed after the snapshot of a REPEATABLE READ or SERIALIZABLE transaction.
        """
        if not self.snapshot and self.isolation is not Isolation.READ_COMMITTED:
            await self.read_timestamp()
        result: list[Locked] = [] if len(keys) <= LOCKS_A_TURN else Pile()
        for start in range(0, len(keys), _FETCHED):
            if start and not start % LOCKS_A_TURN:
                await yield_now()
            await self._lock_portion(keys[start : start + _FETCHED], strength, policy, result)
        return result

    async def _lock_portion(
        self,
        keys: Sequence[bytes],
        strength: LockStrength,
        policy: WaitPolicy,
        result: list[Locked],
    ) -> None:
        if len(keys) >= _MANY:
            await self._coordinator.fetch(keys)
        if policy is WaitPolicy.PROPOSE:
            result += [await lock_proposed(self, self._coordinator, key, strength) for key in each(keys)]
            return
        for key in each(keys):
            locked = self._lock_now(key, strength, policy)
            result.append(await self._lock_in_turn(key, strength, policy) if locked is None else locked)

    async def lock_new(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Lock for writing what hardly any row has: keys of rows to come. What is stored under those that a row has.

        Raises: as `lock`.
        """
        if not self.snapshot and self.isolation is not Isolation.READ_COMMITTED:
            await self.read_timestamp()
        if lock_vacant(self, self._coordinator, keys):
            if self._savepoints:
                self.lock_log += [(key, None) for key in keys]
            return {}
        found = await self.lock(keys, LockStrength.UPDATE, WaitPolicy.NEW)
        return {lock.key: lock.value for lock in found if lock.value is not None}

    def lock_now(self, key: bytes, strength: LockStrength, policy: WaitPolicy = WaitPolicy.BLOCK) -> Locked | None:
        """Lock one row as `lock` does; None when nothing was done because it takes `lock`."""
        if self.isolation is not Isolation.READ_COMMITTED:
            return None
        return self._lock_now(key, strength, policy)

    def _lock_now(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Locked | None:
        participant = self._coordinator.router.shard_of(key)
        term = participant.replica.led_term
        if not term or key in participant.pending.by_key or self._is_intent(key):
            return None
        try:
            newest = participant.newest(key)
        except (DamageError, LargeRowError):
            return None
        held = self.locks.get(key)
        if policy is WaitPolicy.EXISTING and self.isolation is not Isolation.READ_COMMITTED:
            return None  # its snapshot decides whether there is a row
        if policy is WaitPolicy.EXISTING and held is None and newest[1] is None and key not in self.writes.values:
            return Locked(key, granted=False, value=None, changed=False)
        if held is None or held.strength < strength:
            if held is not None and held.term != term:
                return None
            if not participant.locks.acquire(key, self.id, strength):
                return None
            last = self._last  # many rows have the same: they keep one for all
            if (
                last is None
                or last.version != newest[0]
                or last.strength is not strength
                or last.participant is not participant
                or last.term != term
            ):
                last = self._last = HeldLock(strength, Timestamp(newest[0]), participant, term)
            self._note_lock(key, last, held)
        elif held.term != term:
            return None
        return self._locked(key, newest, strength, policy)

    def _note_lock(self, key: bytes, noted: HeldLock, held: HeldLock | None) -> None:
        if self._savepoints:
            self.lock_log.append((key, held))
        self.locks[key] = noted

    async def _lock_in_turn(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Locked:
        """Lock a row that others hold, or commit at this moment."""
        if policy is WaitPolicy.EXISTING:
            return await lock_existing(self, self._coordinator, key, strength)
        if policy is WaitPolicy.NEW and (found := await staying_row(self, self._coordinator, key)):
            if self.isolation is Isolation.SERIALIZABLE and self.snapshot < found[0]:
                raise serialization_failure()
            return Locked(key, granted=False, value=found[1], changed=False)
        newest = await self._newest_locked(key, strength, policy)
        if newest is None:
            return Locked(key, granted=False, value=None, changed=False)
        if self._is_intent(key) and key not in self.writes.values:
            return Locked(key, granted=True, value=await self._streamed_value(key), changed=False)
        return self._locked(key, newest, strength, policy)

    async def claim(self, key: bytes) -> Entry:
        """Lock a key that is no row for itself: its newest version, also one above the snapshot."""
        newest = await self._newest_locked(key, LockStrength.UPDATE, WaitPolicy.BLOCK)
        assert newest is not None, "a lock that is waited for is granted"
        self.locks[key] = self.locks[key]._replace(version=Timestamp(newest[0]))
        return newest

    async def _newest_locked(self, key: bytes, strength: LockStrength, policy: WaitPolicy) -> Entry | None:
        router = self._coordinator.router
        participant = router.shard_of(key)
        held = self.locks.get(key)
        broken = held is not None and held.term != participant.term
        if held is None or held.strength < strength or broken:
            if held is not None:
                strength = max(held.strength, strength)
            if not await self._acquire(participant, key, strength, policy):
                return None
            # Noted before anything else can fail, so that it is released at the end in any case.
            version = Timestamp(0) if held is None else held.version
            participant = router.shard_of(key)  # it may have been split while the lock was waited for
            self._note_lock(key, HeldLock(strength, version, participant, participant.term), held)
        newest = await newest_settled(router, key)
        if held is not None and broken and held.version != newest[0]:
            raise serialization_failure()  # the row was not locked all the time (rule R4)
        return newest

    def _locked(self, key: bytes, newest: Entry, strength: LockStrength, policy: WaitPolicy) -> Locked:
        """The row, just locked or locked before, as its transaction sees it."""
        version, value = newest
        held = self.locks[key]
        if held.version != version:
            self.locks[key] = held._replace(version=Timestamp(version))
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

    async def _acquire(self, participant: Participant, key: bytes, strength: LockStrength, policy: WaitPolicy) -> bool:
        if not participant.term:
            await begun(participant)
        if participant.locks.acquire(key, self.id, strength):
            return True
        if policy is WaitPolicy.SKIP:
            return False
        if policy is WaitPolicy.ERROR:
            raise TransactionError("could not obtain lock on row", "55P03")
        table = participant.locks
        before = table.holds(key, self.id)
        try:
            await self._coordinator.waits.wait(table, key, self.id, strength, self.lock_timeout_ms)
        except BaseException:
            # Granted in the same loop step in which the wait was given up: nobody else would release it.
            if before is None:
                table.release(key, self.id)
            else:
                table.downgrade(key, self.id, before)
            raise
        return True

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
        if self._coordinator.full and key < META_START:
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
        assert self._open, "the transaction has ended"
        if self._coordinator.frozen:
            self._coordinator.check_thawed(key)
        if self.read_only and not self.writes_temporary:
            raise TransactionError("cannot write in a read-only transaction", "25006")
        if not blind:
            held = self.locks.get(key)
            assert held is not None, "a row is locked before it is written"
            assert held.strength >= _WRITE_STRENGTH, "the row lock is too weak to write"

    # ---- what is intents already -----------------------------------------------------------------

    async def stream(self) -> None:
        """Let the writes so far leave this node's memory, if the transaction is large (`streamed`).

        Raises ConsensusError 57P03 and TransactionError 40001: the transaction is to be rolled back then.
        """
        if self.writes.large:
            await stream(self._coordinator, self)

    def written(self) -> Iterator[tuple[bytes, object]]:
        """Every key that it writes, with None where it deletes."""
        values = self.writes.values
        yield from values.items()
        if self.streamed is not None:
            yield from self.streamed.written(values)

    def _is_intent(self, key: bytes) -> bool:
        return self.streamed is not None and self.streamed.wrote(key)

    async def _streamed_value(self, key: bytes) -> bytes | None:
        assert self.streamed is not None, "it is one of its keys"
        return await self.streamed.value(self._coordinator, self.id, key)

    # ---- savepoints ------------------------------------------------------------------------------

    def savepoint(self) -> int:
        """Mark a point to roll back to."""
        self._savepoints.append((self.writes.position(), len(self.lock_log)))
        return len(self._savepoints) - 1

    def rollback_to(self, savepoint: int) -> None:
        """Undo writes and locks made since; the savepoint itself remains."""
        del self._savepoints[savepoint + 1 :]
        writes, locks = self._savepoints[savepoint]
        self.writes.undo_to(writes)
        while len(self.lock_log) > locks:
            yield_point()
            key, before = self.lock_log.pop()
            now = self.locks.get(key)
            if now is None:
                continue  # a statement has given the lock back
            if before is None:
                now.participant.locks.release(key, self.id)
                del self.locks[key]
            else:
                now.participant.locks.downgrade(key, self.id, before.strength)
                self.locks[key] = now._replace(strength=before.strength)

    def undo_writes(self, savepoint: int) -> None:
        """Undo the writes made since, and keep the locks."""
        self.writes.undo_to(self._savepoints[savepoint][0])

    def release(self, savepoint: int) -> None:
        """Forget the savepoint and later ones; their writes and locks stay."""
        del self._savepoints[savepoint:]
        if not self._savepoints:
            free_later(self.lock_log)
            self.lock_log = []
            self.writes.forget_undo()

    # ---- the end ---------------------------------------------------------------------------------

    async def commit(self) -> None:
        """Make the writes durable and visible, all or none.

        Raises 40001 (nothing was written; retry the transaction) or 40003 (the outcome is unknown).
        """
        assert self._open, "the transaction has ended"
        self._open = False
        if self.has_written:
            self.undecided = True
            await self._coordinator.commit(self)
        else:
            self._coordinator.finish(self)
        if self.unlocking is not None:  # NOWAIT and SKIP LOCKED must not meet them after the answer
            await asyncio.wait({self.unlocking})

    async def rollback(self) -> None:
        """Drop writes and locks. No effect on a transaction that has ended."""
        if self._open:
            self._open = False
            self._coordinator.abandon(self)
        if self.unlocking is not None and not self.unlocking.done():
            await asyncio.wait({self.unlocking})
