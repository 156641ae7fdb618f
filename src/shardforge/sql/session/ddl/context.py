"""Implements the interface through which DDL uses its session. `sql.ddl` declares it and never imports a session."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

from shardforge.scheduler.yielding import ROWS
from shardforge.sql.bulk.choice import Chooser
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.catalog.descriptors import Role, Table
from shardforge.sql.catalog.kinds import Change, Descriptor
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.ddl.events.record import Record, Step
from shardforge.sql.execute import ExecContext
from shardforge.sql.extensions.folder import Folder
from shardforge.sql.functions.system.other_sessions import check_may_interrupt
from shardforge.sql.session.ddl.restricted import as_owner
from shardforge.sql.session.ddl.scripts import run_script
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.statistics.renewal import Renewer
from shardforge.storage.process_folders import machine_directory
from shardforge.txn.coordinator import Transaction

ENDING_SECONDS: Final = 5.0
"""How long DROP DATABASE waits for sessions that use it, as PostgreSQL does."""


class SessionDdl:
    """Exposes the session's transaction, catalog (including uncommitted changes), settings and notices to DDL."""

    def __init__(self, session: SessionState) -> None:
        self.session = session

    @property
    def transaction(self) -> Transaction:
        """The transaction that the change is part of."""
        return self.session.transaction()

    @property
    def catalog(self) -> CatalogSnapshot:
        """The catalog with this transaction's changes."""
        return self.session.catalog

    @catalog.setter
    def catalog(self, changed: CatalogSnapshot) -> None:
        if self.session.stale is None:  # a stale-read session only locks tables, and keeps its own catalog
            self.session.change_catalog(changed)

    @property
    def search_path(self) -> tuple[str, ...]:
        """The schemas in which names are looked up."""
        return self.session.search_path

    @property
    def store(self) -> CatalogStore:
        """The node's catalog."""
        return self.session.instance.catalog

    @property
    def workers(self) -> Workers | None:
        """The worker processes for bulk work."""
        return self.session.instance.workers

    @property
    def bulk(self) -> Chooser:
        """Chooses how the session's bulk work runs."""
        return self.session.bulk

    @property
    def renewer(self) -> Renewer | None:
        """The background job that refreshes table statistics."""
        return self.session.instance.renewer

    @property
    def statement_us(self) -> int:
        """When the statement began, in microseconds since 1970."""
        return self.session.statement_us

    @property
    def lock_owner(self) -> LockOwner:
        """The holder of this transaction's table locks."""
        return self.session.lock_owner

    @property
    def session_id(self) -> int:
        """The session's process id, which is part of the name of its temporary schema."""
        return self.session.process_id

    @property
    def user(self) -> str:
        """The role that will own newly created objects."""
        return self.session.settings.user

    @property
    def runs_python(self) -> bool:
        """Whether Python functions may be created."""
        return self.session.runs_python

    @property
    def search_files(self) -> Path | None:
        """The directory of text search dictionary files, or None if the node stores nothing on disk."""
        config = self.session.instance.config
        if config.storage.engine == "memory":
            return None
        return machine_directory(Path(config.cluster.data_directory)) / "tsearch_data"

    @property
    def session_user(self) -> str:
        """The role that SESSION_USER names."""
        return self.session.settings.session_user

    @property
    def access(self) -> Access | None:
        """The current role's privileges, or None if it is unrestricted."""
        return self.session.access

    @property
    def in_block(self) -> bool:
        """Whether the session is in a transaction block."""
        return self.session.in_block

    @property
    def shares_transaction(self) -> bool:
        """Whether the statement is in a transaction block or a multi-statement query."""
        return self.session.shares_transaction

    @property
    def in_body(self) -> bool:
        """Whether the statement is part of a routine's body."""
        return self.session.routines.running

    @property
    def execution(self) -> ExecContext:
        """The context in which expressions over rows are evaluated."""
        return self.session.context()

    @property
    def restricted(self) -> bool:
        """Whether the statement is run by code inside `as_owner`."""
        return self.session.settings.restricted

    @contextmanager
    def labels_of(self, catalog: CatalogSnapshot) -> Iterator[None]:
        """Temporarily resolve enum labels against another catalog."""
        settings = self.session.settings
        functions = CatalogFunctions(catalog, self.search_path, settings)
        previous, settings.catalog_now = settings.catalog_now, lambda: functions
        try:
            yield
        finally:
            settings.catalog_now = previous

    def as_owner(self, table: Table) -> AbstractContextManager[None]:
        """Return a context in which code runs as the table's owner, in a security-restricted operation."""
        return as_owner(self.session, table)

    @property
    def extensions(self) -> Folder:
        """The extensions that this node can install."""
        return Folder(self.session.instance.config)

    @property
    def installing(self) -> int:
        """The oid of the extension whose script is running, or 0."""
        return self.session.installing

    async def run_script(self, extension: int, file: str, text: str, path: Sequence[str], role: Role | None) -> None:
        """Run a script of an extension in this transaction."""
        await run_script(self.session, extension, file, text, path, role)
        self.transaction.begin_statement()

    @property
    def record(self) -> Record | None:
        """Collects what the statement does for event triggers. None if none can fire."""
        return self.session.ddl_record

    def report_changes(
        self, before: CatalogSnapshot, after: CatalogSnapshot, changes: Iterable[tuple[Change, Descriptor | None]]
    ) -> None:
        """Report changes, each with its old descriptor, to `record` and the auditor.

        Raises: 42501 if they would stop an audit.
        """
        record, is_audited = self.record, self.session.settings.audit is not None
        listed = list(changes) if record is not None or is_audited else []
        if is_audited:
            self.session.auditor.review_changes(before, after, listed)
        if record is not None:
            record.commands[-1].steps += [Step(before, old, change.descriptor) for change, old in listed]

    async def sessions_left(self, database: str) -> int:
        """Return how many other sessions use a database, after a short wait for those that are about to end."""
        return await self.session.backends.using(database, self.session.process_id, ENDING_SECONDS)

    async def end_sessions(self, database: str) -> None:
        """Terminate the sessions that use a database. Raises 42501 first if the role may not terminate all of them."""
        backends = self.session.backends
        users = await backends.users_of(database)
        for user in users.values():
            check_may_interrupt(self.access, user, terminate=True)
        await asyncio.gather(*(backends.interrupt(pid, (user, 0), terminate=True) for pid, user in users.items()))

    @property
    def createrole_self_grant(self) -> str:
        """The options with which the user is granted membership in the roles that it creates."""
        return self.session.settings.show("createrole_self_grant")

    @property
    def password_encryption(self) -> str:
        """The method by which new passwords are hashed."""
        return self.session.settings.show("password_encryption")

    @property
    def settings(self) -> Settings:
        """The session's settings."""
        return self.session.settings

    @property
    def checks_bodies(self) -> bool:
        """Whether the setting check_function_bodies is on."""
        return self.session.settings.show("check_function_bodies") == "on"

    def notice(self, severity: str, sqlstate: str, message: str, *, detail: str = "", hint: str = "") -> None:
        """Queue a notice for the client."""
        self.session.notice(severity, sqlstate, message, detail=detail, hint=hint)
        if len(self.session.notices) > ROWS:  # sending thousands at the end would block the event loop
            self.session.channels.speak()


def begin_ddl(session: SessionState) -> SessionDdl:
    """Begin a DDL statement in the session's transaction, and return its context."""
    context = session.context()
    context.transaction = session.transaction()
    context.transaction.begin_statement()
    return SessionDdl(session)
