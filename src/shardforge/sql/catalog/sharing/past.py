"""The catalog as it was at an earlier timestamp, rebuilt from the versions of its rows and of its log.

The present catalog is taken back by reading the objects that have changed since. A few results are kept, and a later
timestamp replays the log on top of the nearest one. So a reader that stays ten seconds behind pays only for new DDL.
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
    """The earlier catalogs of one process."""

    def __init__(self, store: CatalogStore) -> None:
        self._store = store
        self._kept: dict[tuple[int, int], CatalogSnapshot] = {}
        """By database and position in the log, the least recently used first."""

    async def at(self, database: CatalogSnapshot, timestamp: Timestamp) -> CatalogSnapshot:
        """Return the catalog that a database had at a timestamp. It costs nothing if no DDL has been committed since.

        The caller has pinned the timestamp, and the store has caught up with it.
        """
        store, oid = self._store, database.database.id
        now = store.snapshot_of(oid)
        if now is not None and store.changed <= timestamp:
            return now
        [counter] = await values_at(store.coordinator, [journal.POSITION_KEY], timestamp)
        position = journal.position_in(counter)
        if not position:  # the first objects are written without an entry
            return await self._read_whole(database, timestamp)
        found = (
            await self._replayed(oid, position, timestamp)
            or await self._taken_back(oid, position, timestamp)
            or await self._read_whole(database, timestamp)
        )
        self._kept.pop((oid, position), None)
        self._kept[oid, position] = found
        if len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        return found

    async def _replayed(self, database: int, position: int, timestamp: Timestamp) -> CatalogSnapshot | None:
        """Advance the nearest catalog that is kept. Return None if none is within reach of the log."""
        first = max((known for oid, known in self._kept if oid == database and known <= position), default=0)
        if not first or position - first > journal.SLOTS:
            return None
        found, wanted = self._kept[database, first], range(first + 1, position + 1)
        rows = await values_at(self._store.coordinator, [journal.slot_key(one) for one in wanted], timestamp)
        for one, row in zip(wanted, rows, strict=True):
            revision = await run_preemptible(journal.entry_in, row, one)
            if revision is None:
                return None
            if revision.changes:
                found = await run_preemptible(found.advanced, revision.changes)
        return found

    async def _taken_back(self, database: int, position: int, timestamp: Timestamp) -> CatalogSnapshot | None:
        """Undo the later entries in the present catalog. Return None if the log no longer has them all."""
        store = self._store
        await store.reach(position)
        now, removals = store.snapshot_of(database), dict[Change, None]()
        if now is None:
            return None
        for later in range(position + 1, store.defined + 1):
            entry = await journal.read(store.coordinator, later)
            if entry is None:
                return None
            own = (change for change in each(entry[0].changes) if change.database_id in (0, database))
            removals.update((change._replace(descriptor=None), None) for change in own)
        if not removals:
            return now
        keys = [codec.descriptor_key(one.kind, one.database_id, one.id) for one in each(removals)]
        rows = [row for row in await values_at(store.coordinator, keys, timestamp) if row is not None]
        former = [Change(KIND_OF[type(one)], place, one.id, one) for place, one in map(codec.decode_row, each(rows))]
        return now.advanced([*removals, *former])  # the removals come first, because objects may have swapped names

    async def _read_whole(self, database: CatalogSnapshot, timestamp: Timestamp) -> CatalogSnapshot:
        transaction = self._store.coordinator.begin_past(timestamp)
        try:
            async with aclosing(transaction.scan(codec.CATALOG_PREFIX, prefix_end(codec.CATALOG_PREFIX))) as chunks:
                rows = [row async for chunk in chunks for _, row in chunk]
        finally:
            await transaction.rollback()
        described = [(KIND_OF[type(one)], place, one) for place, one in map(codec.decode_row, each(rows))]
        found = snapshots_of(described, database.virtual_by_version).get(database.database.id)
        if found is None:
            raise QueryError(f'database "{database.database.name}" did not exist at that time', "3D000")
        return found
