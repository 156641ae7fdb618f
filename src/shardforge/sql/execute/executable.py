"""Defines `Executable`, a compiled plan that can run any number of times, and in several sessions concurrently.

This module is the general execution path: `run` collects all rows of a statement, and `stream` returns them in batches.
A statement that touches few rows can also have a fast path (`fastpath/`), which the session tries first.

At READ COMMITTED, a statement can find a row that was modified after its snapshot. It is then retried with a new
snapshot, before it has returned any row. Most statements have written nothing at that point. The others roll back their
writes (`precautions.py`) and their other side effects (`attempts.py`). If DDL was committed before the new snapshot, a
new plan replaces this one.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, closing
from copy import copy
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from shardforge.sql.execute.adaptive.branches import GuardTests
from shardforge.sql.execute.adaptive.choice import Winners
from shardforge.sql.execute.attempts import Attempts
from shardforge.sql.execute.compiler import Compiler
from shardforge.sql.execute.context import (
    AS_FETCHED,
    NO_LIMIT,
    ExecContext,
    ManyRowsError,
    Planning,
    Row,
    Run,
    Running,
)
from shardforge.sql.execute.cursors import ALL_ROWS, chunks
from shardforge.sql.execute.dml.insert import Insert
from shardforge.sql.execute.dml.insert_locks import KeyPredictor
from shardforge.sql.execute.dml.key_locks import FirstLocks
from shardforge.sql.execute.dml.triggers import BEGUN
from shardforge.sql.execute.fastpath.onerow import OneRow
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.execute.fastpath.short_query import ShortQuery, short_query_of
from shardforge.sql.execute.instrument import Counted, Counters
from shardforge.sql.execute.large import LargeQuery
from shardforge.sql.execute.open_query import open_query
from shardforge.sql.execute.operators.basic import Change, spooled
from shardforge.sql.execute.operators.ctes import with_changes
from shardforge.sql.execute.operators.locking import Choices, Restart
from shardforge.sql.execute.precautions import Precautions, precautions_for
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import Plan
from shardforge.sql.plan.explain import Audience
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.stored_rows import with_stored_rows
from shardforge.storage.rows.packing import unpacked
from shardforge.telemetry import execution_paths
from shardforge.txn.coordinator import LockStrength

ATTEMPT: Final = "\0attempt"
"""The name of the savepoint set before a statement that may be retried. SQL cannot express this name."""


@dataclass(frozen=True, slots=True)
class Rows:
    """The result of a statement: the number of rows returned or modified, and the returned rows."""

    count: int
    rows: Sequence[Row]
    """For DML, these are the RETURNING rows. A large result can be spilled to a file."""


class Executable:
    """A compiled plan."""

    def __init__(
        self,
        plan: Plan,
        *,
        packed: bool = False,
        fast_paths: bool = True,
        counters: Counters | None = None,
        like: tuple[Executable, Node] | None = None,
    ) -> None:
        """Compile the plan.

        With `packed`, rows can stay in their stored encoding, except those that `run` returns. With `counters`, every
        operator records its row count and time for EXPLAIN ANALYZE. `like` is used by `for_tables`.
        """
        self.plan = plan
        self._fast_paths = fast_paths
        self.is_outline = False
        """Whether the plan's partitions have yet to be chosen.

        Such a plan only describes the statement, and cannot run.
        """
        self.guards: GuardTests | None = None if plan.open_guards is None else GuardTests(plan.open_guards.guards)
        """Set if a variant of the plan should run instead for some values."""
        self.precautions: Precautions = precautions_for(plan.root) if like is None else like[0].precautions
        wrap = None if counters is None else counters.wrap
        compiler = Compiler(wrap, fast_paths=fast_paths, singly=self.precautions.singly)
        self.compiled: Node = plan.root if like is None else like[1]
        """The plan nodes that the operators are built from, rewritten to decode columns as late as possible."""
        if like is None and counters is None:
            self.compiled = with_stored_rows(plan.root, packed=packed)
        self.root = compiler.compile(self.compiled)
        self._is_change = isinstance(self.root.inner if isinstance(self.root, Counted) else self.root, Change)
        self.has_effects = compiler.has_effects()
        """Whether computing a row has side effects, in which case the number of rows fetched matters."""
        self.short_query: ShortQuery | None = None
        """The fast path, if this is a query that reads few rows."""
        self.one_row: OneRow | None = None
        """The fast path, if this statement modifies a single row."""
        self.way: str = execution_paths.ORDINARY
        """The execution path that a session tries first."""
        self._large_query: LargeQuery | None = None
        """Set if the query is eligible for the columnar engine, which runs on a column-oriented copy of the tables."""
        if counters is not None:
            counters.scans = compiler.scans
            return
        if like is not None and like[0].short_query is not None:
            self.short_query, self.way = ShortQuery(self.root, like[0].short_query.reads_one_row), like[0].way
        elif fast_paths and plan.failure is None:
            self._find_fast_path()
        is_simple = self.way != execution_paths.READ_BY_KEY and not self.precautions.collects and not self.has_effects
        if is_simple and plan.query is not None:
            self._large_query = LargeQuery(plan.query, plan.root)

    def for_tables(self, plan: Plan, compiled: Node) -> Executable:
        """Return this plan for other tables that have the same definitions as its own.

        `plan` and `compiled` are copies of this object's attributes that refer to the other tables. All operators are
        rebuilt, so that no operator keeps a reference to the storage of the original tables.
        """
        return Executable(plan, fast_paths=self._fast_paths, like=(self, compiled))

    def _find_fast_path(self) -> None:
        if isinstance(self.root, Change):
            self.one_row = self.root.one_row
        elif self.plan.given is None and not self.precautions.collects:
            self.short_query = short_query_of(self.plan.root, self.root)
        if self.one_row is not None:
            self.way = execution_paths.ONE_ROW
        elif self.short_query is not None:
            self.way = self.short_query.way

    def foresight(self) -> KeyPredictor | None:
        """Return the object that predicts an INSERT's keys before it runs, or None if they cannot be predicted."""
        is_plain = self.plan.failure is None and self.plan.given is None and not self.is_outline
        return self.root.foresight if is_plain and isinstance(self.root, Insert) else None

    def only_lock(self, context: ExecContext, params: Sequence[Any]) -> tuple[bytes, LockStrength] | None:
        """For an UPDATE of a single row, return the key and the strength of the row's lock, which is its first lock.

        The key can be a guess. Returns None for other statements, and if the statement can fail before locking the row.
        """
        row = self.root.only_row if isinstance(self.root, Change) else None
        if row is None or self.plan.failure is not None or self.plan.given is not None:
            return None
        key = row[0].row_key(Parameters(context, params), context.hints)
        return None if key is None else (key, row[1])

    # ---- running ---------------------------------------------------------------------------------

    async def run(
        self, context: ExecContext, params: Sequence[Any], max_rows: int = 0, planning: Planning | None = None
    ) -> Rows:
        """Run the statement to completion. A query stops after `max_rows` rows, unless that is 0."""
        self.check(params)
        if self._is_change:
            return await self._change(context, params, planning)
        rows: list[Row] = []
        async with aclosing(self.stream(context, params, max_rows, planning)) as batches:
            async for batch in batches:
                rows += batch
                if max_rows and len(rows) >= max_rows:
                    del rows[max_rows:]
                    break
        return Rows(len(rows), unpacked(rows))

    async def _change(self, context: ExecContext, params: Sequence[Any], planning: Planning | None) -> Rows:
        assert context.transaction is not None, "a change is in a transaction"
        await context.transaction.stream()
        with Running(context, self.plan.root):
            return await self._run_to_end(context, params, 0, planning)

    async def _run_to_end(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning | None, fired: Any = None
    ) -> Rows:
        """Run a statement, retrying it if necessary, and then run its AFTER triggers and checks.

        `fired` records the BEFORE STATEMENT triggers that an earlier plan of the statement has already fired.
        """
        if self.precautions.needs_savepoint:
            savepoints = context.session.savepoints
            savepoints.begin(ATTEMPT)
            try:
                run, result = await self._attempt_until_done(context, params, wanted, planning, fired)
            finally:
                savepoints.release(ATTEMPT)
        else:
            run, result = await self._attempt_until_done(context, params, wanted, planning, fired)
        if run is not None:
            if run.after or self.precautions.hides_own_writes:
                await run.finish()
            run.memo.clear()  # break reference cycles, or the run's files would stay open until garbage collection
        return result

    async def _attempt(self, wanted: int, run: Run) -> Rows:
        root = self.root
        try:
            if isinstance(root, Change):
                count, rows = await root.change(run)
                return Rows(count, rows)
            rows = await (self._first_rows(wanted, run) if wanted > 0 else spooled(root.open(run), run))
        except BaseException:
            run.abandon()
            raise
        return Rows(len(rows), rows)

    async def _attempt_until_done(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning | None, fired: Any
    ) -> tuple[Run | None, Rows]:
        """Retry the statement until it finds no concurrently modified row. Return that run and its result.

        The returned run is None if a newer plan took over, because that plan has finished its own run.
        """
        precautions, work = self.precautions, partial(self._attempt, wanted)
        choices = Choices() if precautions.skips else None
        first_locks = FirstLocks(has_savepoint=precautions.needs_savepoint) if precautions.changes_keys else None
        attempts = None
        if precautions.may_retry:
            assert context.transaction is not None, "a statement that locks rows is in a transaction"
            attempts = Attempts(context.session, context.transaction, has_savepoint=precautions.needs_savepoint)
        retries, winners = 0, Winners() if precautions.may_retry else None
        try:
            while True:
                run = self._new_run(context, params, planning)
                run.retries = retries
                if precautions.hides_own_writes:
                    run.transaction.writes.hide()
                if precautions.changes_in_with:
                    run.written = KeySet(run.spools)
                if fired is not None:
                    run.memo[BEGUN] = fired
                if choices is not None:
                    run.memo[Choices] = choices
                if first_locks is not None:
                    run.memo[FirstLocks] = first_locks
                if attempts is not None:
                    run.memo[Attempts] = attempts
                    run.memo[Winners] = winners
                try:
                    result = await (with_changes(work, run) if precautions.keeps_with else work(run))
                except Restart:
                    retries += 1
                    run.transaction.begin_statement()
                    if precautions.needs_savepoint:
                        await context.session.savepoints.undo_keeping_locks(ATTEMPT)
                    else:
                        fired = run.memo.get(BEGUN)
                    if choices is not None:
                        choices.restart()
                    assert attempts is not None, "only a statement that locks rows meets a changed one"
                    attempts.undo()
                else:
                    run.memo.pop(Attempts, None)  # cascades fire statement triggers after the attempts have ended
                    if choices is not None:
                        choices.release_unwanted(run.transaction)
                        await run.transaction.row_locks.wait_for_releases()
                    return run, result
                finally:
                    run.end()
                if planning is not None and await run.replanned():
                    if choices is not None:
                        choices.release_unwanted(run.transaction)
                    replanned: Executable = planning.executable
                    replanned.check(params)
                    return None, await replanned._run_to_end(context, params, wanted, planning, fired)
        finally:
            if attempts is not None:
                attempts.end()

    def _new_run(self, context: ExecContext, params: Sequence[Any], planning: Planning | None, wanted: int = 0) -> Run:
        run = Run(context, params)
        run.planning = planning
        run.stops = self.precautions.singly or (self.has_effects and (self.precautions.stops or wanted != 0))
        run.singly = self.precautions.singly
        return run

    def check(self, params: Sequence[Any] | None) -> None:
        """Raise any error that is detectable before reading a row. `params` is None if the parameters are unknown."""
        assert not self.is_outline, "a statement gets its partitions when it is admitted"
        if self.plan.failure is not None:
            raise copy(self.plan.failure)  # copied so that the plan does not retain this run's traceback
        if self.plan.given is not None and params is not None:
            self.plan.given.check(params)

    def stream(
        self, context: ExecContext, params: Sequence[Any], wanted: int = 0, planning: Planning | None = None
    ) -> AsyncGenerator[list[Row]]:
        """Return the rows of a query or of RETURNING in batches. The caller fetches at most `wanted` (0 means all)."""
        self.check(params)
        return self._stream(context, params, wanted, planning)

    async def open(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning
    ) -> AsyncGenerator[list[Row]]:
        """Like `stream`, but `wanted` can be AS_FETCHED, which computes rows only as a cursor fetches them."""
        batches = self.stream(context, params, wanted, planning)
        return await open_query(context, self.plan.root, batches) if wanted == AS_FETCHED else batches

    async def _first_rows(self, count: int, run: Run) -> list[Row]:
        run.stops = True
        rows: list[Row] = []
        with closing(self.root.open(run)) as cursor:
            while len(rows) < count and (batch := await cursor.next(count - len(rows))) is not None:
                rows += batch
        return rows

    async def _stream(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning | None
    ) -> AsyncGenerator[list[Row]]:
        if self._is_change:
            changed = await self._change(context, params, planning)
            for batch in chunks(changed.rows):
                yield batch
            return
        resumes = wanted == AS_FETCHED and self.precautions.resumes
        if self.precautions.collects and not resumes:
            with Running(context, self.plan.root):
                collected = await self._run_to_end(context, params, wanted, planning)
            for batch in chunks(collected.rows):
                yield batch
            return
        run = self._new_run(context, params, planning, wanted)
        run.resumes = resumes
        if resumes:
            run.memo[Winners] = Winners()
        goal = wanted if wanted > 0 else 1 if wanted == AS_FETCHED else ALL_ROWS
        query = None if context.large is None else self._large_query
        source = self._batches(run, goal) if query is None else self._batches_or_columns(run, query, goal, wanted)
        with Running(context, self.plan.root):
            async with aclosing(source) as batches:
                async for batch in batches:
                    yield batch

    async def _batches(self, run: Run, goal: int) -> AsyncGenerator[list[Row]]:
        try:
            with closing(self.root.open(run)) as cursor:
                while (batch := await cursor.next(goal)) is not None:
                    yield batch
                    if goal < ALL_ROWS:
                        goal = max(goal - len(batch), 1)
        finally:
            run.end()

    async def _batches_or_columns(
        self, run: Run, query: LargeQuery, goal: int, wanted: int
    ) -> AsyncGenerator[list[Row]]:
        """Run a query that may turn out to be large.

        The first rows are buffered. If the query reads many rows before any is returned, it restarts on the columnar
        copy. If that copy cannot answer it, it falls back to the row executor with a new snapshot.
        """
        context, params, large = run.exec, run.params, run.exec.large
        assert large is not None, "asked by the caller"
        buffered: list[Row] = []
        try:
            if query.starts_columnar(run, large):
                raise ManyRowsError
            async with aclosing(self._batches(run, goal)) as batches:
                async for batch in batches:
                    if run.seen_max < NO_LIMIT and len(buffered) + len(batch) <= large.rows_held:
                        buffered += batch
                        continue
                    run.seen_max = NO_LIMIT  # the first row is about to be returned, so a restart is impossible
                    for chunk in chunks(buffered):
                        yield chunk
                    buffered = []
                    yield batch
            for chunk in chunks(buffered):
                yield chunk
        except ManyRowsError:
            await large.wait(run, query.patience(run, large))
        else:
            return
        async with aclosing(large.batches(query.query, run)) as found:
            async for columnar_batch in found:
                if columnar_batch is None:
                    break
                yield columnar_batch
            else:
                return
        run.transaction.begin_statement()
        await run.replanned()
        current: Executable = self if run.planning is None else run.planning.executable
        if current is self:
            fallback = self._batches(Run(context, params), goal)
        else:
            fallback = current.stream(context, params, wanted, run.planning)
        async with aclosing(fallback) as batches:
            async for batch in batches:
                yield batch

    # ---- EXPLAIN ---------------------------------------------------------------------------------

    async def analyze(
        self, context: ExecContext, params: Sequence[Any], planning: Planning | None, audience: Audience
    ) -> list[str]:
        """Run the statement on the general path, and report the row count and time of each node."""
        columnar = self.explain_columnar(context, params)
        if columnar and self._large_query is not None and self._large_query.was_large(Run(context, params)):
            async with aclosing(self.stream(context, params, 0, planning)) as batches:
                count = sum([len(batch) async for batch in batches])
            return [f"{columnar[0]}  (actual rows={count})"]
        counters = Counters(context.eval)
        measured = Executable(self.plan, fast_paths=self._fast_paths, counters=counters)
        async with aclosing(measured.stream(context, params, 0, planning)) as batches:
            async for _ in batches:
                pass
        return self.explain(audience, counters.annotation) + columnar

    def explain(self, audience: Audience, annotation: Callable[[Node], str] | None = None) -> list[str]:
        """Return the EXPLAIN output: the plan, and its fast path if it has one."""
        lines = self.plan.explain(audience, annotation)
        return lines if self.way == execution_paths.ORDINARY else [*lines, f"Fast Path: {self.way}"]

    def explain_columnar(self, context: ExecContext, params: Sequence[Any]) -> list[str]:
        """Return the EXPLAIN lines about the columnar copy, for a query that may read many rows."""
        if self._large_query is None or context.large is None:
            return []
        return self._large_query.explain(Run(context, params), context.large)
