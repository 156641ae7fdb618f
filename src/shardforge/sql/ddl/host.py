"""Defines the interface that DDL needs from its session. `sql.session.ddl.context` implements it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol

from shardforge.sql.bind.environment import BindSettings
from shardforge.sql.catalog.descriptors import (
    Role,
    Table,
)
from shardforge.sql.catalog.kinds import Change, Descriptor
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.ddl.events.record import Record
from shardforge.sql.extensions.folder import Folder
from shardforge.txn.coordinator import Transaction

if TYPE_CHECKING:
    from pathlib import Path

    from shardforge.sql.bulk.choice import Chooser
    from shardforge.sql.bulk.workers import Workers
    from shardforge.sql.statistics.renewal import Renewer


class DdlContext(Protocol):
    """The session's state and services, as used by DDL."""

    catalog: CatalogSnapshot
    """The catalog, including this transaction's uncommitted changes. DDL replaces it after each change."""

    @property
    def transaction(self) -> Transaction: ...
    @property
    def search_path(self) -> tuple[str, ...]: ...
    @property
    def settings(self) -> BindSettings: ...
    @property
    def createrole_self_grant(self) -> str: ...
    @property
    def password_encryption(self) -> str: ...
    @property
    def checks_bodies(self) -> bool:
        """Whether CREATE FUNCTION validates the function body."""
        ...

    @property
    def store(self) -> CatalogStore: ...
    @property
    def workers(self) -> Workers | None:
        """The pool of worker processes for index builds, rewrites and validation, if there is one."""
        ...

    @property
    def bulk(self) -> Chooser: ...
    @property
    def renewer(self) -> Renewer | None: ...
    @property
    def statement_us(self) -> int: ...
    @property
    def lock_owner(self) -> LockOwner: ...
    @property
    def session_id(self) -> int: ...
    @property
    def user(self) -> str: ...
    @property
    def session_user(self) -> str: ...
    @property
    def runs_python(self) -> bool:
        """Whether Python functions may be created."""
        ...

    @property
    def search_files(self) -> Path | None:
        """The directory of files for text search dictionaries."""
        ...

    @property
    def access(self) -> Access | None:
        """The user's privileges, or None if they are unrestricted."""
        ...

    @property
    def in_block(self) -> bool: ...
    @property
    def shares_transaction(self) -> bool: ...
    @property
    def in_body(self) -> bool:
        """Whether the statement is part of a routine's body."""
        ...

    @property
    def execution(self) -> Any:
        """The executor's context, for expressions over rows (defaults, index expressions, checks)."""
        ...

    @property
    def restricted(self) -> bool:
        """Whether the statement is running inside `as_owner`."""
        ...

    def labels_of(self, catalog: CatalogSnapshot) -> AbstractContextManager[None]:
        """Temporarily resolve enum labels in another catalog snapshot."""
        ...

    def as_owner(self, table: Table) -> AbstractContextManager[None]:
        """Temporarily run as the table's owner, and prevent the owner's code from changing session state."""
        ...

    @property
    def extensions(self) -> Folder: ...
    @property
    def installing(self) -> int:
        """The oid of the extension whose script is running, or 0."""
        ...

    async def run_script(self, extension: int, file: str, text: str, path: Sequence[str], role: Role | None) -> None:
        """Run an extension's script with the given search path, as `role` if one is given."""
        ...

    @property
    def record(self) -> Record | None:
        """Collects what the statement does for event triggers. None if none can fire."""
        ...

    def report_changes(
        self, before: CatalogSnapshot, after: CatalogSnapshot, changes: Iterable[tuple[Change, Descriptor | None]]
    ) -> None:
        """Report changes, each with its old descriptor, to `record` and the audit log. Raises: 42501."""
        ...

    async def sessions_left(self, database: str) -> int:
        """Count the other sessions that remain connected to a database."""
        ...

    async def end_sessions(self, database: str) -> None:
        """Terminate the sessions connected to a database on all nodes. Raises: 42501."""
        ...

    def notice(self, severity: str, sqlstate: str, message: str, *, detail: str = "", hint: str = "") -> None: ...
