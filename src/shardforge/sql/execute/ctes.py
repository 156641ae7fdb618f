"""WITH: queries whose rows are kept for the rest of the statement, recursive ones, and changes among them.

Each is run when it is first needed. A change that nobody has needed is run when the rest of the statement is done. Its
writes are hidden from the statement's reads (`WriteBuffer.hide`): every part of a statement sees the same snapshot.
Source: PostgreSQL 15, src/backend/executor/execMain.c (ExecPostprocessPlan).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, MutableMapping, Sequence
from contextlib import ExitStack, aclosing
from typing import Final, NamedTuple, TypeVar

from shardforge.hashtables import roomy
from shardforge.keytables import KeyTable
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Account, Row, Run
from shardforge.sql.execute.operators import Batches, Operator
from shardforge.sql.execute.row_files import KeptRows
from shardforge.sql.execute.rows import row_key_function
from shardforge.sql.execute.rowwriter import picker
from shardforge.sql.plan import nodes
from shardforge.turns import breathe

T = TypeVar("T")

_CHANGES: Final = "changes in WITH"
"""In `Run.memo`: the names of these, and the accounts of the queries beside them, which last to the statement's end."""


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
        with ExitStack() as accounts:
            kept = accounts
            if self._changes:
                changes, kept = run.memo[_CHANGES]
                changes += self._changes
            for cte in self._ctes:
                run.memo[cte.name] = cte, kept.enter_context(Account(run))
                run.ctes.pop(cte.name, None)
            for operator in self._inner:  # what they remember is of the CTEs as they were for another outer row
                run.memo.pop(operator, None)
            async with aclosing(self._body.batches(run, goal)) as source:
                async for batch in source:
                    yield batch


async def with_changes(work: Callable[[Run], Awaitable[T]], run: Run) -> T:
    """Run a statement, and then those changes in its WITH whose rows nobody has asked for, the last one first."""
    changes: list[int] = []
    run.written = KeyTable()
    with ExitStack() as accounts:
        run.memo[_CHANGES] = changes, accounts
        result = await work(run)
        for name in reversed(changes):
            await rows_of(run, name)
    return result


async def rows_of(run: Run, name: int) -> Iterable[list[Row]]:
    """The rows of a CTE (or of the working table of a recursive one), made now if they are not there."""
    found = run.ctes.get(name)
    if found is None:
        cte, account = run.memo[name]
        found = KeptRows(account)
        rows = cte.plan.batches(run) if cte.step is None else _recursive(cte, cte.step, run)
        async with aclosing(rows) as source:
            async for batch in source:
                found.add(batch)
        run.ctes[name] = found
    return found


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
    """Of the working table that is read, and of the one that is made."""
    try:
        while True:
            held.append(Account(run))
            working = KeptRows(held[-1])
            outside = run.memo
            run.memo = dict(outside)  # what inner queries remember is of this working table
            if last is not None:
                run.ctes[cte.name] = last
            try:
                async with aclosing(plan.batches(run)) as source:
                    async for batch in source:
                        if new := fresh(batch):
                            working.add(new)
            finally:
                run.memo = outside
                run.ctes.pop(cte.name, None)
            if len(held) > 1:
                held.pop(0).close()
            if not working.count:
                return
            await run.breathe(working.count + 20)
            for batch in working:
                yield batch
            plan, last = step, working
    finally:
        for one in held:
            one.close()


def _itself(row: Row) -> Row:
    return row


def passes_on(body: nodes.Node) -> bool:
    """Whether a query does no more than to pass on the rows of one WITH query, a row at a time."""
    while isinstance(body, (nodes.Limit, nodes.Project, nodes.Filter)):
        body = body.input
    return isinstance(body, nodes.CteScan)


class CteScan(Operator):
    """Rows of a CTE."""

    def __init__(self, columns: tuple[ColumnId, ...], name: int, positions: Sequence[int]) -> None:
        super().__init__(columns)
        self._name = name
        self._pick = picker(positions)
        self.only = False
        """Whether nothing else reads the rows, and this once: those of a recursive query are made as they are read."""

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        pick = self._pick
        if self.only and self._name not in run.ctes:
            cte, _ = run.memo[self._name]
            if cte.step is not None:
                async with aclosing(_recursive(cte, cte.step, run)) as source:
                    async for batch in source:
                        yield [tuple(pick(row)) for row in batch]
                return
        for batch in await rows_of(run, self._name):
            breathe()
            if batch:
                yield [tuple(pick(row)) for row in batch]
