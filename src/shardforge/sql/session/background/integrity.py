"""Runs the integrity check (`sql.ddl.integrity`) on the tables of all databases, each at its own snapshot.

The check compares a table's constraints and indexes with its rows, which can take long. If it held its table locks
throughout, DDL would wait for them, and all writers would queue behind that DDL. The first attempt therefore releases
its locks as soon as it has a snapshot. Later attempts, which are needed only if DDL intervenes, keep their locks.

Invariant: findings are reported only if the definitions were the same before the snapshot and after the last read. This
matters because the keys of a dropped index or a truncated table are removed regardless of open snapshots.
"""

from __future__ import annotations

from typing import Final

from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import each, yield_now
from shardforge.sql.catalog.descriptors import SUPERUSER, Table
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.integrity.findings import Finding, reason_of
from shardforge.sql.ddl.integrity.tables import check_table, tables_involved
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.tables_used import strongest
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.defaults import defaults_of
from shardforge.sql.session.settings.parameters import usable
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.transaction.table_locks import lock_tables

ATTEMPTS: Final = 4
_SETTINGS: Final = {
    "default_transaction_isolation": "repeatable read",
    "default_transaction_read_only": "on",
    "lock_timeout": "30s",
    "row_security": "off",  # a function fails instead of seeing rows filtered by a policy
}
_INHERITED: Final = ("search_path", "timezone", "datestyle", "intervalstyle", "default_text_search_config")
"""Cluster and database defaults that can affect the result of a user-defined function."""


class _PinnedDdl(Ddl):
    """A `Ddl` that keeps its initial catalog, because other sessions may drop the objects that it is reading."""

    @property
    def catalog(self) -> CatalogSnapshot:
        """The catalog that matches the snapshot."""
        return self._read


class IntegrityCheck:
    """One integrity check of all non-temporary tables that exist when it starts."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self.findings: list[Finding] = []
        self.tables = 0
        self.checked = 0

    async def run(self) -> None:
        """Check the tables one at a time. The caller must run this preemptibly. Raises DatabaseError."""
        store = self._instance.catalog
        await store.catch_up()
        catalogs = [store.current(database.name) for database in store.databases()]
        tables = [(one, table) for one in catalogs for table in each(list(one.tables())) if not table.temporary_session]
        self.tables = len(tables)
        for catalog, table in tables:
            try:
                self.findings += await self._check(catalog.database.id, table.id)
            except DatabaseError as error:
                if self._involved(catalog.database.id, table.id):
                    schema = catalog.schema_by_id(table.schema_id)
                    names = catalog.database.name, "" if schema is None else schema.name, table.name
                    self.findings.append(Finding("unchecked", *names, "table", table.name, reason_of(error)))
            self.checked += 1
            await yield_now()

    def _involved(self, database: int, oid: int) -> list[Table]:
        catalog = self._instance.catalog.snapshot_of(database)
        return [] if catalog is None else tables_involved(catalog, oid)

    async def _check(self, database: int, oid: int) -> list[Finding]:
        for attempt in range(ATTEMPTS):
            catalog = self._instance.catalog.snapshot_of(database)
            if catalog is None:
                return []
            session = self._session(catalog)
            findings = await followed_by(self._attempt(session, oid, keeps_locks=attempt > 0), session.close)
            if findings is not None:
                return findings
        raise QueryError("its definition changed during every attempt", "55006")

    def _session(self, catalog: CatalogSnapshot) -> Session:
        role = catalog.role_by_id(SUPERUSER)
        assert role is not None, "the first role cannot be dropped"
        defaults = defaults_of(self._instance.live) | usable(session_defaults(catalog.database, role))
        inherited = {name: value for name, value in defaults.items() if name.lower() in _INHERITED}
        settings = Settings({"session_authorization": role.name, **inherited, **_SETTINGS})
        session = Session(self._instance, user=role.name, database=catalog.database.name, settings=settings)
        self._instance.remove(session)  # not counted as a database user, so DROP DATABASE does not wait for it
        session.adopt_transaction_defaults()
        session.muted = True
        return session

    async def _attempt(self, session: Session, oid: int, *, keeps_locks: bool) -> list[Finding] | None:
        """Check a table once. Returns None if concurrent DDL invalidated the attempt."""
        store = self._instance.catalog
        session.begin_statement("")
        context = begin_ddl(session)
        tables = await self._lock_involved(session, oid)
        if not tables:
            return []
        defined = store.changed
        if await context.transaction.read_timestamp() < defined:
            return None
        ddl = _PinnedDdl(context)
        if tables_involved(ddl.catalog, oid) != tables:
            return None
        if not keeps_locks:
            store.locks.release_since(session.lock_owner, {})
        findings = await check_table(ddl, tables[0])
        await store.catch_up()
        return findings if self._involved(session.database_id, oid) == tables else None

    async def _lock_involved(self, session: Session, oid: int) -> list[Table]:
        """Lock the tables involved in a check. It holds no locks while waiting, so it cannot deadlock with DDL."""
        locks, owner = self._instance.catalog.locks, session.lock_owner
        while True:
            tables = self._involved(session.database_id, oid)
            uses = strongest([(table, TableLockMode.ACCESS_SHARE) for table in tables])
            busy = next((use for use in uses if not locks.try_acquire(owner, use.table, use.mode)), None)
            if busy is None:
                return tables
            locks.release_since(owner, {})
            await lock_tables(session, [busy])
