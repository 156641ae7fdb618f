"""Holds a node's catalog: loads the descriptors at startup, serves snapshots, and installs committed DDL.

Descriptors are rows of the meta shard. DDL writes them in the session's own transaction, so it commits or rolls back
together with the data. A change goes through three steps:

    DDL         writes the new descriptor rows in its transaction, and gives the session an overlay snapshot
    commit      makes the rows durable, together with an entry of the catalog log (`sharing.journal`)
    install     applies the entry in each process, creating the next committed snapshot of every affected database

A session keeps one snapshot for the duration of a statement. Between statements, `refresh` rebases its overlay onto the
newest committed snapshot. Table locks (`locks`) keep DDL from running concurrently with a table's users, so the
definitions that `install` changes have no readers.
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
from shardforge.sql.catalog.sharing.past import PastCatalogs
from shardforge.sql.catalog.sharing.publisher import Publisher
from shardforge.sql.catalog.sharing.remote_locks import RemoteLocks
from shardforge.sql.catalog.sharing.replicated import ReplicatedTables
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
_TIMESTAMP_BATCH: Final = 200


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
        """The configured sharding.strategy, used for tables that do not specify one."""
        self.locks = TableLocks()
        self.locks.waits = coordinator.waits
        self.sequences = SequenceStore(coordinator, self.locks)
        self.row_numbers = RowNumbers(coordinator)
        self.building: dict[bytes, Transaction] = {}
        """The purge markers (see `purge`) of the storage that running DDL is filling, each with the DDL's transaction.

        That storage must not be purged until the transaction ends.
        """
        self.progress: dict[int, Progress] = {}
        """The progress of the statements that report it, by session."""
        self.purge_wanted = asyncio.Event()
        """Set when committed DDL has left data for `purge`, or when running DDL may leave some."""
        self.redefined: dict[int, int] = {}
        """For each table, a timestamp since which its definition has not changed."""
        self.detached: dict[int, tuple[int, int]] = {}
        """For each detached partition, its former parent and the timestamp of the detach."""
        self.changed = Timestamp(0)
        """A timestamp since which the catalog has not changed."""
        self.past = PastCatalogs(self)
        self.unseen: dict[int, Timestamp] = {}
        """The timestamp from which the data of each new index or table storage is visible, by oid.

        DDL commits that data before its own transaction commits. `take_unseen` removes the entries.
        """
        self.lost: Mapping[int, Iterable[str]] = {}
        """Descriptions of the definitions lost to file corruption, by database id. Cluster-wide ones are under 0."""
        self.position = 0
        """The position of the newest installed log entry."""
        self.defined = 0
        """The position of the newest installed entry that may have changed more than statistics."""
        self.listeners: list[Callable[[Revision], None]] = []
        """Called with each entry after it is installed, whichever process committed it."""
        self.statistics: dict[TablePlace, TableStatistics] = {}
        """All stored statistics, including those of tables that were since dropped or given new storage."""
        self._peers: PeerGroup | None = None
        self._publisher: Publisher | None = None
        self._loaded = asyncio.Event()
        self._log_lock = asyncio.Lock()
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
        """Load the catalog of a running transactional store. An empty store is bootstrapped first."""
        catalog = cls(store.coordinator, virtual, default_sharding=default_sharding)
        peers = catalog._peers = PeerGroup(store.membership, store.services.clock, catalog.catch_up)
        catalog._publisher = Publisher(catalog, peers)
        catalog.locks.everywhere = StrongLocks(catalog, peers)
        catalog.sequences.join(store, peers)
        await undone_by(catalog._join(locale), catalog.close)
        return catalog

    async def _join(self, locale: str) -> None:
        """Fetch the other processes' table locks, then load the catalog.

        In this order, any DDL that commits after the load is sure to have its locks recorded in this process.
        """
        await RemoteLocks(self.locks, self.peers, self.reach).learn()
        if META_SHARD in self.coordinator.frozen:
            await self._load_salvageable()
        else:
            await prepare(self.coordinator, locale)
            await self._load()
        ReplicatedTables(self)
        self._loaded.set()

    async def close(self) -> None:
        """Stop the background tasks. All sessions must have ended."""
        await self.peers.tasks.stop()

    @property
    def peers(self) -> PeerGroup:
        """The other processes."""
        assert self._peers is not None, "a stale catalog has no membership"
        return self._peers

    @property
    def publisher(self) -> Publisher:
        """The `Publisher`, which commits DDL and announces it to the other processes."""
        assert self._publisher is not None, "a stale catalog is not changed"
        return self._publisher

    async def _load(self) -> None:
        """Read the whole catalog at one timestamp, at startup or after missing too many log entries."""
        prefixes = journal.POSITION_KEY, STATISTICS_PREFIX, codec.CATALOG_PREFIX
        counter, statistics, rows = await stored_rows(self.coordinator, *prefixes)
        descriptors = await run_preemptible(_decode_descriptors, rows)
        times = await self._definition_times(descriptors)
        logged, _ = await self.coordinator.newest(journal.POSITION_KEY)  # no role or grant has changed since then
        decoded = decode_statistics(row for _, row in statistics)
        position = journal.position_in(counter[0][1] if counter else None)
        if position >= self.position:
            self.statistics, self.changed = decoded, Timestamp(max(self.changed, logged))
            unbroken(self._replace_all, position, descriptors, times)

    def _replace_all(self, position: int, descriptors: list[Described], times: dict[int, int]) -> None:
        """Replace all definitions with those at a log position. Like `install`, this must not yield."""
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
        """The timestamp of each table's last descriptor change.

        All tables need one, because a stale read may use a timestamp from before this process started.
        """
        tables = [(database, found.id) for _, database, found in descriptors if isinstance(found, Table)]
        times: dict[int, int] = {}
        for first in range(0, len(tables), _TIMESTAMP_BATCH):
            batch = tables[first : first + _TIMESTAMP_BATCH]
            keys = [codec.descriptor_key("relation", database, oid) for database, oid in batch]
            versions = await asyncio.gather(*[self.coordinator.newest(key) for key in keys])
            times.update({oid: version[0] for (_, oid), version in zip(batch, versions, strict=True)})
        return times

    async def _load_salvageable(self) -> None:
        """Load the readable part of a catalog that has lost definitions, without writing to it."""
        rows, names = await stored_rows(self.coordinator, codec.CATALOG_PREFIX, codec.NAME_PREFIX)
        if not rows:
            raise StorageError(
                "no definition in the catalog can be read",
                "XX001",
                hint="Restore a backup into a new data directory: shardforge restore",
            )
        name_rows = [(codec.name_of(key), codec.decode_int(value)) for key, value in names]
        found, self.lost = readable(_decode_descriptors(rows), name_rows)
        self.adopt(found)

    def adopt(self, descriptors: list[Described]) -> None:
        """Make these descriptors the current catalog."""
        self._current = snapshots_of(descriptors, self._virtual)
        self._use_statistics(dict(self.statistics))

    # ---- snapshots -------------------------------------------------------------------------------

    def current(self, database: str) -> CatalogSnapshot:
        """The committed snapshot of the named database. Raises: 3D000 if it does not exist."""
        found = self._by_name.get(database)
        if found is None:
            raise QueryError(f'database "{database}" does not exist', "3D000")
        return found

    def snapshot_of(self, database_id: int) -> CatalogSnapshot | None:
        """The committed snapshot of a database, by oid."""
        return self._current.get(database_id)

    def estimated_rows(self, table: Table) -> float:
        """The row count of a table in any database, from its committed statistics. -1 if unknown."""
        return next((s.statistics.rows_of(table) for s in self._current.values() if s.table_by_id(table.id)), -1.0)

    def statistics_of(self, table: Table) -> TableStatistics | None:
        """The committed statistics of a table of any database."""
        return next((s.statistics.of(table) for s in self._current.values() if s.table_by_id(table.id)), None)

    def databases(self) -> list[Database]:
        """Every database."""
        return [snapshot.database for snapshot in self._current.values()]

    def tables_with_oid(self, oid: int) -> list[Table]:
        """The committed table with this oid in each database that has one."""
        return [table for snapshot in self._current.values() if (table := snapshot.table_by_id(oid)) is not None]

    def database_named(self, name: str) -> Database | None:
        """Look up a database by name, for connection startup."""
        found = self._by_name.get(name)
        return None if found is None else found.database

    def open_database(self) -> str:
        """The name of some existing database, preferably one that is not a template and allows connections.

        It serves sessions that can run in any database. No fixed name would do, because the initial databases can be
        dropped.
        """
        return min(self.databases(), key=lambda one: (one.template, one.closed, one.id)).name

    def role_snapshot(self) -> CatalogSnapshot:
        """A committed snapshot for looking up roles, which are the same in all databases."""
        return next(iter(self._current.values()))

    def role_named(self, name: str) -> Role | None:
        """Look up a role by name, for connection startup."""
        for snapshot in self._current.values():
            return snapshot.role_named(name)
        return None

    def groups_of(self, name: str) -> frozenset[str]:
        """The names of a role and of all roles that it belongs to, for matching authentication rules."""
        snapshot, role = next(iter(self._current.values()), None), self.role_named(name)
        if snapshot is None or role is None:
            return frozenset()
        groups = memberships(snapshot, role, inherited=False) - {DATABASE_OWNER}
        return frozenset(group.name for group in map(snapshot.role_by_id, groups) if group is not None)

    def is_protected(self, name: str) -> bool:
        """Whether the role or the bootstrap superuser has a password, so that by default the role must authenticate."""
        snapshot = next(iter(self._current.values()), None)
        roles = () if snapshot is None else (snapshot.role_named(name), snapshot.role_by_id(SUPERUSER))
        return any(role is not None and role.verifier is not None for role in roles)

    @property
    def has_passwords(self) -> bool:
        """Whether any role has a password."""
        snapshot = next(iter(self._current.values()), None)  # every snapshot has all roles
        return snapshot is not None and any(role.verifier for role in snapshot.roles())

    def refresh(self, snapshot: CatalogSnapshot) -> CatalogSnapshot:
        """Rebase a session's snapshot onto the newest committed one. Returns the same object if that is unchanged.

        To undo DDL, pass the snapshot from before it.
        """
        base = self._current.get(snapshot.database.id)
        if base is None or base.version == snapshot.base_version:
            return snapshot
        if snapshot.changes:
            base = base.with_changes(snapshot.changes)
        analyzed = snapshot.statistics.uncommitted
        return base.with_statistics(analyzed, committed=False) if analyzed else base

    def is_temporary_here(self, found: Descriptor | None, catalog: CatalogSnapshot) -> bool:
        """Whether an object is, or is inside, a temporary schema of one of this process's sessions."""
        if self._peers is None or found is None or isinstance(found, (Role, Database)):
            return False
        schema = found if isinstance(found, Schema) else catalog.schema_by_id(found.schema_id)
        return schema is not None and schema.temporary_start == self.peers.membership.incarnation

    # ---- the log ---------------------------------------------------------------------------------

    def has_pending_ddl(self) -> bool:
        """Whether DDL may have committed that is not yet installed here. If so, `catch_up` installs it."""
        return self.locks.is_used(CATALOG)

    def is_in_force(self) -> bool:
        """Whether the installed definitions are known to be current, and so valid for reading the newest rows.

        Returns False while DDL may have committed without being installed here (rule R9), or if the cluster may have
        declared this process dead (rule R8).
        """
        return not self.has_pending_ddl() and self.coordinator.holds_lease()

    async def catch_up(self) -> None:
        """Install all DDL that any process committed before this call."""
        await self.reach(journal.position_in((await self.coordinator.newest(journal.POSITION_KEY))[1]))

    async def reach(self, position: int) -> None:
        """Install the log up to a position that is known to be committed."""
        await self._loaded.wait()
        while self.position < position and META_SHARD not in self.coordinator.frozen:
            await self._log_lock.acquire()
            try:
                if self.position < position:
                    await self._install_next()
            finally:
                self._log_lock.release()

    async def _install_next(self) -> None:
        found = await journal.read(self.coordinator, self.position + 1)
        if found is None:
            await self._load()
        else:
            self.install(found[0], found[1])

    def install(self, revision: Revision, timestamp: Timestamp, overlay: CatalogSnapshot | None = None) -> None:
        """Make the next log entry visible to all sessions of this process.

        `overlay`, if given, is a session's snapshot that already contains the entry's changes, which saves applying
        them again. This runs without yielding, because code that sees the new position relies on its definitions.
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
        for table_key, found in renewals.items():
            if found is None:  # the snapshots already discarded these statistics when their table was dropped
                self.statistics.pop(table_key, None)
            else:
                self.statistics[table_key] = by_database.setdefault(table_key[0], {})[table_key[1]] = found
        for database_id, statistics in by_database.items():
            if database_id in self._current:
                self._current[database_id] = self._current[database_id].with_statistics(statistics, committed=True)
        self._index_names()

    def _dated(self, revision: Revision, timestamp: Timestamp) -> list[Change]:
        """Record an entry's commit timestamp for the tables that it changes.

        Returns additional changes for the tables whose `readable_from` must be updated (`sharing.readability`).
        """
        found, unseen = [], set(revision.unseen)
        dropped = {(one.kind, one.database_id, one.id) for one in revision.changes if one.descriptor is None}
        for change in {change.id: change for change in revision.changes if change.kind == "relation"}.values():
            if isinstance(table := change.descriptor, Table):
                # A standby cluster may drop a table and create another with the same oid. Treat that table as new,
                # because no older snapshot can read its rows.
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
        """Record that this process has just committed index entries or rows that older snapshots cannot see.

        Other processes learn of them from the commit that changes their tables.
        """
        self.changed = max(self.changed, self.coordinator.oracle.last)
        self.unseen.update(dict.fromkeys(oids, self.changed))

    def take_unseen(self, changes: Iterable[Change]) -> list[int]:
        """Remove and return the oids recorded by `note_unseen` that belong to the changed tables."""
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
        snapshot = self.current(database)
        return [Change(KIND_OF[type(one)], snapshot.database.id, one.id, None) for one in snapshot.descriptors()]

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
        """Allocate a unique oid. The allocation is never rolled back."""
        while self._next_oid >= self._oid_limit:
            await self._reserve_oids()
        self._next_oid += 1
        return self._next_oid - 1

    def forget_reserved(self) -> None:
        """Discard the oids, row numbers and sequence values that this process has reserved."""
        self._next_oid = self._oid_limit = 0
        for memory in (self.row_numbers.blocks, *self.sequences.memories()):
            memory.clear()

    async def _reserve_oids(self) -> None:
        first = await transact(self.coordinator, _take_oids)
        if self._next_oid >= self._oid_limit:  # otherwise another task has already refilled the batch
            self._next_oid, self._oid_limit = first, first + _OID_BATCH


def _decode_descriptors(rows: list[tuple[bytes, bytes]]) -> list[Described]:
    decoded = [codec.decode_row(row) for _, row in each(rows)]
    return [(KIND_OF[type(found)], database, found) for database, found in decoded]


async def _take_oids(transaction: Transaction) -> int:
    """Allocate a batch of oids, and return the first."""
    [held] = await transaction.lock([codec.OID_COUNTER], LockStrength.UPDATE, WaitPolicy.BLOCK)
    first = FIRST_USER_OID + 1 if held.value is None else codec.decode_int(held.value)
    transaction.put(codec.OID_COUNTER, codec.encode(first + _OID_BATCH))
    return first


def _table_in(snapshots: dict[int, CatalogSnapshot], change: Change) -> Table | None:
    """The table that a change affects, as the given snapshots define it."""
    return snapshots[change.database_id].table_by_id(change.id) if change.database_id in snapshots else None


def _family(table: Table) -> tuple[int, ...]:
    """The partitions and children whose rows count as the table's."""
    return (*table.partitions, *(() if table.inheritance is None else table.inheritance.children))
