"""Implements the `Cluster` interface for backups and restores on a node.

A backup reads the store's version history. A restore has three steps. `begin_restore` plans the objects to create.
`write` stores rows under new table numbers, which no query can refer to yet. `finish_restore` writes the catalog rows
in one transaction. So nothing is visible until everything is there.

The plan and the progress of a restore are rows in the meta shard, which holds the cluster's metadata, so each call may
go to a different node. The state includes a deadline, after which the restored data is removed unless more has arrived.
Every change to these rows locks the state row first.

    s restore <name> plan     the objects to create
    s restore <name> state    the progress
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from shardforge import limits
from shardforge.backup.borrowing import lock_borrowed, lock_lent_types
from shardforge.backup.by_workers import FileIngest, FilePages
from shardforge.backup.cluster import (
    NO_TIMESTAMP,
    PAGE_BYTES,
    PROTECTION_SECONDS,
    Held,
    Landing,
    Page,
    full_protection,
    newest_protection,
    renewed,
)
from shardforge.backup.plan import Contents, Plan, Planner, Selection
from shardforge.backup.whole.processes import serve_restores
from shardforge.backup.whole.restoring import plan_everything, replacement_notices, write_cluster
from shardforge.encoding.keys import meta_key, prefix_end
from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import Timestamp
from shardforge.scheduler.cleanup import undone_by
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.yielding import preemptible, run_preemptible
from shardforge.shard.host.idle import IdleSkipper
from shardforge.shard.timeline.horizon import ProtectedTimestamp
from shardforge.sql.bulk.restored_pages import rows_of
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.kinds import KIND_OF, Change
from shardforge.sql.catalog.sharing.publisher import outcome_of
from shardforge.sql.catalog.stored_rows import names_of, put_locked
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.ddl.context import already_exists
from shardforge.sql.session.cluster.system_settings import announce_settings
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.oid_map import OidMap
from shardforge.txn.coordinator import Isolation, LockStrength, Transaction, WaitPolicy
from shardforge.txn.feeds.history import Wanted
from shardforge.txn.internal import transact
from shardforge.txn.numbers.counter import COUNTER_KEY
from shardforge.txn.numbers.history import continue_numbers
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

RESTORE_SECONDS: Final = limits.declare(__name__, "RESTORE_SECONDS", 3600.0, small=10.0)
"""How long the data of an unfinished restore is kept when no more arrives."""
NOTED_SECONDS: Final = 3.0
"""The interval at which a restore's progress is persisted."""
TICK_SECONDS: Final = limits.declare(__name__, "TICK_SECONDS", 30.0, small=1.0)
FINISHED_NOTICE: Final = (
    "this restore has already finished, so nothing was done. To restore again, drop the restored objects first."
)

log = logging.getLogger("shardforge.backup")

encode_pairs = msgspec.msgpack.Encoder().encode
_encode = msgspec.msgpack.Encoder().encode
_plan_decoder = msgspec.msgpack.Decoder(Plan)


