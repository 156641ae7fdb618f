"""Chooses a join order at run time, starting with the input that turns out to have the fewest index entries."""

from __future__ import annotations

from typing import Any, Final

from shardforge import limits
from shardforge.encoding.keys import key_encoder
from shardforge.scheduler.yielding import each
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.adaptive.branches import Prelude
from shardforge.sql.execute.context import Run
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.pairs import entries_up_to
from shardforge.sql.plan import nodes
from shardforge.sql.plan.accesses import CommonValues, Count

FIRST_ENTRIES: Final = limits.declare(__name__, "FIRST_ENTRIES", 100, small=2)
"""The first round counts at most this many entries of each access."""
GROWTH: Final = 4


class EntryCount:
    """A compiled `Count`."""

    def __init__(self, count: Count) -> None:
        self._accesses = [AccessReader(table, access, {}) for table, access in count.accesses]
        self.most = count.most
        self.plan = count.plan

    async def has_at_most(self, limit: int, run: Run) -> bool:
        """Whether its accesses together select no more index entries than this."""
        for access in self._accesses:
            limit -= await entries_up_to(access, run, limit)
            if limit < 0:
                return False
        return True


class CommonTest:
    """A compiled `CommonValues`."""

    def __init__(self, common: CommonValues) -> None:
        self._value = compile_expression(common.value, {})
        self._many = common.many
        self._encode = key_encoder([(common.type, False, False)])
        self._keys = common.keys

    def holds(self, run: Run) -> bool:
        """Whether this execution asks for a common value."""
        value = self._value((), run)
        if value is None:
            return False
        values: list[Any] = list(value.elements) if self._many else [value]
        return any(one is not None and self._encode([one]) in self._keys for one in each(values))


class Lead(Prelude):
    """The operator for `nodes.Lead`, which has one plan for each input that could start the join.

    The planner gives each candidate input a limit, and the input qualifies if it has no more index entries than that.
    Entries are counted in rounds: up to a small fraction of each limit, then up to GROWTH times as many, and so on. The
    first input whose count completes wins, so counting costs time in proportion to that input's size. If every input
    exceeds its limit, the first plan runs, or the last one for a common value.
    """

    def __init__(self, plans: list[Operator], node: nodes.Lead) -> None:
        super().__init__(node.columns)
        self._plans = plans
        self._counts = [EntryCount(count) for count in node.counts]
        self._common = None if node.common is None else CommonTest(node.common)
        self._first_divisor = 1
        while len(node.counts) > 1 and max(count.most for count in node.counts) > FIRST_ENTRIES * self._first_divisor:
            self._first_divisor *= GROWTH

    async def begin(self, run: Run) -> Cursor:
        divisor = self._first_divisor
        while divisor:
            for count in self._counts:
                if await count.has_at_most(count.most // divisor, run):
                    return self._plans[count.plan].open(run)
            divisor //= GROWTH
        is_common = self._common is not None and self._common.holds(run)
        return self._plans[-1 if is_common else 0].open(run)
