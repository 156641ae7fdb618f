"""Runs `ORDER BY ... LIMIT` by alternating between two plans, with a growing budget of rows to read.

One plan reads rows in order and stops early, and the other sorts all matching rows. Which is cheaper depends on the
data and the parameters. A plan that exceeds the budget is abandoned, and the other plan starts. When both have failed,
the budget is multiplied by GROWTH and they start again. No row is returned until one plan has finished.

Two cheap tests can correct the planner's choice of the first plan. If that is a sort which is certain to be slow, the
other plan gets a short *trial* before it. If it is not the sort, the entries that the sort would read are counted.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.sql.execute.adaptive.lead import EntryCount
from shardforge.sql.execute.context import OverBudgetError, Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, chunks
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.sorting import Top, first_rows
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.plan import nodes

GROWTH: Final = 4
REMEMBERED_MAX: Final = 256
SHORT_ROWS: Final = 128
"""After an execution that reads at most this many rows, the next one counts no entries."""
TRIAL: Final = -1
"""The number of the attempt that is a trial. Like every odd attempt, it runs the second plan."""


class Choice(Operator):
    """The operator for `nodes.Choice`. Neither plan has side effects, so either can be abandoned and rerun."""

    def __init__(self, plans: list[Operator], top: Top, node: nodes.Choice) -> None:
        super().__init__(plans[0].columns)
        self._plans = plans
        self._sorting = node.sorting
        self._top = top
        self._budget = node.budget
        self._trial = node.trial
        self._first_attempt = TRIAL if node.trial else 0
        self._counts = [EntryCount(count) for count in node.counts]
        self._was_short = False
        """Whether the last execution ended so soon on its first attempt that counting would not pay. Only a hint."""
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
        attempt = self._winning_attempts.get(params_hash, self._first_attempt)
        if attempt == 0 and not self._was_short and await self._sorts_few(run):
            attempt = self._sorting
        seen_before = run.seen
        while True:
            budget = self._trial if attempt == TRIAL else (self._budget + limit) * GROWTH ** (attempt // 2)
            run.budget = min(outer_budget, run.seen + budget)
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
            self._was_short = attempt == 0 and run.seen - seen_before <= SHORT_ROWS
            if attempt != self._first_attempt:
                if len(self._winning_attempts) >= REMEMBERED_MAX:
                    self._winning_attempts.clear()
                self._winning_attempts[params_hash] = attempt
            return rows

    async def _sorts_few(self, run: Run) -> bool:
        for count in self._counts:
            if await count.has_at_most(count.most, run):
                return True
        return False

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
