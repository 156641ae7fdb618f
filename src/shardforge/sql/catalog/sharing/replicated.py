"""Connects the cache of replicated tables to the catalog and to the table locks (docs/internals/replicated-tables.md).

The catalog determines which indexes are cached. Two locks on pseudo-oids protect the users of the cache:

- A commit that writes a replicated table holds the table's *mark* in every process, which empties their caches.
- A foreign key check that relies on the cache holds the table's *key lock*, which excludes the removal of a key.

Because they are table locks, they reach processes that join later, and are dropped when their holder is dead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from shardforge.ids import TxnId
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode

if TYPE_CHECKING:
    from shardforge.sql.catalog.store import CatalogStore

CHECKING: Final = TableLockMode.ROW_EXCLUSIVE
"""The mode of the key lock for a check against the cache. It is weak, and so needs no message."""
REMOVING: Final = TableLockMode.SHARE
"""The mode of the key lock for removing keys. It conflicts with `CHECKING`, but not with itself."""

_OID_BITS: Final = 32
_KEY_LOCKS: Final = 2
_MARKS: Final = 3
"""The bits above the oid distinguish the kinds of pseudo-oids. `check_lock` has 0, `builders_key` 1, `cache_lock` 4."""


def key_lock(table: Table) -> int:
    """The pseudo-oid of a table's key lock."""
    return -(_KEY_LOCKS << _OID_BITS | table.id)


def _mark_of(storage: int) -> int:
    return -(_MARKS << _OID_BITS | storage)


class ReplicatedTables:
    """Keeps one process's cache in step with its catalog and its marks. It implements `Marks`."""

    def __init__(self, catalog: CatalogStore) -> None:
        """The catalog must be loaded, and must not have served a statement yet."""
        self._catalog = catalog
        self._locks = catalog.locks
        self._cache = catalog.coordinator.replicated
        self._storages: dict[tuple[int, int], int] = {}
        """The storage number of each replicated table, by database and oid."""
        self._writers: dict[TxnId, LockOwner] = {}
        self._cache.marks = self
        self._locks.on_writers_barred.append(self._on_grant)
        catalog.listeners.append(self._on_revision)
        for database in catalog.databases():
            for table in catalog.current(database.name).tables():
                self._define(database.id, table)

    def _on_revision(self, revision: Revision) -> None:
        changed = [(change.database_id, change.id) for change in revision.changes if change.kind == "relation"]
        for place in changed:
            if place in self._storages:
                self._cache.undefine(self._storages.pop(place))
        for database_id, oid in changed:
            snapshot = self._catalog.snapshot_of(database_id)
            if snapshot is not None and (table := snapshot.table_by_id(oid)) is not None:
                self._define(database_id, table)

    def _define(self, database_id: int, table: Table) -> None:
        if table.replicated:
            storage = self._storages[database_id, table.id] = storage_number(table)
            # An index that is not public yet may still receive entries as files, which set no mark.
            self._cache.define(storage, [index.number for index in table.indexes if index.state == "public"])

    def _on_grant(self, oid: int) -> None:
        kind, storage = divmod(-oid, 1 << _OID_BITS)
        if kind == _MARKS:
            self._cache.invalidate(storage)

    def has_pending_ddl(self) -> bool:
        """Whether the catalog is marked."""
        return self._catalog.has_pending_ddl()

    def allows_fill(self, storage: int) -> bool:
        """Whether the table has no mark."""
        return not self._locks.is_used(_mark_of(storage))

    async def mark(self, txn: TxnId, storages: Sequence[int]) -> None:
        """Mark the tables in every process (rule C1)."""
        owner = self._writers[txn] = LockOwner()
        owner.transaction = txn
        for storage in storages:
            await self._locks.acquire(owner, _mark_of(storage), TableLockMode.SHARE)

    def unmark(self, txn: TxnId) -> None:
        """Release a transaction's marks. The other processes are told in the background."""
        if txn in self._writers:
            self._locks.release_all(self._writers.pop(txn))
