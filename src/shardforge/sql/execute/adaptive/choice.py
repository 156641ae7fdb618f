"""Runs `ORDER BY ... LIMIT` by alternating between two plans, with a growing budget of rows to read.

One plan reads rows in order and stops early, and the other sorts all matching rows. Which is cheaper depends on the
data and the parameters. A plan that exceeds the budget is abandoned, and the other plan starts. When both have failed,
the budget is multiplied by GROWTH and they start again. No row is returned until one plan has filled the page.

Below a window or a locking clause, the number of rows that the LIMIT will need is unknown. The plans then compete for
the rows of the first fetch, and the winner continues without a budget.

Two cheap tests can correct the planner's choice of the first plan. If that is a sort which is certain to be slow, the
other plan gets a short *trial* before it. And a count of the entries that the sort would read lets it start at once if
there are few.

The plans may order ties differently. A statement that locks rows and then restarts therefore begins with the attempt
that won before, or it would lock other rows and keep the first ones too.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.sql.execute.adaptive.lead import EntryCount
from shardforge.sql.execute.context import OverBudgetError, Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, chunks, one_batch
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.sorting import TOP_ROWS_MAX, Top, first_rows
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.plan import nodes

GROWTH: Final = 4
REMEMBERED_MAX: Final = 256
SHORT_ROWS: Final = 128
"""After an execution that reads at most this many rows, the next one counts no entries."""
TRIAL: Final = -1
"""The number of the attempt that is a trial. Like every odd attempt, it runs the second plan."""


class Winners:
    """The attempt that won each `Choice` of a statement that may restart."""

    def __init__(self) -> None:
        self.attempts: dict[Operator, int] = {}


class Choice(Operator):
    """The operator for `nodes.Choice`. Neither plan has side effects, so either can be abandoned and rerun."""

    def __init__(self, plans: list[Operator], top: Top | None, node: nodes.Choice) -> None:
        super().__init__(plans[0].columns)
        self._plans = plans
        self._sorting = node.sorting
        self._top = top
        self._budget = node.budget
        self._certain = node.certain
        """The rows that the sort reads for any parameters. They do not count against its budget."""
        self._trial = node.trial
        self._first_attempt = TRIAL if node.trial else 0
        self._counts = [EntryCount(count) for count in node.counts]
        self._was_short = False
        """Whether the last execution ended so soon on its first attempt that counting would not pay. Only a hint."""
        self._winning_attempts: dict[int, int] = {}
        """By hash of the parameters, the attempt that succeeded, so that later executions start there. Only a hint."""

    def open(self, run: Run) -> Cursor:
        if self._top is None:
            return _Chosen(self, None, run)
        limit = first_rows(self._top, run)
        return self._plans[self._sorting].open(run) if limit is None else _Chosen(self, limit, run)

    async def begin(self, limit: int, run: Run, account: Account) -> tuple[list[Row], Cursor | None]:
        """Alternate between the plans until one produces `limit` rows, or ends, within its budget.

        Returns those rows, and the winner's open cursor if the consumer may need more of it.
        """
        outer_budget = run.budget
        params_hash = hash(tuple([value for value in run.params if type(value) is int or type(value) is str]))
        attempt = self._winning_attempts.get(params_hash, self._first_attempt)
        winners: Winners | None = run.memo.get(Winners)
        if winners is not None and (run.retries or run.resumes) and self in winners.attempts:
            attempt = winners.attempts[self]
        elif attempt == self._first_attempt and not self._was_short and await self._sorts_few(run):
            attempt = self._sorting
        seen_before = run.seen
        while True:
            run.budget = min(outer_budget, run.seen + self._budget_of(attempt, limit))
            try:
                found = await self._first(self._plans[attempt % 2], limit, run, account)
            except OverBudgetError:
                if run.seen > outer_budget:
                    raise
                account.release()
                attempt += 1
                continue
            finally:
                run.budget = outer_budget
            self._was_short = attempt == self._first_attempt and run.seen - seen_before <= SHORT_ROWS
            if attempt != self._first_attempt:
                if len(self._winning_attempts) >= REMEMBERED_MAX:
                    self._winning_attempts.clear()
                self._winning_attempts[params_hash] = attempt
            if winners is not None:
                winners.attempts[self] = attempt
            return found

    def _budget_of(self, attempt: int, limit: int) -> int:
        if attempt == TRIAL:
            return self._trial
        budget: int = (self._budget + limit) * GROWTH ** (attempt // 2)
        return budget + self._certain if attempt % 2 == self._sorting else budget

    async def _sorts_few(self, run: Run) -> bool:
        for count in self._counts:
            if await count.has_at_most(count.most, run):
                return True
        return False

    async def _first(self, plan: Operator, wanted: int, run: Run, account: Account) -> tuple[list[Row], Cursor | None]:
        rows: list[Row] = []
        source, goes_on = plan.open(run), False
        try:
            while len(rows) < wanted and (batch := await source.next(wanted - len(rows))) is not None:
                account.keep(batch)
                rows += batch
            goes_on = self._top is None and len(rows) >= wanted
        finally:
            if not goes_on:
                source.close()
        return rows, source if goes_on else None


class _Chosen(Staged):
    def __init__(self, choice: Choice, limit: int | None, run: Run) -> None:
        super().__init__()
        self._choice = choice
        self._limit = limit
        self._run = run
        self._winner: Cursor | None = None

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        if self._winner is not None:
            batch = await self._winner.next(goal)
            self.ended = batch is None
            return one_batch(batch or [])
        limit = min(goal, TOP_ROWS_MAX) if self._limit is None else self._limit
        rows, winner = await self._choice.begin(limit, self._run, self.hold(Account(self._run)))
        self.ended = winner is None
        if winner is not None:
            self._winner = self.hold(winner)
        return chunks(rows)
