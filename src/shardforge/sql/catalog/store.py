"""The catalog of the node: descriptors loaded at start, current snapshots, and what committed DDL does to them.

Descriptors are rows of the meta shard, written by each DDL inside the session's own transaction, so DDL commits or
rolls back together with data. The life of a change:

    DDL         puts the new descriptor rows in its transaction and gives the session an overlay snapshot
    commit      makes the rows durable, with an entry of the catalog's log (`sharing.journal`)
    install     makes the entry the next committed snapshot of every database that it concerns, in each process

Between a statement's start and end a session keeps one snapshot; `refresh` moves its overlay onto newer committed
ones in between. Table locks (`locks`) keep a table's users and its DDL apart, so what `install` changes has no readers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.errors import QueryError, StorageError
from shardforge.ids import META_SHARD, Timestamp
from shardforge.rpc.peers import PeerGroup
from shardforge.scheduler.cleanup import undone_by
from shardforge.scheduler.yielding import each, run_preemptible, unbroken
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import (
    FIRST_USER_OID,
    SUPERUSER,
    Database,
    Role,
    Schema,
    Table,
)
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.kinds import KIND_OF, Change, Descriptor
from shardforge.sql.catalog.loading import SYSTEM_SCHEMA_DESCRIPTORS, relations_changed, snapshots_of
from shardforge.sql.catalog.lost import Described, readable
from shardforge.sql.catalog.progress import Progress
from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.catalog.roles import DATABASE_OWNER, memberships
from shardforge.sql.catalog.sharing import journal, readability
from shardforge.sql.catalog.sharing.bootstrap import prepare
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.sharing.notes import Notes
from shardforge.sql.catalog.sharing.past import PastCatalogs
from shardforge.sql.catalog.sharing.publisher import Publisher
from shardforge.sql.catalog.sharing.row_numbers import RowNumbers
from shardforge.sql.catalog.sharing.sequence_service import SequenceStore
from shardforge.sql.catalog.sharing.strong_locks import StrongLocks
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.statistics import (
    STATISTICS_PREFIX,
    Renewals,
    TablePlace,
    TableStatistics,
    decode_statistics,
)
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.catalog.tablelocks import CATALOG, TableLocks
from shardforge.txn.coordinator import Coordinator, LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact

if TYPE_CHECKING:
    from shardforge.txn.store import Store


_OID_BATCH: Final = limits.declare(__name__, "_OID_BATCH", 64, small=2)
_TIMES_A_TURN: Final = 200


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
        self.locks.waits = coordinator.waits
        self.sequences = SequenceStore(coordinator, self.locks)
        self.row_numbers = RowNumbers(coordinator)
        self.building: dict[bytes, Transaction] = {}
        """Markers of storage that a DDL under way is filling: not to be removed before its transaction ends."""
        self.progress: dict[int, Progress] = {}
        """The progress of the statements that report it, by session."""
        self.purge_wanted = asyncio.Event()
        """Set when a committed DDL left something for `purge`, or one under way may leave it."""
        self.redefined: dict[int, int] = {}
        """A timestamp for each table from which it is as it is now."""
        self.detached: dict[int, tuple[int, int]] = {}
        """For each former partition, the table that it has left, and the timestamp of that."""
        self.changed = Timestamp(0)
        """A timestamp from which on the catalog is as it is now."""
        self.past = PastCatalogs(self)
        self.unseen: dict[int, Timestamp] = {}
        """The indexes and storages that uncommitted DDL has filled, each with a timestamp from which on it is seen."""
        self.lost: Mapping[int, Iterable[str]] = {}
        """Definitions that damaged files have taken, in words, by database; 0: the cluster's."""
        self.position = 0
        """The newest entry of the log that is installed."""
        self.defined = 0
        """The newest of them that may have changed more than statistics."""
        self.listeners: list[Callable[[Revision], None]] = []
        """These get each entry once it is installed, whichever process has committed it."""
        self.statistics: dict[TablePlace, TableStatistics] = {}
        """The stored statistics, also of tables that have gone or have other rows by now."""
        self._peers: PeerGroup | None = None
        self._publisher: Publisher | None = None
        self._loaded = asyncio.Event()
        self._reading_log = asyncio.Lock()
        self._virtual = {} if virtual is None else virtual
        self._current: dict[int, CatalogSnapshot] = {}
        self._by_name: dict[str, CatalogSnapshot] = {}
        self._next_oid = 0
        self._oid_limit = 0

    # ---- start -----------------------------------------------------------------------------------

    @classmethod
    async def open(
        cls, store: Store, virtual: VirtualTables, *, default_sharding: str = "range", locale: str = ""
    ) -> CatalogStore:
        """The catalog of a running transactional store, loaded; the first one is written into an empty store."""
        catalog = cls(store.coordinator, virtual, default_sharding=default_sharding)
        peers = catalog._peers = PeerGroup(store.membership, store.services.clock, catalog.catch_up)
        catalog._publisher = Publisher(catalog, peers)
        catalog.locks.everywhere = StrongLocks(catalog, peers)
        catalog.sequences.join(store, peers)
        await undone_by(catalog._join(locale), catalog.close)
        return catalog

    async def _join(self, locale: str) -> None:
        """Learn the locks first: a definition that is committed after the catalog was read has a note here then."""
        await Notes(self.locks, self.peers, self.reach).learn()
        if META_SHARD in self.coordinator.frozen:
            await self._load_what_is_left()
        else:
            await prepare(self.coordinator, locale)
            await self._load()
        self._loaded.set()

    async def close(self) -> None:
        """End the work in the background. The sessions have ended before."""
        await self.peers.tasks.stop()

    @property
    def peers(self) -> PeerGroup:
        """The other processes."""
        assert self._peers is not None, "a stale catalog has no membership"
        return self._peers

    @property
    def publisher(self) -> Publisher:
        """The way to commit definitions."""
        assert self._publisher is not None, "a stale catalog is not changed"
        return self._publisher

    async def _load(self) -> None:
        """Read the whole catalog at one timestamp, at the start or after too many entries were missed."""
        prefixes = journal.POSITION_KEY, STATISTICS_PREFIX, codec.CATALOG_PREFIX
        counter, statistics, rows = await stored_rows(self.coordinator, *prefixes)
        descriptors = await run_preemptible(_described, rows)
        times = await self._definition_times(descriptors)
        logged, _ = await self.coordinator.newest(journal.POSITION_KEY)  # no role or grant has changed after it
        decoded = decode_statistics(row for _, row in statistics)
        position = journal.position_in(counter[0][1] if counter else None)
        if position >= self.position:
            self.statistics, self.changed = decoded, Timestamp(max(self.changed, logged))
            unbroken(self._install_whole, position, descriptors, times)

    def _install_whole(self, position: int, descriptors: list[Described], times: dict[int, int]) -> None:
        """Replace all definitions with those at a position of the log. As in `install`, nobody may run meanwhile."""
        before, self.position, self.defined = self._current, position, position
        self.changed = Timestamp(max([self.changed, *times.values()]))
        self.adopt(
            [
                (kind, database, readability.loaded(found, times[found.id]) if isinstance(found, Table) else found)
                for kind, database, found in descriptors
            ]
        )
        if not before:
            self.redefined = times
            return
        changes = relations_changed(before, self._current)
        for change in changes:
            if isinstance(table := change.descriptor, Table):
                self._note_redefined(_table_in(before, change), table, times[change.id])
        self._tell(Revision(position, changes, dict(self.statistics), False, ()))

    async def _definition_times(self, descriptors: list[Described]) -> dict[int, int]:
        """Stale readers may begin before this membership: any change of a descriptor then counts."""
        tables = [(database, found.id) for _, database, found in descriptors if isinstance(found, Table)]
        times: dict[int, int] = {}
        for first in range(0, len(tables), _TIMES_A_TURN):
            some = tables[first : first + _TIMES_A_TURN]
            keys = [codec.descriptor_key("relation", database, oid) for database, oid in some]
            versions = await asyncio.gather(*[self.coordinator.newest(key) for key in keys])
            times.update({oid: version[0] for (_, oid), version in zip(some, versions, strict=True)})
        return times

    async def _load_what_is_left(self) -> None:
        """Read a catalog that has lost definitions, without changing it."""
        rows, names = await stored_rows(self.coordinator, codec.CATALOG_PREFIX, codec.NAME_PREFIX)
        if not rows:
            raise StorageError(
                "no definition in the catalog can be read",
                "XX001",
                hint="Restore a backup into a new data directory: shardforge restore",
            )
        holders = [(codec.name_of(key), codec.decode_int(value)) for key, value in names]
        found, self.lost = readable(_described(rows), holders)
        self.adopt(found)

    def adopt(self, descriptors: list[Described]) -> None:
        """Make these the current catalog."""
        self._current = snapshots_of(descriptors, self._virtual)
        self._use_statistics(dict(self.statistics))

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

    def statistics_of(self, table: Table) -> TableStatistics | None:
        """The committed statistics of a table of any database."""
        return next((s.statistics.of(table) for s in self._current.values() if s.table_by_id(table.id)), None)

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

    def open_database(self) -> str:
        """The name of a database for a session that may run in any: users may have dropped the first ones."""
        return min(self.databases(), key=lambda one: (one.template, one.closed, one.id)).name

    def of_roles(self) -> CatalogSnapshot:
        """A committed snapshot in which to look for roles. All databases have the same."""
        return next(iter(self._current.values()))

    def role_named(self, name: str) -> Role | None:
        """The role of that name, for a connection's start."""
        for snapshot in self._current.values():
            return snapshot.role_named(name)
        return None

    def groups_of(self, name: str) -> frozenset[str]:
        """The names of a role and of all that it is a member of, for the rules of logins."""
        snapshot, role = next(iter(self._current.values()), None), self.role_named(name)
        if snapshot is None or role is None:
            return frozenset()
        groups = memberships(snapshot, role, inherited=False) - {DATABASE_OWNER}
        return frozenset(group.name for group in map(snapshot.role_by_id, groups) if group is not None)

    def is_protected(self, name: str) -> bool:
        """Whether a role or the first superuser has a password. By default, only other roles are trusted."""
        snapshot = next(iter(self._current.values()), None)
        roles = () if snapshot is None else (snapshot.role_named(name), snapshot.role_by_id(SUPERUSER))
        return any(role is not None and role.verifier is not None for role in roles)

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

    def is_temporary_here(self, found: Descriptor | None, catalog: CatalogSnapshot) -> bool:
        """Whether an object of `catalog` is a temporary schema of a session of this process, or lies in one."""
        if self._peers is None or found is None or isinstance(found, (Role, Database)):
            return False
        schema = found if isinstance(found, Schema) else catalog.schema_by_id(found.schema_id)
        return schema is not None and schema.temporary_start == self.peers.membership.incarnation

    # ---- the log ---------------------------------------------------------------------------------

    def has_pending_ddl(self) -> bool:
        """Whether definitions may be committed that are not installed here. If so, `catch_up` installs them."""
        return self.locks.is_used(CATALOG)

    def is_in_force(self) -> bool:
        """Whether the installed definitions are those of the newest rows.

        They may not be while DDL is pending (rule R9), or if this process may have been declared dead (rule R8).
        """
        return not self.has_pending_ddl() and self.coordinator.holds_lease()

    async def catch_up(self) -> None:
        """Install all that any process has committed before this call."""
        await self.reach(journal.position_in((await self.coordinator.newest(journal.POSITION_KEY))[1]))

    async def reach(self, position: int) -> None:
        """Install the log up to a position that is known to be committed."""
        await self._loaded.wait()
        while self.position < position and META_SHARD not in self.coordinator.frozen:
            await self._reading_log.acquire()
            try:
                if self.position < position:
                    await self._install_next()
            finally:
                self._reading_log.release()

    async def _install_next(self) -> None:
        found = await journal.read(self.coordinator, self.position + 1)
        if found is None:
            await self._load()
        else:
            self.install(found[0], found[1])

    def install(self, revision: Revision, timestamp: Timestamp, overlay: CatalogSnapshot | None = None) -> None:
        """Make the log's next entry everybody's in this process. `overlay` has its changes applied already.

        Nobody else runs meanwhile: whoever sees the new position relies on its definitions.
        """
        if revision.position > self.position:
            unbroken(self._install, revision, timestamp, overlay)

    def _install(self, revision: Revision, timestamp: Timestamp, overlay: CatalogSnapshot | None) -> None:
        self.position = revision.position
        if revision.changes:
            self.changed, self.defined = max(self.changed, timestamp), revision.position
            self._use_changes(revision.changes, self._dated(revision, timestamp), overlay)
        self._use_statistics(revision.statistics)
        self._tell(revision)

    def _use_changes(self, logged: Sequence[Change], dated: list[Change], overlay: CatalogSnapshot | None) -> None:
        changes = (*logged, *dated)
        for database_id, current in list(self._current.items()):
            if any(change.database_id in (0, database_id) for change in changes):
                if overlay is not None and overlay.base_version == current.version:
                    self._current[database_id] = overlay.advanced(dated)
                else:
                    self._current[database_id] = current.advanced(changes)
        self._install_databases(changes)

    def _tell(self, revision: Revision) -> None:
        for listener in self.listeners:
            listener(revision)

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

    def _dated(self, revision: Revision, timestamp: Timestamp) -> list[Change]:
        """The changes that give the tables of an entry the time of its commit."""
        found, unseen = [], set(revision.unseen)
        dropped = {(one.kind, one.database_id, one.id) for one in revision.changes if one.descriptor is None}
        for change in {change.id: change for change in revision.changes if change.kind == "relation"}.values():
            if isinstance(table := change.descriptor, Table):
                # A standby may drop a table and make another of its oid, whose rows no older snapshot can read.
                is_new = (change.kind, change.database_id, change.id) in dropped
                known = None if is_new else _table_in(self._current, change)
                self._note_redefined(known, table, timestamp)
                if (dated := readability.committed(known, table, timestamp, unseen)) is not table:
                    found.append(change._replace(descriptor=dated))
        return found

    def _note_redefined(self, known: Table | None, table: Table, timestamp: int) -> None:
        if known is None or known.stored() != table.stored() or _family(known) != _family(table):
            self.redefined[table.id] = timestamp
        if table.bound is not None:
            self.detached.pop(table.id, None)
        elif known is not None and known.bound is not None:
            self.detached[table.id] = known.bound.parent, timestamp

    def note_unseen(self, oids: Iterable[int]) -> None:
        """This process has just committed entries of indexes, or rows of storages: older snapshots do not see them.

        The other processes learn it with the commit that changes their tables.
        """
        self.changed = max(self.changed, self.coordinator.oracle.last)
        self.unseen.update(dict.fromkeys(oids, self.changed))

    def filled_for(self, changes: Iterable[Change]) -> list[int]:
        """Take the oids of `note_unseen` that belong to changed tables."""
        found: list[int] = []
        for change in changes:
            if isinstance(table := change.descriptor, Table):
                parts = [storage_number(table), *[index.id for index in table.indexes]]
                found += [oid for oid in parts if self.unseen.pop(oid, 0)]
        return found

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

    def _install_databases(self, changes: Collection[Change]) -> None:
        snapshot = next(iter(self._current.values()))  # every snapshot has all roles and databases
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

    def forget_reserved(self) -> None:
        """Give up the oids, row numbers and values of sequences that this process has reserved."""
        self._next_oid = self._oid_limit = 0
        for memory in (self.row_numbers.blocks, *self.sequences.memories()):
            memory.clear()

    async def _reserve_oids(self) -> None:
        first = await transact(self.coordinator, _take_oids)
        if self._next_oid >= self._oid_limit:  # else another task filled it meanwhile
            self._next_oid, self._oid_limit = first, first + _OID_BATCH


def _described(rows: list[tuple[bytes, bytes]]) -> list[Described]:
    decoded = [codec.decode_row(row) for _, row in each(rows)]
    return [(KIND_OF[type(found)], database, found) for database, found in decoded]


async def _take_oids(transaction: Transaction) -> int:
    """The first of a batch of new oids."""
    [held] = await transaction.lock([codec.OID_COUNTER], LockStrength.UPDATE, WaitPolicy.BLOCK)
    first = FIRST_USER_OID + 1 if held.value is None else codec.decode_int(held.value)
    transaction.put(codec.OID_COUNTER, codec.encode(first + _OID_BATCH))
    return first


def _table_in(snapshots: dict[int, CatalogSnapshot], change: Change) -> Table | None:
    """The table that a change is about."""
    return snapshots[change.database_id].table_by_id(change.id) if change.database_id in snapshots else None


def _family(table: Table) -> tuple[int, ...]:
    """The partitions and children whose rows count as the table's."""
    return (*table.partitions, *(() if table.inheritance is None else table.inheritance.children))
