"""The catalog of the node: descriptors loaded at start, current snapshots, and what committed DDL does to them.

Descriptors are rows of the meta shard, written by each DDL inside the session's own transaction, so DDL commits or
rolls back together with data. The life of a change:

    DDL         puts the new descriptor rows in its transaction and gives the session an overlay snapshot
    commit      makes the rows durable
    publish     makes the overlay's changes the next committed snapshot of every database they concern

Between a statement's start and end a session keeps one snapshot; `refresh` moves its overlay onto newer committed
ones in between. Table locks (`locks`) keep a table's users and its DDL apart, so what `publish` changes has no readers.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.errors import DatabaseError, QueryError, StorageError
from shardforge.ids import INFINITY, META_SHARD, Timestamp
from shardforge.keys import prefix_end
from shardforge.ports import Clock
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import (
    DEFAULT_CTYPE,
    FIRST_USER_OID,
    POSTGRES_DATABASE,
    PUBLIC_SCHEMA,
    SUPERUSER,
    TEMPLATE0,
    TEMPLATE1,
    Database,
    RangeType,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    UserType,
    View,
)
from shardforge.sql.catalog.grants import Grant
from shardforge.sql.catalog.loading import SYSTEM_SCHEMA_DESCRIPTORS, snapshots_of
from shardforge.sql.catalog.lost import readable
from shardforge.sql.catalog.named_objects import NamedObject
from shardforge.sql.catalog.progress import Progress
from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.catalog.roles import DATABASE_OWNER
from shardforge.sql.catalog.routines import signature
from shardforge.sql.catalog.sequences import SequenceStore
from shardforge.sql.catalog.snapshot import (
    KIND_OF,
    CatalogSnapshot,
    Change,
    Descriptor,
)
from shardforge.sql.catalog.statistics import (
    STATISTICS_PREFIX,
    Renewals,
    TablePlace,
    TableStatistics,
    decode_statistics,
)
from shardforge.sql.catalog.tablelocks import TableLocks
from shardforge.txn.coordinator import Coordinator, Isolation, LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact
from shardforge.txn.reads import newest_settled

if TYPE_CHECKING:
    from shardforge.txn.standby import StandbyStore
    from shardforge.txn.store import Store

log = logging.getLogger("shardforge.catalog")

_OID_BATCH: Final = 64
_TIMES_A_TURN: Final = 200
PURGE_PAUSE_SECONDS: Final = 1.0
"""The time that dropped rows stay for follower reads on other nodes. It exceeds their usual lag."""

_OPEN: Final = (Grant(0, "c", SUPERUSER), Grant(SUPERUSER, "CTc", SUPERUSER))
TEMPLATES: Final = (
    Database(
        TEMPLATE1,
        "template1",
        comment="default template for new databases",
        ctype=DEFAULT_CTYPE,
        template=True,
        acl=_OPEN,
    ),
    Database(
        TEMPLATE0,
        "template0",
        comment="unmodifiable empty database",
        ctype=DEFAULT_CTYPE,
        template=True,
        closed=True,
        acl=_OPEN,
    ),
)
"""The template databases. CREATE DATABASE copies template1 by default."""
RECENT_CHANGES: Final = 256
"""The number of published changes that are kept for nodes with a copy of the catalog."""


async def _at_once() -> None:
    """Return without pausing."""


class CatalogStore:
    """The catalog state that all sessions of a node share: snapshots, oids, sequences and table locks."""

    def __init__(
        self,
        coordinator: Coordinator,
        virtual: VirtualTables | None = None,
        *,
        default_sharding: str = "range",
    ) -> None:
        self.coordinator = coordinator
        self.default_sharding = default_sharding
        """sharding.strategy of the configuration: for tables that name none."""
        self.locks = TableLocks()
        self.locks.row_blockers = coordinator.waits.blockers
        coordinator.waits.of_tables = self.locks.blocking_transactions
        self.sequences = SequenceStore(coordinator)
        self.building: dict[bytes, Transaction] = {}
        """Markers of storage that a DDL under way is filling: not to be removed before its transaction ends."""
        self.progress: dict[int, Progress] = {}
        """The progress of the statements that report it, by session."""
        self.purge_wanted = asyncio.Event()
        """Set when a committed DDL left something for `purge_dropped`, or one under way may leave it."""
        self.redefined: dict[int, int] = {}
        """A timestamp for each table from which it is as it is now."""
        self.changed = Timestamp(0)
        """A timestamp from which on the catalog is as it is now."""
        self.readable_from: dict[int, Timestamp] = {}
        """Indexes, and storages of rewritten tables, whose entries and rows a snapshot in use may be too old to see:
        a timestamp from which on they are seen."""
        self.lost: Mapping[int, Iterable[str]] = {}
        """Definitions that damaged files have taken, in words, by database; 0: the cluster's."""
        self.term = 0
        """Names this leadership's catalog: `position` counts from its beginning."""
        self.position = 0
        """The number of publications so far."""
        self.defined = 0
        """The position of the last publication that changed a definition. Later ones have only renewed statistics."""
        self.statistics: dict[TablePlace, TableStatistics] = {}
        """The stored statistics, also of tables that have gone or have other rows by now."""
        self._renewed: dict[TablePlace, int] = {}
        """The position at which each of them was published."""
        self._forgotten = 0
        """The position of the last publication whose changes are no longer kept."""
        self.changing = 0
        """Commits under way after which it is published."""
        self._recent: deque[tuple[int, tuple[Change, ...]]] = deque()
        self._virtual = {} if virtual is None else virtual
        self._current: dict[int, CatalogSnapshot] = {}
        self._by_name: dict[str, CatalogSnapshot] = {}
        self._held_from: Callable[[], Timestamp] = lambda: INFINITY
        self._next_oid = 0
        self._oid_limit = 0

    # ---- start -----------------------------------------------------------------------------------

    @classmethod
    async def open(cls, store: Store, virtual: VirtualTables, *, default_sharding: str = "range") -> CatalogStore:
        """The catalog of a running transactional store, loaded; the first one is written into an empty store."""
        catalog = cls(store.coordinator, virtual, default_sharding=default_sharding)
        catalog._held_from = partial(store.holds.oldest, INFINITY)
        store.holds.ended.append(catalog.purge_wanted.set)
        catalog.term = store.coordinator.oracle.last  # the next leadership begins with a later one
        await catalog.load()
        return catalog

    @classmethod
    async def open_standby(cls, store: StandbyStore, virtual: VirtualTables) -> CatalogStore:
        """The catalog as it was at a standby's timestamp."""
        catalog = cls(store.coordinator, virtual)
        await catalog._read_statistics()
        catalog.adopt(await catalog.read_all())
        return catalog

    async def load(self) -> None:
        """Read the catalog, or write the first one into an empty meta shard."""
        descriptors = await self.read_all()
        if META_SHARD in self.coordinator.frozen:
            await self._load_what_is_left(descriptors)
            return
        if not descriptors:
            await self._bootstrap()
            descriptors = await self.read_all()
        await self._read_statistics()
        await self._read_definition_times(descriptors)
        self.adopt(await self._check_roles(await self._add_templates(descriptors)))

    async def _read_definition_times(self, descriptors: list[tuple[str, int, Descriptor]]) -> None:
        """Readers of the past may begin before this leader term: any change of a descriptor then counts."""
        for number, (kind, database_id, descriptor) in enumerate(descriptors, start=1):
            if isinstance(descriptor, Table):
                key = codec.descriptor_key(kind, database_id, descriptor.id)
                self.redefined[descriptor.id], _ = await newest_settled(self.coordinator.router, key)
            if not number % _TIMES_A_TURN:
                await yield_now()

    async def _read_statistics(self) -> None:
        self.statistics = decode_statistics(row for _, row in await self._rows(STATISTICS_PREFIX))

    async def _load_what_is_left(self, descriptors: list[tuple[str, int, Descriptor]]) -> None:
        """Read a catalog that has lost definitions, without changing it."""
        if not descriptors:
            raise StorageError(
                "no definition in the catalog can be read",
                "XX001",
                hint="Restore a backup into a new data directory: shardforge restore",
            )
        names = [(codec.name_of(key), codec.decode_int(value)) for key, value in await self._rows(codec.NAME_PREFIX)]
        found, self.lost = readable(descriptors, names)
        self.adopt(found)

    def adopt(self, descriptors: list[tuple[str, int, Descriptor]]) -> None:
        """Make these the current catalog."""
        self._current = snapshots_of(descriptors, self._virtual)
        self._use_statistics(dict(self.statistics))

    async def read_all(self) -> list[tuple[str, int, Descriptor]]:
        """Every descriptor, with its kind and its database's id."""
        found: list[tuple[str, int, Descriptor]] = []
        for _, value in await self._rows(codec.CATALOG_PREFIX):
            database_id, descriptor = codec.decode_row(value)
            found.append((KIND_OF[type(descriptor)], database_id, descriptor))
        return found

    async def _rows(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        transaction = self.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
        return await followed_by(_all_rows(transaction, prefix), transaction.rollback)

    async def _bootstrap(self) -> None:
        role = Role(
            id=SUPERUSER,
            name="shardforge",
            superuser=True,
            create_database=True,
            create_role=True,
            replication=True,
            bypass_rls=True,
            checked=True,
        )
        databases = (
            *TEMPLATES,
            Database(
                id=POSTGRES_DATABASE,
                name="postgres",
                comment="default administrative connection database",
                ctype=DEFAULT_CTYPE,
            ),
            Database(id=FIRST_USER_OID, name="shardforge", ctype=DEFAULT_CTYPE),
        )
        changes = [Change("role", 0, role.id, role)]
        for database in databases:
            changes.append(Change("database", 0, database.id, database))
            changes.append(public_schema(database.id))

        async def write(transaction: Transaction) -> None:
            await write_changes(transaction, changes)
            await put_locked(transaction, {codec.OID_COUNTER: codec.encode(FIRST_USER_OID + 1)})

        await transact(self.coordinator, write)

    async def _add_templates(self, descriptors: list[tuple[str, int, Descriptor]]) -> list[tuple[str, int, Descriptor]]:
        """The catalog with template0 and template1, which release 0.1.0 did not have."""
        if any(isinstance(found, Database) and found.template for _, _, found in descriptors):
            return descriptors
        changes = []
        for database in TEMPLATES:
            changes += [Change("database", 0, database.id, database), public_schema(database.id)]
        await transact(self.coordinator, lambda transaction: write_changes(transaction, changes))
        return await self.read_all()

    async def _check_roles(self, descriptors: list[tuple[str, int, Descriptor]]) -> list[tuple[str, int, Descriptor]]:
        """The catalog with what roles of an earlier release may do written down, which is said once."""
        old = [found for _, _, found in descriptors if isinstance(found, Role) and not found.checked]
        if not old:
            return descriptors
        roles = {role.id: replace(role, checked=True) for role in old}
        rows = {codec.descriptor_key("role", 0, oid): codec.encode_row(0, role) for oid, role in roles.items()}
        await transact(self.coordinator, lambda transaction: put_locked(transaction, rows))
        names = [role.name for role in old if role.superuser and role.id != SUPERUSER]
        if names:
            log.warning(
                "privileges are checked now: the roles that could log in before are superusers, as they could do"
                " everything (%s). To limit one: ALTER ROLE name NOSUPERUSER, then GRANT what it needs",
                ", ".join(names),
            )
        return [
            (kind, database, roles.get(found.id, found) if isinstance(found, Role) else found)
            for kind, database, found in descriptors
        ]

    async def purge_dropped(self, pause: Callable[[], Awaitable[None]] = _at_once) -> int:
        """Remove stored rows that nothing names any more; call it now and then. Returns how many keys went."""
        from shardforge.sql.catalog.purge import purge  # the executor's key space, needed only here

        self.purge_wanted.clear()
        return await purge(self.coordinator, self.building, self._held_from, pause)

    async def purge_forever(self, clock: Clock) -> None:
        """`purge_dropped` at the start, after each commit that dropped something, and after a DDL that failed while it
        filled some storage; for a background task."""

        async def pause() -> None:
            await clock.sleep(PURGE_PAUSE_SECONDS)

        self.purge_wanted.set()
        while True:
            await self.purge_wanted.wait()
            try:
                while await self.purge_dropped(pause) or self.building:
                    if self.building:
                        await pause()
            except DatabaseError as failure:
                log.warning("dropped rows stay for now: %s", failure)

    # ---- snapshots -------------------------------------------------------------------------------

    def current(self, database: str) -> CatalogSnapshot:
        """The committed snapshot of the database of that name. Raises: 3D000 when there is none."""
        found = self._by_name.get(database)
        if found is None:
            raise QueryError(f'database "{database}" does not exist', "3D000")
        return found

    def snapshot_of(self, database_id: int) -> CatalogSnapshot | None:
        """The committed snapshot of the database with an oid."""
        return self._current.get(database_id)

    def estimated_rows(self, table: Table) -> float:
        """The rows of a table of any database, by its committed statistics; -1: they are not known."""
        return next((s.statistics.rows_of(table) for s in self._current.values() if s.table_by_id(table.id)), -1.0)

    def databases(self) -> list[Database]:
        """Every database."""
        return [snapshot.database for snapshot in self._current.values()]

    def tables_by(self, oid: int) -> list[Table]:
        """The committed table with an oid, of each database that has one."""
        return [table for snapshot in self._current.values() if (table := snapshot.table_by_id(oid)) is not None]

    def database_named(self, name: str) -> Database | None:
        """The database of that name, for a connection's start."""
        found = self._by_name.get(name)
        return None if found is None else found.database

    def role_named(self, name: str) -> Role | None:
        """The role of that name, for a connection's start."""
        for snapshot in self._current.values():
            return snapshot.role_named(name)
        return None

    @property
    def has_passwords(self) -> bool:
        """Whether any role has a password."""
        snapshot = next(iter(self._current.values()), None)  # every snapshot has all roles
        return snapshot is not None and any(role.verifier for role in snapshot.roles())

    def refresh(self, snapshot: CatalogSnapshot) -> CatalogSnapshot:
        """The session's view on top of the newest committed snapshot; the same object when that is unchanged.

        Also undoes DDL: give it the snapshot from before.
        """
        base = self._current.get(snapshot.database.id)
        if base is None or base.version == snapshot.base_version:
            return snapshot
        if snapshot.changes:
            base = base.with_changes(snapshot.changes)
        analyzed = snapshot.statistics.uncommitted
        return base.with_statistics(analyzed, committed=False) if analyzed else base

    def publish(self, snapshot: CatalogSnapshot) -> CatalogSnapshot:
        """Make a committed session's changes everybody's; returns the session's new snapshot."""
        changes = snapshot.changes
        if changes:
            self.changed = self.coordinator.oracle.last
            self._forget_seen()
            for database_id, current in list(self._current.items()):
                if any(change.database_id in (0, database_id) for change in changes):
                    self._note_redefined(current, changes)
                    applied = current.version == snapshot.base_version  # nobody has changed it since
                    self._current[database_id] = snapshot.advanced(()) if applied else current.advanced(changes)
            self._publish_databases(snapshot, changes)
            self._index_names()
            self.position += 1
            self.defined = self.position
            self._recent.append((self.position, changes))
            if len(self._recent) > RECENT_CHANGES:
                self._forgotten = self._recent.popleft()[0]
            self.purge_wanted.set()
        if analyzed := snapshot.statistics.uncommitted:
            self.publish_statistics({(snapshot.database.id, oid): found for oid, found in analyzed.items()})
        return self._current.get(snapshot.database.id, snapshot)

    def publish_statistics(self, renewals: Renewals) -> None:
        """Make committed statistics everybody's. Statements that were bound before still mean the same."""
        if any(found is not None for found in renewals.values()):
            self.position += 1
        for place, found in renewals.items():
            if found is None:
                self._renewed.pop(place, None)
            else:
                self._renewed[place] = self.position
        self._use_statistics(renewals)

    def _use_statistics(self, renewals: Renewals) -> None:
        by_database: dict[int, dict[int, TableStatistics]] = {}
        for place, found in renewals.items():
            if found is None:  # the snapshots have let go of them with their table
                self.statistics.pop(place, None)
            else:
                self.statistics[place] = by_database.setdefault(place[0], {})[place[1]] = found
        for database_id, statistics in by_database.items():
            if database_id in self._current:
                self._current[database_id] = self._current[database_id].with_statistics(statistics, committed=True)
        self._index_names()

    def statistics_since(self, position: int) -> dict[TablePlace, TableStatistics]:
        """The statistics published since a position; all of them for -1."""
        return {place: found for place, found in self.statistics.items() if self._renewed.get(place, 0) > position}

    def changes_since(self, position: int) -> list[Change] | None:
        """The changes published since a position, in order; None when they are no longer kept."""
        if position < self._forgotten:
            return None
        return [change for published, changes in self._recent if published > position for change in changes]

    def _note_redefined(self, before: CatalogSnapshot, changes: Iterable[Change]) -> None:
        for change in changes:
            if isinstance(change.descriptor, Table):
                known = before.table_by_id(change.id)
                if known is None or known.stored() != change.descriptor.stored():
                    self.redefined[change.id] = self.changed
                if known is not None:  # of a new table every older snapshot sees no rows anyway
                    self.note_unseen(_new_numbers(known, change.descriptor))

    def note_unseen(self, oids: Iterable[int]) -> None:
        """Indexes or storages (of tables) got their entries or rows just now: older snapshots do not see them."""
        self.changed = self.coordinator.oracle.last  # no commit before was later
        self.readable_from.update(dict.fromkeys(oids, self.changed))

    def _forget_seen(self) -> None:
        oldest = self.coordinator.snapshots.oldest(self.changed)
        self.readable_from = {oid: at for oid, at in self.readable_from.items() if at > oldest}

    def _index_names(self) -> None:
        self._by_name = {s.database.name: s for s in self._current.values()}

    def contents(self, database: str) -> list[Change]:
        """The changes that remove everything in a database."""
        inside = self.current(database)
        oid = inside.database.id
        stored = [s for s in inside.schemas() if s.database_id]
        return [
            *(Change("relation", oid, r.id, None) for r in inside.relations()),
            *(Change("type", oid, e.id, None) for e in inside.types()),
            *(Change("extension", oid, e.id, None) for e in inside.extensions),
            *(Change("routine", oid, routine.id, None) for routine in inside.routines.descriptors()),
            *(Change(KIND_OF[type(known)], oid, known.id, None) for known in inside.objects),
            *(Change("schema", oid, s.id, None) for s in stored),
        ]

    def _publish_databases(self, snapshot: CatalogSnapshot, changes: tuple[Change, ...]) -> None:
        for change in changes:
            if change.kind != "database":
                continue
            if change.descriptor is None:
                self._current.pop(change.id, None)
            elif change.id not in self._current and isinstance(change.descriptor, Database):
                created = CatalogSnapshot(
                    change.descriptor,
                    relations={},
                    schemas={s.id: s for s in SYSTEM_SCHEMA_DESCRIPTORS},
                    databases={d.id: d for d in snapshot.databases()},
                    roles={r.id: r for r in snapshot.roles()},
                    types=(),
                    virtual=self._virtual,
                )
                self._current[change.id] = created.advanced(changes)

    # ---- oids ------------------------------------------------------------------------------------

    async def new_oid(self) -> int:
        """An oid that no object has or will have; never rolled back."""
        while self._next_oid >= self._oid_limit:
            await self._reserve_oids()
        self._next_oid += 1
        return self._next_oid - 1

    async def _reserve_oids(self) -> None:
        first = await transact(self.coordinator, _take_oids)
        if self._next_oid >= self._oid_limit:  # else another task filled it meanwhile
            self._next_oid, self._oid_limit = first, first + _OID_BATCH


async def _all_rows(transaction: Transaction, prefix: bytes) -> list[tuple[bytes, bytes]]:
    found: list[tuple[bytes, bytes]] = []
    async for rows in transaction.scan(prefix, prefix_end(prefix)):
        found += rows
    return found


async def _take_oids(transaction: Transaction) -> int:
    """The first of a batch of new oids."""
    [held] = await transaction.lock([codec.OID_COUNTER], LockStrength.UPDATE, WaitPolicy.BLOCK)
    first = FIRST_USER_OID + 1 if held.value is None else codec.decode_int(held.value)
    transaction.put(codec.OID_COUNTER, codec.encode(first + _OID_BATCH))
    return first


def _new_numbers(before: Table, now: Table) -> set[int]:
    """The ids of a table's new or rebuilt indexes, and of its storage if that has changed."""
    known = {index.number for index in before.indexes}
    found: set[int] = {index.id for index in now.indexes if index.number not in known}
    if now.storage_id != before.storage_id:
        found.add(now.storage_id)
    return found


def public_schema(database_id: int) -> Change:
    """The schema that every new database has."""
    schema = Schema(PUBLIC_SCHEMA, "public", database_id, owner=DATABASE_OWNER, comment="standard public schema")
    return Change("schema", database_id, schema.id, schema)


def names_of(database_id: int, descriptor: Descriptor) -> list[bytes]:
    """The name rows that an object holds."""
    if isinstance(descriptor, Table):
        names = [descriptor.name, *(index.name for index in descriptor.indexes if index.name)]
        return [codec.name_key("relation", database_id, descriptor.schema_id, name) for name in names]
    if isinstance(descriptor, (View, Sequence)):
        return [codec.name_key("relation", database_id, descriptor.schema_id, descriptor.name)]
    if isinstance(descriptor, RangeType):
        names = [descriptor.name, descriptor.multirange]
        return [codec.name_key("type", database_id, descriptor.schema_id, name) for name in names]
    if isinstance(descriptor, UserType):
        return [codec.name_key("type", database_id, descriptor.schema_id, descriptor.name)]
    if isinstance(descriptor, Routine):
        return [codec.name_key("routine", database_id, descriptor.schema_id, signature(descriptor))]
    schema = descriptor.schema_id if isinstance(descriptor, NamedObject) else 0
    return [codec.name_key(KIND_OF[type(descriptor)], database_id, schema, descriptor.name)]


async def put_locked(transaction: Transaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Lock the keys and write them (None deletes)."""
    if not writes:
        return
    keys = sorted(writes)
    await transaction.lock(keys, LockStrength.UPDATE, WaitPolicy.BLOCK)
    for key in keys:
        value = writes[key]
        if value is None:
            transaction.delete(key)
        else:
            transaction.put(key, value)


async def write_changes(transaction: Transaction, changes: Iterable[Change]) -> None:
    """Write new objects' descriptor and name rows; for changed ones see ddl.context, which compares names."""
    writes: dict[bytes, bytes | None] = {}
    for change in changes:
        assert change.descriptor is not None, "a new object has a descriptor"
        key = codec.descriptor_key(change.kind, change.database_id, change.id)
        writes[key] = codec.encode_row(change.database_id, change.descriptor)
        for name in names_of(change.database_id, change.descriptor):
            writes[name] = codec.encode(change.id)
    await put_locked(transaction, writes)
