"""A plan ready to run, any number of times and by several sessions at once.

`run` collects, `stream` hands out batches as they come; `short` and `one_row` are the ways of statements about few
rows, which seldom have to wait. A statement that meets a row changed since its snapshot
begins again with a new one (see `locking`), before it has handed out anything. Most have written nothing by then; the
others take back what they have done (`precautions`). If DDL came before the new snapshot, a new plan goes on in this
one's place (`Planning`).
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, closing
from copy import copy
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import yield_point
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
    portions,
)
from shardforge.sql.execute.cursors import ALL_ROWS, chunks
from shardforge.sql.execute.dml.encoded import EncodedInsert, Portion
from shardforge.sql.execute.dml.insert import Insert
from shardforge.sql.execute.dml.instead import InsertThroughTriggers
from shardforge.sql.execute.dml.triggers import BEGUN
from shardforge.sql.execute.fastpath.at_once import AtOnce, at_once
from shardforge.sql.execute.fastpath.onerow import OneRow
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.execute.instrument import Counters
from shardforge.sql.execute.large import LargeQuery
from shardforge.sql.execute.open_query import open_query
from shardforge.sql.execute.operators.basic import Change, spooled
from shardforge.sql.execute.operators.ctes import with_changes
from shardforge.sql.execute.operators.locking import Choices, Restart
from shardforge.sql.execute.precautions import precautions_for
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import Plan
from shardforge.sql.plan.stored_rows import with_stored_rows
from shardforge.storage.rows.packing import unpacked
from shardforge.txn.bulk.loaded import Source

ATTEMPT: Final = "\0attempt"
"""The name of the savepoint before a statement that may begin again. No statement can write it."""

__all__ = ["ATTEMPT", "Executable", "Rows", "compile_plan"]


@dataclass(frozen=True, slots=True)
class Rows:
    """The result of a statement: the number of rows returned or changed, and rows (RETURNING's for a change)."""

    count: int
    rows: Sequence[Row]
    """Many rows of a change may lie in a file."""


class Executable:
    """A compiled plan."""

    def __init__(self, plan: Plan, *, packed: bool = False) -> None:
        self.plan = plan
        compiler = Compiler()
        self._root = compiler.compile(with_stored_rows(plan.root, packed=packed))
        self._precautions = precautions_for(plan.root)
        self.has_effects = compiler.has_effects()
        """Whether it matters to others how many of its rows are taken."""
        self.short: AtOnce | None = None
        """The way of a query for few rows."""
        self.one_row: OneRow | None = None
        """The way of a change of one row."""
        if plan.failure is None:
            if isinstance(self._root, Change):
                self.one_row = self._root.one_row
            elif plan.given is None and not self._precautions.collects:
                self.short = at_once(plan.root, self._root)
        one_key = self.short is not None and self.short.reads_one_key
        simple = not one_key and not self._precautions.collects and not self.has_effects
        self._query = LargeQuery(plan.query, plan.root) if simple and plan.query is not None else None
        """The query, if the columnar copy may answer it."""

    def only_key(self, context: ExecContext, params: Sequence[Any]) -> bytes | None:
        """The key of `Change.only_row`, unless the statement may fail before it locks that."""
        access = self._root.only_row if isinstance(self._root, Change) else None
        if access is None or self.plan.failure is not None or self.plan.given is not None:
            return None
        return access.key((), Parameters(context, params))

    # ---- running ---------------------------------------------------------------------------------

    async def run(
        self, context: ExecContext, params: Sequence[Any], max_rows: int = 0, planning: Planning | None = None
    ) -> Rows:
        """Run to the end (or to `max_rows` rows of a query)."""
        self.check(params)
        if isinstance(self._root, Change):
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
            return await self._whole(context, params, 0, planning)

    async def _whole(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning | None, begun: Any = None
    ) -> Rows:
        """Run a statement that may have to begin again, to its end. `begun`: the BEGUN of its former plan."""
        if self._precautions.needs_savepoint:
            savepoints = context.session.savepoints
            savepoints.begin(ATTEMPT)
            try:
                run, result = await self._attempts(context, params, wanted, planning, begun)
            finally:
                savepoints.release(ATTEMPT)
        else:
            run, result = await self._attempts(context, params, wanted, planning, begun)
        if run is not None:
            if run.after or self._precautions.hides_own_writes:
                await run.finish()
            run.memo.clear()  # it may refer to the run, whose files would then wait for the collector
        return result

    async def _attempt(self, wanted: int, run: Run) -> Rows:
        root = self._root
        try:
            if isinstance(root, Change):
                count, rows = await root.change(run)
                return Rows(count, rows)
            rows = await (self._first_rows(wanted, run) if wanted > 0 else spooled(root.open(run), run))
        except BaseException:
            run.abandon()
            raise
        return Rows(len(rows), rows)

    async def _attempts(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning | None, begun: Any
    ) -> tuple[Run | None, Rows]:
        """The first run that meets no changed row, and what it gave. No run: a newer plan has finished the work."""
        precautions, work = self._precautions, partial(self._attempt, wanted)
        choices = Choices() if precautions.skips else None
        advisory = None if context.session is None else context.session.advisory
        first = last = 0 if advisory is None else len(advisory.journal)
        try:
            while True:
                run = self._run(context, params, planning)
                if precautions.hides_own_writes:
                    run.transaction.writes.hide()
                if precautions.changes_in_with:
                    run.written = KeySet(run.spools)
                if begun is not None:
                    run.memo[BEGUN] = begun
                if choices is not None:
                    run.memo[Choices] = choices
                try:
                    result = await (with_changes(work, run) if precautions.keeps_with else work(run))
                except Restart:
                    run.transaction.begin_statement()
                    if precautions.needs_savepoint:
                        await context.session.savepoints.undo_keeping_locks(ATTEMPT)
                    else:
                        begun = run.memo.get(BEGUN)
                    if choices is not None:
                        choices.restart()
                    if advisory is not None and not begun:  # a trigger that does not fire again keeps its locks
                        last = len(advisory.journal)
                else:
                    if choices is not None:
                        choices.release_unwanted(run.transaction)
                        await run.transaction.row_locks.wait_until_freed()
                    return run, result
                finally:
                    run.end()
                if planning is not None and await run.replanned():
                    if choices is not None:
                        choices.release_unwanted(run.transaction)
                    newer: Executable = planning.executable
                    newer.check(params)
                    return None, await newer._whole(context, params, wanted, planning, begun)
        finally:
            if advisory is not None and last > first:  # only now, or a waiter would get the lock between two runs
                advisory.take_back(first, last)

    def _run(self, context: ExecContext, params: Sequence[Any], planning: Planning | None, wanted: int = 0) -> Run:
        run = Run(context, params)
        run.planning = planning
        run.stops = self.has_effects and (self._precautions.stops or wanted != 0)
        return run

    def check(self, params: Sequence[Any] | None) -> None:
        """Raise what running it with these parameters fails with in any case. None: they are not known."""
        if self.plan.failure is not None:
            raise copy(self.plan.failure)  # the plan must not keep the traceback of one run
        if self.plan.given is not None and params is not None:
            self.plan.given.check(params)

    def stream(
        self, context: ExecContext, params: Sequence[Any], wanted: int = 0, planning: Planning | None = None
    ) -> AsyncGenerator[list[Row], None]:
        """The rows of a query (or of RETURNING), a batch at a time. `wanted`: no more will be taken; 0: all."""
        self.check(params)
        return self._stream(context, params, wanted, planning)

    async def open(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning
    ) -> AsyncGenerator[list[Row], None]:
        """As `stream`, where the rows may be wanted AS_FETCHED too: see `open_query`."""
        batches = self.stream(context, params, wanted, planning)
        return await open_query(context, self.plan.root, batches) if wanted == AS_FETCHED else batches

    async def _first_rows(self, count: int, run: Run) -> list[Row]:
        run.stops = True
        rows: list[Row] = []
        with closing(self._root.open(run)) as cursor:
            while len(rows) < count and (batch := await cursor.next(count - len(rows))) is not None:
                rows += batch
        return rows

    async def _stream(
        self, context: ExecContext, params: Sequence[Any], wanted: int, planning: Planning | None
    ) -> AsyncGenerator[list[Row], None]:
        if isinstance(self._root, Change):
            changed = await self._change(context, params, planning)
            for batch in chunks(changed.rows):
                yield batch
            return
        resumes = wanted == AS_FETCHED and self._precautions.resumes
        if self._precautions.collects and not resumes:
            with Running(context, self.plan.root):
                collected = await self._whole(context, params, wanted, planning)
            for batch in chunks(collected.rows):
                yield batch
            return
        run = self._run(context, params, planning, wanted)
        run.resumes = resumes
        goal = wanted if wanted > 0 else 1 if wanted == AS_FETCHED else ALL_ROWS
        query = None if context.large is None else self._query
        source = self._batches(run, goal) if query is None else self._large(run, query, goal, wanted)
        with Running(context, self.plan.root):
            async with aclosing(source) as batches:
                async for batch in batches:
                    yield batch

    async def _batches(self, run: Run, goal: int) -> AsyncGenerator[list[Row], None]:
        try:
            with closing(self._root.open(run)) as cursor:
                while (batch := await cursor.next(goal)) is not None:
                    yield batch
                    if goal < ALL_ROWS:
                        goal = max(goal - len(batch), 1)
        finally:
            run.end()

    async def _large(self, run: Run, query: LargeQuery, goal: int, wanted: int) -> AsyncGenerator[list[Row], None]:
        """A query that may turn out to be large: then it begins again with columns, unless they cannot answer it."""
        context, params, large = run.exec, run.params, run.exec.large
        assert large is not None, "asked by the caller"
        held: list[Row] = []
        try:
            if query.goes_at_once(run, large):
                raise ManyRowsError
            async with aclosing(self._batches(run, goal)) as batches:
                async for batch in batches:
                    if run.seen_max < NO_LIMIT and len(held) + len(batch) <= large.rows_held:
                        held += batch
                        continue
                    run.seen_max = NO_LIMIT  # its first row is about to go out
                    for kept in chunks(held):
                        yield kept
                    held = []
                    yield batch
            for kept in chunks(held):
                yield kept
        except ManyRowsError:
            await large.wait(run, query.patience(run, large))
        else:
            return
        async with aclosing(large.batches(query.query, run)) as found:
            async for answer in found:
                if answer is None:
                    break
                yield answer
            else:
                return
        run.transaction.begin_statement()
        await run.replanned()
        current: Executable = self if run.planning is None else run.planning.executable
        if current is self:
            again = self._batches(Run(context, params), goal)
        else:
            again = current.stream(context, params, wanted, run.planning)
        async with aclosing(again) as batches:
            async for batch in batches:
                yield batch

    async def begin_rows(self, context: ExecContext) -> Run | None:
        """A COPY begins: what all its rows run in, where they cannot be finished a batch at a time."""
        root = self._root
        assert isinstance(root, (Insert, InsertThroughTriggers)), "COPY goes into an INSERT"
        if isinstance(root, Insert) and not root.ends_as_whole:
            return None
        run = Run(context, ())
        with Running(context, self.plan.root):
            await root.begin(run)
        return run

    async def finish_rows(self, whole: Run) -> None:
        """The last row of a COPY has come; `whole` is from `begin_rows`."""
        root = self._root
        assert isinstance(root, (Insert, InsertThroughTriggers)), "COPY goes into an INSERT"
        with Running(whole.exec, self.plan.root):
            await root.end(whole)
            await whole.finish()

    async def insert_rows(
        self,
        context: ExecContext,
        rows: Sequence[Row],
        blame: Callable[[int, DatabaseError], None],
        whole: Run | None = None,
    ) -> int:
        """Insert rows of the target columns, for COPY; `blame` is told which row an error is about.

        `whole`: from `begin_rows`; it is to be finished after the last row.
        """
        root = self._root
        assert isinstance(root, (Insert, InsertThroughTriggers)), "COPY goes into an INSERT"
        run = Run(context, ()) if whole is None else whole
        count = done = 0
        try:
            for portion in portions(rows):
                with Running(context, self.plan.root):
                    count += await root.insert(portion, run)
                done += len(portion)
                await run.changed()
        except DatabaseError as error:
            if run.failed is not None:
                blame(done + run.failed, error)
            raise
        if run.after and whole is None:
            await run.finish()
        return count

    @property
    def changes_rows(self) -> bool:
        """Whether an INSERT stores other rows than it is given: triggers may change or skip them."""
        return isinstance(self._root, Insert) and self._root.fires

    async def insert_encoded(
        self,
        context: ExecContext,
        portions: Sequence[Portion],
        blame: Callable[[int, DatabaseError], None],
        whole: Run | None = None,
        source: Source | None = None,
    ) -> int:
        """As `insert_rows`, of rows that come encoded. Not where `changes_rows`. `source`: see `EncodedInsert`."""
        root = self._root
        assert isinstance(root, Insert), "COPY goes into an INSERT"
        run = Run(context, ()) if whole is None else whole
        insertion, done = EncodedInsert(root.target, source), 0
        try:
            for portion in portions:
                await insertion.insert(portion, run)
                done += len(portion.keys)
                await run.changed()
        except DatabaseError as error:
            if run.failed is not None:
                blame(done + run.failed, error)
            raise
        if run.after and whole is None:
            await run.finish()
        return done

    async def check_rows(
        self, context: ExecContext, rows: Sequence[Row], blame: Callable[[int, DatabaseError], None]
    ) -> None:
        """Raise what is wrong with a row by itself, for COPY; nothing is written."""
        root = self._root
        if isinstance(root, InsertThroughTriggers):
            return  # no rule is known beforehand
        assert isinstance(root, Insert), "COPY goes into an INSERT"
        run = Run(context, ())
        done = 0
        try:
            for portion in portions(rows):
                await root.check(portion, run)
                done += len(portion)
                yield_point()
        except DatabaseError as error:
            if run.failed is not None:
                blame(done + run.failed, error)
            raise

    # ---- EXPLAIN ANALYZE -------------------------------------------------------------------------

    async def analyze(self, context: ExecContext, params: Sequence[Any], planning: Planning | None) -> list[str]:
        """Run it, and say how many rows each node gave and how long it took."""
        columns = self.explain_columns(context, params)
        if columns and self._query is not None and self._query.was_large(Run(context, params)):
            async with aclosing(self.stream(context, params, 0, planning)) as batches:
                count = sum([len(batch) async for batch in batches])
            return [f"{columns[0]}  (actual rows={count})"]
        counters = Counters(context.eval)
        measured = Executable.__new__(Executable)
        measured.plan = self.plan
        compiler = Compiler(counters.wrap)
        measured._root, counters.scans = compiler.compile(self.plan.root), compiler.scans
        measured._precautions, measured.has_effects = self._precautions, self.has_effects
        measured.short, measured.one_row, measured._query = None, None, None
        async with aclosing(measured.stream(context, params, 0, planning)) as batches:
            async for _ in batches:
                pass
        return self.plan.explain(counters.annotation) + columns

    def explain_columns(self, context: ExecContext, params: Sequence[Any]) -> list[str]:
        """The lines of EXPLAIN about the columnar copy, where a query may read many rows."""
        if self._query is None or context.large is None:
            return []
        return self._query.explain(Run(context, params), context.large)


def compile_plan(plan: Plan, *, packed: bool = False) -> Executable:
    """The plan, ready to run. `packed`: only `run` must give values; other ways may give packed rows."""
    return Executable(plan, packed=packed)
