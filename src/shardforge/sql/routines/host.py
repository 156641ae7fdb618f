"""Defines the interface through which a running routine body accesses its session.

`recorded` runs a binding function, and returns its result together with the catalog objects and settings that it
depended on. `holds` tests whether such dependencies are still valid. `names` returns the same object until name
resolution changes, and `scope` is a cache key for that state. `try_run` tries to run a statement on a fast path, and
returns None if `run` is needed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from shardforge.errors import DatabaseError
from shardforge.sql.bind.environment import BindEnvironment, Variables
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.parse import Statement
from shardforge.txn.coordinator import Transaction

TRANSACTION_MODES: Final = ("transaction_isolation", "transaction_read_only", "transaction_deferrable")
"""The settings that AND CHAIN carries over to the next transaction."""


class Host(Protocol):
    """A session, as routines see it."""

    status: str
    cursors: dict[str, Any]
    savepoints: Any
    settings: Any
    routines: Any
    channels: Any
    auditor: Any

    def count_failure(self, error: DatabaseError) -> None: ...
    @property
    def runs_python(self) -> bool: ...
    @property
    def catalog(self) -> CatalogSnapshot: ...
    @property
    def access(self) -> Access | None: ...
    @property
    def search_path(self) -> tuple[str, ...]: ...
    @property
    def in_block(self) -> bool: ...
    def context(self) -> ExecContext: ...
    def account(self) -> Account: ...
    def names(self) -> object: ...
    def scope(self) -> tuple[object, ...]: ...
    def recorded[T](self, bind: Callable[[BindEnvironment], T]) -> tuple[T, Any]: ...
    def holds(self, dependencies: Any) -> bool: ...
    def transaction(self) -> Transaction: ...
    def prepare_parsed(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        catalog: CatalogSnapshot | None = None,
        variables: Variables | None = None,
    ) -> Any: ...
    def prepare_part(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        variables: Variables | None = None,
        *,
        part: str | None,
        lifts: bool = True,
    ) -> Any: ...
    def try_run(self, prepared: Any, params: Sequence[Any]) -> Any: ...
    async def run(
        self, prepared: Any, params: Sequence[Any] = (), wanted: int = 0, *, declined: bool = False
    ) -> Any: ...
    async def commit(self, *, midway: bool = False) -> bool: ...
    async def rollback(self) -> None: ...
    def note_irreversible(self) -> None: ...
    def keep_time(self) -> None: ...
    def notice(self, severity: str, sqlstate: str, message: str, **fields: Any) -> None: ...
