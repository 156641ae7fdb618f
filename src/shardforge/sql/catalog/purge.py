"""Removes the stored rows of tables and indexes that no longer exist.

DROP, TRUNCATE and table rewrites do not delete rows themselves. They commit a marker, a row of the meta shard that
describes the obsolete data. The controller (the process that runs cluster-wide jobs) then purges that data:

1. Read the markers. DDL also writes a marker before it fills new storage, so that the storage is removed if the DDL
   fails. Skip such a marker while its DDL is still running in any process.
2. Skip data that a running backup needs, because it reads at a timestamp from before the drop.
3. Clear each span that belongs to the table alone, with one command per shard. Keys that are interleaved with other
   tables are deleted in batches.
4. Remove the marker. This comes last, so after a crash the work is simply repeated.

No transaction can still read these rows, because the table was locked exclusively until the marker committed. Stale
reads on other nodes learn from `Clear.horizon` at which timestamp the removal takes effect.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import aclosing
from typing import Final

from shardforge import limits
from shardforge.encoding.keys import prefix_end
from shardforge.ids import INFINITY, Timestamp
from shardforge.rpc.calls import NOTHING, Method
from shardforge.rpc.peers import CALL_SECONDS
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks
from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.keyspace import IndexSpace, guard_of
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.store import CatalogStore
from shardforge.txn.coordinator import (
    Coordinator,
    Isolation,
    LockStrength,
    WaitPolicy,
)
from shardforge.txn.store import Store

_BATCH: Final = limits.declare(__name__, "_BATCH", 1000, small=3)
_KEYS_A_ROUND: Final = limits.declare(__name__, "_KEYS_A_ROUND", 100_000, small=20)
_TABLES_AT_ONCE: Final = limits.declare(__name__, "_TABLES_AT_ONCE", 8, small=2)
"""The number of tables cleared together, so that they share log entries and syncs.

Clearing one table takes a replica up to a few milliseconds.
"""
PAUSE_SECONDS: Final = 1.0
"""How long dropped rows are retained for follower reads on other nodes. It exceeds their usual lag."""

BUILDING: Final = Method("purge.building", NOTHING, list[bytes], seconds=CALL_SECONDS)
WANTED: Final = Method("purge.wanted", NOTHING, NOTHING, seconds=CALL_SECONDS)


def spaces_of(dropped: codec.Dropped) -> Iterator[IndexSpace]:
    """The key spaces to be emptied."""
    for index in dropped.table.indexes:
        if not dropped.indexes or index.number in dropped.indexes:
            yield IndexSpace(dropped.table, index)
            if index.guarded:
                yield IndexSpace(dropped.table, guard_of(index))


class Purger:
    """Runs the purge if this process is the controller. Otherwise it asks the controller to run it."""

    def __init__(self, catalog: CatalogStore, store: Store) -> None:
        self._catalog = catalog
        self._store = store
        self._wanted = catalog.purge_wanted
        store.membership.calls.answer(BUILDING, self._markers_in_use)
        store.membership.calls.answer(WANTED, lambda _sender, _: self._request_purge())
        store.protected_timestamps.ended.append(self._wanted.set)
        catalog.listeners.append(self._on_catalog_change)
        catalog.peers.on_death.append(lambda _dead: self._wanted.set())

    async def _request_purge(self) -> None:
        self._wanted.set()

    def _on_catalog_change(self, revision: Revision) -> None:
        if revision.changes and self._store.controls:
            self._wanted.set()

    async def _markers_in_use(self, _sender: int = 0, _: None = None) -> list[bytes]:
        """The keys of the markers whose storage a running transaction of this process is still filling."""
        building = self._catalog.building
        for key in [key for key, owner in building.items() if not (owner.is_open or owner.undecided)]:
            del building[key]
        return list(building)

    def start(self, owner: Tasks) -> None:
        """Start the job that purges on request. A new controller resumes its predecessor's unfinished work."""
        self._store.start(Job("purge takeover", Lifetime.CONTROLLER, self._request_purge, None))
        _ = self._store.host.jobs.start(Job("purge", Lifetime.INCARNATION, self.run, self._wanted.wait), owner)

    async def run(self) -> None:
        """Purge, or ask the controller to."""
        self._wanted.clear()
        if not self._store.controls:
            await self._markers_in_use()
            await self._store.membership.calls.to_controller(WANTED, None)
            await self._catalog.peers.clock.sleep(0)  # this process may still consider itself the controller
        elif await self.purge(PAUSE_SECONDS):
            self._wanted.set()

    async def purge(self, pause_seconds: float = 0.0) -> int:
        """Remove the data that the markers describe.

        It first pauses for `pause_seconds`, so that stale reads on other nodes advance past the markers. Returns the
        number of keys that had to be deleted individually, because they are interleaved with other tables' keys.
        """
        coordinator, peers = self._catalog.coordinator, self._catalog.peers
        markers, horizon = await _markers(coordinator)
        in_use = set(await self._markers_in_use())
        if not markers:
            return 0
        in_use.update(*(await peers.ask(BUILDING, None)).values())
        await peers.clock.sleep(pause_seconds)
        oldest_protected, removed = await self._store.protected_timestamps.oldest(INFINITY), 0
        if any(key in in_use for key, _ in markers):
            self._wanted.set()
        for first in range(0, len(markers), _TABLES_AT_ONCE):
            due: dict[bytes, list[IndexSpace]] = {}
            for key, dropped in markers[first : first + _TABLES_AT_ONCE]:
                if key not in in_use:
                    # Read the marker again: the DDL that wrote it may have just committed and deleted it.
                    written_at, marker = await coordinator.newest(key)
                    if marker is not None and written_at <= oldest_protected:
                        due[key] = list(spaces_of(dropped))
            removed += await _remove(coordinator, due, horizon, _KEYS_A_ROUND - removed)
            if removed >= _KEYS_A_ROUND:
                break
        return removed


