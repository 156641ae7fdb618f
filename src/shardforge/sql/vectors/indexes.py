"""Manages the vector indexes of one process.

A standalone node builds every index in the catalog. In a cluster, a process builds an index when it is first searched,
or at startup if it has the index's file from an earlier run.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from random import Random

from shardforge.config import VectorsConfig
from shardforge.ports import Blocking, Clock
from shardforge.scheduler.waiting import Tasks
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.progress import IndexProgress
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.statistics import TablePlace
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.execute.context import ExecContext
from shardforge.sql.execute.vector_search import Proposal
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import SESSIONLESS
from shardforge.sql.vectors import files
from shardforge.sql.vectors.definition import Definition, definition_of, vector_indexes
from shardforge.sql.vectors.index import VectorIndex, VectorIndexContext
from shardforge.txn.coordinator import Transaction

log = logging.getLogger("shardforge.vectors")


class VectorIndexes:
    """Implements the executor's `VectorSearch` interface."""

    def __init__(
        self,
        catalog: CatalogStore,
        blocking: Blocking,
        clock: Clock,
        config: VectorsConfig,
        directory: Path | None,
        lacks_space: Callable[[], bool],
    ) -> None:
        """`directory` holds the index files. If it is None, the indexes are not persisted."""
        evaluation = EvalContext(settings=SESSIONLESS, session=SESSIONLESS, clock=clock, random=Random(0))
        context = ExecContext(coordinator=catalog.coordinator, eval=evaluation)
        self._around = VectorIndexContext(catalog, blocking, clock, context, directory, lacks_space, self._memory_left)
        self._limit = config.memory
        self._indexes: dict[Definition, VectorIndex] = {}
        self._erasing: set[Definition] = set()
        """The indexes that must not be opened, because their files are about to be removed."""
        self._cleanup_tasks = Tasks()
        self._closed = False
        self._is_standalone = catalog.coordinator.client.is_alone
        self._defined: dict[Definition, tuple[str, Table, Index]] = {}
        self._by_table: dict[TablePlace, list[Definition]] = {}
        """The definitions of each table that has vector indexes."""
        snapshots = [catalog.current(database.name) for database in catalog.databases()]
        with_vectors = [one for one in snapshots if one.extensions.named("vector") is not None]
        self._sync_tables([(one.database.id, table.id) for one in with_vectors for table in one.tables()])
        catalog.listeners.append(self._published)
        if directory is not None and directory.exists():
            for definition in self._defined:
                if (directory / files.name_of(definition)).exists():
                    self._kept(definition)
            self._schedule_cleanup([])  # an index may have been dropped while this node was down

    async def close(self) -> None:
        """Close all indexes. Their files are kept."""
        self._closed = True
        self._sync_tables(list(self._by_table))
        await self._cleanup_tasks.join()

    @property
    def memory(self) -> int:
        """The approximate memory of all indexes in bytes."""
        return sum(index.memory for index in self._indexes.values())

    def _memory_left(self) -> int:
        return self._limit - self.memory

    async def propose(
        self, table: Table, index: Index, transaction: Transaction, around: bytes | str, count: int, breadth: int
    ) -> Proposal | None:
        """Ask this process's copy of the index for the nearest rows. Return None if there is no copy."""
        vector_index = self._kept(definition_of(table, index))
        return None if vector_index is None else await vector_index.propose(transaction, around, count, breadth)

    def _kept(self, definition: Definition) -> VectorIndex | None:
        """Return the index with this definition, and start building it if necessary.

        Return None if the catalog has no such index.
        """
        if definition not in self._indexes and definition in self._defined and definition not in self._erasing:
            self._indexes[definition] = VectorIndex(self._around, *self._defined[definition])
        return self._indexes.get(definition)

    async def erase(self, tables: Collection[int]) -> None:
        """Rebuild the indexes of the tables with these oids, whose graphs keep deleted vectors. Raises OSError."""
        await self._cleanup_tasks.join()  # the files of dropped indexes
        erased = [one for place, definitions in self._by_table.items() if place[1] in tables for one in definitions]
        self._erasing.update(erased)
        try:
            closed = [self._indexes.pop(one) for one in erased if one in self._indexes]
            for index in closed:
                await index.close()
            if (directory := self._around.directory) is not None:
                kept = [one for one in self._defined if one not in self._erasing]
                await self._around.blocking.run(partial(files.remove_others, directory, kept))
        finally:
            self._erasing.clear()
        for index in closed:
            self._kept(index.definition)

    def progress(self) -> list[IndexProgress]:
        """Return the progress of the indexes that are being built."""
        return [index.progress for index in self._indexes.values() if index.building]

    async def wait_until_current(self) -> None:
        """Wait until every index has caught up with the catalog and with its table, or has been abandoned."""
        await self._cleanup_tasks.join()
        for index in list(self._indexes.values()):
            await index.wait_until_current()

    # ---- following the catalog ---------------------------------------------------------------------

    def _published(self, revision: Revision) -> None:
        table_refs = {(change.database_id, change.id): None for change in revision.changes if change.kind == "relation"}
        if any(change.kind == "database" for change in revision.changes):  # it may have been dropped or renamed
            table_refs.update(dict.fromkeys(self._by_table))
        dropped = {(change.database_id, change.id) for change in revision.changes if change.descriptor is None}
        self._sync_tables(list(table_refs), dropped)

    def _sync_tables(self, table_refs: list[TablePlace], dropped: Collection[TablePlace] = ()) -> None:
        """Start building the new indexes of these tables, and freeing the dropped ones.

        On a standby, the ids of a `dropped` table may have been reused by a table whose rows are stored elsewhere.
        """
        invalidated = {definition for place in dropped for definition in self._by_table.get(place, ())}
        former = [definition for place in table_refs for definition in self._by_table.pop(place, ())]
        for definition in former:
            del self._defined[definition]
        to_build = [] if self._closed else [definition for place in table_refs for definition in self._define(place)]
        to_close = [one for one in former if one in self._indexes and (one in invalidated or one not in self._defined)]
        if to_close:  # memory may be available now
            refused = [one for one, index in self._indexes.items() if index.refused and one not in to_close]
            self._schedule_cleanup([self._indexes.pop(definition) for definition in to_close + refused])
            to_build += refused
        for definition in to_build if self._is_standalone() else ():
            self._kept(definition)

    def _define(self, table_ref: TablePlace) -> list[Definition]:
        """Record a table's current vector indexes, and return their definitions."""
        snapshot = self._around.catalog.snapshot_of(table_ref[0])
        table = None if snapshot is None else snapshot.table_by_id(table_ref[1])
        if snapshot is None or table is None or not (found := vector_indexes(table)):
            return []
        self._by_table[table_ref] = list(found)
        self._defined.update({one: (snapshot.database.name, table, index) for one, index in found.items()})
        return list(found)

    def _schedule_cleanup(self, gone: list[VectorIndex]) -> None:
        _ = self._cleanup_tasks.spawn(self._cleanup(gone), "dropped vector indexes")

    async def _cleanup(self, gone: list[VectorIndex]) -> None:
        """Close indexes, and remove the files that belong to no index in the catalog."""
        for index in gone:
            await index.close()
        directory = self._around.directory
        if directory is not None and not self._closed:
            try:
                await self._around.blocking.run(partial(files.remove_others, directory, list(self._defined)))
            except OSError as error:
                log.warning("could not remove the file of a dropped vector index: %s", error)
