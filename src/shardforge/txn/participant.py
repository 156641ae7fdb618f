"""A shard as transactions see it: newest versions, pending commits, locks, validation.

Pending commits and locks are this node's, whoever leads the shard; `local` says whether its state is here too. Of a
shard that is led here everything is answered without waiting; where a reader has to wait it is told for whom (a
`PendingCommit`). Of one that is led by another node (`shard.remote`) the methods that wait are to be used, which serve
both.

Invariant: what `read_now`, `read` and the scans return is right for the reader's timestamp provided that no
visible pending commit was open when they were called, which is the caller's duty (rule R2).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, Protocol

from shardforge.errors import ConsensusError
from shardforge.ids import INFINITY, NodeId, ShardId, Timestamp, TxnId
from shardforge.raft.messages import ConfState
from shardforge.scheduler.yielding import preemptible, run_preemptible, yield_now
from shardforge.shard.application import Prepared, nothing_prepared
from shardforge.shard.command import (
    WINDOW_RECORD,
    Command,
    Commit,
    CommitRecord,
    Intent,
    Outcome,
    Prepare,
    Record,
    Writing,
    decode_intent,
    decode_record,
    intent_at,
    record_of,
)
from shardforge.shard.descriptor import ShardDescriptor
from shardforge.shard.pending import Pending, PendingCommit
from shardforge.shard.remote.replica import RemoteReplica
from shardforge.shard.weights import largest_value
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine, Outline, Pair, Snapshot, Sparse
from shardforge.storage.gaps import Gaps
from shardforge.storage.newest_cache import ABSENT, Entry, NewestCache
from shardforge.storage.rocksdb.large_values import STUB_BYTES, is_stub
from shardforge.storage.version_scan import rows_of
from shardforge.txn.bulk import fragments
from shardforge.txn.locks import LockTable

PLACE_BYTES: Final = 11
"""Keys of one bucket, table and index have these bytes in common (see `keys`)."""

DRAIN_SECONDS: Final = 0.25
REPLACED_SECONDS: Final = 10.0
"""How long a reader of damaged files waits until these are rebuilt, or another node leads the shard."""


class LedReplica(Protocol):
    """The view that transactions have of a shard's replica; see `shard.replica`, and `shard.remote.replica`."""

    cache: NewestCache
    descriptor: ShardDescriptor
    led_term: int
    failure: Exception | None
    prepared: Prepared

    @property
    def index(self) -> int:
        """The newest entry that is known to be applied."""
        ...

    @property
    def engine(self) -> Engine:
        """The state, where it is here."""
        ...

    @property
    def gaps(self) -> Gaps:
        """Where the engine's scans begin."""
        ...

    @property
    def id(self) -> ShardId:
        """The shard's id."""
        ...

    @property
    def lead(self) -> NodeId | None:
        """The shard's leader, as far as this replica knows."""
        ...

    @property
    def members(self) -> ConfState:
        """The membership as of the last applied entry."""
        ...

    @property
    def size_bytes(self) -> int:
        """About how much the engine holds."""
        ...

    def propose(
        self,
        command: Command,
        done: Callable[[Outcome], None],
        stored: Callable[[], None] | None = None,
    ) -> None:
        """Order the command in the shard's log."""
        ...

    def defer(self, command: Command, done: Callable[[Outcome], None]) -> None:
        """Order it with the next one."""
        ...


class LargeRowError(Exception):
    """The row takes long to read, which `read_slowly` does."""

    def __init__(self, timestamp: int) -> None:
        super().__init__(timestamp)
        self.timestamp = timestamp
        """The row's."""


async def _version_at(view: Snapshot, key: bytes, timestamp: int) -> mvcc.Version | None:
    return mvcc.version_at(view, key, timestamp)


INTENTS_DRAINED: Final = 10_000
"""A transaction with more of them in a shard is not waited for while other commits stand still."""


def _runs(keys: Iterable[bytes]) -> Iterable[list[bytes]]:
    """The keys in order, those of one place together."""
    runs: dict[bytes, list[bytes]] = {}
    for key in sorted(keys):
        runs.setdefault(key[:PLACE_BYTES], []).append(key)
    return runs.values()