async def _remove(coordinator: Coordinator, due: dict[bytes, list[IndexSpace]], horizon: Timestamp, limit: int) -> int:
    """Empty the key spaces in `due`, and remove the markers whose data is gone.

    Returns the number of interleaved keys that were deleted individually. It stops once that number reaches `limit`.
    """
    own = [tuple(span for one in spaces if one.place() is None for span in one.whole()) for spaces in due.values()]
    await coordinator.clear(list(dict.fromkeys(own)), horizon)
    removed, done = 0, []
    for key, spaces in due.items():
        for space in spaces:
            if space.place() is not None:
                removed += await _remove_interleaved(coordinator, space, limit - removed)
        if removed >= limit:
            break
        done.append(key)
    if done:
        await _remove_markers(coordinator, done)
    return removed


async def _markers(
    coordinator: Coordinator,
) -> tuple[list[tuple[bytes, codec.Dropped]], Timestamp]:
    """Return the markers and the timestamp of the read. From then on, the catalog no longer references their data."""
    found: list[tuple[bytes, codec.Dropped]] = []
    start = codec.DROPPED_PREFIX
    transaction = coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        horizon = await transaction.read_timestamp()
        async for chunk in transaction.scan(start, prefix_end(start)):
            found += await run_preemptible(_decoded, chunk)
    finally:
        await transaction.rollback()
    return found, horizon


def _decoded(rows: Collection[tuple[bytes, bytes]]) -> list[tuple[bytes, codec.Dropped]]:
    return [(key, codec.decode_dropped(value)) for key, value in each(rows)]


async def _remove_interleaved(coordinator: Coordinator, space: IndexSpace, limit: int) -> int:
    removed, start = 0, b""
    while removed < limit and (keys := await _keys(coordinator, space, start)):
        await _delete(coordinator, keys)
        removed += len(keys)
        start = keys[-1] + b"\x00"
    return removed


async def _keys(coordinator: Coordinator, space: IndexSpace, start: bytes) -> list[bytes]:
    transaction = coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    keys: list[bytes] = []
    try:
        async with aclosing(transaction.scan_index(space, start)) as chunks:
            async for chunk in chunks:
                keys += [key for key, _ in chunk]
                if len(keys) >= _BATCH:
                    break
    finally:
        await transaction.rollback()
    return keys[:_BATCH]


async def _delete(coordinator: Coordinator, keys: list[bytes]) -> None:
    transaction = coordinator.begin(Isolation.READ_COMMITTED)
    try:
        for key in keys:
            transaction.delete(key, blind=True)
    except BaseException:
        await transaction.rollback()
        raise
    await transaction.commit()


async def _remove_markers(coordinator: Coordinator, keys: list[bytes]) -> None:
    transaction = coordinator.begin(Isolation.READ_COMMITTED)
    try:
        await transaction.lock(keys, LockStrength.UPDATE, WaitPolicy.BLOCK)
        for key in keys:
            transaction.delete(key)
    except BaseException:
        await transaction.rollback()
        raise
    await transaction.commit()
