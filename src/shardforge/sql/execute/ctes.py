"""WITH: queries whose rows are kept for the rest of the statement, recursive ones, and changes among them.

Each gives its rows as they are needed. A change runs whole when its first row is needed, or else when the rest of the
statement is done. Its writes are hidden from the statement's reads (`WriteBuffer.hide`): every part of a statement sees
the same snapshot.
Source: PostgreSQL 15, src/backend/executor/execMain.c (ExecPostprocessPlan).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, MutableMapping, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Any, Final, NamedTuple, TypeVar

from shardforge.errors import QueryError
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Account, Row, Run
from shardforge.sql.execute.dml.rowwriter import picker
from shardforge.sql.execute.operators import Batches, Operator
from shardforge.sql.execute.row_files import KeptRows
from shardforge.sql.execute.rows import row_key_function

T = TypeVar("T")

_CHANGES: Final = "changes in WITH"
"""In `Run.memo`: the names of these, and the queries beside them, which last to the statement's end."""


class CteOperator(NamedTuple):
    """One WITH query, compiled. `step` is the recursive part."""

    name: int
    plan: Operator
    step: Operator | None
    union_all: bool
    types: Sequence[int]
    modifies: bool


class With(Operator):
    """The body, with its CTEs announced."""

    def __init__(self, body: Operator, ctes: Sequence[CteOperator], inner: Sequence[Operator]) -> None:
        super().__init__(body.columns)
        self._body = body
        self._ctes = ctes
        self._changes = [cte.name for cte in ctes if cte.modifies]
        self._inner = inner
        """All operators below."""

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        async with AsyncExitStack() as own:
            kept = own
            if self._changes or (_CHANGES in run.memo and not run.outer):  # RETURNING may read the outermost ones
                changes, kept = run.memo[_CHANGES]
                changes += self._changes
            for cte in self._ctes:
                run.memo[cte.name] = await kept.enter_async_context(aclosing(CteRows(cte, run)))
                run.ctes.pop(cte.name, None)
            for operator in self._inner:  # what they remember is of the CTEs as they were for another outer row
                run.memo.pop(operator, None)
            async with aclosing(self._body.batches(run, goal)) as source:
                async for batch in source:
                    yield batch


class CteRows:
    """The rows of one WITH query in one execution: computed once, as far as somebody reads them."""

    def __init__(self, cte: CteOperator, run: Run) -> None:
        self._run = run
        self._memo = run.memo
        self._account = Account(run)
        self._kept = KeptRows(self._account)
        self._source = cte.plan.batches(run) if cte.step is None else _recursive(cte, cte.step, run)
        self._failure: QueryError | None = None

    async def _more(self) -> list[Row] | None:
        if self._failure is not None:  # a subquery whose value was not needed has met it
            raise self._failure
        try:
            batch = await _next(self._source, self._run, self._memo)
        except QueryError as error:
            self._failure = error
            raise
        if batch is not None:
            self._kept.add(batch)
        return batch

    async def all(self) -> Iterable[list[Row]]:
        """All batches."""
        while await self._more() is not None:
            yield_point()
        return self._kept

    async def batches(self) -> Batches:
        """The rows for one reader. One that falls behind another has all of them computed."""
        taken = 0
        while taken == self._kept.count:
            batch = await self._more()
            if batch is None:
                return
            taken += len(batch)
            yield batch
        for batch in await self.all():
            if taken < len(batch):
                yield batch[taken:] if taken else batch
            taken = max(taken - len(batch), 0)

    async def aclose(self) -> None:
        """Give back what the query and its rows hold."""
        with self._account:
            await self._source.aclose()


async def _next(source: Batches, run: Run, memo: dict[Any, Any]) -> list[Row] | None:
    """The next batch of a query that has this memo, whichever its reader has."""
    outside, run.memo = run.memo, memo
    try:
        return await anext(source, None)
    finally:
        run.memo = outside


async def with_changes(work: Callable[[Run], Awaitable[T]], run: Run) -> T:
    """Run a statement, and then those changes in its WITH whose rows nobody has asked for, the last one first."""
    changes: list[int] = []
    async with AsyncExitStack() as queries:
        run.memo[_CHANGES] = changes, queries
        result = await work(run)
        for name in reversed(changes):
            await rows_of(run, name)
    return result


async def rows_of(run: Run, name: int) -> Iterable[list[Row]]:
    """All rows of a WITH query."""
    rows: CteRows = run.memo[name]
    return await rows.all()


async def _recursive(cte: CteOperator, step: Operator, run: Run) -> Batches:
    """The base, then the step over the rows that were new, until there are none."""
    key_of = row_key_function(cte.types) or _itself
    seen: MutableMapping[Row, None] = {}

    def fresh(rows: list[Row]) -> list[Row]:
        nonlocal seen
        if cte.union_all:
            return rows
        new = []
        for row in rows:
            key = key_of(row)
            if key not in seen:
                seen[key] = None
                new.append(row)
        seen = roomy(seen)
        return new

    plan = cte.plan
    last: KeptRows | None = None
    held: list[Account] = []
    """The accounts of the working table that is read, and of the one that is made."""
    try:
        while True:
            held.append(Account(run))
            working = KeptRows(held[-1])
            memo = dict(run.memo)  # what inner queries remember is of this working table
            async with aclosing(plan.batches(run)) as source:
                while True:
                    if last is not None:
                        run.ctes[cte.name] = last
                    try:
                        batch = await _next(source, run, memo)
                    finally:
                        run.ctes.pop(cte.name, None)
                    if batch is None:
                        break
                    if new := fresh(batch):
                        working.add(new)
                        yield new
            if len(held) > 1:
                held.pop(0).close()
            if not working.count:
                return
            yield_point()
            plan, last = step, working
    finally:
        for one in held:
            one.close()


def _itself(row: Row) -> Row:
    return row


class CteScan(Operator):
    """Rows of a CTE."""

    def __init__(self, columns: tuple[ColumnId, ...], name: int, positions: Sequence[int]) -> None:
        super().__init__(columns)
        self._name = name
        self._pick = picker(positions)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        pick, given = self._pick, run.ctes.get(self._name)
        if given is not None:
            for batch in given:
                yield_point()
                if batch:
                    yield [tuple(pick(row)) for row in batch]
            return
        async with aclosing(run.memo[self._name].batches()) as source:
            async for batch in source:
                yield_point()
                yield [tuple(pick(row)) for row in batch]