class Participant:
    """One shard, for the transactions that touch it."""

    __slots__ = (
        "_cache",
        "_engine",
        "_fragmented",
        "_has_older_nodes",
        "_outline",
        "_waiters",
        "closed",
        "drain_seconds",
        "local",
        "locks",
        "pending",
        "remote",
        "replica",
        "streams",
    )

    def __init__(
        self, replica: LedReplica, locks: LockTable, has_older_nodes: Callable[[], bool] = lambda: False
    ) -> None:
        """`locks` are those of all shards: a shard that is split leaves them where they are."""
        self._has_older_nodes = has_older_nodes
        self._fragmented = 0
        self.replica = replica
        self.pending = Pending()
        self.locks = locks
        self.remote = replica if isinstance(replica, RemoteReplica) else None
        self.local = self.remote is None
        self.closed = False
        """Whether the leader term has ended: nothing more is ordered."""
        self.drain_seconds = DRAIN_SECONDS
        """How long commits under way are waited for before the shard is split or led by another node (`splitting`)."""
        self.streams: set[TxnId] = set()
        """Transactions with intents here that do not commit yet (`streamed`)."""
        self._waiters: list[asyncio.Future[None]] = []
        """The readers who wait for what damaged files have lost."""
        self._engine: Engine | None = replica.engine if self.local else None
        self._outline = None if self._engine is None else Outline(self._engine)
        self._cache = replica.cache
        replica.prepared = self._prepared

    def _prepared(self, txn: TxnId) -> Mapping[bytes, bytes | None] | None:
        commit = self.pending.commits.get(txn)
        return None if commit is None else commit.values

    @property
    def descriptor(self) -> ShardDescriptor:
        """The shard's descriptor, as this leader knows it."""
        return self.replica.descriptor

    @property
    def occupied(self) -> bool:
        """Whether a large transaction has intents here, committed or not: the shard is not cut or handed over now."""
        return bool(self.streams) or any(len(commit.keys) > INTENTS_DRAINED for commit in self.pending.commits.values())

    @property
    def load(self) -> float:
        """Requests a second that go to another node."""
        return 0.0 if self.remote is None else self.remote.load.rate

    @property
    def term(self) -> int:
        """The term in which locks and pending commits are held, of a remote shard the leader term.

        0 while nothing is served (rule R6).
        """
        if self.closed:
            return 0
        return self.replica.led_term if self.remote is None else self.remote.serving_term

    def check_serving(self) -> None:
        """Raise ConsensusError 57P03 when the shard is not served at this moment."""
        if not self.term:
            failure = self.replica.failure
            why = "is not served at present" if failure is None else f"has stopped: {failure}"
            raise ConsensusError(f"shard {self.replica.id} {why}", hint="Try again in a moment.")

    def lose(self) -> None:
        """The leader term has ended, or the shard is led here no more.

        Whoever waits for a pending commit asks again.
        """
        self.closed = True
        self.pending.clear()
        self.replica.prepared = nothing_prepared
        if self.remote is not None:
            self.remote.close()
        self._read_again()

    @property
    def damaged(self) -> bool:
        """Whether data are damaged here."""
        return self._engine is not None and self._engine.damage is not None

    def changed(self) -> None:
        """The replica here leads or does not, or is whole again."""
        if not self.replica.led_term:
            self.pending.clear()  # until `recover`, if it is led here again: whoever waits for a commit asks again
        elif not self.damaged:
            self._read_again()

    def _read_again(self) -> None:
        """Have those who wait for what could not be read try again."""
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def replaced(self, damage: DamageError) -> None:
        """Files are damaged here: return when others have taken their place, or another node leads the shard.

        Raises: the damage, when neither happens.
        """
        members = self.replica.members
        if self.closed or (self.local and not self.damaged):
            return
        if len(members.voters) + len(members.learners) < 2:
            raise damage
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()
        self._waiters.append(waiter)
        timer = loop.call_later(REPLACED_SECONDS, lambda: None if waiter.done() else waiter.set_exception(damage))
        try:
            await waiter
        finally:
            timer.cancel()

    def newest(self, key: bytes) -> Entry:
        """Timestamp and value of the newest applied version; (0, None) if there is none."""
        cache = self._cache
        entry = cache.get(key)
        if entry is None:
            assert self._outline is not None, "asked of a shard that is led here"
            found = mvcc.newest(self._outline, key)
            entry = ABSENT if found is None else (found.timestamp, found.value)
            value = entry[1]
            if value is not None and len(value) == STUB_BYTES and is_stub(value):
                raise LargeRowError(entry[0])
            cache.fill(key, entry, cache.writes)
        return entry

    async def read_slowly(self, key: bytes, timestamp: int) -> Entry:
        """The version that a reader at `timestamp` sees, of a row that takes long to read; as of this call."""
        assert self._engine is not None, "asked of a shard that is led here"
        cache, view = self._cache, self._engine.snapshot()
        as_of = cache.writes
        found = await preemptible(_version_at(view, key, timestamp))
        entry = ABSENT if found is None else (found.timestamp, found.value)
        if timestamp == INFINITY:
            cache.fill(key, entry, as_of)
        return entry

    def changed_at(self, key: bytes) -> int:
        """The timestamp of the newest applied version; 0 if there is none."""
        try:
            return self.newest(key)[0]
        except LargeRowError as row:
            return row.timestamp

    def fetch(self, keys: Iterable[bytes]) -> None:
        """Have the newest versions of many keys at hand for `newest`, where that is cheaper than one by one."""
        cache, outline = self._cache, self._outline
        if outline is None:
            return
        for run in _runs([key for key in keys if cache.get(key) is None]):
            versions = mvcc.newest_of_run(outline, run)
            for key in run:
                found = versions.get(key)
                if found is None:
                    cache.fill(key, ABSENT, cache.writes)
                elif not is_stub(found.value):
                    cache.fill(key, (found.timestamp, found.value), cache.writes)

    def deletions(self, keys: Sequence[bytes]) -> dict[bytes, int] | None:
        """When the rows of keys for new ones were deleted, as far as they had any.

        None: a key has a row or a commit under way, or that cannot be told at once.
        """
        cache, outline = self._cache, self._outline
        if outline is None or not self.replica.led_term or self.pending.by_key.has_any(keys):
            return None
        deleted: dict[bytes, int] = {}
        unknown: list[bytes] = []
        for key in keys:
            entry = cache.get(key)
            if entry is None:
                unknown.append(key)
            elif entry[1] is not None:
                return None
            elif entry[0]:
                deleted[key] = entry[0]
        for run in _runs(unknown):
            for key, found in mvcc.newest_of_run(outline, run).items():
                if found.value is not None:
                    return None
                deleted[key] = found.timestamp
        return deleted

    def read_now(self, key: bytes, timestamp: Timestamp) -> bytes | None:
        """The value in the engine as of `timestamp`."""
        written, value = self._cache.get(key) or self.newest(key)
        if written <= timestamp:
            return value
        assert self._engine is not None, "asked of a shard that is led here"
        return mvcc.read(self._engine, key, timestamp)

    def visible(self, key: bytes, timestamp: Timestamp) -> PendingCommit | None:
        """The pending commit that decides what a reader at `timestamp` sees."""
        return self.pending.visible(key, timestamp)

    @property
    def kept_from(self) -> Timestamp:
        """Readers below it may miss what was removed. The leading node keeps what its readers need."""
        return Timestamp(0)

    @property
    def gaps(self) -> Gaps:
        """What scans of the engine jump over."""
        return self.replica.gaps

    def engine_at(self, timestamp: Timestamp) -> Engine:
        """The engine, for what a reader at `timestamp` opens before it yields."""
        assert self._engine is not None, "asked of a shard that is led here"
        return self._engine

    def open_scan(self, start: bytes, end: bytes, timestamp: Timestamp, *, reverse: bool) -> Iterator[Pair]:
        """(key, value) in key order, or against it, of the state at this call."""
        return rows_of(self.engine_at(timestamp), self.gaps, start, end, timestamp, reverse=reverse)

    def open_keys(self, start: bytes, end: bytes, timestamp: Timestamp) -> Iterator[bytes]:
        """The engine's keys of a span of versions, for a reader at `timestamp`, of the state at this call."""
        assert self._engine is not None, "asked of a shard that is led here"
        return self._engine.keys(start, end)

    def propose(
        self,
        command: Command,
        done: Callable[[Outcome], None],
        stored: Callable[[], None] | None = None,
    ) -> None:
        """Order the command in the shard's log; `done` is called once its fate is known.

        `stored`, if ever, before that: when the leader's own log has it durable.
        """
        if self.closed:
            done(Outcome.REFUSED)
        elif isinstance(command, (Commit, Prepare, CommitRecord)) and self._needs_fragments(command):
            self._fragmented += 1
            fragments.Fragments(self, command, self._fragmented, done, stored).begin()
        else:
            self.replica.propose(command, done, stored)

    def _needs_fragments(self, command: Writing) -> bool:
        # During an upgrade, a replica of the older version would stop at the first fragment.
        return largest_value(command.writes) > 2 * fragments.FRAGMENT_BYTES and not self._has_older_nodes()

    def defer(self, command: Command, done: Callable[[Outcome], None]) -> None:
        """Order the command with the next one, or in a moment."""
        if self.closed:
            done(Outcome.REFUSED)
        else:
            self.replica.defer(command, done)

    def ordered(self, command: Command) -> asyncio.Future[Outcome]:
        """Order the command in the shard's log; what becomes of it."""
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.propose(command, lambda found: None if outcome.done() else outcome.set_result(found))
        return outcome

    # ---- wherever the shard is led ---------------------------------------------------------------

    async def newest_of(self, key: bytes) -> Entry:
        """Like `newest`, wherever the shard is led."""
        if self.remote is not None:
            return await self.remote.newest(key)
        with suppress(LargeRowError):
            return self.newest(key)
        return await self.read_slowly(key, INFINITY)

    async def _changed_at_of(self, key: bytes) -> int:
        """Like `changed_at`, wherever the shard is led."""
        return self.changed_at(key) if self.remote is None else (await self.remote.newest(key))[0]

    async def read(self, key: bytes, timestamp: Timestamp) -> bytes | None:
        """Like `read_now`, but it may wait."""
        if self.remote is None:
            with suppress(LargeRowError):
                return self.read_now(key, timestamp)
            return (await self.read_slowly(key, timestamp))[1]
        known = self._cache.get(key)
        if known is not None and known[0] <= timestamp:
            return known[1]
        found = await self.remote.read((key,), timestamp)
        return found[0][1]

    async def intent(self, key: bytes) -> Intent | None:
        """The intent on a key."""
        if self.remote is None:
            assert self._engine is not None, "it is led here"
            return intent_at(self._engine, key)
        found = await self.remote.pairs(b"i" + key, b"i" + key + b"\x00")
        if found:
            return decode_intent(found[0][1])
        self._cache.forget((key,))  # the shard may have resolved it, which is not known here yet
        return None

    async def record(self, anchor: bytes, txn: TxnId) -> Record | None:
        """The record of a transaction."""
        if self.remote is None:
            assert self._engine is not None, "it is led here"
            return record_of(self._engine, anchor, txn)
        found = await self.remote.pairs(*mvcc.record_span(anchor, txn))
        return decode_record(found[0][1]) if found else None

    async def records(self) -> list[tuple[TxnId, bytes]]:
        """The transactions with records here, and their anchors; the oracle's window is none."""
        span = self.descriptor.span
        if self.remote is None:
            assert self._engine is not None, "it is led here"
            found = await run_preemptible(list, mvcc.records(Sparse(self._engine), span.start, span.end))
        else:
            pairs = await self.remote.pairs(b"c" + span.start, b"c" + span.end)
            found = [mvcc.as_record(key, data) for key, data in pairs]
        return [(TxnId(record.txn_id), record.anchor) for record in found if record.txn_id != WINDOW_RECORD]

    # ---- validation (rules R3 and R4) ------------------------------------------------------------

    def key_committing(self, key: bytes, txn: TxnId, since: Timestamp, until: Timestamp) -> bool:
        """Whether another's pending commit on `key` has, or may yet have, a timestamp in (since, until]."""
        commit = self.pending.by_key.get(key)
        while commit is not None:
            if commit.txn != txn and _may_fall_in(commit, since, until):
                return True
            commit = commit.below.get(key)
        return False

    def key_changed(self, key: bytes, txn: TxnId, since: Timestamp, until: Timestamp) -> bool:
        """Whether another's write of `key` has, or may yet have, a timestamp in (since, until]."""
        return self.key_committing(key, txn, since, until) or since < self.changed_at(key)

    def span_committing(self, start: bytes, end: bytes, txn: TxnId, since: Timestamp, until: Timestamp) -> bool:
        """Like `key_committing`, for every key of [start, end), absent ones included."""
        return any(
            commit.txn != txn and _may_fall_in(commit, since, until) and commit.touches(start, end)
            for commit in self.pending.commits.values()
        )

    async def key_changed_remotely(self, key: bytes, txn: TxnId, since: Timestamp, until: Timestamp) -> bool:
        """Like `key_changed`, wherever the shard is led: pending commits set while it waits have later timestamps."""
        if self.key_committing(key, txn, since, until):
            return True
        return since < await self._changed_at_of(key)

    async def span_changed(self, start: bytes, end: bytes, txn: TxnId, since: Timestamp, until: Timestamp) -> bool:
        """Like `key_changed`, for every key of [start, end), absent ones included."""
        if self.span_committing(start, end, txn, since, until):
            return True
        if self.remote is not None:
            return bool((await self.remote.versions_in(start, end, since, until, 1)).found)
        assert self._outline is not None, "it is led here"
        for number, found in enumerate(mvcc.version_portions(self._outline, start, end, since, until)):
            if found:
                return True
            if number:
                await yield_now()
        return False

    async def version_unchanged(self, key: bytes, version: Timestamp, txn: TxnId) -> bool:
        """Whether the key's newest version is still the one named (rule R4)."""
        commit = self.pending.by_key.get(key)
        if commit is not None and commit.txn == txn:
            commit = commit.below.get(key)
        if commit is not None:
            return commit.committed and commit.timestamp == version
        return await self._changed_at_of(key) == version


def _may_fall_in(commit: PendingCommit, since: Timestamp, until: Timestamp) -> bool:
    if commit.timestamp:
        return since < commit.timestamp <= until
    return commit.floor < until
