"""Provides the catalog for a node that serves stale reads (reads at a recent past timestamp) from its own replicas.

Such a read must use the table definitions of its timestamp, not the newest ones. The node reads at a closed timestamp,
at or below which no more writes can commit. Whenever that timestamp moves, the store calls `StaleCatalog.advance`,
which replays the log of committed DDL (`sharing.journal`) up to it without yielding. A statement that takes the current
catalog snapshot and its read timestamp without yielding in between therefore gets a matching pair.

Snapshots are immutable, so a transaction that stays at an older timestamp keeps the matching snapshot.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.encoding.keys import prefix_end
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import unbroken
from shardforge.shard.replica.reader import ShardReader
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Database, Role
from shardforge.sql.catalog.kinds import KIND_OF, Descriptor
from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.catalog.sharing import journal
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.statistics import STATISTICS_PREFIX, decode_statistics
from shardforge.sql.catalog.store import CatalogStore
from shardforge.storage.damage import DamageError
from shardforge.storage.version_scan import rows_of
from shardforge.txn.stale.reader import being_replaced, checked
from shardforge.txn.stale.store import StaleStore


def defaults_of(store: StaleStore, user: str, database: str) -> dict[str, str]:
    """The settings of a role's sessions in a database, as of the store's timestamp. No other object is read."""
    role, found = _named(store, "role", user), _named(store, "database", database)
    if not isinstance(role, Role):
        return {}
    return session_defaults(found if isinstance(found, Database) else None, role)


def _named(store: StaleStore, kind: str, name: str) -> Descriptor | None:
    sought = name.encode()
    for row in _rows_with_prefix(store, codec.kind_prefix(kind), store.timestamp):
        if sought in row and (descriptor := codec.decode_row(row)[1]).name == name:
            return descriptor
    return None


def _undamaged[T](shard: ShardReader, rows: Iterator[T]) -> Iterator[T]:
    """Yield the rows. Raises 57P03 on corrupt files, so that another node serves the read."""
    try:
        yield from rows
    except DamageError as error:
        raise being_replaced(shard) from error


def _rows(store: StaleStore, start: bytes, end: bytes, timestamp: Timestamp) -> Iterator[bytes]:
    for shard, low, high in store.router.shards_of(start, end):
        for _, value in _undamaged(shard, rows_of(checked(shard, timestamp).engine, shard.gaps, low, high, timestamp)):
            yield value


def _row(store: StaleStore, key: bytes, timestamp: Timestamp) -> bytes | None:
    return next(_rows(store, key, prefix_end(key), timestamp), None)


def _rows_with_prefix(store: StaleStore, prefix: bytes, timestamp: Timestamp) -> list[bytes]:
    return list(_rows(store, prefix, prefix_end(prefix), timestamp))


class StaleCatalog(CatalogStore):
    """The catalog of a `StaleStore`. It replays the catalog log from the replicas as the store's timestamp advances."""

    def __init__(self, store: StaleStore, virtual: VirtualTables) -> None:
        """Load the catalog as of the store's timestamp, which must not be 0."""
        super().__init__(store.coordinator, virtual)
        self._store = store
        self._unlogged: list[list[bytes]] = []
        """The stored rows of databases and roles, as last read.

        Bootstrap writes them without a log entry. While the log is empty, a change is therefore detected by comparing
        these rows.
        """
        self.advance(store.timestamp)
        store.moved = self.advance

    def advance(self, timestamp: Timestamp) -> None:
        """Advance the catalog to `timestamp`. The snapshots are reused if nothing changed in between."""
        unbroken(self._advance, timestamp)

    def _advance(self, timestamp: Timestamp) -> None:
        position = journal.position_in(_row(self._store, journal.POSITION_KEY, timestamp))
        # `bootstrap` writes no log entry when it creates the initial objects or adds those missing in old data.
        kinds = () if position and self.position else ("database", "role")
        unlogged = [_rows_with_prefix(self._store, codec.kind_prefix(kind), timestamp) for kind in kinds]
        revisions = self._entries(position, timestamp) if not kinds or unlogged == self._unlogged else None
        if revisions is None:
            self._read_whole(timestamp)
        for revision in revisions or ():
            self._use_changes(revision.changes, [], None)
            self._use_statistics(revision.statistics)
        self.position, self._unlogged = position, unlogged

    def _entries(self, last: int, timestamp: Timestamp) -> list[Revision] | None:
        """The log entries up to position `last` that are not yet installed.

        Returns None if some are missing from the log, or if a repair rewound the log. The caller then reloads the whole
        catalog.
        """
        found: list[Revision] = []
        for position in range(self.position + 1, last + 1):
            revision = journal.entry_in(_row(self._store, journal.slot_key(position), timestamp), position)
            if revision is None:
                return None
            found.append(revision)
        return found if last >= self.position else None

    def _read_whole(self, timestamp: Timestamp) -> None:
        decoded = [codec.decode_row(row) for row in _rows_with_prefix(self._store, codec.CATALOG_PREFIX, timestamp)]
        self.statistics = decode_statistics(_rows_with_prefix(self._store, STATISTICS_PREFIX, timestamp))
        self.adopt([(KIND_OF[type(found)], database, found) for database, found in decoded])
