"""A plan ready to run, any number of times and by several sessions at once.

`run` collects, `stream` hands out batches as they come; `short` and `one_row` are the ways of statements about few
rows, which seldom have to wait. A statement that meets a row changed since its snapshot
begins again with a new one (see `locking`), before it has handed out anything. Most have written nothing by then; the
others take back what they have done (`precautions`).
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, closing
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

from shardforge.errors import DatabaseError
from shardforge.scheduler.keytables import KeyTable
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.compiler import Compiler
from shardforge.sql.execute.context import AS_FETCHED, NO_LIMIT, ExecContext, ManyRowsError, Row, Run, Running, portions
from shardforge.sql.execute.ctes import with_changes
from shardforge.sql.execute.cursors import ALL_ROWS, chunks
from shardforge.sql.execute.dml.encoded import EncodedInsert, Portion
from shardforge.sql.execute.dml.insert import Insert
from shardforge.sql.execute.dml.instead import InsertThroughTriggers
from shardforge.sql.execute.dml.triggers import BEGUN
from shardforge.sql.execute.fastpath.at_once import AtOnce, at_once
from shardforge.sql.execute.fastpath.onerow import OneRow
from shardforge.sql.execute.instrument import Counters
from shardforge.sql.execute.large import LargeQuery
from shardforge.sql.execute.locking import Choices, Restart
from shardforge.sql.execute.open_query import open_query
from shardforge.sql.execute.operators import Change
from shardforge.sql.execute.precautions import precautions_for
from shardforge.sql.plan import Plan
from shardforge.sql.plan.stored_rows import with_stored_rows
from shardforge.storage.rows.packing import unpacked
from shardforge.txn.bulk.loaded import Source

T = TypeVar("T")

_ATTEMPT: Final = "\0attempt"
"""The name of the savepoint before a statement that may begin again. No statement can write it."""

__all__ = ["Executable", "Rows", "compile_plan"]


@dataclass(frozen=True, slots=True)
class Rows:
    """The result of a statement: the number of rows returned or changed, and rows (RETURNING's for a change)."""

    count: int
    rows: list[Row]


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

    # ---- running ---------------------------------------------------------------------------------

    async def run(self, context: ExecContext, params: Sequence[Any], max_rows: int = 0) -> Rows:
        """Run to the end (or to `max_rows` rows of a query)."""
        self.check(params)
        root = self._root
        if isinstance(root, Change):
            return await self._change(root, context, params)
        rows: list[Row] = []
        async with aclosing(self.stream(context, params, max_rows)) as batches:
            async for batch in batches:
                rows += batch
                if max_rows and len(rows) >= max_rows:
                    del rows[max_rows:]
                    break
        return Rows(len(rows), unpacked(rows))

    async def _change(self, root: Change, context: ExecContext, params: Sequence[Any]) -> Rows:
        assert context.transaction is not None, "a change is in a transaction"
        await context.transaction.stream()
        with Running(context, self.plan.root):
            count, rows = await self._whole(root.change, context, params)
        return Rows(count, rows)

    async def _whole(self, work: Callable[[Run], Awaitable[T]], context: ExecContext, params: Sequence[Any]) -> T:
        """Run a statement that may have to begin again, to its end."""
        if self._precautions.undoes:
            savepoints = context.session.savepoints
            savepoints.begin(_ATTEMPT)
            try:
                run, result = await self._attempts(work, context, params)
            finally:
                savepoints.release(_ATTEMPT)
        else:
            run, result = await self._attempts(work, context, params)
        if run.after or self._precautions.hides:
            await run.finish()
        return result

    async def _attempts(
        self, work: Callable[[Run], Awaitable[T]], context: ExecContext, params: Sequence[Any]
    ) -> tuple[Run, T]:
        """The first run that meets no changed row, and what it gave."""
        precautions = self._precautions
        begun: Any = None
        choices = Choices() if precautions.skips else None
        advisory = None if context.session is None else context.session.advisory
        first = last = 0 if advisory is None else len(advisory.journal)
        try:
            while True:
                run = self._run(context, params)
                if precautions.hides:
                    run.transaction.writes.hide()
                if precautions.changes_in_with:
                    run.written = KeyTable()
                if begun is not None:
                    run.memo[BEGUN] = begun
                if choices is not None:
                    run.memo[Choices] = choices
                try:
                    result = await (with_changes(work, run) if precautions.keeps_with else work(run))
                except Restart:
                    run.transaction.begin_statement()
                    if precautions.undoes:
                        context.session.savepoints.undo_keeping_locks(_ATTEMPT)
                    else:
                        begun = run.memo.get(BEGUN)
                    if choices is not None:
                        choices.restart()
                    if advisory is not None and not begun:  # a trigger that does not fire again keeps its locks
                        last = len(advisory.journal)
                    continue
                if choices is not None:
                    choices.release_unwanted(run.transaction)
                    await run.transaction.row_locks.settled()
                return run, result
        finally:
            if advisory is not None and last > first:  # only now, or a waiter would get the lock between two runs
                advisory.take_back(first, last)

    def _run(self, context: ExecContext, params: Sequence[Any], wanted: int = 0) -> Run:
        run = Run(context, params)
        run.stops = self.has_effects and (self._precautions.stops or wanted != 0)
        return run

    def check(self, params: Sequence[Any]) -> None:
        """Raise what running it with these parameters fails with in any case."""
        if self.plan.failure is not None:
            raise self.plan.failure.with_traceback(None)  # it is raised again and again
        if self.plan.given is not None:
            self.plan.given.check(params)

    def stream(self, context: ExecContext, params: Sequence[Any], wanted: int = 0) -> AsyncGenerator[list[Row], None]:
        """The rows of a query (or of RETURNING), a batch at a time. `wanted`: no more will be taken; 0: all."""
        self.check(params)
        return self._stream(context, params, wanted)

    async def open(self, context: ExecContext, params: Sequence[Any], wanted: int) -> AsyncGenerator[list[Row], None]:
        """As `stream`, where the rows may be wanted AS_FETCHED too: see `open_query`."""
        batches = self.stream(context, params, wanted)
        return await open_query(context, self.plan.root, batches) if wanted == AS_FETCHED else batches

    async def _first_rows(self, count: int, run: Run) -> list[Row]:
        run.stops = True
        rows: list[Row] = []
        with closing(self._root.open(run)) as cursor:
            while len(rows) < count and (batch := await cursor.next(count - len(rows))) is not None:
                rows += batch
        return rows

    async def _stream(
        self, context: ExecContext, params: Sequence[Any], wanted: int
    ) -> AsyncGenerator[list[Row], None]:
        root = self._root
        if isinstance(root, Change):
            changed = await self._change(root, context, params)
            for batch in chunks(changed.rows):
                yield batch
            return
        resumes = wanted == AS_FETCHED and self._precautions.resumes
        if self._precautions.collects and not resumes:
            work = partial(self._first_rows, wanted) if wanted > 0 else root.all_rows
            with Running(context, self.plan.root):
                rows = await self._whole(work, context, params)
            for batch in chunks(rows):
                yield batch
            return
        run = self._run(context, params, wanted)
        run.resumes = resumes
        goal = wanted if wanted > 0 else 1 if wanted == AS_FETCHED else ALL_ROWS
        query = None if context.large is None else self._query
        source = self._batches(run, goal) if query is None else self._large(run, query, goal)
        with Running(context, self.plan.root):
            async with aclosing(source) as batches:
                async for batch in batches:
                    yield batch

    async def _batches(self, run: Run, goal: int) -> AsyncGenerator[list[Row], None]:
        with closing(self._root.open(run)) as cursor:
            while (batch := await cursor.next(goal)) is not None:
                yield batch
                if goal < ALL_ROWS:
                    goal = max(goal - len(batch), 1)

    async def _large(self, run: Run, query: LargeQuery, goal: int) -> AsyncGenerator[list[Row], None]:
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
        async with aclosing(self._batches(Run(context, params), goal)) as batches:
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

    async def analyze(self, context: ExecContext, params: Sequence[Any]) -> list[str]:
        """Run it, and say how many rows each node gave and how long it took."""
        columns = self.explain_columns(context, params)
        if columns and self._query is not None and self._query.was_large(Run(context, params)):
            async with aclosing(self.stream(context, params)) as batches:
                count = sum([len(batch) async for batch in batches])
            return [f"{columns[0]}  (actual rows={count})"]
        counters = Counters(context.eval)
        measured = Executable.__new__(Executable)
        measured.plan = self.plan
        compiler = Compiler(counters.wrap)
        measured._root, counters.scans = compiler.compile(self.plan.root), compiler.scans
        measured._precautions, measured.has_effects = self._precautions, self.has_effects
        measured.short, measured.one_row, measured._query = None, None, None
        async with aclosing(measured.stream(context, params)) as batches:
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