class _State(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a restore."""

    expires_us: int
    position: bytes = b""
    finished: bool = False
    made: tuple[tuple[int, int], ...] = ()
    """The (database, table storage) pairs that the restore has created. Storage 0 denotes the database itself."""
    attempt: int = 0
    """Identifies this attempt, because other nodes may have cached the plan of an earlier restore of that name."""
    renewed: Timestamp = Timestamp(0)
    """The timestamp from which `expires_us` was computed."""


_state_decoder = msgspec.msgpack.Decoder(_State)


class _Planned(NamedTuple):
    """A restore's plan, as a node caches it between calls."""

    attempt: int
    plan: Plan
    keys: Keys


def _planned(attempt: int, plan: Plan) -> _Planned:
    return _Planned(attempt, plan, Keys(plan.tables, OidMap(plan.types), regs=plan.regs))


class LocalCluster:
    """Implements `cluster.Cluster` on a serving instance."""

    def __init__(self, instance: Instance) -> None:
        """Raises ConsensusError on a node that serves only stale reads."""
        if not isinstance(instance.store, Store):
            raise ConsensusError("this node cannot reach a majority at present", hint="Try again in a moment.")
        self._instance = instance
        self._catalog = instance.catalog
        self._coordinator = instance.store.coordinator
        self._history = instance.store.history
        self._protected = instance.store.protected_timestamps
        assert instance.workers is not None, "a member has workers"
        assert instance.announce_rows is not None, "a member knows the controller"
        self._pages = FilePages(self._coordinator, self._history, instance.workers)
        self._ingest = FileIngest(self._coordinator, instance.workers, instance.announce_rows)
        self._plans: dict[str, _Planned] = {}
        self._progress_saved_ns: dict[str, int] = {}

    @property
    def instance(self) -> Instance:
        """The instance through which the cluster is accessed."""
        return self._instance

    def serve(self) -> None:
        """Serve backup and restore requests from other processes. Only one object per instance does this."""
        self._pages.serve()
        serve_restores(self._instance)

    # ---- backups ---------------------------------------------------------------------------------

    async def hold(self, name: str) -> Held:
        """Protect old versions from now on. `name` is the destination's id, optionally with a suffix after a `+`."""
        if self._instance.check_rows is not None:
            await self._instance.check_rows(self._instance, None)
        timestamp = await self._protected.begin(name, PROTECTION_SECONDS)
        place = name.partition("+")[0]
        rows = await self._protected.rows()
        last, full, newest = map(rows.get, (place, full_protection(place), newest_protection(place)))
        oldest = min([timestamp, *(one.timestamp for one in (last, full) if one is not None)])
        return Held(
            timestamp,
            Timestamp(0) if last is None else last.timestamp,
            Timestamp(0) if full is None else full.timestamp,
            await self._history.size_bytes(),
            self._coordinator.oracle.timeline.between(oldest, timestamp),
            self._instance.cluster_id,
            Timestamp(0) if newest is None else newest.timestamp,
            self._seconds_left(last) if last is not None and last.versions else 0.0,
        )

    def _seconds_left(self, row: ProtectedTimestamp) -> float:
        """Return a protected timestamp's remaining lifetime. It is at least 1, as the row applies until removed."""
        oracle = self._coordinator.oracle
        since = row.renewed or oracle.present
        return max(1.0, (row.expires_us - oracle.timeline.time_of(since) - oracle.age_us(since)) / 1e6)

    async def keep(
        self,
        name: str,
        timestamp: Timestamp,
        seconds: float,
        *,
        versions: bool,
        since: Timestamp = NO_TIMESTAMP,
        must_exist: bool = False,
    ) -> None:
        """Renew the protection from `timestamp` on. If `versions` is false, only deletions are retained."""
        merged = partial(renewed, name, since)
        await self._protected.keep(name, timestamp, seconds, versions=versions, merged=merged, must_exist=must_exist)

    async def release(self, name: str) -> None:
        """Release the protected timestamp with this name."""
        await self._protected.release(name)

    async def read(self, wanted: Wanted, cursor: bytes) -> Page:
        """Return the page of the wanted row versions that begins at `cursor`."""
        if (page := await self._pages.read(wanted, cursor)) is not None:
            return page
        found = await self._history.page(wanted, cursor, PAGE_BYTES)
        pairs = found.pairs
        if not pairs:
            return Page(b"", 0, b"", b"", found.cursor, found.passed)
        return Page(encode_pairs(pairs), len(pairs), pairs[0][0], pairs[-1][0], found.cursor, found.passed)

    # ---- restores --------------------------------------------------------------------------------

    async def begin_restore(self, name: str, catalog: bytes, wanted: Selection, cluster_rows: bytes = b"") -> Landing:
        """Begin or resume the restore with this name.

        `catalog` holds the backup's definitions in MessagePack. Over gRPC, the rows of `CLUSTER_KEYS` arrive
        separately, in `cluster_rows`.
        """

        async def begin(transaction: Transaction) -> Landing:
            state = await _locked_state(transaction, name)
            await self._catalog.catch_up()
            if state is not None and state.finished and self._all_exist(state.made):
                return Landing((), b"", (FINISHED_NOTICE,))  # the client may have missed that it finished
            if state is None or state.finished:
                state = await self._with_new_expiry(_State(0, attempt=await self._coordinator.oracle.next()))
                rows = rows_of(catalog) | (rows_of(cluster_rows) if cluster_rows else {})
                contents = await run_preemptible(Contents, rows.items())
                if wanted.is_everything:
                    plan = await plan_everything(self._instance, contents)
                else:
                    plan = await preemptible(Planner(self._catalog, contents).plan(wanted))
                self._plans[name] = _planned(state.attempt, plan)  # raises for what cannot be restored
                await put_locked(transaction, {_plan_key(name): _encode(plan), _state_key(name): _encode(state)})
                await continue_numbers(transaction, rows.get(COUNTER_KEY), is_promotion=False)
            _, plan, keys = await self._plan(name, state)
            notices = [] if plan.cluster is None else await replacement_notices(self._catalog, plan)
            return Landing(keys.spans, state.position, (*notices, *plan.notices), plan.losses)

        return await transact(self._coordinator, begin)

    async def write(self, name: str, data: bytes, position: bytes) -> int:
        """Store a page of a restore and return its row count. All data up to `position` is recorded as stored."""

        async def note(transaction: Transaction) -> None:
            state = _require_unfinished(await _locked_state(transaction, name))
            updated = await self._with_new_expiry(replace(state, position=max(state.position, position)))
            transaction.put(_state_key(name), _encode(updated))

        now = self._instance.clock.monotonic_ns()
        if name not in self._progress_saved_ns or now - self._progress_saved_ns[name] > NOTED_SECONDS * 1e9:
            self._progress_saved_ns[name] = now
            await transact(self._coordinator, note)
        planned = await self._plan(name, await self._state(name))

        async def check() -> None:
            # A delayed call must not write on top of what clients have committed since the restore finished.
            if _require_unfinished(await self._state(name)).attempt != planned.attempt:
                raise _no_restore_error()

        return await self._ingest.store(planned.attempt, planned.plan, planned.keys, data, check)

    async def finish_restore(self, name: str) -> None:
        """Make everything that was restored visible atomically."""
        # With millions of idempotency records to restore, the work outlasts the call. So it runs as a separate task,
        # and a retry of the call waits for it.
        await outcome_of(self._catalog.peers.tasks.spawn(self._finish(name)))

    async def _finish(self, name: str) -> None:
        transaction = self._coordinator.begin(Isolation.READ_COMMITTED)
        transaction.passes_gate = True
        owner = LockOwner()
        owner.transaction = transaction.id
        try:
            changes = await undone_by(self._write_definitions(transaction, owner, name), transaction.rollback)
            await self._catalog.publisher.commit(transaction, changes)
        finally:
            self._catalog.locks.release_all(owner)
        self._forget(name)
        await announce_settings(self._instance)

    async def _write_definitions(self, transaction: Transaction, owner: LockOwner, name: str) -> list[Change]:
        state = await _locked_state(transaction, name)
        await self._catalog.catch_up()
        if state is not None and state.finished:
            return []  # a retry after a lost response
        plan = (await self._plan(name, state)).plan
        if plan.cluster is None:
            changes = await self._write_copies(transaction, owner, plan)
        else:
            changes = await write_cluster(self._instance, transaction, owner, plan)
        finished = await self._with_new_expiry(_State(0, finished=True, made=_made(plan, changes)))
        await put_locked(transaction, {_plan_key(name): None, _state_key(name): _encode(finished)})
        # Other nodes may have written rows at timestamps that this one has not seen.
        await self._coordinator.oracle.next()
        for change in changes:
            if isinstance(table := change.descriptor, Table):
                self._catalog.note_unseen([storage_number(table), *(index.id for index in table.indexes)])
        return changes

    async def _write_copies(self, transaction: Transaction, owner: LockOwner, plan: Plan) -> list[Change]:
        changes = []
        writes = plan.position_rows()
        names: dict[bytes, Change] = {}
        for row in plan.rows:
            database, found = codec.decode_row(row)
            change = Change(KIND_OF[type(found)], database, found.id, found)
            changes.append(change)
            writes[codec.descriptor_key(change.kind, database, found.id)] = row
            names.update(dict.fromkeys(names_of(database, found), change))
        await lock_borrowed(self._catalog, owner, changes)
        await lock_lent_types(self._catalog, owner, plan.lent_types)
        writes |= {key: codec.encode(change.id) for key, change in names.items()}
        for lock in await transaction.lock(sorted(names), LockStrength.UPDATE, WaitPolicy.BLOCK):
            change = names[lock.key]
            if lock.value is not None and codec.decode_int(lock.value) != change.id:
                assert change.descriptor is not None, "it is made"
                raise already_exists(change.descriptor)
        await put_locked(transaction, writes)
        return changes

    def _all_exist(self, created: Sequence[tuple[int, int]]) -> bool:
        """Whether everything that a restore created still exists. A table matches by its oid or its current storage."""
        existing = set()
        for database in self._catalog.databases():
            existing.add((database.id, 0))
            for table in self._catalog.current(database.name).tables():
                existing |= {(database.id, table.id), (database.id, storage_number(table))}
        return existing.issuperset(created)

    async def cancel_restore(self, name: str) -> None:
        """Remove what was restored, unless the restore is finished."""

        async def cancel(transaction: Transaction) -> None:
            state = await _locked_state(transaction, name)
            if state is not None and not state.finished:
                await self._remove(transaction, name, state)

        await transact(self._coordinator, cancel)
        self._catalog.purge_wanted.set()

    async def _remove(self, transaction: Transaction, name: str, state: _State) -> None:
        """Remove a restore's state. If the restore is unfinished, also remove its plan and its rows."""
        writes: dict[bytes, bytes | None] = {_state_key(name): None}
        if not state.finished:
            writes[_plan_key(name)] = None
            for _, table in (await self._plan(name, state)).plan.tables:
                marker = codec.encode_dropped(codec.Dropped(table), self._coordinator.cluster_version)
                writes[codec.dropped_key(await self._catalog.new_oid())] = marker
        await put_locked(transaction, writes)
        self._forget(name)

    def job(self) -> Job:
        """Return the job that cleans up after abandoned restores."""
        clock, skipper = self._instance.clock, IdleSkipper(longest_seconds=10 * TICK_SECONDS)

        async def wait() -> None:
            await clock.sleep(TICK_SECONDS)
            while skipper.skips(clock.monotonic_ns() / 1e9, self._coordinator.client.host.slumber):
                # Each check allocates a timestamp, whose log entry would wake all nodes.
                await clock.sleep(TICK_SECONDS)

        async def cancel_abandoned() -> None:
            for name, state in (await self._states()).items():
                skipper.end()
                if self._coordinator.oracle.has_expired(state.renewed, state.expires_us):
                    await transact(self._coordinator, partial(self._expire, name, state))
                    self._catalog.purge_wanted.set()

        return Job("abandoned restores", Lifetime.CONTROLLER, cancel_abandoned, wait)

    async def _expire(self, name: str, state: _State, transaction: Transaction) -> None:
        if await _locked_state(transaction, name) == state:
            if not state.finished:
                log.warning("removing the data of an abandoned restore")
            await self._remove(transaction, name, state)

    # ---- persistent state ------------------------------------------------------------------------

    async def _with_new_expiry(self, state: _State) -> _State:
        oracle = self._coordinator.oracle
        now = await oracle.next()
        return replace(state, expires_us=oracle.expiry_us(now, RESTORE_SECONDS), renewed=now)

    async def _state(self, name: str) -> _State | None:
        data = await self._coordinator.read_latest(_state_key(name))
        return None if data is None else _state_decoder.decode(data)

    async def _states(self) -> dict[str, _State]:
        start = meta_key("restore", "state")
        found = {}
        transaction = self._coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
        try:
            async for chunk in transaction.scan(start, prefix_end(start)):
                for key, value in chunk:
                    found[key[len(start) + 1 : -2].decode()] = _state_decoder.decode(value)
        finally:
            await transaction.rollback()
        return found

    async def _plan(self, name: str, state: _State | None) -> _Planned:
        """Return the plan for a state. Raises QueryError 55000 unless the restore is in progress."""
        attempt, cached = _require_unfinished(state).attempt, self._plans.get(name)
        if cached is None or cached.attempt != attempt:
            data = await self._coordinator.read_latest(_plan_key(name))
            if data is None:
                raise _no_restore_error()
            cached = self._plans[name] = _planned(attempt, _plan_decoder.decode(data))
        return cached

    def _forget(self, name: str) -> None:
        if (planned := self._plans.pop(name, None)) is not None:
            self._ingest.forget(planned.attempt)
        self._progress_saved_ns.pop(name, None)


async def _locked_state(transaction: Transaction, name: str) -> _State | None:
    [lock] = await transaction.lock([_state_key(name)], LockStrength.UPDATE, WaitPolicy.BLOCK)
    return None if lock.value is None else _state_decoder.decode(lock.value)


def _require_unfinished(state: _State | None) -> _State:
    if state is None or state.finished:
        raise _no_restore_error()
    return state


def _no_restore_error() -> QueryError:
    return QueryError("the restore is no longer in progress", "55000", hint="Start the restore again.")


def _made(plan: Plan, changes: Sequence[Change]) -> tuple[tuple[int, int], ...]:
    databases = tuple((c.id, 0) for c in changes if c.kind == "database" and c.descriptor is not None)
    tables = tuple((c.database_id, storage_number(c.descriptor)) for c in changes if isinstance(c.descriptor, Table))
    return (databases or tables) if plan.cluster is None else databases + tables


def _plan_key(name: str) -> bytes:
    return meta_key("restore", "plan", name)


def _state_key(name: str) -> bytes:
    return meta_key("restore", "state", name)
