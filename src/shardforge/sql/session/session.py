"""A session: one client's statements, in their transactions.

The session decides in which transaction a statement runs and what becomes of it. The executor runs queries, and
`commands.dispatch` all other statements. A statement outside BEGIN runs in an implicit transaction that
`finish_implicit` commits: at the end of a simple query's text, or at Sync.

Invariant: whatever a statement raises, the session is afterwards idle with nothing held, or in a failed block that
takes only ROLLBACK, and holds only the locks of what a savepoint could still bring back.
Source: PostgreSQL 15, chapter 55.2.2 (simple and extended query), and ROLLBACK TO SAVEPOINT.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, TypeVar

from shardforge.errors import DatabaseError, QueryError, too_deep
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.cleanup import followed_by, undone_by
from shardforge.scheduler.yielding import preemptible, takes_long
from shardforge.sql.bind.environment import BindEnvironment, Variables
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.restored_statistics import restore_column, restore_relation
from shardforge.sql.execute import ExecContext, Executable
from shardforge.sql.execute.fastpath.at_once import AtOnce
from shardforge.sql.execute.fastpath.onerow import ChangeByKey, OneRow
from shardforge.sql.execute.fastpath.parameters import MissingRow
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.parse import Statement, parse
from shardforge.sql.routines.calls import Routines
from shardforge.sql.session.commands import dispatch
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.fastpath.parked_rows import ParkedChange, ParkedRead
from shardforge.sql.session.fastpath.routing.changes import RoutedChange
from shardforge.sql.session.fastpath.routing.queries import route_query
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.introspection import Introspection
from shardforge.sql.session.plan_cache.cache import COMMAND_TEXT_MAX
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.prepared import Prepared, release_all
from shardforge.sql.session.preparing.lookup import Request, find
from shardforge.sql.session.preparing.shared_plans import prepare_sent, prepare_shared, prepare_unshared, record
from shardforge.sql.session.process import NO_ORIGIN, Origin
from shardforge.sql.session.resources import temporary
from shardforge.sql.session.results.cursors import close_cursors, cursor_over, returned
from shardforge.sql.session.results.outcome import Outcome, Row, changed_one, selected
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.settings.defaults import defaults_of
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.transaction import readiness, shared_snapshots
from shardforge.sql.session.transaction.control import TransactionControl, check_failed_block
from shardforge.sql.session.transaction.read_only import refusal
from shardforge.sql.session.transaction.repetition import repeated

T = TypeVar("T")


class Session(TransactionControl):
    """One client's session. Not for use by two tasks at once."""

    def __init__(
        self,
        instance: Instance,
        *,
        user: str,
        database: str,
        secret: bytes = b"",
        origin: Origin = NO_ORIGIN,
        settings: Settings | None = None,
    ) -> None:
        settings = settings or Settings({"session_authorization": user})
        super().__init__(instance, user, database, secret, origin, settings)
        self.runner = self
        self.routines = Routines(self, instance.bodies, cursor_over)
        self.slots = instance.features.slots(self)
        self.replication_functions = instance.features.replication_functions(self)
        instance.add(self)

    def virtual_context(self) -> Introspection:
        """The context from which catalog tables make their rows."""
        return Introspection(self, self.large_objects)

    # ------------------------------------------------------------ preparing

    def prepare(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """The single statement of `text`, ready to run; None for an empty text. Shared through the plan cache."""
        cached = self.cached(text, declared_types)
        if cached is not None:
            return cached
        if len(text) > COMMAND_TEXT_MAX:
            takes_long()  # it will be planned, and each try would parse it
        statements = parse(text, with_literal_rows=True)
        if not statements:
            return None
        if len(statements) > 1:
            raise QueryError("cannot insert multiple commands into a prepared statement", "42601")
        return prepare_sent(self, Request(text, tuple(declared_types)), statements[0])

    def cached(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """The statement from the plan cache, by its text or without its literals."""
        return find(self, Request(text, tuple(declared_types)))

    def prepare_part(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        variables: Variables | None = None,
        *,
        part: str | None,
        lifts: bool = True,
    ) -> Prepared:
        """A statement that another one runs, through the plan cache; see `Request`. A routine keeps its own plans."""
        if part is None or variables is not None:
            return self.prepare_parsed(statement, declared_types, variables=variables)
        request = Request(statement.text, tuple(declared_types), part, lifts=lifts)
        return prepare_shared(self, request, lambda: statement)

    def prepare_again(self, prepared: Prepared) -> Prepared:
        """The statement over the present catalog. It may be under way, so it gets no new constants to run with."""
        if prepared.part is None:
            return self.prepare_parsed(prepared.parsed(), prepared.declared_types, variables=prepared.variables)
        request = Request(prepared.text, prepared.declared_types, prepared.part, lifts=False)
        return prepare_shared(self, request, prepared.parsed)

    def prepare_parsed(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        catalog: CatalogSnapshot | None = None,
        variables: Variables | None = None,
    ) -> Prepared:
        """A parsed statement with a plan of its own; over `catalog` when it is to be seen otherwise than it is."""
        columns = dispatch.result_columns(statement.node, self, variables)
        return prepare_unshared(self, statement, declared_types, catalog or self.catalog, columns, variables)

    def recorded(self, bind: Callable[[BindEnvironment], T]) -> tuple[T, Dependencies]:
        """Bind a part of a routine, and note what it depends on. It may be kept while that `holds`."""
        return record(self, bind)

    # ------------------------------------------------------------ for SQL functions

    async def export_snapshot(self) -> str:
        """The identifier of the snapshot, which is kept until the transaction ends. Raises: 25001."""
        if self.savepoints:
            raise QueryError("cannot export a snapshot from a subtransaction", "25001")
        return shared_snapshots.export(self, await self.transaction().read_timestamp())

    async def restore_statistics(self, arguments: list[tuple[int, Any]], *, of_column: bool) -> bool:
        """Carry out pg_restore_attribute_stats or pg_restore_relation_stats."""
        if self.read_only:
            raise refusal("a restore of statistics")
        ddl = Ddl(SessionDdl(self))
        with self.transaction().as_of_now():
            return await (restore_column(ddl, arguments) if of_column else restore_relation(ddl, arguments))

    # ------------------------------------------------------------ running

    def begin_statement(self, text: str) -> None:
        """Note the statement's start, for now() and for pg_stat_activity."""
        self.statement_us = self.state_us = self.instance.clock.wall_us()
        if self.status == "I" and self._transaction is None:
            self.transaction_us = self.statement_us
            self.has_lasting_effects = False
            if self.config_changes != self.instance.live.changes and not self.has_implicit_transaction:
                self.config_changes = self.instance.live.changes
                self.settings.inherit(defaults_of(self.instance.live))
                self.adopt_transaction_defaults()
            if self.settings.transaction_timeout_ms:
                self.timer.restart()
        self.query = text
        self.in_script = False
        self.routines.bound = None
        self.state = "active"
        if self.stale is not None:
            self.stale.look(self._transaction)

    def _reads_newest(self) -> bool:
        """Whether a read of one row needs no transaction, and no lock that could have to be waited for."""
        if self._transaction is not None or self.status != "I" or not self.settings.sees_newest:
            return False
        return not self.instance.catalog.locks.exclusive

    def try_run(self, prepared: Prepared, params: Sequence[Any]) -> Outcome | Parked | None:
        """Run a statement that need not wait, or up to the one call that it has to wait for.

        None, or an error: nothing was changed, and `run` may be tried.
        """
        if self.status == "E":
            return None
        executable = prepared.executable
        if executable is None:
            return dispatch.try_run(self, prepared)
        short = executable.short
        if (short is None and executable.one_row is None) or self.instance.catalog.has_pending_ddl():
            return None
        if self.stale is not None and not self.stale.try_ready():
            return None
        params = prepared.arguments(params)
        if short is not None and self._reads_newest() and self.is_fresh(prepared):
            self.check_privileges(prepared)
            return self._try_query(prepared, short, self.statement_context(), params)
        return self._run_within(prepared, executable, params)

    def try_run_last(self, prepared: Prepared, params: Sequence[Any]) -> Outcome | Parked | None:
        """As `try_run`, where nothing that can fail comes before `finish_implicit`. So it may commit by itself."""
        one_row = None if prepared.executable is None else prepared.executable.one_row
        if one_row is not None and self._is_alone(one_row) and not self.instance.catalog.has_pending_ddl():
            routed = RoutedChange(self, prepared, one_row, params)
            if self._try_lock_tables(prepared) and routed.find_leader():
                return routed
        return self.try_run(prepared, params)

    def _is_alone(self, change: OneRow) -> bool:
        """Whether a change would be all that its transaction does, at READ COMMITTED."""
        if self.status != "I" or self.has_implicit_transaction or not change.is_self_contained:
            return False
        return self.settings.sees_newest and not self.read_only and self.commits_plainly

    def _try_query(
        self, prepared: Prepared, query: AtOnce, context: ExecContext, params: Sequence[Any]
    ) -> Outcome | Parked | None:
        if not query.reads_one_key and not self.coordinator.is_alone:
            routed = route_query(self, prepared, context, params)
            if routed is not None:
                return routed
        rows = query.try_rows(self._transaction, context, params)
        if isinstance(rows, MissingRow):
            return ParkedRead(self, prepared, rows, query) if self.stale is None else None
        return selected(prepared.columns, rows)

    def _run_within(self, prepared: Prepared, executable: Executable, params: Sequence[Any]) -> Outcome | Parked | None:
        """As `try_run`, in the session's transaction."""
        if self.stale is not None or self.settings.as_of:
            return None
        short, one_row = executable.short, executable.one_row
        if one_row is not None and self.read_only:
            return None
        self.check_privileges(prepared)
        context = self.statement_context()
        transaction = context.transaction = self.transaction()
        if not self._try_lock_tables(prepared):
            return None
        if 0 < transaction.snapshot < self.instance.catalog.changed:
            return None  # its tables may have to be seen otherwise: `older_snapshot`
        transaction.begin_statement()
        if short is not None:
            return self._try_query(prepared, short, context, params)
        assert one_row is not None, "it is one or the other"
        rows = None if transaction.writes.large else one_row.try_change(context, params)
        if isinstance(rows, MissingRow):
            assert isinstance(one_row, ChangeByKey), "a new row is not missed"
            return ParkedChange(self, prepared, rows, one_row, transaction)
        return changed_one(prepared.kind, prepared.columns, rows)

    def _try_lock_tables(self, prepared: Prepared) -> bool:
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

        `wanted`: so many rows of a query are taken at most, all (0), or AS_FETCHED. `declined`: `try_run` would not.
        """
        if self.status == "E":
            check_failed_block(self, prepared.node)
        begun = None if declined else self.try_run(prepared, params)
        outcome = await begun.wait() if isinstance(begun, Parked) else begun
        if outcome is not None:
            return outcome
        executable = prepared.executable
        if prepared.kind != "transactionstmt" and self.instance.catalog.has_pending_ddl():
            await self.instance.catalog.catch_up()
        if executable is None:
            self.routines.bound = None
            try:
                return await dispatch.run(self, prepared, params)
            except QueryError as error:
                if error.position:
                    error.position += prepared.statement.offset
                raise
        params = prepared.arguments(params)
        self.check_privileges(prepared)
        context = self.statement_context()
        stale = self.stale
        if stale is not None:
            stale.check(prepared)
        transaction = context.transaction = self.transaction()
        if stale is None:
            transaction.begin_statement()
        if prepared.locks or prepared.reads or prepared.needs or not self.is_current(prepared):
            prepared = await readiness.made_ready(self, prepared, transaction, params)
            executable = prepared.executable
            if executable is None:  # a rule was made meanwhile
                return await dispatch.run(self, prepared, params)
        if stale is not None:
            prepared = await stale.begin_statement(transaction, prepared, self.refreshed)
            executable = prepared.executable
            assert executable is not None, "checked to be a query"
            return Outcome("SELECT", prepared.columns, batches=stale.stream(executable.stream(self.context(), params)))
        planning = readiness.Replanner(self, prepared, executable)
        if prepared.kind == "select":
            return Outcome("SELECT", prepared.columns, batches=await executable.open(context, params, wanted, planning))
        changed = await executable.run(context, params, 0, planning)
        return returned(prepared.tag, prepared.columns, changed.count, changed.rows)

    async def run_last(self, prepared: Prepared, params: Sequence[Any]) -> Outcome:
        """As `run`, for a caller of `try_run_last` that can wait."""
        begun = self.try_run_last(prepared, params)
        outcome = await begun.wait() if isinstance(begun, Parked) else begun
        return await self.run(prepared, params, declined=True) if outcome is None else outcome

    async def fetch_all(self, outcome: Outcome) -> tuple[list[Row], str]:
        """All rows of an outcome, and its command tag."""
        if outcome.batches is None:
            return outcome.rows or [], outcome.tag or ""
        rows: list[Row] = Pile([row async for batch in outcome.batches for row in batch])
        return rows, outcome.complete(len(rows))

    async def execute(self, text: str, params: Sequence[Any] = ()) -> tuple[list[Row], str]:
        """Run one statement to its end and commit it when outside a block: for embedded use and the server's own."""
        self.begin_statement(text)
        result = await undone_by(preemptible(self._execute(text, params)), self.fail)
        self.state = "idle"
        return result

    async def _execute(self, text: str, params: Sequence[Any]) -> tuple[list[Row], str]:
        alone = self.status == "I" and not self.has_implicit_transaction
        try:
            return await self._execute_once(text, params)
        except DatabaseError as error:
            failure = error
        return await repeated(self, failure, lambda: alone, partial(self._execute_again, text, params))

    async def _execute_again(self, text: str, params: Sequence[Any]) -> tuple[list[Row], str]:
        self.begin_statement(text)
        return await self._execute_once(text, params)

    async def _execute_once(self, text: str, params: Sequence[Any]) -> tuple[list[Row], str]:
        result: tuple[list[Row], str] = [], ""
        try:
            prepared = self.prepare(text)
            if prepared is not None:
                result = await self.fetch_all(await run_undescribed(self.run_last, prepared, params))
        except RecursionError:
            raise too_deep() from None
        await self.finish_implicit()
        return result

    async def close(self) -> None:
        """The client is gone: roll back, free everything, also if a cursor cannot be closed or this is cancelled."""
        ended = followed_by(self.rollback(), partial(close_cursors, self.cursors))
        await followed_by(followed_by(ended, self._leave), self.routines.python.end)

    async def _leave(self) -> None:
        """Give up advisory locks, channels, statements and temporary tables. Each goes also if one before it fails."""
        self.timer.stop()
        leaving = ExitStack()
        leaving.callback(self.forget_catalog)  # a session has cycles, so it may be freed long after its end
        keeps = self.advisory_holds and temporary.schema_of(self)
        leaving.callback(self.drop_temporary, self.advisory.keep() if keeps else None)
        leaving.callback(self.instance.remove, self)
        leaving.callback(self.channels.close)
        leaving.callback(release_all, self.prepared)
        try:
            await self.advisory.leave()
        finally:
            leaving.close()

    def drop_temporary(self, unlock: Callable[[], None] | None = None) -> None:
        """Have the temporary objects of this ended session dropped in the background, and then call `unlock`."""
        dropping = temporary.drop_in_background(self, Session)
        if unlock is not None:  # as in PostgreSQL, the next holder of an advisory lock finds the tables gone
            _ = self.instance.spawn(temporary.unlock_after(dropping, unlock))
