"""A node's entries about tables, indexes and sequences that are gone: dropped, or made and rolled back.

An application may make a temporary table for each request. So the entries of those that are gone are removed whenever
all entries have doubled, which costs each of them a constant.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.descriptors import Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

SPARE: Final = 2_000
"""Entries that are not worth a look."""


def forget_leftovers(instance: Instance) -> None:
    """Remove the entries, if it is time. It yields."""
    catalog = instance.catalog
    memories: list[dict[int, Any]] = [instance.usage.counts, catalog.redefined, catalog.row_numbers.blocks]
    memories += catalog.sequences.memories()
    if sum(map(len, memories)) < 2 * instance.remembered + SPARE:
        return
    known = [list(memory) for memory in memories]  # what is made from now on is in none of the snapshots
    snapshots = [catalog.current(database.name) for database in catalog.databases()]
    snapshots += [session.overlay for session in instance.sessions.values() if session.overlay is not None]
    alive = set(_numbers(snapshots))
    for memory, numbers in zip(memories, known, strict=True):
        for number in each(numbers):
            if number not in alive:
                memory.pop(number, None)
    instance.remembered = sum(map(len, memories))


def _numbers(snapshots: Iterable[CatalogSnapshot]) -> Iterator[int]:
    """The oids of all relations and indexes, and the numbers of their storages."""
    for snapshot in snapshots:
        for relation in snapshot.relations():
            yield_point()
            yield relation.id
            if not isinstance(relation, View):
                yield relation.storage_id
            if isinstance(relation, Table):
                yield from (index.id for index in relation.indexes)
