"""What a DDL statement asks of its session. `sql.session.ddl.context` provides it."""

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
from shardforge.sql.extensions.folder import Folder
from shardforge.txn.coordinator import Transaction

if TYPE_CHECKING:
    from pathlib import Path

    from shardforge.sql.bulk.choice import Chooser
    from shardforge.sql.bulk.workers import Workers
    from shardforge.sql.statistics.renewal import Renewer


class DdlContext(Protocol):
    """The session as DDL sees it."""

    catalog: CatalogSnapshot
    """The catalog, own uncommitted changes included; DDL assigns the changed one."""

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
        """Whether CREATE FUNCTION reads what it is given."""
        ...

    @property
    def store(self) -> CatalogStore: ...
    @property
    def workers(self) -> Workers | None:
        """The workers for bulk work."""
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
        """Whether functions in Python may be made."""
        ...

    @property
    def search_files(self) -> Path | None:
        """The folder with files for dictionaries."""
        ...

    @property
    def access(self) -> Access | None:
        """The user's access rights; None: they are unlimited."""
        ...

    @property
    def in_block(self) -> bool: ...
    @property
    def shares_transaction(self) -> bool: ...
    @property
    def in_body(self) -> bool:
        """Whether the statement is one of a routine's body."""
        ...

    @property
    def execution(self) -> Any:
        """The executor's context, for expressions over rows (defaults, index expressions, checks)."""
        ...

    @property
    def restricted(self) -> bool:
        """Whether the statement is run by code inside `as_owner`."""
        ...

    def labels_of(self, catalog: CatalogSnapshot) -> AbstractContextManager[None]:
        """Let the settings read the labels of enums from another catalog meanwhile."""
        ...

    def as_owner(self, table: Table) -> AbstractContextManager[None]:
        """Let the table's owner be the current user meanwhile, and keep the owner's code from changing the session."""
        ...

    @property
    def extensions(self) -> Folder: ...
    @property
    def installing(self) -> int:
        """The oid of the extension whose script runs, or 0."""
        ...

    async def run_script(self, extension: int, file: str, text: str, path: Sequence[str], role: Role | None) -> None:
        """Run a script of an extension with a search path, and as another role if one is given."""
        ...

    def audit_changes(
        self, before: CatalogSnapshot, after: CatalogSnapshot, changes: Iterable[tuple[Change, Descriptor | None]]
    ) -> None:
        """Show the audit log some changes, each with the former descriptor. Raises: 42501 if they end an audit."""
        ...

    async def sessions_left(self, database: str) -> int:
        """How many other sessions use a database, and go on doing so."""
        ...

    async def end_sessions(self, database: str) -> None:
        """End the sessions that use a database, at all nodes. Raises: 42501."""
        ...

    def notice(self, severity: str, sqlstate: str, message: str, *, detail: str = "", hint: str = "") -> None: ...
