"""Reconstructs the catalog at an earlier timestamp from the old versions of its rows and of its log.

The current catalog is rolled back by reading the old versions of the objects that have changed since. A few results are
cached, and a later timestamp replays the log on top of the nearest one. A reader that stays ten seconds behind
therefore pays only for new DDL.
"""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from shardforge.encoding.keys import prefix_end
from shardforge.errors import QueryError
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.kinds import KIND_OF, Change
from shardforge.sql.catalog.loading import snapshots_of
from shardforge.sql.catalog.sharing import journal
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.txn.point_reads import values_at

if TYPE_CHECKING:
    from shardforge.sql.catalog.store import CatalogStore

KEPT_MAX: Final = 8


class PastCatalogs:
    """Builds and caches the historical catalogs of one process."""

    def __init__(self, store: CatalogStore) -> None:
        self._store = store
        self._kept: dict[tuple[int, int], CatalogSnapshot] = {}
        """The cache, keyed by database and log position, in LRU order with the oldest first."""

    async def at(self, database: CatalogSnapshot, timestamp: Timestamp) -> CatalogSnapshot:
        """Return a database's catalog as of a timestamp. This is free if no DDL has committed since.

        The caller must have pinned the timestamp, and the store must have caught up with it.
        """
        store, oid = self._store, database.database.id
        now = store.snapshot_of(oid)
        if now is not None and store.changed <= timestamp:
            return now
        [counter] = await values_at(store.coordinator, [journal.POSITION_KEY], timestamp)
        position = journal.position_in(counter)
        if not position:  # the initial objects have no log entry
            return await self._read_whole(database, timestamp)
        found = (
            await self._replayed(oid, position, timestamp)
            or await self._rolled_back(oid, position, timestamp)
            or await self._read_whole(database, timestamp)
        )
        self._kept.pop((oid, position), None)
        self._kept[oid, position] = found
        if len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        return found

    async def _replayed(self, database: int, position: int, timestamp: Timestamp) -> CatalogSnapshot | None:
        """Replay the log on the nearest cached catalog. Returns None if the log does not reach back to one."""
        first = max((known for oid, known in self._kept if oid == database and known <= position), default=0)
        if not first or position - first > journal.SLOTS:
            return None
        found, positions = self._kept[database, first], range(first + 1, position + 1)
        rows = await values_at(self._store.coordinator, [journal.slot_key(one) for one in positions], timestamp)
        for one, row in zip(positions, rows, strict=True):
            revision = await run_preemptible(journal.entry_in, row, one)
            if revision is None:
                return None
            if revision.changes:
                found = await run_preemptible(found.advanced, revision.changes)
        return found

    async def _rolled_back(self, database: int, position: int, timestamp: Timestamp) -> CatalogSnapshot | None:
        """Roll the current catalog back to `position`. Returns None if the log no longer has all later entries."""
        store = self._store
        await store.reach(position)
        current, removals = store.snapshot_of(database), dict[Change, None]()
        if current is None:
            return None
        for later in range(position + 1, store.defined + 1):
            entry = await journal.read(store.coordinator, later)
            if entry is None:
                return None
            relevant = (change for change in each(entry[0].changes) if change.database_id in (0, database))
            removals.update((change._replace(descriptor=None), None) for change in relevant)
        if not removals:
            return current
        keys = [codec.descriptor_key(one.kind, one.database_id, one.id) for one in each(removals)]
        rows = [row for row in await values_at(store.coordinator, keys, timestamp) if row is not None]
        former = [Change(KIND_OF[type(one)], place, one.id, one) for place, one in map(codec.decode_row, each(rows))]
        return current.advanced([*removals, *former])  # removals first, because objects may have swapped names

    async def _read_whole(self, database: CatalogSnapshot, timestamp: Timestamp) -> CatalogSnapshot:
        transaction = self._store.coordinator.begin_past(timestamp)
        try:
            async with aclosing(transaction.scan(codec.CATALOG_PREFIX, prefix_end(codec.CATALOG_PREFIX))) as chunks:
                rows = [row async for chunk in chunks for _, row in chunk]
        finally:
            await transaction.rollback()
        descriptors = [(KIND_OF[type(one)], database_id, one) for database_id, one in map(codec.decode_row, each(rows))]
        found = snapshots_of(descriptors, database.virtual_by_version).get(database.database.id)
        if found is None:
            raise QueryError(f'database "{database.database.name}" did not exist at that time', "3D000")
        return found
