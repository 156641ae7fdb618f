"""A cluster as backups see it, on the leading node.

Reading is the history of the store. A restore writes rows under new numbers, which nobody can name, and the catalog's
rows in one transaction at the end: so nothing is seen before all is there. The plan and how far it is are rows of the
meta shard, with a time after which the data is removed unless more came.

    s restore <name> plan     what is made
    s restore <name> state    how far it is
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_left
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from shardforge.backup.cluster import HOLD_SECONDS, PAGE_BYTES, Held, Landing, Page, full_hold
from shardforge.backup.plan import Contents, Plan, Planner, Selection
from shardforge.errors import ConsensusError, DatabaseError, NetworkError, QueryError
from shardforge.ids import Timestamp
from shardforge.keys import meta_key, prefix_end
from shardforge.shard.command import Commit, KeyValue, Outcome
from shardforge.shard.weights import chunks
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.copied_pairs import Keys
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.numbers import Numbers
from shardforge.sql.catalog.snapshot import KIND_OF, Change
from shardforge.sql.catalog.store import names_of, put_locked
from shardforge.sql.catalog.typenames import types_of
from shardforge.sql.ddl.context import already_exists
from shardforge.txn.coordinator import Isolation, LockStrength, Transaction, WaitPolicy
from shardforge.txn.history import Wanted
from shardforge.txn.reads import begun
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

RESTORE_SECONDS: Final = 3600.0
"""How long what was restored stays without more coming."""
NOTED_SECONDS: Final = 3.0
"""How often it is written down how far a restore is."""
RETRY_SECONDS: Final = 0.05
LOOK_SECONDS: Final = 30.0
FINISHED_NOTICE: Final = (
    "the same restore was finished before: nothing is done now. Drop what it made to restore again."
)

log = logging.getLogger("shardforge.backup")

Pairs = list[tuple[bytes, bytes]]
encode_pairs = msgspec.msgpack.Encoder().encode
_pairs_decoder = msgspec.msgpack.Decoder(Pairs)
_encode = msgspec.msgpack.Encoder().encode
_plan_decoder = msgspec.msgpack.Decoder(Plan)


class _State(msgspec.Struct, frozen=True, array_like=True):
    """How far a restore is."""

    expires_us: int
    position: bytes = b""
    finished: bool = False
    made: tuple[tuple[int, int], ...] = ()
    """Databases, and tables in them, that are there since it was finished; table 0: the whole database."""


_state_decoder = msgspec.msgpack.Decoder(_State)


class _RunningRestore:
    """A restore that is under way here."""

    def __init__(self, plan: Plan, position: bytes) -> None:
        self.plan = plan
        self.keys = Keys(plan.tables, Numbers(plan.types))
        self.position = position
        self.noted_ns = 0


class LocalCluster:
    """`cluster.Cluster` on an instance that serves."""

    def __init__(self, instance: Instance) -> None:
        """Raises ConsensusError on a node that serves only stale reads."""
        if not isinstance(instance.store, Store):
            raise ConsensusError("no node leads the cluster at present", hint="Try again in a moment.")
        self._instance = instance
        self._catalog = instance.catalog
        self._coordinator = instance.store.coordinator
        self._history = instance.store.history
        self._holds = instance.store.holds
        self._landings: dict[str, _RunningRestore] = {}

    @property
    def instance(self) -> Instance:
        """The instance whose cluster this is."""
        return self._instance

    # ---- backups ---------------------------------------------------------------------------------

    async def hold(self, name: str) -> Held:
        """See `Cluster`."""
        timestamp = await self._history.hold(name, HOLD_SECONDS)
        place = name.partition("+")[0]
        last, full = (self._holds.rows.get(one) for one in (place, full_hold(place)))
        return Held(
            timestamp,
            Timestamp(0) if last is None else last.timestamp,
            Timestamp(0) if full is None else full.timestamp,
            self._history.size_bytes,
        )

    async def keep(self, name: str, timestamp: Timestamp, seconds: float, *, versions: bool) -> None:
        """See `Cluster`."""
        await self._history.change_hold(name, timestamp, seconds, versions=versions)

    async def release(self, name: str) -> None:
        """See `Cluster`."""
        await self._history.release(name)

    async def read(self, wanted: Wanted, cursor: bytes) -> Page:
        """See `Cluster`."""
        found = await self._history.page(wanted, cursor, PAGE_BYTES)
        pairs = found.pairs
        if not pairs:
            return Page(b"", 0, b"", b"", found.cursor, found.passed)
        return Page(encode_pairs(pairs), len(pairs), pairs[0][0], pairs[-1][0], found.cursor, found.passed)

    # ---- restores --------------------------------------------------------------------------------

    async def begin_restore(self, name: str, catalog: bytes, wanted: Selection) -> Landing:
        """See `Cluster`."""
        state = await self._state(name)
        if state is not None and state.finished and self._stand(state.made):
            return Landing((), b"", (FINISHED_NOTICE,))  # who was interrupted at its end has not heard of it
        landing = await self._find(name)
        if landing is None:
            plan = await Planner(self._catalog, Contents(_decoded(catalog))).plan(wanted)
            landing = _RunningRestore(plan, b"")  # before it is written: it may name what cannot be restored
            await self._put({_plan_key(name): _encode(plan), _state_key(name): _encode(_State(self._expiry()))})
            self._landings[name] = landing
        return Landing(landing.keys.spans, landing.position, landing.plan.notices)

    async def write(self, name: str, data: bytes, position: bytes) -> None:
        """See `Cluster`."""
        landing = self._landings.get(name)
        now = self._instance.clock.monotonic_ns()
        if landing is None or now - landing.noted_ns > NOTED_SECONDS * 1e9:
            # Before rows are written: who was silent for long may have been given up.
            landing = await self._require(name)
            landing.noted_ns = now
            landing.position = max(landing.position, position)
            await self._put({_state_key(name): _encode(_State(self._expiry(), landing.position))})
        await self._commit(landing.keys(_decoded(data)))

    async def _commit(self, writes: Pairs) -> None:
        """Write new rows. Nobody can name them, so there is nothing to lock, to mark or to validate."""
        if not writes:
            return
        writes.sort()
        coordinator = self._coordinator
        timestamp = await coordinator.oracle.next()
        transaction = coordinator.begin(Isolation.READ_COMMITTED)  # for its number
        try:
            left: Sequence[KeyValue] = writes
            while left:
                if coordinator.fences.up:
                    await coordinator.fences.passed([key for key, _ in left])
                left = await self._ordered(transaction, timestamp, left)
        finally:
            await transaction.rollback()

    async def _ordered(
        self, transaction: Transaction, timestamp: Timestamp, writes: Sequence[KeyValue]
    ) -> Sequence[KeyValue]:
        """Order the writes in their shards; what was not applied, as a shard changed hands, or its span."""
        router = self._coordinator.router
        ordered: list[tuple[Sequence[KeyValue], asyncio.Future[Outcome]]] = []
        left: list[KeyValue] = []
        for participant, low, high in router.shards_of(writes[0][0], writes[-1][0] + b"\x00"):
            part = writes[bisect_left(writes, (low,)) : bisect_left(writes, (high,))]
            if part and not participant.term:
                await begun(participant)
                left += part
            elif part:
                for piece in chunks(part):
                    command = Commit(transaction.id, timestamp, participant.term, piece)
                    ordered.append((piece, participant.ordered(command)))
        for piece, outcome in ordered:
            if await outcome is not Outcome.APPLIED:
                left += piece
        if left:
            self._coordinator.check_room()
            await self._instance.clock.sleep(RETRY_SECONDS)
        return sorted(left)

    async def finish_restore(self, name: str) -> None:
        """See `Cluster`."""
        state = await self._state(name)
        if state is not None and state.finished:
            return  # the answer was lost
        plan = (await self._require(name)).plan
        changes = []
        writes: dict[bytes, bytes | None] = {
            codec.sequence_key(storage): position for storage, position in plan.positions.items()
        }
        names: dict[bytes, Change] = {}
        for row in plan.rows:
            database, found = codec.decode_row(row)
            change = Change(KIND_OF[type(found)], database, found.id, found)
            changes.append(change)
            writes[codec.descriptor_key(change.kind, database, found.id)] = row
            names.update(dict.fromkeys(names_of(database, found), change))
        self._check_surroundings(changes)
        writes |= {key: codec.encode(change.id) for key, change in names.items()}
        writes[_plan_key(name)] = None
        writes[_state_key(name)] = _encode(_State(self._expiry(), finished=True, made=_made(changes)))
        transaction = self._coordinator.begin(Isolation.READ_COMMITTED)
        try:
            for lock in await transaction.lock(sorted(names), LockStrength.UPDATE, WaitPolicy.BLOCK):
                change = names[lock.key]
                if lock.value is not None and codec.decode_int(lock.value) != change.id:
                    assert change.descriptor is not None, "it is made"
                    raise already_exists(change.descriptor)
            await put_locked(transaction, writes)
        except BaseException:
            await transaction.rollback()
            raise
        # Who asked may not wait for the answer, and then nobody is here to publish it.
        transaction.on_end = lambda committed: self._publish(name, plan, changes) if committed else None
        await transaction.commit()

    def _publish(self, name: str, plan: Plan, changes: Sequence[Change]) -> None:
        catalog = self._catalog
        made = [new for _, new in plan.tables]
        catalog.note_unseen(storage_number(table) for table in made)
        catalog.note_unseen(index.id for table in made for index in table.indexes)
        some = catalog.current(catalog.databases()[0].name)
        self._instance.publish(some.with_changes(changes))
        self._landings.pop(name, None)

    def _stand(self, made: Sequence[tuple[int, int]]) -> bool:
        """Whether all that a restore has made is still there."""
        alive = {database.id: database.name for database in self._catalog.databases()}
        return all(
            database in alive and (not table or self._catalog.current(alive[database]).table_by_id(table) is not None)
            for database, table in made
        )

    def _check_surroundings(self, changes: Sequence[Change]) -> None:
        """42704 when a type, or 3D000 when a database, that living ones lend to the restored has gone meanwhile."""
        made = {change.id for change in changes}
        alive = {database.id: database for database in self._catalog.databases()}
        for change in changes:
            if not change.database_id or change.database_id in made:
                continue
            if change.database_id not in alive:
                raise QueryError("the database to restore into was dropped meanwhile", "3D000")
            if isinstance(change.descriptor, Table):
                inside = self._catalog.current(alive[change.database_id].name)
                if not all(inside.has_type(oid) for oid in types_of(change.descriptor) - made):
                    raise QueryError(f'a type of table "{change.descriptor.name}" was dropped meanwhile', "42704")

    async def cancel_restore(self, name: str) -> None:
        """See `Cluster`."""
        state = await self._state(name)
        if state is None or state.finished:
            return
        plan = (await self._require(name)).plan
        writes: dict[bytes, bytes | None] = {_plan_key(name): None, _state_key(name): None}
        for _, table in plan.tables:
            writes[codec.dropped_key(await self._catalog.new_oid())] = codec.encode(codec.Dropped(table))
        await self._put(writes)
        self._landings.pop(name, None)
        self._catalog.purge_wanted.set()

    async def cancel_abandoned(self) -> None:
        """Remove what restores have left that nobody goes on with; until cancelled."""
        clock = self._instance.clock
        while True:
            await clock.sleep(LOOK_SECONDS)
            try:
                for name, state in (await self._states()).items():
                    if state.expires_us < clock.wall_us():
                        if state.finished:
                            await self._put({_state_key(name): None})
                        else:
                            log.warning("a restore was given up: what it has written is removed")
                            await self.cancel_restore(name)
            except DatabaseError as error:
                log.debug("restores that were given up stay for now: %s", error)

    # ---- what is written down --------------------------------------------------------------------

    def _expiry(self) -> int:
        return self._instance.clock.wall_us() + int(RESTORE_SECONDS * 1e6)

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

    async def _find(self, name: str) -> _RunningRestore | None:
        state = await self._state(name)
        data = None if name in self._landings else await self._coordinator.read_latest(_plan_key(name))
        if state is None or state.finished:
            self._landings.pop(name, None)
            return None
        if data is not None:
            self._landings[name] = _RunningRestore(_plan_decoder.decode(data), state.position)
        return self._landings.get(name)

    async def _require(self, name: str) -> _RunningRestore:
        found = await self._find(name)
        if found is None:
            raise QueryError("there is no such restore any more", "55000", hint="Begin it again.")
        return found

    async def _put(self, writes: dict[bytes, bytes | None]) -> None:
        transaction = self._coordinator.begin(Isolation.READ_COMMITTED)
        try:
            await put_locked(transaction, writes)
        except BaseException:
            await transaction.rollback()
            raise
        await transaction.commit()


def _made(changes: Sequence[Change]) -> tuple[tuple[int, int], ...]:
    databases = tuple((change.id, 0) for change in changes if change.kind == "database")
    return databases or tuple((c.database_id, c.id) for c in changes if isinstance(c.descriptor, Table))


def _decoded(data: bytes) -> Pairs:
    """Pairs out of a request. Raises NetworkError 08P01."""
    try:
        return _pairs_decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise NetworkError(f"rows of a restore cannot be read: {error}") from error


def _plan_key(name: str) -> bytes:
    return meta_key("restore", "plan", name)


def _state_key(name: str) -> bytes:
    return meta_key("restore", "state", name)
