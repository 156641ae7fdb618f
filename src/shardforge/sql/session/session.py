"""A session: one client's statements, in their transactions.

The session decides in which transaction a statement runs and what becomes of it; running it is the executor's work, and
everything that is not a query goes to `utility`. A statement outside BEGIN runs in an implicit transaction that
`finish_implicit` commits: at the end of a simple query's text, or at Sync.

Invariant: whatever a statement raises, the session is afterwards idle with nothing held, or in a failed block that
takes only ROLLBACK, and holds only the locks of what a savepoint could still bring back.
Source: PostgreSQL 15, chapter 55.2.2 (simple and extended query), and ROLLBACK TO SAVEPOINT.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from shardforge.errors import DatabaseError, QueryError, TransactionError, too_deep
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.cleanup import followed_by, undone_by
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.bind.environment import Variables
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.sequences import SequenceState, SequenceStore
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import LockOwner
from shardforge.sql.execute import ExecContext, Executable
from shardforge.sql.execute.reshaping import ReshapedError, run_undescribed
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.draws import Draws
from shardforge.sql.parse import Statement, parse
from shardforge.sql.routines.calls import Routines
from shardforge.sql.session import gaps
from shardforge.sql.session.advisory import SessionLocks
from shardforge.sql.session.channels import SessionChannels
from shardforge.sql.session.client_node import ClientNode
from shardforge.sql.session.commands import dispatch
from shardforge.sql.session.commands.ddl_context import SessionDdl
from shardforge.sql.session.cursors import Cursor, cursor_over, end_cursors, returned
from shardforge.sql.session.info.catalog_functions import CatalogFunctions
from shardforge.sql.session.info.introspection import UNIX_EPOCH_TO_2000_US, Introspection
from shardforge.sql.session.instance import SHARED_TEXT_MAX, Instance
from shardforge.sql.session.large_objects import LargeObjects
from shardforge.sql.session.leaving import leave
from shardforge.sql.session.names import Names, names_of
from shardforge.sql.session.outcome import FEW_ROWS, Outcome, Row, selected
from shardforge.sql.session.plan_cache import parameterize
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.shared_plans import prepare_shared
from shardforge.sql.session.plan_cache.statements import prepare_statement
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.transaction import as_of, older_snapshot, on_commit, read_only
from shardforge.sql.session.transaction import commit as undecided
from shardforge.sql.session.transaction.savepoint import Savepoints
from shardforge.sql.session.transaction.sequence_use import SequenceUse
from shardforge.sql.session.transaction.stale_reads import Past
from shardforge.sql.session.transaction.table_locks import locked
from shardforge.txn.coordinator import Coordinator, Transaction


class Session:
    """One client's session. Not for use by two tasks at once."""

    def __init__(
        self,
        instance: Instance,
        *,
        user: str,
        database: str,
        secret: bytes = b"",
        client: str = "",
        settings: Settings | None = None,
        process_id: int = 0,
    ) -> None:
        self.instance = instance
        self.coordinator: Coordinator = instance.store.coordinator
        self.numbers: SequenceStore = instance.catalog.sequences
        self.user, self.database = user, database
        self.process_id = process_id or instance.take_process_id()
        self.leader_process_id = self.process_id
        """Names the temporary schema. A client keeps its first number, whichever a later leader gives its session."""
        self.secret, self.client = secret, client
        self.settings = settings or Settings({"session_authorization": user})
        self.settings.catalog_now = self.catalog_functions
        self.past = Past(self) if instance.reads_past else None
        """How it reads, on a node that does not serve."""
        self.settings.follows = instance.follower is not None
        self.prepared: dict[str, Prepared] = {}
        self.cursors: dict[str, Cursor] = {}
        self.notices: list[tuple[str, DatabaseError]] = []
        self.told_lost = False
        self.numbered_us = 0
        """When the last transaction began that was asked for its number."""
        self.client_node: ClientNode | None = None
        self.draws = Draws()
        self.sequences = SequenceState(self.settings, self.draws, SequenceUse(self))
        self.savepoints = Savepoints(self)
        self.lock_owner = LockOwner(self.process_id)
        """The transaction's table locks."""
        self.advisory = SessionLocks(self)
        self.large_objects = LargeObjects(self)
        self.channels = SessionChannels(self)
        self.routines = Routines(self, instance.bodies, cursor_over)
        self.overlay: CatalogSnapshot | None = None
        """The catalog as this transaction's own DDL has made it."""
        self.status, self.state, self.query = "I", "idle", ""
        self.started_us = self.state_us = instance.clock.wall_us()
        self.statement_us = self.transaction_us = self.started_us
        self._transaction: Transaction | None = None
        self._modes = self.settings.modes
        """The settings that the transaction began with."""
        self._context: ExecContext | None = None
        self._catalog_functions: CatalogFunctions | None = None
        self._functions_for: Names | None = None
        self._known_names: Names | None = None
        instance.add(self)

    # ------------------------------------------------------------ catalog and contexts

    @property
    def catalog(self) -> CatalogSnapshot:
        """The catalog that statements are bound to now."""
        if self.past is not None and self.past.schema is not None:
            return self.past.schema
        if self.overlay is not None:
            self.overlay = self.instance.catalog.refresh(self.overlay)
            return self.overlay
        return self.instance.catalog.current(self.database)

    @property
    def runs_python(self) -> bool:
        """Whether functions in Python run here."""
        return self.instance.config.sql.python_functions

    @property
    def ended(self) -> bool:
        """Whether its client has gone."""
        return self.instance.sessions.get(self.process_id) is not self

    def notice(self, severity: str, sqlstate: str, message: str, **fields: Any) -> None:
        """Queue a notice for the client; `fields` are those of an error."""
        self.notices.append((severity, QueryError(message, sqlstate, **fields)))

    def context(self, names: Names | None = None) -> ExecContext:
        """What a statement runs with; made once a session and brought up to date for each statement."""
        context = self._context
        if context is None:
            evaluation = EvalContext(
                settings=self.settings,
                session=self,
                clock=self.instance.clock,
                random=self.instance.random,
                draws=self.draws,
            )
            context = self._context = ExecContext(
                session=self,
                coordinator=self.coordinator,
                eval=evaluation,
                row_numbers=self.numbers,
                work_memory=self.instance.config.sql.work_memory,
            )
        settings, known = self.settings, context.eval
        context.large = self.instance.columnar if settings.columnar else None
        known.transaction_us = settings.transaction_us = self.transaction_us - UNIX_EPOCH_TO_2000_US
        known.statement_us = self.statement_us - UNIX_EPOCH_TO_2000_US
        known.catalog = self.catalog_functions(names)
        return context

    def context_for(self, prepared: Prepared) -> ExecContext:
        """What this statement runs with. Raises: 42501 unless the current user may run it."""
        names = self.names()
        if names.access is not None:
            names.access.check(prepared.needs)
        return self.context(names)

    def catalog_functions(self, names: Names | None = None) -> CatalogFunctions:
        """The catalog as SQL functions ask it; made again when the catalog or the search path has changed."""
        names, known = names or self.names(), self._catalog_functions
        if known is None or self._functions_for is not names:
            self._functions_for = names
            if known is None or known.snapshot is not names.catalog or known.search_path != names.path:
                known = CatalogFunctions(names.catalog, names.path, self.settings, (self.numbers, self.sequences))
                self._catalog_functions = known
            known.access = names.access
        return known

    def virtual_context(self) -> Introspection:
        """What catalog tables make their rows from."""
        return Introspection(self)

    def ddl_context(self) -> SessionDdl:
        """What a DDL statement works with."""
        return SessionDdl(self)

    @property
    def search_path(self) -> tuple[str, ...]:
        """search_path as it is searched."""
        return self.names().path

    @property
    def access(self) -> Access | None:
        """What limits the current user; None: nothing does."""
        return self.names().access

    def names(self) -> Names:
        """What names are looked up in now; the same object as long as that is the same."""
        catalog, known = self.catalog, self._known_names
        if known is None or known.catalog is not catalog or known.settings_version != self.settings.version:
            known = self._known_names = names_of(catalog, self.settings, self.leader_process_id)
        return known

    def adopt_transaction_defaults(self) -> None:
        """Outside a block, the next transaction has the session's defaults; an implicit one keeps its modes."""
        if self.status == "I" and self._transaction is None:
            self.settings.adopt_transaction_defaults(reads_only=self.past is not None)

    # ------------------------------------------------------------ preparing

    def prepare(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """The single statement of `text`, ready to run; None for an empty text. Shared through the plan cache."""
        cached = self.cached(text, declared_types)
        if cached is not None:
            return cached
        statements = parse(text, with_literal_rows=True)
        if not statements:
            return None
        if len(statements) > 1:
            raise QueryError("cannot insert multiple commands into a prepared statement", "42601")
        return prepare_shared(self, text, statements[0], declared_types)

    def where(self) -> tuple[object, ...]:
        """What the meaning of a text depends on, for the keys of cached plans."""
        return (self.database, self.search_path, self.catalog.version, self.settings.binding)

    def cached(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """The statement from the plan cache, by its text or without its literals."""
        if self.overlay is not None or len(text) > SHARED_TEXT_MAX:
            return None
        plans, where = self.instance.plans, self.where()
        found = plans.get((text, tuple(declared_types), where))
        if found is None and not declared_types:
            found = parameterize.find(plans, text, where, self.settings)
        if found is not None:
            self.instance.telemetry.plan_cache_hits_total += 1
        return found

    def prepare_parsed(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        catalog: CatalogSnapshot | None = None,
        variables: Variables | None = None,
    ) -> Prepared:
        """A parsed statement, ready to run; over `catalog` when it is to be seen otherwise than it is."""
        self.instance.telemetry.plan_cache_misses_total += 1
        return prepare_statement(
            statement,
            declared_types,
            catalog or self.catalog,
            self.settings,
            self.search_path,
            dispatch.result_columns(statement.node, self, variables),
            variables,
        )

    def is_fresh(self, prepared: Prepared) -> bool:
        """Whether neither the catalog nor the settings have changed that a statement was bound to."""
        return prepared.catalog_version == self.names().version and prepared.binding == self.settings.binding

    def refreshed(self, prepared: Prepared) -> Prepared:
        """`prepared`, made again when the catalog or the settings it was bound to have changed since.

        Raises ReshapedError when its result columns are no longer the same.
        """
        if (prepared.executable is None and prepared.steps is None) or self.is_fresh(prepared):
            return prepared
        again = self.prepare_parsed(prepared.parsed(), prepared.declared_types, variables=prepared.variables)
        if again.shape != prepared.shape:
            raise ReshapedError(prepared, again)
        return again

    # ------------------------------------------------------------ transactions

    @property
    def in_block(self) -> bool:
        """Whether BEGIN has been given (and the block has not ended)."""
        return self.status != "I"

    @property
    def read_only(self) -> bool:
        """Whether the transaction may not write, by its own choice or because this node cannot."""
        return self.settings.reads_only or self.past is not None

    def transaction(self) -> Transaction:
        """The transaction of the current statement, begun when there is none."""
        if self._transaction is None:
            self._transaction = self._begin()
        elif self.settings.modes != self._modes:
            raise TransactionError(f"the isolation level and {as_of.NAME} must be set before any query", "25001")
        return self._transaction

    @property
    def open_transaction(self) -> Transaction | None:
        """The transaction, if one is under way."""
        return self._transaction

    def take_back(self, transaction: Transaction | None) -> None:
        """Statements run in this transaction again, which is about to commit; None: that is over."""
        self._transaction = transaction

    def _begin(self) -> Transaction:
        settings, coordinator = self.settings, self.coordinator
        self._modes = settings.modes
        if settings.as_of:
            transaction = coordinator.begin_past(as_of.begin_of_past(self))
        else:
            transaction = coordinator.begin(settings.isolation_level, read_only=self.read_only)
        transaction.lock_timeout_ms = settings.lock_timeout_ms
        if settings.skip_damaged:
            gaps.pass_over(self, transaction)
        self.lock_owner.transaction = transaction.id
        return transaction

    def begin_block(self) -> None:
        """BEGIN: the block starts; what ran before it in the same implicit transaction joins it."""
        if self._transaction is None:
            self.transaction_us = self.draws.began_us or self.statement_us
        self.status = "T"

    async def commit(self) -> bool:
        """Commit what is open and end the block; False when the block had failed and was rolled back instead."""
        if self.status == "E":
            await self.rollback()
            return False
        transaction, self._transaction = self._transaction, None
        catalog, redefines = self.instance.catalog, self.overlay is not None
        catalog.changing += redefines
        failure: BaseException | None = None
        try:
            try:
                if not self.commits_plainly and not await preemptible(on_commit.before_commit(self, transaction)):
                    await self._ended(committed=False)
                    return True
                if transaction is not None:
                    if self.client_node is not None and transaction.has_written:
                        await self.client_node.permit(transaction)
                    await undecided.decide(self, transaction)
                    if self.overlay is not None:
                        self.instance.publish(self.overlay)
                        self.overlay = None
            except BaseException as error:  # noqa: BLE001 - it is raised again
                failure = error
            if transaction is not None and transaction.undecided:  # or it is answered before a majority has it
                undecided.leave_behind(self, transaction)
            if failure is not None:
                if transaction is not None:
                    await transaction.rollback()
                await self._ended(committed=False)
                raise failure
        finally:
            catalog.changing -= redefines
        if transaction is not None:
            self.instance.telemetry.committed(self.database)
        await undecided.conclude(self, self._ended)
        return True

    @property
    def commits_plainly(self) -> bool:
        """Whether COMMIT only hands over the writes: no check, cursor, temporary table, key or DDL comes before."""
        if self.cursors or self.overlay is not None or self.settings.commit_key or self.names().temporary:
            return False
        return self._context is None or not self._context.deferral

    async def rollback(self) -> None:
        """Roll back what is open and end the block."""
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            await transaction.rollback()
            self.instance.telemetry.rolled_back(self.database)
        await self._ended(committed=False)

    async def _ended(self, *, committed: bool) -> None:
        self.status = "I"
        self.overlay = None
        self.savepoints.clear()
        self._unlock()
        if self.client_node is not None:
            self.draws.end_replay()
        if self.channels.changed:
            self.channels.transaction_ended(committed=committed)
        if self.past is not None:
            self.past.ended()
        self.settings.end_transaction(committed=committed)
        if self._context is not None:
            self._context.transaction_ended()
        self.adopt_transaction_defaults()
        if self.advisory.transactional:
            await self.advisory.rollback_to(0)
        self.advisory.journal.clear()
        if self.cursors:
            await end_cursors(self.cursors, committed=committed)

    def _unlock(self) -> None:
        """Give back the tables that the transaction has locked, and close its large objects."""
        if self.lock_owner.held:
            self.instance.catalog.locks.release_all(self.lock_owner)
        if self.large_objects.opened:
            self.large_objects.close_since(frozenset())

    @property
    def settled(self) -> bool:
        """Whether there is no implicit transaction to commit: none at all, or a block."""
        return self.status != "I" or (self._transaction is None and self.overlay is None and not self.settings.mark())

    async def finish_implicit(self) -> None:
        """Commit the implicit transaction, if no BEGIN has been given."""
        if not self.settled:
            await self.commit()

    async def fail(self) -> None:
        """A statement has failed: the block, or the implicit transaction, can only be rolled back."""
        if self.status == "I":
            await self.rollback()
            return
        failed_before, self.status = self.status == "E", "E"
        if failed_before:
            return
        if self.savepoints:
            await self.savepoints.fail()
            return
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            await transaction.rollback()
            self.instance.telemetry.rolled_back(self.database)
        self._unlock()
        await self.advisory.rollback_to(0)

    # ------------------------------------------------------------ running

    def begin_statement(self, text: str) -> None:
        """Note the statement's start, for now() and for pg_stat_activity."""
        self.statement_us = self.state_us = self.instance.clock.wall_us()
        if self.status == "I" and self._transaction is None:
            self.transaction_us = self.draws.began_us or self.statement_us
        self.query = text
        self.state = "active"
        if self.past is not None:
            self.past.look()

    def _reads_newest(self) -> bool:
        """Whether a read of one row needs no transaction, and no lock that could have to be waited for."""
        if self._transaction is not None or self.status != "I" or not self.settings.sees_newest:
            return False
        return not self.instance.catalog.locks.exclusive

    def run_now(self, prepared: Prepared, params: Sequence[Any]) -> Outcome | None:
        """Run a statement that need not wait. None, or an error: nothing was changed, and `run` may be tried."""
        if self.status == "E":
            return None
        executable = prepared.executable
        if executable is None:
            return dispatch.run_now(self, prepared)
        short = executable.short
        if short is None and executable.one_row is None:
            return None
        if self.past is not None and not self.past.ready_now(prepared):
            return None
        if prepared.constants is not None:
            params = prepared.constants
        if short is not None and self._reads_newest() and self.is_fresh(prepared):
            return selected(prepared.columns, short.rows_now(self.coordinator, self.context_for(prepared), params))
        return self._run_within(prepared, executable, params)

    def _run_within(self, prepared: Prepared, executable: Executable, params: Sequence[Any]) -> Outcome | None:
        """As `run_now`, in the session's transaction."""
        if self.past is not None or self.settings.as_of:
            return None
        short, one_row = executable.short, executable.one_row
        if one_row is not None and self.read_only:
            return None
        context = self.context_for(prepared)
        transaction = context.transaction = self.transaction()
        if not self._lock_tables_now(prepared):
            return None
        if 0 < transaction.snapshot < self.instance.catalog.changed:
            return None  # its tables may have to be seen otherwise: `older_snapshot`
        transaction.begin_statement()
        if short is not None:
            return selected(prepared.columns, short.rows_now(transaction, context, params))
        assert one_row is not None, "it is one or the other"
        count = None if transaction.writes.large else one_row.change_now(context, params)
        return None if count is None else Outcome(FEW_ROWS[prepared.kind][count])

    def _lock_tables_now(self, prepared: Prepared) -> bool:
        """As `locked`, if that needs no waiting and no DDL came first."""
        locks, owner = self.instance.catalog.locks, self.lock_owner
        for table, mode, _ in prepared.locks:
            if not locks.try_acquire(owner, table, mode):
                return False
        return self.is_fresh(prepared)

    async def run(
        self, prepared: Prepared, params: Sequence[Any] = (), wanted: int = 0, *, declined: bool = False
    ) -> Outcome:
        """Run one statement. Raises what it raises; the caller then calls `fail`.

        `wanted`: so many rows of a query are taken at most, all (0), or AS_FETCHED. `declined`: `run_now` would not.
        """
        if self.status == "E":
            dispatch.check_failed_block(self, prepared.node)
        outcome = None if declined else self.run_now(prepared, params)
        if outcome is not None:
            return outcome
        executable = prepared.executable
        if executable is None:
            try:
                return await dispatch.run(self, prepared, params)
            except QueryError as error:
                if error.position:
                    error.position += prepared.statement.offset
                raise
        if prepared.constants is not None:
            params = prepared.constants
        context = self.context_for(prepared)
        if executable.point is not None and self.past is None and self._reads_newest():
            rows = await executable.point.read_latest(context, params)
            return Outcome("SELECT", prepared.columns, rows=rows)
        past = self.past
        if past is not None:
            past.check(prepared)
        transaction = context.transaction = self.transaction()
        if past is None:
            transaction.begin_statement()
        if prepared.locks:
            prepared = await self.made_ready(prepared, transaction)
            executable = prepared.executable
            if executable is None:  # a rule was made meanwhile
                return await dispatch.run(self, prepared, params)
        if past is not None:
            prepared = await past.begin_statement(transaction, prepared)
            executable = prepared.executable
            assert executable is not None, "checked to be a query"
            return Outcome("SELECT", prepared.columns, batches=past.stream(executable.stream(self.context(), params)))
        if prepared.kind == "select":
            return Outcome("SELECT", prepared.columns, batches=await executable.open(context, params, wanted))
        if executable.one_row is not None:
            count = await executable.one_row.change(context, params)
            if count is not None:
                return Outcome(FEW_ROWS[prepared.kind][count])
        running = executable.run(context, params)  # one row's changes may be on no stack that breathes: `is_brief`
        changed = await (running if executable.one_row is None else preemptible(running))
        return returned(prepared.tag, prepared.columns, changed.count, changed.rows)

    async def made_ready(self, prepared: Prepared, transaction: Transaction) -> Prepared:
        """The statement as the transaction can run it now: its tables locked, and seen as its snapshot sees them."""
        prepared = await locked(self, prepared)
        if self.read_only:
            read_only.check_writes(self, prepared)
        if transaction.as_of:
            as_of.check_tables(self, prepared, transaction.as_of)
        elif 0 < transaction.snapshot < self.instance.catalog.changed:
            prepared = older_snapshot.adapted(self, prepared, transaction.snapshot)
        return prepared

    async def fetch_all(self, outcome: Outcome) -> tuple[list[Row], str]:
        """All rows of an outcome, and its command tag."""
        if outcome.batches is None:
            return outcome.rows or [], outcome.tag or ""
        rows: list[Row] = Pile([row async for batch in outcome.batches for row in batch])
        return rows, outcome.complete(len(rows))

    async def execute(self, text: str, params: Sequence[Any] = ()) -> tuple[list[Row], str]:
        """Run one statement to its end and commit it when outside a block: for embedded use and the server's own."""
        self.begin_statement(text)
        result = await undone_by(self._execute(text, params), self.fail)
        self.state = "idle"
        return result

    async def _execute(self, text: str, params: Sequence[Any]) -> tuple[list[Row], str]:
        try:
            prepared = self.prepare(text)
            result = (
                ([], "")
                if prepared is None
                else await self.fetch_all(await run_undescribed(self.run, prepared, params))
            )
        except RecursionError:
            raise too_deep() from None
        await self.finish_implicit()
        return result

    async def close(self) -> None:
        """The client is gone: roll back, free everything, also if a cursor cannot be closed or this is cancelled."""
        await followed_by(followed_by(self.rollback(), partial(leave, self)), self.routines.python.end)
