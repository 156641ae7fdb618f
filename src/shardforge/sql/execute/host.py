"""Defines the interface that the executor requires of its session (`ExecContext.session`).

Each protocol lists only what the executor uses. Its docstring names the implementing class, which documents the
methods. This module is not compiled, so compiled code accepts any object for these types, including a stand-in.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol

from shardforge.scheduler.budget import Budget
from shardforge.sql.catalog.descriptors import Trigger
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.catalog.sequences import SequenceState
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.execute.row_finder import RowHints
from shardforge.sql.execute.vector_search import VectorSearch
from shardforge.sql.plan.table_changes import TableChange
from shardforge.storage.spill import SpillSpace
from shardforge.telemetry.usage import DatabaseCounts, Usage

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.triggers import Event


class ExecHost(Protocol):
    """The executor's view of a session (`Session`)."""

    counts: DatabaseCounts
    irreversible_calls: int
    lock_owner: LockOwner
    overlay: CatalogSnapshot | None
    sequences: SequenceState

    @property
    def catalog(self) -> CatalogSnapshot: ...
    @property
    def cursors(self) -> Mapping[str, OpenCursor]: ...
    @property
    def routines(self) -> TriggerCalls: ...
    @property
    def savepoints(self) -> Savepoints: ...
    @property
    def settings(self) -> Undoable: ...
    @property
    def channels(self) -> Undoable: ...
    @property
    def advisory(self) -> AdvisoryJournal: ...
    @property
    def instance(self) -> Instance: ...
    async def audit_use(self, kind: str, needs: tuple[Need, ...]) -> None: ...
    def virtual_context(self) -> VirtualContext: ...
    async def reach_partition(self, oid: int, known: PlannedPartition | None, *, updates: bool) -> PlannedPartition: ...


class OpenCursor(Protocol):
    """An SQL cursor of the session (`Cursor`). A retry cannot rewind it."""

    position: int


class HasCatalog(Protocol):
    """A session or a DDL statement."""

    @property
    def catalog(self) -> CatalogSnapshot: ...


class PlannedPartition(Protocol):
    """The plan for a partition that an INSERT first reached at run time (`preparing/late_partitions.py`)."""

    @property
    def change(self) -> TableChange: ...


class TriggerCalls(Protocol):
    """Evaluates trigger conditions and calls trigger functions (`Routines`)."""

    async def applies(self, trigger: Trigger, event: Event) -> bool: ...
    async def fire(self, trigger: Trigger, event: Event) -> Any: ...
    def reads_old_xmin(self, trigger: Trigger) -> bool: ...
    def in_key_action(self, owner: int) -> AbstractContextManager[None]: ...


class Savepoints(Protocol):
    """The transaction's savepoints. A statement uses one to undo a failed attempt before it retries."""

    def begin(self, name: str) -> None: ...
    def release(self, name: str) -> None: ...
    async def undo_keeping_locks(self, name: str) -> None: ...


class Undoable(Protocol):
    """Session state that a failed attempt can roll back without a savepoint (`Settings`, `SessionChannels`)."""

    def mark(self) -> Any: ...
    def rollback_to(self, mark: Any) -> None: ...


class AdvisoryJournal(Protocol):
    """An ordered log of advisory lock operations, used to release a failed attempt's locks (`SessionLocks`)."""

    journal: list[tuple[bytes, bool, int]]

    def take_back(self, first: int, last: int) -> None: ...


class Instance(Protocol):
    """The state shared by all sessions of one process."""

    catalog: CatalogStore
    budget: Budget
    spill: SpillSpace
    usage: Usage
    row_hints: RowHints

    @property
    def vectors(self) -> VectorSearch | None: ...
