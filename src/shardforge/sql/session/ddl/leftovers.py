"""Removes a node's entries about tables, indexes and sequences that were dropped, or made and rolled back.

An application may make a temporary table for each request, so such entries would pile up. They are removed whenever the
number of all entries has doubled, which costs a constant time for each entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.instance import Instance

SPARE: Final = 2_000
"""The entries may grow by this number besides, so that a small catalog is not searched often."""


def forget_leftovers(instance: Instance) -> None:
    """Remove the entries of relations that are gone, if the number of entries has doubled. It may yield."""
    catalog = instance.catalog
    memories: list[dict[int, Any]] = [instance.usage.counts, catalog.redefined, catalog.row_numbers.blocks]
    memories += catalog.sequences.memories()
    if sum(map(len, memories)) < 2 * instance.remembered + SPARE:
        return
    known = [list(memory) for memory in memories]  # entries made after this stay: the snapshots may lack them
    snapshots = [catalog.current(database.name) for database in catalog.databases()]
    snapshots += [session.overlay for session in instance.sessions.values() if session.overlay is not None]
    alive = set(_numbers(snapshots))
    for memory, numbers in zip(memories, known, strict=True):
        for number in each(numbers):
            if number not in alive:
                memory.pop(number, None)
    instance.remembered = sum(map(len, memories))


def _numbers(snapshots: Iterable[CatalogSnapshot]) -> Iterator[int]:
    """Yield the oids of all relations and indexes, and the numbers of their storages."""
    for snapshot in snapshots:
        for relation in snapshot.relations():
            yield_point()
            yield relation.id
            if not isinstance(relation, View):
                yield relation.storage_id
            if isinstance(relation, Table):
                yield from (index.id for index in relation.indexes)
