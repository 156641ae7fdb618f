"""The catalog of a node that serves stale reads, as of the closed timestamp that it reads at.

The two move on together and without waiting (`follow`), so a statement that is bound to the current snapshot and
allocates its timestamp without yielding reads with the schema of that timestamp. Snapshots are immutable: a transaction
that stays at an older timestamp keeps the one of that time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

from shardforge.encoding.keys import prefix_end
from shardforge.ids import INFINITY, Timestamp
from shardforge.shard.replica.reader import ShardReader
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Database, Role
from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.catalog.snapshot import KIND_OF, Descriptor
from shardforge.sql.catalog.statistics import STATISTICS_PREFIX, TablePlace, TableStatistics, decode_statistics
from shardforge.sql.catalog.store import CatalogStore
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.version_scan import rows_of
from shardforge.txn.stale.reader import being_replaced, checked
from shardforge.txn.stale.store import StaleStore

T = TypeVar("T")

_START = codec.CATALOG_PREFIX
_END = prefix_end(_START)
_STATISTICS = STATISTICS_PREFIX, prefix_end(STATISTICS_PREFIX)


def defaults_of(store: StaleStore, user: str, database: str) -> dict[str, str]:
    """The settings of a role's sessions in a database, as of the store's timestamp. No other object is read."""
    role, found = _named(store, "role", user), _named(store, "database", database)
    if not isinstance(role, Role):
        return {}
    return session_defaults(found if isinstance(found, Database) else None, role)


def _named(store: StaleStore, kind: str, name: str) -> Descriptor | None:
    start, sought = codec.kind_prefix(kind), name.encode()
    for row in _rows(store, start, prefix_end(start), store.timestamp):
        if sought in row and (descriptor := codec.decode_row(row)[1]).name == name:
            return descriptor
    return None


def _undamaged(shard: ShardReader, rows: Iterator[T]) -> Iterator[T]:
    """The rows. Raises 57P03 where files are damaged, so that another node answers."""
    try:
        yield from rows
    except DamageError as error:
        raise being_replaced(shard) from error


def _rows(store: StaleStore, start: bytes, end: bytes, timestamp: Timestamp) -> Iterator[bytes]:
    for shard, low, high in store.router.shards_of(start, end):
        for _, value in _undamaged(shard, rows_of(checked(shard, timestamp).engine, shard.gaps, low, high, timestamp)):
            yield value


class StaleCatalog(CatalogStore):
    """The catalog of a `StaleStore`, which tells it how far it is."""

    def __init__(self, store: StaleStore, virtual: VirtualTables) -> None:
        """The catalog as of the store's timestamp, which is not 0."""
        super().__init__(store.coordinator, virtual)
        self._store = store
        self._as_of = Timestamp(0)
        self._seen: list[int] = []
        """The entries of its shards up to which nothing is newer than `_as_of`; empty when something may be."""
        self._decoded: dict[bytes, tuple[int, Descriptor]] = {}
        """Decoded descriptors by key, so that a change of one table does not decode all others again."""
        self._decoded_statistics: dict[bytes, dict[TablePlace, TableStatistics]] = {}
        self.advance(store.timestamp)
        store.moved = self.advance

    def advance(self, timestamp: Timestamp) -> None:
        """Be as of `timestamp` from now on; the same snapshots stay when nothing was changed until then."""
        if self._changed(timestamp):
            known = self._decoded
            rows = _rows(self._store, _START, _END, timestamp)
            self._decoded = {row: known.get(row) or codec.decode_row(row) for row in rows}
            self._read_statistics_at(timestamp)
            self.adopt([(KIND_OF[type(found)], database, found) for database, found in self._decoded.values()])
        self._as_of = timestamp

    def _read_statistics_at(self, timestamp: Timestamp) -> None:
        known, rows = self._decoded_statistics, _rows(self._store, *_STATISTICS, timestamp)
        self._decoded_statistics = {row: known.get(row) or decode_statistics([row]) for row in rows}
        self.statistics = {place: found for one in self._decoded_statistics.values() for place, found in one.items()}

    def _changed(self, timestamp: Timestamp) -> bool:
        parts = [*self._store.router.shards_of(_START, _END), *self._store.router.shards_of(*_STATISTICS)]
        applied = [shard.machine.applied for shard, _, _ in parts]
        if applied == self._seen:
            return False
        found = [version.timestamp for part in parts for version in self._since(*part)]
        self._seen = applied if all(one <= timestamp for one in found) else []
        # A deletion may have been collected, with all that it deleted.
        collected = any(shard.machine.gc_threshold > self._as_of for shard, _, _ in parts)
        return collected or any(one <= timestamp for one in found)

    def _since(self, shard: ShardReader, low: bytes, high: bytes) -> Iterator[mvcc.Version]:
        engine = checked(shard, INFINITY).engine
        return _undamaged(shard, mvcc.versions_in(engine, low, high, self._as_of, INFINITY))
