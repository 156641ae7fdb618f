"""Runs `ORDER BY ... LIMIT` by alternating between two plans, with a growing budget of rows to read.

One plan reads rows in order and stops early, and the other sorts all matching rows. Which is cheaper depends on the
data and the parameters. A plan that exceeds the budget is abandoned, and the other plan starts. When both have failed,
the budget is multiplied by GROWTH and they start again. No row is returned until one plan has finished.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.sql.execute.context import OverBudgetError, Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, chunks
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.sorting import Top, first_rows
from shardforge.sql.execute.spilling.accounts import Account

GROWTH: Final = 4
REMEMBERED_MAX: Final = 256


class Choice(Operator):
    """The operator for `nodes.Choice`. Neither plan has side effects, so either can be abandoned and rerun."""

    def __init__(self, plans: list[Operator], sorting: int, top: Top, budget: int) -> None:
        super().__init__(plans[0].columns)
        self._plans = plans
        self._sorting = sorting
        self._top = top
        self._budget = budget
        self._winning_attempts: dict[int, int] = {}
        """By hash of the parameters, the attempt that succeeded, so that later executions start there. Only a hint."""

    def open(self, run: Run) -> Cursor:
        if first_rows(self._top, run) is None:
            return self._plans[self._sorting].open(run)
        return _Chosen(self, run)

    async def rows(self, run: Run, account: Account) -> list[Row]:
        """Alternate between the plans until one finishes within its budget, and return its rows."""
        limit, outer_budget = first_rows(self._top, run) or 0, run.budget
        params_hash = hash(tuple([value for value in run.params if type(value) is int or type(value) is str]))
        attempt = self._winning_attempts.get(params_hash, 0)
        while True:
            run.budget = min(outer_budget, run.seen + (self._budget + limit) * GROWTH ** (attempt // 2))
            try:
                rows = await self._first(self._plans[attempt % 2], limit, run, account)
            except OverBudgetError:
                if run.seen > outer_budget:
                    raise
                account.release()
                attempt += 1
                continue
            finally:
                run.budget = outer_budget
            if attempt:
                if len(self._winning_attempts) >= REMEMBERED_MAX:
                    self._winning_attempts.clear()
                self._winning_attempts[params_hash] = attempt
            return rows

    async def _first(self, plan: Operator, wanted: int, run: Run, account: Account) -> list[Row]:
        rows: list[Row] = []
        source = plan.open(run)
        try:
            while len(rows) < wanted and (batch := await source.next(wanted - len(rows))) is not None:
                account.keep(batch)
                rows += batch
        finally:
            source.close()
        return rows


class _Chosen(Staged):
    def __init__(self, choice: Choice, run: Run) -> None:
        super().__init__()
        self._choice = choice
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return chunks(await self._choice.rows(self._run, self.hold(Account(self._run))))
