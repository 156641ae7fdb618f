"""A copy of the leader's catalog, for the statements of clients whose sessions it holds.

The copy may be behind for a moment. Then the leader answers the first step of a statement with STALE, and a session
asks for what has changed.
"""

from __future__ import annotations

from asyncio import Future

from shardforge.scheduler.yielding import each, run_preemptible
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.relations import VirtualTables
from shardforge.sql.catalog.snapshot import Change, Descriptor
from shardforge.sql.catalog.statistics import decode_statistics
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.remote import messages
from shardforge.sql.remote.messages import Define, Definition, Definitions, Encoded, Step
from shardforge.sql.remote.transaction import Leader, RemoteCoordinator
from shardforge.txn.writes import WriteMemory


class _Nobody:
    """A catalog asks for nothing by itself."""

    async def ask(self, step: Step, *, decides: bool = False) -> Encoded:
        raise AssertionError("sessions ask")

    def tell(self, step: Step) -> None:
        raise AssertionError("sessions ask")

    def use(self, tables: list[int]) -> Future[bytes]:
        raise AssertionError("sessions ask")


class RemoteCatalog(CatalogStore):
    """The catalog of the present leadership; empty until a session has asked for it."""

    def __init__(self, virtual: VirtualTables) -> None:
        super().__init__(RemoteCoordinator(_Nobody(), WriteMemory(0)), virtual)
        self.position = -1
        self._newest = -1

    def belong_to(self, term: int) -> None:
        """Be a copy of the catalog of this leadership from now on."""
        if term != self.term:
            self.term, self.position, self._newest = term, -1, -1

    def hear(self, term: int, position: int) -> None:
        """The leader's catalog has reached a position."""
        if term == self.term:
            self._newest = max(self._newest, position)

    @property
    def is_old(self) -> bool:
        """Whether the leader's is known to be newer."""
        return self.position < self._newest

    async def catch_up(self, leader: Leader) -> None:
        """Take over what has changed at the leader."""
        found = messages.decode_definitions(await leader.ask(Step(Define(self.position))))
        before = self.term, self.position
        if found.whole or found.position > self.position:  # else another session was faster
            changes: list[Change] = await run_preemptible(list, map(_change, each(found.changes)))
            if (self.term, self.position) == before or (self.term == before[0] and found.position > self.position):
                self._take(found, changes)

    def _take(self, found: Definitions, changes: list[Change]) -> None:
        if found.whole:
            self.statistics = decode_statistics(found.statistics)
            self.adopt([(kind, database, row) for kind, database, _, row in changes if row is not None])
        else:
            for database_id, current in list(self._current.items()):
                if any(change.database_id in (0, database_id) for change in changes):
                    self._current[database_id] = current.advanced(changes)
            self._publish_databases(next(iter(self._current.values())), tuple(changes))
            self._use_statistics(decode_statistics(found.statistics))
            self.statistics.clear()  # the snapshots have them, and let go of them with their tables
        self.position = found.position


def _change(known: Definition) -> Change:
    row = known.row
    descriptor: Descriptor | None = None if row is None else codec.decode_row(row)[1]
    return Change(known.kind, known.database, known.id, descriptor)
