"""Implements WITH queries (CTEs): materialized, recursive and data-modifying.

Each CTE produces its rows on demand. A data-modifying CTE runs to completion when its first row is needed, or otherwise
after the rest of the statement. Its writes are hidden from the statement's reads (`WriteBuffer.hide`), so every part of
a statement sees the same snapshot.

Source: PostgreSQL 15, src/backend/executor/execMain.c (ExecPostprocessPlan).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Staged
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.rows import row_key_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.seen_keys import SeenKeys
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.types.collation.values import Order
from shardforge.storage.rows.rowcodec import picker

_CHANGES: Final = "changes in WITH"
"""The `Run.memo` key for the names of data-modifying CTEs, and for the CTEs kept open until the statement ends."""


class CteOperator(NamedTuple):
    """One compiled CTE. `step` is its recursive term."""

    name: int
    plan: Operator
    step: Operator | None
    union_all: bool
    types: Sequence[int]
    modifies: bool
    orders: Sequence[Order] = ()


class With(Operator):
    """Registers its CTEs with the run, and returns the rows of its body."""

    def __init__(self, body: Operator, ctes: Sequence[CteOperator], inner: Sequence[Operator]) -> None:
        super().__init__(body.columns)
        self._body = body
        self._ctes = ctes
        self._changes = [cte.name for cte in ctes if cte.modifies]
        self._inner = inner
        """All operators in the subtree."""

    def open(self, run: Run) -> Cursor:
        return _Announced(self, run)

    def announce(self, run: Run, own: ExitStack) -> Cursor:
        """Register the CTEs and open the body. CTEs that need not outlive the body are closed by `own`."""
        stack = own
        if self._changes or (_CHANGES in run.memo and not run.outer):  # RETURNING can read the outermost CTEs
            changes, stack = run.memo[_CHANGES]
            changes += self._changes
        for cte in self._ctes:
            rows = run.memo[cte.name] = CteRows(cte, run)
            stack.callback(rows.close)
            run.ctes.pop(cte.name, None)
        for operator in self._inner:  # invalidate results that were cached for another outer row's CTEs
            run.memo.pop(operator, None)
            run.subqueries.pop(operator, None)
        return self._body.open(run)


class _Announced(Cursor):
    def __init__(self, operator: With, run: Run) -> None:
        self._operator = operator
        self._run = run
        self._own = ExitStack()
        self._body: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        if self._body is None:
            self._body = self._operator.announce(self._run, self._own)
        return await self._body.next(goal)

    def close(self) -> None:
        if self._body is not None:
            self._body.close()
        self._own.close()


class CteRows:
    """The rows of one CTE in one execution. They are computed once, and only as far as they are read."""

    def __init__(self, cte: CteOperator, run: Run) -> None:
        self._name = cte.name
        self._run = run
        self._memo = run.memo
        self._account = Account(run)
        self.kept = Spool(self._account)
        self._source: Cursor | None = cte.plan.open(run) if cte.step is None else _Recursion(cte, cte.step, run)
        self._failure: QueryError | None = None

    async def more(self, goal: int) -> list[Row] | None:
        """Compute and cache the next batch. Returns None at the end."""
        # A lazily evaluated subquery hit this error earlier, and its value was not needed.
        if self._failure is not None:
            raise self._failure
        if self._source is None:
            return None
        try:
            batch = await _next(self._source, goal, self._run, self._memo)
        except QueryError as error:
            self._failure = error
            raise
        if batch is None:
            self._source.close()
            self._source = None
        else:
            self.kept.add(batch)
        return batch

    async def all(self) -> Iterable[list[Row]]:
        """Compute the remaining rows, and return all batches."""
        while await self.more(ALL_ROWS) is not None:
            yield_point()
        return self.kept.batches()

    def close(self) -> None:
        """Release the resources of the query and its rows."""
        if self._source is not None:
            self._source.close()
        self._account.close()
        if self._memo.get(self._name) is self:
            del self._memo[self._name]  # break the cycle, or the rows would stay until garbage collection


async def _next(source: Cursor, goal: int, run: Run, memo: dict[Any, Any]) -> list[Row] | None:
    """Fetch the next batch with `run.memo` set to `memo`, so that the source uses its own cached results."""
    outside, run.memo = run.memo, memo
    try:
        return await source.next(goal)
    finally:
        run.memo = outside


async def with_changes[T](work: Callable[[Run], Awaitable[T]], run: Run) -> T:
    """Run a statement, and then finish its unread data-modifying CTEs in reverse order."""
    changes: list[int] = []
    with ExitStack() as queries:
        run.memo[_CHANGES] = changes, queries
        result = await work(run)
        for name in reversed(changes):
            await rows_of(run, name)
    return result


async def rows_of(run: Run, name: int) -> Iterable[list[Row]]:
    """Return all rows of a CTE."""
    rows: CteRows = run.memo[name]
    return await rows.all()


class _Recursion(Cursor):
    """Runs the non-recursive term, and then repeats the recursive term on the new rows until it produces none."""

    def __init__(self, cte: CteOperator, step: Operator, run: Run) -> None:
        self._cte = cte
        self._step = step
        self._run = run
        self._key_of = row_key_function(cte.types, cte.orders)
        self._seen = None if cte.union_all else SeenKeys(run.allowance())
        self._accounts = [Account(run)]
        """The accounts of the working table being read and of the one being built."""
        self._last: Spool | None = None
        self._working = Spool(self._accounts[0])
        self._source: Cursor | None = None
        self._memo: dict[Any, Any] = {}

    async def next(self, goal: int) -> list[Row] | None:
        run, name = self._run, self._cte.name
        while True:
            if self._source is None:
                self._memo = dict(run.memo)  # a copy, because results cached in it hold only for this iteration
                self._source = (self._cte.plan if self._last is None else self._step).open(run)
            if self._last is not None:
                run.ctes[name] = self._last.batches()
            try:
                batch = await _next(self._source, goal, run, self._memo)
            finally:
                run.ctes.pop(name, None)
            if batch is not None:
                if new := self._fresh(batch):
                    self._working.add(new)
                    return new
                continue
            self._source.close()
            self._source = None
            if len(self._accounts) > 1:
                self._accounts.pop(0).close()
            if not self._working:
                return None
            yield_point()
            self._accounts.append(Account(run))
            self._last, self._working = self._working, Spool(self._accounts[-1])

    def _fresh(self, rows: list[Row]) -> list[Row]:
        if self._seen is None:
            return rows
        return self._seen.fresh(rows if self._key_of is None else list(map(self._key_of, rows)), rows)

    def close(self) -> None:
        if self._source is not None:
            self._source.close()
        for account in self._accounts:
            account.close()
        if self._seen is not None:
            self._seen.close()
        self._memo = {}  # break the cycle: the memo references this cursor's owner


class CteScan(Operator):
    """Returns the rows of a CTE."""

    def __init__(self, columns: tuple[ColumnId, ...], name: int, positions: Sequence[int]) -> None:
        super().__init__(columns)
        self._name = name
        self._pick = picker(positions)

    def open(self, run: Run) -> Cursor:
        return _CteReader(self._name, self._pick, run)


class _CteReader(Staged):
    """One reader of a CTE. If it falls behind another reader, it catches up from the cached rows."""

    def __init__(self, name: int, pick: Callable[[Row], Sequence[Any]], run: Run) -> None:
        super().__init__()
        self._name = name
        self._pick = pick
        self._run = run
        self._rows: CteRows | None = None
        self._taken = 0

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        rows = self._rows
        if rows is None:
            working_table = self._run.ctes.get(self._name)
            if working_table is not None:
                self.ended = True
                return self._picked(working_table)
            rows = self._rows = self._run.memo[self._name]
        if self._taken < len(rows.kept):
            batch: list[Row] | None = rows.kept[self._taken : self._taken + BATCH_ROWS]
        else:
            batch = await rows.more(goal)
        self.ended = batch is None
        self._taken += len(batch or ())
        return self._picked([batch or []])

    def _picked(self, batches: Iterable[list[Row]]) -> Iterator[list[Row]]:
        pick = self._pick
        for batch in batches:
            yield [tuple(pick(row)) for row in batch]
