"""Defines `SessionState`: a session's settings, catalog view, open transaction, prepared statements and cursors.

`Session` extends it with statement execution and the ending of transactions. The modules that `Session` calls take a
`SessionState` when they need more than a few plain arguments. They call back only through `SessionState.runner`.
"""

from __future__ import annotations

from typing import Any

from shardforge.errors import DatabaseError, QueryError, TransactionError
from shardforge.scheduler.yielding import wait_here
from shardforge.sql.bulk.choice import Chooser
from shardforge.sql.catalog.privileges import Access, Need
from shardforge.sql.catalog.roles import READ_ALL_STATS
from shardforge.sql.catalog.sequences import SequenceState
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.events.record import Record
from shardforge.sql.execute import ExecContext
from shardforge.sql.execute.constraints.details import Viewer
from shardforge.sql.execute.host import ExecHost
from shardforge.sql.execute.reshaping import ReshapedError
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.host import DdlEvent, FunctionHost
from shardforge.sql.routines.calls import Routines
from shardforge.sql.session.audit.auditor import Auditor
from shardforge.sql.session.cluster.backends import Backends
from shardforge.sql.session.cluster.statements import Statements
from shardforge.sql.session.cluster.statistics import Statistics
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.process import UNIX_EPOCH_TO_2000_US, Origin, Process
from shardforge.sql.session.reading import as_of
from shardforge.sql.session.reading.gaps import GapNotices
from shardforge.sql.session.reading.rights import Reader
from shardforge.sql.session.reading.stale_reads import StaleReading
from shardforge.sql.session.results.cursors import Cursor
from shardforge.sql.session.runner import Runner
from shardforge.sql.session.settings.names import NameScope, names_of
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.shared.channels import SessionChannels
from shardforge.sql.session.shared.sequence_use import SequenceUse
from shardforge.txn.coordinator import Coordinator, Isolation, Transaction

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client


