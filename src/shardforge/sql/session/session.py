"""Defines `Session`, which prepares and runs the statements of one client.

A planned statement first tries a fast path (`fastpath/choice.py`), which runs it without an asyncio task. If the fast
path declines, the statement takes the general path. It passes admission (`transaction/admission.py`), which locks its
tables and checks its plan and privileges, and then its `Executable` runs. Statements without a plan are called
commands, and are run by `commands/dispatch.py`.

A statement outside a transaction block runs in an implicit transaction. The protocol handler commits that transaction
with `finish_implicit`, at the end of a simple query or at Sync.

Invariant: after a statement raises any exception, the session is either idle with all transaction resources released,
or in a failed transaction block.

Source: PostgreSQL 15, chapter 55.2.2 (simple and extended query), and ROLLBACK TO SAVEPOINT.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

from shardforge.errors import DatabaseError, QueryError, too_deep
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.cleanup import followed_by, undone_by
from shardforge.scheduler.yielding import preemptible, takes_long, wait_here
from shardforge.sql.bind.environment import BindEnvironment, Variables
from shardforge.sql.catalog.passwords import system_identifier
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.extensions.altering import include_in_dumps
from shardforge.sql.ddl.restored_statistics import restore_column, restore_relation
from shardforge.sql.execute.host import PlannedPartition
from shardforge.sql.execute.reshaping import run_undescribed
from shardforge.sql.parse import Statement, parse
from shardforge.sql.parse.constants import is_empty
from shardforge.sql.routines.calls import Routines
from shardforge.sql.session.cluster.tenant_leaders import leader_of
from shardforge.sql.session.commands import dispatch
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.fastpath.choice import try_fast_path
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.introspection import Introspection
from shardforge.sql.session.plan_cache.cache import COMMAND_TEXT_MAX
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.prepared import Prepared, release_all
from shardforge.sql.session.preparing import late_partitions, partition_plans, variants
from shardforge.sql.session.preparing.lookup import Request, find
from shardforge.sql.session.preparing.shared_plans import prepare_sent, prepare_shared, prepare_unshared, record
from shardforge.sql.session.process import NO_ORIGIN, Origin
from shardforge.sql.session.resources import temporary
from shardforge.sql.session.results.cursors import close_cursors, cursor_over, returned
from shardforge.sql.session.results.outcome import Outcome, Row
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.settings.defaults import defaults_of
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.transaction import shared_snapshots
from shardforge.sql.session.transaction.admission import Replanner, admit
from shardforge.sql.session.transaction.control import TransactionControl, check_failed_block
from shardforge.sql.session.transaction.numbers import SessionNumbers
from shardforge.sql.session.transaction.read_only import refusal
from shardforge.sql.session.transaction.retry import repeated
from shardforge.sql.session.transaction.table_locks import lock_tables, would_wait

CALLS_MAY_YIELD = True  # callees may be preempted: this module serves only one client


class Session(TransactionControl):
    """One client's session. Only one task at a time may use it."""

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
        self.runner = self.function_host = self.exec_host = self
        self.routines = Routines(self, instance.bodies, cursor_over)
        self.numbers = SessionNumbers(self)
        self.slots = instance.features.slots(self)
        self.replication_functions = instance.features.replication_functions(self)
        self.source_of_defaults: object = None
        """The catalog definitions from which the server took this session's initial settings."""
        instance.add(self)

    def virtual_context(self) -> Introspection:
        """Return the context from which the catalog tables build their rows."""
        return Introspection(self, self.large_objects)

    # ------------------------------------------------------------ preparing

    def prepare(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """Prepare the single statement in `text`, using the plan cache. Returns None if the text is empty."""
        cached = self.cached(text, declared_types)
        if cached is not None or is_empty(text):
            return cached
        if len(text) > COMMAND_TEXT_MAX:
            takes_long()  # move to a task now, or the long text would be parsed twice
        statements = parse(text, with_literal_rows=True)
        if not statements:
            return None
        if len(statements) > 1:
            raise QueryError("cannot insert multiple commands into a prepared statement", "42601")
        return prepare_sent(self, Request(text, tuple(declared_types)), statements[0])

    def prepare_for_values(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """Like `prepare`, for a caller that decodes the client's values by the parameter types (rule R12).

        A parameter type that is inferred from a column is fixed for the life of the statement, so this waits for DDL
        that is in progress.
        """
        while True:
            prepared = self.prepare(text, declared_types)
            if prepared is None or prepared.parameter_types == prepared.declared_types:
                return prepared
            if not would_wait(self, prepared.locks):
                return prepared
            takes_long()
            wait_here(self._await_ddl(prepared))

    async def _await_ddl(self, prepared: Prepared) -> None:
        is_first = self.status == "I" and not self.has_implicit_transaction
        self.transaction()  # deadlock detection needs a transaction to follow
        await lock_tables(self, prepared.locks)
        # End the transaction that only waited: a statement can be retried, or commit by itself, only if it is first.
        if is_first:
            before = self.has_lasting_effects, self.has_committed
            await self.finish_implicit()
            self.has_lasting_effects, self.has_committed = before  # committing after a mere wait is no effect

    def cached(self, text: str, declared_types: Sequence[int] = ()) -> Prepared | None:
        """Look up a statement in the plan cache, by its exact text or by its text with the literals removed."""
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
        """Prepare a statement that is nested in another one, such as the query of DECLARE.

        `part` identifies it within the text, and becomes part of the plan cache key. Statements in routines bypass the
        plan cache, because a routine caches its own plans.
        """
        if part is None or variables is not None:
            return self.prepare_parsed(statement, declared_types, variables=variables)
        request = Request(statement.text, tuple(declared_types), part, lifts=lifts)
        return prepare_shared(self, request, lambda: statement)

    def prepare_again(self, prepared: Prepared) -> Prepared:
        """Replan a statement after DDL. It may already be executing, so its literals are not turned into parameters.

        Parameters keep their types, as in PostgreSQL, because values may already have been decoded or sent with those
        types.
        """
        replanned = self._prepare_with(prepared, prepared.declared_types)  # other sessions share this plan
        if prepared.constants is None and replanned.parameter_types != prepared.parameter_types:
            return self._prepare_with(prepared, prepared.described_types)
        return replanned

    def _prepare_with(self, prepared: Prepared, types: tuple[int, ...]) -> Prepared:
        if prepared.part is None:
            return self.prepare_parsed(prepared.parsed(), types, variables=prepared.variables)
        return prepare_shared(self, Request(prepared.text, types, prepared.part, lifts=False), prepared.parsed)

    def prepare_parsed(
        self,
        statement: Statement,
        declared_types: Sequence[int] = (),
        catalog: CatalogSnapshot | None = None,
        variables: Variables | None = None,
    ) -> Prepared:
        """Plan a parsed statement without the plan cache. `catalog`, if given, overrides the session's catalog."""
        columns = dispatch.result_columns(statement.node, self, variables)
        return prepare_unshared(self, statement, declared_types, catalog or self.catalog, columns, variables)

    def for_values(
        self, prepared: Prepared, values: Sequence[Any] | None, catalog: CatalogSnapshot | None = None
    ) -> Prepared:
        """Return the statement with its plan for these values, or with one for any values if they are None.

        The values select the partitions of an `Outline`, and then the variant of a plan with open guards.
        """
        prepared = partition_plans.with_partitions(self, prepared, values, catalog)
        return prepared if values is None else variants.with_variant(self, prepared, values, catalog)

    async def reach_partition(self, oid: int, known: PlannedPartition | None, *, updates: bool) -> PlannedPartition:
        """Lock a partition that a running INSERT has not planned for, and plan it unless `known` is still valid."""
        return await late_partitions.reach(self, oid, known, updates=updates)

    def recorded[T](self, bind: Callable[[BindEnvironment], T]) -> tuple[T, Dependencies]:
        """Call `bind` for part of a routine, and return its result and the catalog lookups that it depends on.

        The result is valid while `SessionState.holds` is true for those dependencies.
        """
        return record(self, bind)

    # ------------------------------------------------------------ for SQL functions

    async def export_snapshot(self) -> str:
        """Pin the snapshot for other sessions until the transaction ends, and return its name. Raises: 25001."""
        if self.savepoints:
            raise QueryError("cannot export a snapshot from a subtransaction", "25001")
        return shared_snapshots.export(self, await self.transaction().read_timestamp())

    async def system_identifier(self) -> int:
        """Return the number that external tools use to identify the cluster."""
        return await system_identifier(self.coordinator, writes=self.stale is None)

    async def leader_of(self, table: int, texts: list[str | None]) -> tuple[str | None, int | None, int | None]:
        """Implement shardforge_leader."""
        relation = self.catalog.relation_by_id(table)
        return await leader_of(self.instance, self, relation, texts, is_superuser=self.access is None)

    async def restore_statistics(self, arguments: list[tuple[int, Any]], *, of_column: bool) -> bool:
        """Implement pg_restore_attribute_stats and pg_restore_relation_stats."""
        if self.read_only:
            raise refusal("a restore of statistics")
        ddl = Ddl(SessionDdl(self))
        with self.transaction().as_of_now():
            return await (restore_column(ddl, arguments) if of_column else restore_relation(ddl, arguments))

    async def include_in_dumps(self, relation: int, condition: str) -> None:
        """Implement pg_extension_config_dump."""
        await include_in_dumps(Ddl(SessionDdl(self)), relation, condition)

    # ------------------------------------------------------------ running

    def begin_statement(self, text: str) -> None:
        """Record the start of a statement, for now() and pg_stat_activity.

        Between transactions, this also applies any changes to the node's configuration.
        """
        now_us = self.instance.clock.wall_us()
        if self.status != "I" and self.state != "active" and now_us > self.state_us:
            self.counts.idle_in_transaction_us += now_us - self.state_us
        self.statement_us = self.state_us = now_us
        if self.status == "I" and self._transaction is None:
            if not self.keeps_time:
                self.set_transaction_time(self.statement_us)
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
        if self.settings.logs_lock_waits:
            self.instance.watch_lock_waits(self.instance, self)
        if self.stale is not None:
            self.stale.look(self._transaction)
            if self.stale.has_news():
                self.invalidate_privileges()

    def try_run(
        self, prepared: Prepared, params: Sequence[Any], is_last: bool = False, is_audited: bool = False
    ) -> Outcome | Parked | None:
        """Try to run a statement on a fast path, either to completion or up to the one call that it must wait for.

        If this returns None or raises, nothing has changed, and the caller continues with `run`. `is_last` means that
        nothing can fail between this statement and `finish_implicit`, so the statement may commit by itself.
        """
        if self.status == "E":
            return None
        if self.settings.audit is not None and not is_audited and not self.auditor.may_skip(prepared):
            return None
        if prepared.outline is not None:
            chosen = partition_plans.cached_plan(self, prepared, prepared.arguments(params))
            if chosen is None:
                return None
            prepared = chosen
        if prepared.executable is not None and prepared.executable.guards is not None:
            variant = variants.cached_variant(self, prepared, prepared.arguments(params))
            if variant is None:
                return None
            prepared = variant
        executable = prepared.executable
        if executable is None:
            return dispatch.try_run(self, prepared)
        return try_fast_path(self, prepared, executable, params, is_last)

    async def run(
        self,
        prepared: Prepared,
        params: Sequence[Any] = (),
        wanted: int = 0,
        *,
        is_last: bool = False,
        declined: bool = False,
        is_audited: bool = False,
    ) -> Outcome:
        """Run one statement on a fast path or the general path. If this raises, the caller must call `fail`.

        `wanted` is the maximum number of rows that the caller will fetch from a query: a number, 0 for all, or
        AS_FETCHED. `declined` means that the caller has already called `try_run`, which declined. `is_audited` means
        that the caller is the auditor, which has already seen the statement.
        """
        if self.status == "E":
            check_failed_block(self, prepared.node)
        if self.settings.audit is not None and not is_audited:
            proceed = partial(self.run, prepared, params, wanted, is_last=is_last, declined=declined, is_audited=True)
            return await self.auditor.run(prepared, params, proceed)
        attempt = None if declined else self.try_run(prepared, params, is_last, is_audited)
        outcome = await attempt.wait() if isinstance(attempt, Parked) else attempt
        if outcome is not None:
            return outcome
        if prepared.kind != "transactionstmt" and self.instance.catalog.has_pending_ddl():
            await self.instance.catalog.catch_up()  # commands too must see DDL that the client saw on another node
        if prepared.executable is None:
            self.routines.bound = None
            try:
                return await dispatch.run(self, prepared, params)
            except QueryError as error:
                if error.position:
                    error.position += prepared.statement.offset
                raise
        params, context = prepared.arguments(params), self.statement_context()
        prepared = await admit(self, prepared, context, params)
        executable = prepared.executable
        if executable is None:  # a rule was created concurrently
            return await dispatch.run(self, prepared, params)
        self.instance.telemetry.count_ordinary_path(executable.way)
        if self.stale is not None:
            batches = self.stale.stream(executable.stream(self.context(), params))
            return Outcome("SELECT", prepared.columns, batches=batches)
        planning = Replanner(self, prepared, executable)
        if prepared.kind == "select":
            return Outcome("SELECT", prepared.columns, batches=await executable.open(context, params, wanted, planning))
        changed = await executable.run(context, params, 0, planning)
        return returned(prepared.tag, prepared.columns, changed.count, changed.rows)

    async def fetch_all(self, outcome: Outcome) -> tuple[list[Row], str]:
        """Read all rows of an outcome, and return them with its command tag."""
        if outcome.batches is None:
            return outcome.rows or [], outcome.tag or ""
        rows: list[Row] = Pile([row async for batch in outcome.batches for row in batch])
        return rows, outcome.complete(len(rows))

    async def execute(self, text: str, params: Sequence[Any] = ()) -> tuple[list[Row], str]:
        """Run one statement to completion, and commit unless a transaction block is open.

        Used by the embedded mode and by the node itself.
        """
        self.begin_statement(text)
        try:
            result = await undone_by(preemptible(self._execute(text, params)), self.fail)
        except DatabaseError as error:
            self.count_failure(error)
            raise
        self.state = "idle"
        return result

    async def _execute(self, text: str, params: Sequence[Any]) -> tuple[list[Row], str]:
        is_whole_transaction = self.status == "I" and not self.has_implicit_transaction
        try:
            return await self._execute_once(text, params)
        except DatabaseError as error:
            failure = error
        return await repeated(self, failure, lambda: is_whole_transaction, partial(self._execute_again, text, params))

    async def _execute_again(self, text: str, params: Sequence[Any]) -> tuple[list[Row], str]:
        self.begin_statement(text)
        return await self._execute_once(text, params)

    async def _execute_once(self, text: str, params: Sequence[Any]) -> tuple[list[Row], str]:
        result: tuple[list[Row], str] = [], ""
        try:
            prepared = self.prepare_for_values(text)
            if prepared is not None:
                result = await self.fetch_all(await run_undescribed(partial(self.run, is_last=True), prepared, params))
        except RecursionError:
            raise too_deep() from None
        await self.finish_implicit()
        return result

    # ------------------------------------------------------------ ending

    @property
    def holds_resources(self) -> bool:
        """Whether the session holds resources that outlive a transaction, until DISCARD ALL or `close`."""
        if self.cursors or self.sending or self.channels.listening or not self.advisory.is_idle:
            return True
        return self.routines.python.is_running or bool(temporary.schema_of(self))

    def try_suspend(self) -> bool:
        """End and reset the session without waiting, so that `resume` can reuse it and its caches.

        A suspended session needs no `close`. Returns False if the session holds something that cannot be released
        without waiting. The caller must then close it.
        """
        if self.in_block or self.has_implicit_transaction or self.holds_resources:
            return False
        self.clear_for_reuse()
        try:
            self.discard_all()
        except DatabaseError:  # its role or its database has been dropped
            return False
        self.settings.end_transaction(committed=True)
        self.adopt_transaction_defaults()
        if not self.settings.is_initial:  # a SECURITY DEFINER function set a parameter that the user cannot reset
            return False
        self.timer.stop()
        self.forget_statement()
        self.instance.remove(self)
        return True

    def resume(self, origin: Origin) -> None:
        """Resume a suspended session, with a new process id, for a client of the same role. Raises: 53300."""
        self.renew(self.instance.process_ids.take(self.instance.sessions), origin)
        self.instance.register(self)

    async def close(self) -> None:
        """Roll back and release everything after a disconnect. Every step runs, even after an error or cancellation."""
        ended = followed_by(self.rollback(), partial(close_cursors, self.cursors))
        await followed_by(followed_by(ended, self._release_resources), self.routines.python.end)

    async def _release_resources(self) -> None:
        """Release advisory locks, channels, prepared statements and temporary tables, even if one step fails."""
        self.timer.stop()
        cleanup = ExitStack()
        cleanup.callback(self.forget_catalog)  # reference cycles may keep the session alive long after it ends
        keeps_locks = self.advisory_holds and temporary.schema_of(self)
        cleanup.callback(self.drop_temporary, self.advisory.keep() if keeps_locks else None)
        cleanup.callback(self.instance.remove, self)
        cleanup.callback(self.channels.close)
        cleanup.callback(release_all, self.prepared)
        try:
            await self.advisory.leave()
        finally:
            cleanup.close()

    def drop_temporary(self, unlock: Callable[[], None] | None = None) -> None:
        """Drop the temporary objects of this ended session in the background, and then call `unlock`."""
        dropping = temporary.drop_in_background(self, Session)
        if unlock is not None:  # as in PostgreSQL, the next holder of an advisory lock finds the tables gone
            _ = self.instance.tasks.spawn(temporary.unlock_after(dropping, unlock))
