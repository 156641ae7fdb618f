"""Removes a process's in-memory entries for tables, indexes and sequences that were dropped or rolled back.

The entries include usage counters and sequence values. An application may create a temporary table per request, so they
would accumulate, also in processes that run no DDL themselves. A job checks whether their number has doubled since the
last cleanup, and only then scans the catalog. That takes amortized constant time per entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from shardforge.rpc.calls import NOTHING
from shardforge.rpc.questions import Question
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.yielding import each, run_preemptible, yield_point
from shardforge.sql.catalog.descriptors import Sequence, Table, View
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.session.instance import Instance
from shardforge.versions import ClusterVersion

SPARE: Final = 2_000
"""Additional growth allowed before a cleanup, so that a small catalog is not scanned too often."""
CHECK_SECONDS: Final = 5.0


async def _uncommitted_sequences(instance: Instance, _: None) -> list[int]:
    changes = [change for overlay in _overlays(instance) for change in each(overlay.changes)]
    return [change.descriptor.storage_id for change in each(changes) if isinstance(change.descriptor, Sequence)]


UNCOMMITTED_SEQUENCES: Final = Question(
    "uncommitted_sequences", NOTHING, list[int], _uncommitted_sequences, ClusterVersion.V0_7
)
"""Returns the storage numbers of the sequences that open transactions have created or altered.

The controller has reserves for them, and removing one would leave a gap in its sequence.
"""


class Leftovers:
    """The cleanup of one process."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._remembered = 0
        """The number of entries after the last cleanup."""

    def job(self) -> Job:
        """Return the job that removes the entries."""
        return Job("dropped relations", Lifetime.INCARNATION, self._round, CHECK_SECONDS)

    async def _round(self) -> None:
        instance, catalog = self._instance, self._instance.catalog
        memories: list[dict[int, Any]] = [instance.usage.counts, catalog.redefined, catalog.row_numbers.blocks]
        memories += catalog.sequences.memories()
        if sum(map(len, memories)) < 2 * self._remembered + SPARE:
            return
        known = [(memory, list(memory)) for memory in memories]  # later entries may be missing from the snapshots
        elsewhere = await UNCOMMITTED_SEQUENCES.ask_others(instance, None) if catalog.sequences.has_reserves else []
        await catalog.catch_up()  # a transaction that no process has reported may have just committed
        snapshots = [catalog.current(database.name) for database in catalog.databases()] + _overlays(instance)
        self._remembered = await run_preemptible(_prune, known, [_numbers(snapshots), *elsewhere])


def _overlays(instance: Instance) -> list[CatalogSnapshot]:
    return [session.overlay for session in instance.sessions.values() if session.overlay is not None]


def _prune(known: list[tuple[dict[int, Any], list[int]]], in_use: list[Iterable[int]]) -> int:
    """Remove the known entries that are not in use, and return how many of them remain."""
    alive, kept = {number for numbers in in_use for number in numbers}, 0
    for memory, numbers in known:
        for number in each(numbers):
            if number in alive:
                kept += 1
            else:
                memory.pop(number, None)
    return kept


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
