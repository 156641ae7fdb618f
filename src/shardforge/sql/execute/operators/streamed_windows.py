"""Evaluates window functions over presorted input, returning each row as soon as its values are final.

This lets a LIMIT above the window stop without reading the whole partition. The rows read so far are evaluated as if
the partition ended there, and those whose values no later row can change (*settled* rows) are returned. For example,
row_number() is settled at once, and lead(x, 2) once two more rows have arrived.

The evaluation is repeated each time the row count doubles, so a whole partition costs at most three times as much as a
single evaluation. A partition that has spilled to a file is evaluated only when it ends.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import groupby

from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, chunks
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.frames import FrameFinder
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.windows import Peers, Window
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.spool import Section, Spool
from shardforge.sql.plan import nodes
from shardforge.sql.plan.logical import RANKS
from shardforge.sql.plan.windows import SHIFTS
from shardforge.sql.types import oids

Settled = Callable[[Sequence[Row], Peers, Run], int]
"""Maps (a partition's first rows, their peers, run) to the number of rows whose value for a call is final."""


class StreamedWindow(Window):
    """A window whose source is already grouped by partition, and sorted in window order within each."""

    def __init__(self, node: nodes.Window, streaming: nodes.Streaming, source: Operator) -> None:
        super().__init__(node, source)
        self.early = streaming.early
        self._settled = [self._settled_counter(call) for call in node.calls] if self.early else []
        last = streaming.last
        self.bound = None if last is None else compile_expression(last.bound, {})
        self.rank_at = 0 if last is None else len(source.columns) + last.call
        """The offset of the rank column. The output ends once this rank exceeds `bound`."""

    def _settled_counter(self, call: tree.WindowCall) -> Settled:
        if call.aggregate is None and call.name in RANKS:
            return lambda rows, peers, run: len(rows)
        if call.aggregate is None and call.name in SHIFTS:
            distance = call.args[1] if len(call.args) > 1 else tree.Const(1, oids.INT4)
            return partial(_settled_by_shift, compile_expression(distance, self.source.layout), SHIFTS[call.name])
        return partial(_settled_by_frame, self._frames)

    def open(self, run: Run) -> Cursor:
        return _Streamed(self, run)

    def settled_rows(self, rows: Sequence[Row], argument_cache: Spool, run: Run) -> Iterator[list[Row]]:
        """Return the settled rows among a partition's first rows, with their window values."""
        peers = self._peers(rows, run)
        count = min(settled(rows, peers, run) for settled in self._settled)
        return self._with_values(chunks(Section(rows, 0, count)), rows, argument_cache, peers, run)


def _settled_by_shift(distance: Function, direction: int, rows: Sequence[Row], _: Peers, run: Run) -> int:
    targets = (at + direction * (distance(row, run) or 0) for at, row in enumerate(each(rows)))
    return next((at for at, target in enumerate(targets) if target >= len(rows)), len(rows))


def _settled_by_frame(frames: FrameFinder, rows: Sequence[Row], peers: Peers, run: Run) -> int:
    """Return the number of leading rows whose frames are complete, because a row past their end has arrived.

    Frame ends never move backwards, which allows a binary search.
    """
    return bisect_left(frames.bounds(rows, peers.start, peers.end, run).last, len(rows))


class _Streamed(Staged):
    def __init__(self, window: StreamedWindow, run: Run) -> None:
        super().__init__()
        self._window = window
        self._run = run
        self._source = self.hold(window.source.open(run))
        self._account = self.hold(Account(run))
        self._kept = Spool(self._account)
        """The rows of the current partition, whose key is `_key`."""
        self._arguments = self.hold(Account(run))
        self._known = Spool(self._arguments)
        """The values of the arguments with side effects, for the partition so far. They must not be reevaluated."""
        self._key: Row = ()
        self._returned = 0
        """The number of the partition's rows that have been returned."""
        self._last_evaluated_size = 0
        """The partition's row count when it was last evaluated."""

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        bound = None if self._window.bound is None else max(self._window.bound((), self._run) or 0, 0)
        batch = await self._source.next((goal if bound is None else min(goal, bound)) + 1)
        self.ended = batch is None
        batches = self._end_partition() if batch is None else self._take(batch)
        return batches if bound is None else self._up_to(bound, batches)

    def _up_to(self, bound: int, batches: Iterator[list[Row]]) -> Iterator[list[Row]]:
        for rows in batches:
            yield rows
            if rows and rows[-1][self._window.rank_at] > bound:
                self.ended = True
                return

    def _take(self, batch: list[Row]) -> Iterator[list[Row]]:
        window, run, partition = self._window, self._run, self._window.partition
        for key, rows in groupby(each(batch), lambda row: () if partition is None else partition(row, run)):
            if key != self._key:
                yield from self._end_partition()
                self._key = key
            self._kept.add(list(rows))
        if window.early and not self._kept.on_disk and len(self._kept) >= 2 * self._last_evaluated_size:
            self._last_evaluated_size = len(self._kept)
            yield from self._not_yet_given(window.settled_rows(self._kept.for_random_access(), self._known, run))

    def _end_partition(self) -> Iterator[list[Row]]:
        if len(self._kept) > self._returned:
            yield from self._not_yet_given(self._window.of_partition(self._kept, self._known, self._run, self._account))
        self._account.release()
        self._arguments.release()
        self._known = Spool(self._arguments)
        self._kept, self._returned, self._last_evaluated_size = Spool(self._account), 0, 0

    def _not_yet_given(self, batches: Iterator[list[Row]]) -> Iterator[list[Row]]:
        """Skip the rows that were already returned. `batches` starts at the partition's first row."""
        seen = 0
        for rows in batches:
            fresh = rows[max(self._returned - seen, 0) :]
            seen += len(rows)
            self._returned += len(fresh)
            yield fresh