class SessionState(Process):
    """A session's data and the lookups on it. It can begin a transaction, but cannot end one or run statements."""

    runner: Runner
    routines: Routines
    """`runner` and `routines` both run statements, so the subclass `Session` sets them."""
    function_host: FunctionHost
    exec_host: ExecHost
    """The full `Session`, through the interfaces that SQL functions and the executor use."""

    def __init__(
        self,
        instance: Instance,
        process_id: int,
        user: str,
        database: str,
        secret: bytes,
        origin: Origin,
        settings: Settings,
    ) -> None:
        database_id = instance.catalog.current(database).database.id
        counts = instance.counts_of(database_id)
        super().__init__(process_id, user, database, secret, origin, settings, counts, instance.clock.wall_us())
        self.instance = instance
        self.database_id = database_id
        """Distinguishes the session's database from a later one with the same name."""
        self.has_lasting_effects = False
        """Whether the statement did something that rollback cannot undo: it committed, or changed a session lock."""
        self.irreversible_calls = 0
        """The number of function calls with effects that a retry of their statement could neither undo nor replay."""
        self.has_committed = False
        """Whether anything may have been committed since the session began, or since `clear_for_reuse`."""
        self.has_repeated_key = False
        """Whether a transaction was discarded because its commit (idempotency) key was already committed."""
        self.has_shown_writes = False
        """Whether the client has received rows that may depend on the transaction's own writes."""
        self.coordinator: Coordinator = instance.store.coordinator
        self.passes_gate = True
        """Whether the session is subject to the write gate, which blocks writes on a standby or demoted cluster."""
        self.prepared: dict[str, Prepared] = {}
        self.cursors: dict[str, Cursor] = {}
        self.notices: list[tuple[str, DatabaseError]] = []
        self.muted = False
        """Whether the session is running a statement of its own, which sends no notices and fires no event triggers."""
        self.ddl_record: Record | None = None
        """What the running DDL statement has done so far, if event triggers may ask for it."""
        self.ddl_event: DdlEvent | None = None
        """The event whose trigger is running."""
        self.installing = 0
        """The oid of the extension whose script is running, or 0. Meanwhile only WARNING and INFO notices are sent."""
        self.auditor = Auditor(self)
        self.backends = Backends(instance)
        self.statements = Statements(instance)
        self.statistics = Statistics(instance)
        self.config_changes = instance.live.changes
        """The version of the node's configuration that the session's defaults were taken from."""
        self._modes = settings.modes
        """The transaction modes at the time that the transaction began."""
        self._context: ExecContext | None = None
        self._context_version = 0
        """The catalog version at the last call of `statement_context`."""
        self._catalog_functions: CatalogFunctions | None = None
        self._functions_for: NameScope | None = None
        self._known_names: NameScope | None = None
        self.stale = StaleReading(instance, settings, self._current_catalog, self.reader) if instance.is_stale else None
        """The state of stale reads, if the session's instance serves stale reads."""
        self.bulk = Chooser(instance.workers, settings.bulk_work)
        self.sequences = SequenceState(settings, SequenceUse(self, instance.catalog, self._current_catalog))
        self.channels = SessionChannels(instance.channels, database, process_id, self._begin_for_channels)
        self._gaps = GapNotices(instance, self._viewer, self._current_catalog, self.notice)
        settings.follow_database(instance.catalog.current(database).database)
        settings.catalog_now = self.catalog_functions
        if self.stale is not None:
            settings.present_catalog = self.stale.present
        settings.follows = instance.is_stale and not instance.standby
        if self.is_barred:
            self.adopt_transaction_defaults()

    def renew(self, process_id: int, origin: Origin) -> None:
        """Reuse this session for another client, whose identity is then used for auditing and notifications."""
        super().renew(process_id, origin)
        instance = self.instance
        self.started_us = self.state_us = self.statement_us = instance.clock.wall_us()
        self.auditor = Auditor(self)
        self.channels = SessionChannels(instance.channels, self.database, process_id, self._begin_for_channels)
        self.adopt_transaction_defaults()

    def clear_for_reuse(self) -> None:
        """Clear the state that could leak to the next user of a pooled session, where clearing it is cheap."""
        self.has_committed = self.has_repeated_key = False
        self.settings.forget_custom()
        self.routines.reset_portal_numbers()
        self.sequences.forget()
        self.statistics.forget()
        self._gaps.forget()
        if self._context is not None:
            self._context.eval.random = self.instance.random

    def forget_statement(self) -> None:
        """Drop the text, the values and the notices of the last statement, which may be large."""
        self.state, self.query = "idle", ""
        self.notices.clear()
        if self._context is not None:
            self._context.params = ()
            self._context.outer.clear()

    # ------------------------------------------------------------ catalog

    @property
    def catalog(self) -> CatalogSnapshot:
        """The catalog that statements are currently bound against."""
        if self.stale is not None and self.stale.schema is not None:
            return self.stale.schema
        if self.overlay is not None:
            self.overlay = self.instance.catalog.refresh(self.overlay)
            return self.overlay
        committed = self.instance.catalog.snapshot_of(self.database_id)
        if committed is None:
            raise QueryError(f'database "{self.database}" does not exist', "3D000")
        return committed

    @property
    def search_path(self) -> tuple[str, ...]:
        """The effective search path."""
        return self.names().path

    @property
    def access(self) -> Access | None:
        """The current user's privileges, or None if the user is unrestricted."""
        return self.names().access

    def count_failure(self, error: DatabaseError) -> None:
        """Count an error for pg_stat_database. Called where the error is finally handled: the protocol or a handler."""
        self.counts.count_failure(error.sqlstate, self.instance.clock.wall_us())

    def may_watch(self, user: str) -> bool:
        """Whether the current user is allowed to see the activity of another role's sessions."""
        access = self.access
        if access is None or READ_ALL_STATS in access.roles:
            return True
        role = self.catalog.role_named(user)
        return role is not None and role.id in access.roles

    def names(self) -> NameScope:
        """Return the current name resolution scope. The same object is returned until the scope changes."""
        catalog, known = self.catalog, self._known_names
        if known is None or known.catalog is not catalog or known.settings_version != self.settings.meaning_version:
            self.settings.follow_database(catalog.database)
            is_past = self.stale is not None and self.stale.schema is not None
            self.settings.follow_roles(self.instance.catalog.role_snapshot() if is_past else catalog)
            known = self._known_names = names_of(catalog, self.settings, self.process_id)
        return known

    def invalidate_privileges(self) -> None:
        """Force the user's privileges to be recomputed, even though the catalog used for binding is unchanged."""
        self._known_names = None

    def forget_catalog(self) -> None:
        """Drop all references to catalog snapshots. The dropped objects are rebuilt on demand."""
        self._context = self._catalog_functions = None
        self._known_names = self._functions_for = None

    def note_irreversible(self) -> None:
        """Prevent the running statement from being retried."""
        self.irreversible_calls += 1
        self.has_lasting_effects = True

    def scope(self) -> tuple[object, ...]:
        """Return the name resolution scope, which is part of the cache key of a compiled routine body."""
        return self.names().scope

    def holds(self, dependencies: Dependencies, names: NameScope | None = None) -> bool:
        """Whether the recorded dependencies are still valid: the objects and settings are unchanged since binding."""
        names = names or self.names()
        if dependencies is names.held:
            return True
        if dependencies.scope != names.scope:
            shared, temp_schema = names.shared, names.temporary
            if shared is None or temp_schema is None or dependencies.scope != shared.scope:
                return False
            if dependencies.touches(names.catalog, temp_schema):
                return False
        return dependencies.checked == names.version or not dependencies.broken_by(names.catalog)

    def is_fresh(self, prepared: Prepared) -> bool:
        """Whether a statement's plan is still valid."""
        return self.holds(prepared.dependencies)

    def is_current(self, prepared: Prepared) -> bool:
        """Whether the plan is valid and no definition has changed since the last `statement_context`.

        The second condition matters because a row value may refer to any object, even one that the plan does not use.
        """
        return self.has_same_catalog() and self.is_fresh(prepared)

    def has_same_catalog(self) -> bool:
        """Whether no definition has changed since the last `statement_context`."""
        return self._context_version == self.names().version

    def refreshed(self, prepared: Prepared) -> Prepared:
        """Return `prepared`, or a replanned version if the catalog or settings that it depends on have changed.

        Raises ReshapedError if replanning changes the result columns.
        """
        if not prepared.has_plan or self.is_fresh(prepared):
            return prepared
        replanned = self.runner.prepare_again(prepared)
        if replanned.shape != prepared.shape:
            raise ReshapedError(prepared, replanned)
        return self.runner.for_values(replanned, prepared.chosen_for) if prepared.is_chosen else replanned

    def _viewer(self) -> Viewer:
        return Viewer(self.access, (self._context or self.context()).eval)

    def _current_catalog(self) -> CatalogSnapshot:
        return self.catalog

    # ------------------------------------------------------------ contexts

    @property
    def runs_python(self) -> bool:
        """Whether Python functions are enabled on this node."""
        return self.instance.config.sql.python_functions

    @property
    def ended(self) -> bool:
        """Whether the session has ended."""
        return self.instance.sessions.get(self.process_id) is not self

    def notice(self, severity: str, sqlstate: str, message: str, **fields: Any) -> None:
        """Queue a notice for the client. `fields` are the same optional fields that an error has."""
        if not self.muted and (not self.installing or severity in ("WARNING", "INFO")):
            self.notices.append((severity, QueryError(message, sqlstate, **fields)))

    def context(self, names: NameScope | None = None) -> ExecContext:
        """Return the execution context. It is created once, and updated for each statement."""
        context = self._context
        if context is None:
            evaluation = EvalContext(
                settings=self.settings,
                session=self.function_host,
                clock=self.instance.clock,
                random=self.instance.random,
            )
            context = self._context = ExecContext(
                session=self.exec_host,
                coordinator=self.coordinator,
                eval=evaluation,
                row_numbers=self.instance.catalog.row_numbers,
                work_memory=self.instance.config.sql.work_memory,
            )
        settings, known = self.settings, context.eval
        context.large = self.instance.columnar if settings.columnar else None
        known.transaction_us = self.transaction_us - UNIX_EPOCH_TO_2000_US
        known.statement_us = self.statement_us - UNIX_EPOCH_TO_2000_US
        known.catalog = self.catalog_functions(names)
        return context

    def change_catalog(self, changed: CatalogSnapshot) -> None:
        """Install the catalog produced by the transaction's DDL, and signal the change to running statements."""
        self.overlay = changed
        if self._context is not None:
            self._context.ddl_count += 1

    def take_keys_read(self) -> int:
        """Return the number of keys that the session's scans have read since the last call."""
        context = self._context
        if context is None:
            return 0
        keys = context.keys_read
        context.keys_read = 0
        return keys

    def key_at_cursor(self, cursor: str, table: int, place: int, name: str) -> object:
        """Return one component of the key of a cursor's current row, for WHERE CURRENT OF. Raises: 34000, 24000."""
        found = self.cursors.get(cursor)
        if found is None:
            raise QueryError(f'cursor "{cursor}" does not exist', "34000")
        return found.places.key_of(cursor, table, place, name)

    def account(self) -> Account:
        """Create a memory account for rows that outlive their execution. The caller must close it."""
        context = self._context
        return (self.context() if context is None else context).account()

    def check_privileges(self, prepared: Prepared, names: NameScope | None = None) -> None:
        """Raise 42501 unless the current user may run this statement.

        For stale reads, `StaleReading.refusal` also checks the current privileges.
        """
        access = (names or self.names()).bound_access
        if access is not None:
            access.check(prepared.needs)

    def reader(self) -> Reader:
        """Return the roles that the session reads as, for a privilege check against another catalog version."""
        catalog = self.catalog
        session_user, user = self.settings.own_roles(catalog)
        return Reader(session_user.id, user.id, self.settings.acting_role(catalog).id, self.routines.definers())

    async def past_catalog(self) -> CatalogSnapshot | None:
        """Return the catalog at a historical transaction's timestamp, if privileges must be checked there too."""
        transaction = self.transaction()
        if not transaction.names_past or self.reader().is_superuser(self.catalog):
            return None
        timestamp, store = await transaction.read_timestamp(), self.instance.catalog
        if store.changed <= timestamp and self.overlay is None:  # its own uncommitted grants do not apply to the past
            return None
        return await store.past.at(self.catalog, timestamp)

    async def audit_use(self, kind: str, needs: tuple[Need, ...]) -> None:
        """Report to the audit log, if enabled, which relations the running statement is about to read or write."""
        if self.settings.audit is not None:
            await self.auditor.log_use(kind, needs)

    def statement_context(self, names: NameScope | None = None) -> ExecContext:
        """Return the context for a new statement, and record the catalog version for `has_same_catalog`."""
        names = names or self.names()
        self.routines.bound = names.catalog.routines if self.overlay is None else None
        self._context_version = names.version
        return self.context(names)

    def catalog_functions(self, names: NameScope | None = None) -> CatalogFunctions:
        """Return the catalog interface for SQL functions. It is rebuilt when the catalog or search path changes."""
        names, known = names or self.names(), self._catalog_functions
        if known is None or self._functions_for is not names:
            self._functions_for = names
            if known is None or known.snapshot is not names.catalog or known.search_path != names.path:
                known = CatalogFunctions(
                    names.catalog, names.path, self.settings, (self.instance.catalog.sequences, self.sequences)
                )
                self._catalog_functions = known
            known.access = names.access
        return known

    # ------------------------------------------------------------ transaction

    @property
    def read_only(self) -> bool:
        """Whether the transaction is read-only, either by request or because this node or the cluster cannot write."""
        return self.settings.reads_only or self.stale is not None or self.is_barred

    @property
    def is_barred(self) -> bool:
        """Whether the cluster rejects this session's writes, as a standby or a demoted cluster does."""
        return self.coordinator.write_gate.is_shut and self.passes_gate

    @property
    def in_recovery(self) -> bool:
        """Whether the session cannot become read-write. To clients it then looks like a PostgreSQL standby."""
        return self.stale is not None or self.is_barred

    @property
    def read_only_hint(self) -> str:
        """The hint for the error that rejects a write."""
        return self.coordinator.write_gate.hint if self.stale is None else self.stale.hint

    def needs_row_check(self) -> bool:
        """Whether the session could see unverified rows on a standby cluster that may differ from its primary."""
        instance = self.instance
        if instance.check_rows is None or not self.passes_gate:
            return False
        return not instance.rows_checked_at or self._older_than_row_check() is not None

    def _older_than_row_check(self) -> Transaction | None:
        """Return the open transaction if its snapshot may predate the last row check."""
        transaction, checked_at = self.open_transaction, self.instance.rows_checked_at
        if transaction is None or transaction.isolation is Isolation.READ_COMMITTED:
            return None
        if not transaction.snapshot:
            return transaction if transaction.names_past else None
        return transaction if not checked_at or transaction.snapshot < checked_at else None

    async def check_rows(self) -> None:
        """Raise 57P03 if the session would see unverified rows on a standby that may differ from its primary."""
        check = self.instance.check_rows
        if check is not None and self.needs_row_check():
            await check(self.instance, self._older_than_row_check())

    def serve_upkeep(self) -> None:
        """Allow a new internal session to write even while the cluster is read-only, and mute it."""
        self.passes_gate, self.muted = False, True
        self.adopt_transaction_defaults()

    def adopt_transaction_defaults(self) -> None:
        """Apply the session's default modes to the next transaction. An open transaction keeps its modes."""
        if self.status == "I" and self._transaction is None:
            if self.stale is None and self.settings.is_barred != self.is_barred:
                self.settings.bar(self.is_barred)
            self.settings.adopt_transaction_defaults(reads_only=self.in_recovery)

    def transaction(self) -> Transaction:
        """Return the current statement's transaction, beginning one if necessary."""
        if self._transaction is None:
            self._transaction = self._begin()
        elif self.settings.modes != self._modes:
            raise TransactionError(f"the isolation level and {as_of.NAME} must be set before any query", "25001")
        self._transaction.lock_timeout_ms = self.settings.lock_timeout_ms
        return self._transaction

    def unique_us(self) -> int:
        """Return a time, in microseconds since 2000, that is later than any timestamp allocated before in the cluster.

        A stale-read session cannot allocate timestamps, and uses its transaction's start time instead.
        """
        now = self.transaction_us if self.instance.is_stale else wait_here(self.coordinator.oracle.next())
        return now - UNIX_EPOCH_TO_2000_US

    def take_back(self, transaction: Transaction | None) -> None:
        """Reattach a committing transaction so that statements can run in it again. None detaches it."""
        self._transaction = transaction

    def _begin(self) -> Transaction:
        settings, coordinator = self.settings, self.coordinator
        self._modes = settings.modes
        if settings.as_of:
            transaction = coordinator.begin_at(as_of.moment_of(settings, serves=not self.instance.is_stale))
        else:
            transaction = coordinator.begin(settings.isolation_level, read_only=self.read_only)
        transaction.passes_gate = self.passes_gate
        transaction.definitions = self.instance.catalog
        transaction.began_us = self.lock_owner.began_us = self.transaction_us
        if settings.skip_damaged:
            self._gaps.allow_gaps(transaction)
        self.lock_owner.transaction = transaction.id
        return transaction

    def note_answer(self, prepared: Prepared) -> None:
        """Record whether the result that the client has received may depend on the transaction's own writes."""
        transaction = self._transaction
        if transaction is not None and transaction.has_written and not self.has_shown_writes:
            self.has_shown_writes = prepared.may_show_writes(self.lock_owner)

    def keep_time(self) -> None:
        """Fix the next transaction's start time, unless already fixed, before input such as 'now' is parsed."""
        if self.status == "I" and self._transaction is None and not self.keeps_time:
            self.set_transaction_time(self.instance.clock.wall_us())
            self.keeps_time = True

    def begin_block(self) -> None:
        """Start a transaction block. Earlier statements of the same implicit transaction become part of it."""
        if self._transaction is None and not self.keeps_time:
            self.set_transaction_time(self.statement_us)
        self.status = "T"

    @property
    def commits_plainly(self) -> bool:
        """Whether COMMIT only has to submit the writes.

        That requires no deferred check, cursor, temporary table, commit key or DDL.
        """
        if self.cursors or self.overlay is not None or self.settings.commit_key or self.names().temporary:
            return False
        return self._context is None or not self._context.deferral

    @property
    def has_implicit_transaction(self) -> bool:
        """Whether statements outside a block have left something to commit: a transaction, DDL or changed settings."""
        if self.status != "I":
            return False
        return self._transaction is not None or self.overlay is not None or bool(self.settings.mark())

    def _begin_for_channels(self, command: str) -> None:
        """Begin a transaction for LISTEN, UNLISTEN or NOTIFY, which take effect at commit even without BEGIN."""
        if self.in_recovery and command != "UNLISTEN":
            raise TransactionError(f"cannot execute {command} during recovery", "25006", hint=self.read_only_hint)
        self.transaction()
