"""Removes a node's in-memory entries for tables, indexes and sequences that were dropped or rolled back.

The entries include usage counters and cached sequence values. An application may create a temporary table per request,
so they would accumulate. Each DDL statement checks whether their number has doubled since the last cleanup, and only
then scans the catalog. That takes amortized constant time per entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.instance import Instance

SPARE: Final = 2_000
"""Additional growth allowed before a cleanup, so that a small catalog is not scanned too often."""


def prune_dropped_entries(instance: Instance) -> None:
    """Remove the entries of relations that no longer exist, if the number of entries has doubled. May yield."""
    catalog = instance.catalog
    memories: list[dict[int, Any]] = [instance.usage.counts, catalog.redefined, catalog.row_numbers.blocks]
    memories += catalog.sequences.memories()
    if sum(map(len, memories)) < 2 * instance.remembered + SPARE:
        return
    known = [list(memory) for memory in memories]  # entries added later may be missing from the snapshots, so skip them
    snapshots = [catalog.current(database.name) for database in catalog.databases()]
    snapshots += [session.overlay for session in instance.sessions.values() if session.overlay is not None]
    alive = set(_numbers(snapshots))
    for memory, numbers in zip(memories, known, strict=True):
        for number in each(numbers):
            if number not in alive:
                memory.pop(number, None)
    instance.remembered = sum(map(len, memories))


def _numbers(snapshots: Iterable[CatalogSnapshot]) -> Iterator[int]:
    """Yield the oids of all relations and indexes, and their storage ids."""
    for snapshot in snapshots:
        for relation in snapshot.relations():
            yield_point()
            yield relation.id
            if not isinstance(relation, View):
                yield relation.storage_id
            if isinstance(relation, Table):
                yield from (index.id for index in relation.indexes)
