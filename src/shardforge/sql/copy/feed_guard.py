"""Ends a change feed if its user loses access to the table, or if the table's name starts to mean another table.

The feed's table lock blocks only DDL on that table. It does not block REVOKE, role changes or renaming the schema. A
`FeedGuard` therefore reads the log of catalog changes alongside the rows. Before the feed emits the changes up to a
timestamp, it calls `advance`, which checks every catalog version up to that timestamp. A user thus never receives
changes from a period in which they could not read the table.

Invariant: a feed advances past a timestamp only after `advance` has checked it. A client can resume a feed from an
emitted timestamp (a *cursor*), and at any such timestamp the name in the COPY statement referred to the feed's table.
"""

from __future__ import annotations

from contextlib import ExitStack

from shardforge.encoding.keys import prefix_end
from shardforge.errors import QueryError, unsupported
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.yielding import run_preemptible
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.catalog.policies import limited_by
from shardforge.sql.catalog.privileges import Need
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.catalog.sharing import journal
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import Node
from shardforge.sql.session.reading import rights
from shardforge.sql.session.settings.defaults import defaults_of
from shardforge.sql.session.settings.names import names_of
from shardforge.sql.session.settings.parameters import PARAMETERS
from shardforge.sql.session.state import SessionState
from shardforge.txn.feeds.feed import Feed, changes

RESTART_HINT = "Restart the feed with INITIAL_SCAN."


def followed_table(session: SessionState, relation: Node) -> Table:
    """Resolve a name to a table that the user may open a change feed on. Raises: 42P01, 42501, 0A000."""
    table = session.catalog.table(relation.get("schemaname"), relation["relname"], session.search_path)
    _require_readable(session, table)
    if table.partitioning is not None:
        raise unsupported("a change feed of a partitioned table", hint="Follow each of its partitions.")
    committed = session.instance.catalog.current(session.database).table_by_id(table.id)
    if committed not in (None, table):  # others commit their rows with the committed definition and storage
        raise unsupported("a change feed of a table that this transaction has altered", hint="Commit first.")
    return table


def _require_readable(session: SessionState, table: Table) -> None:
    access = session.access
    if access is not None:
        if not table.temporary_session:
            access.check((Need("n", table.schema_id, "U"),))
        access.require(table, "r")
        if limited_by(session.catalog, table, access.role) is not None:
            raise unsupported("a change feed of a table whose policies apply to the user")


class _LogKeys:
    """The key range of the catalog log, in the form that `Feed` accepts. Every DDL commit writes a key in it."""

    def whole(self) -> list[Bounds]:
        return [(journal.LOG_PREFIX, prefix_end(journal.LOG_PREFIX))]

    def owner(self) -> None:
        return None

    def infix(self) -> bytes:
        return b""


class FeedGuard:
    """Runs the privilege and name checks of one feed."""

    def __init__(self, session: SessionState, relation: Node, table: Table, log: Feed, then: CatalogSnapshot) -> None:
        self._session = session
        self._relation = relation
        self._table = table
        self._log = log
        self._past_catalog = then
        """The catalog at the position of `_log`."""
        self._checked_version = 0
        """The version of the current catalog that last passed the checks."""
        # No column grant covers attnum 0, so this requires SELECT on the whole table.
        self._needs = (Need("r", table.id, "r", frozenset({0})),)

    @classmethod
    async def open(cls, session: SessionState, relation: Node, table: Table, feed: Feed, stack: ExitStack) -> FeedGuard:
        """Create a guard and check the feed's start position. `stack` closes the guard. Raises: 42501, 0A000."""
        store = session.instance.catalog
        log = await Feed.open(session.coordinator, _LogKeys(), session.instance.spill, feed.position)
        stack.callback(log.close)

        def wake(revision: journal.Revision) -> None:
            if revision.changes:
                feed.wake()

        store.listeners.append(wake)
        stack.callback(store.listeners.remove, wake)
        await store.catch_up()
        guard = cls(session, relation, table, log, await store.past.at(session.catalog, feed.position))
        guard.check_current()
        guard._check_former_name()
        guard._check_then()
        return guard

    async def advance(self, until: Timestamp) -> None:
        """Check every catalog version up to an allocated timestamp, and the current one. Raises: 42501, 0A000."""
        async for batch in changes(self._log, until):
            for change in batch:
                revision = await run_preemptible(journal.entry_of, change.after)
                if revision is not None and revision.changes:
                    await self._session.instance.catalog.reach(revision.position)
                    self._past_catalog = await run_preemptible(self._past_catalog.advanced, revision.changes)
                    self.check_current()
                    self._check_then()
        self.check_current()

    def check_current(self) -> None:
        """Raise 42501 if the user has lost a privilege, and 0A000 if the name no longer refers to the table."""
        session = self._session
        catalog = session.catalog
        if catalog.definitions_version == self._checked_version:
            return
        rights.require_role(session.reader(), catalog)
        _require_readable(session, catalog.table_by_id(self._table.id) or self._table)
        found = self._named(catalog, session.search_path)
        if found is None or found.id != self._table.id:
            raise self._table_changed_error()
        self._checked_version = catalog.definitions_version

    def _check_then(self) -> None:
        reader, current = self._session.reader(), self._session.catalog
        if not reader.is_superuser(current):
            rights.require(reader, self._needs, (), current, self._past_catalog, is_past=True)

    def _check_former_name(self) -> None:
        """Reject a cursor at which the name referred to another table.

        A name that referred to no table is accepted, because the feed's table was then renamed or moved since.
        """
        session, past_catalog = self._session, self._past_catalog
        paths = [names_of(past_catalog, session.settings, session.process_id).path]
        before, now = self._default_path(past_catalog), self._default_path(session.catalog)
        if before != now and session.settings.search_path == now:  # the consumer probably used the old default
            paths.append(names_of(past_catalog, session.settings, session.process_id, before).path)
        for path in paths:
            found = self._named(past_catalog, path)
            if found is not None and found.id != self._table.id:
                raise self._table_changed_error()

    def _default_path(self, catalog: CatalogSnapshot) -> str:
        """Return the search_path that a new session of this login gets from ALTER ROLE and ALTER DATABASE."""
        defaults = session_defaults(catalog.database, self._session.settings.login(catalog))
        return (defaults_of(self._session.instance.live) | defaults).get(
            "search_path", PARAMETERS["search_path"].default
        )

    def _named(self, catalog: CatalogSnapshot, path: tuple[str, ...]) -> Relation | None:
        try:
            return catalog.relation(self._relation.get("schemaname"), self._relation["relname"], path)
        except QueryError:  # there is no such schema
            return None

    def _table_changed_error(self) -> QueryError:
        name = self._relation["relname"]
        return unsupported(f'a change feed across a change of the table that "{name}" names', hint=RESTART_HINT)
