"""Implements window functions. Rows are sorted by partition and order, and evaluated one partition at a time.

Each row has *peers*, the rows that sort equal to it, and a frame. The common aggregates are accumulated incrementally
if the frame only grows, because it starts at the start of the partition. Otherwise the aggregate is recomputed for each
frame. *Late arguments* are arguments with side effects, which are evaluated only when a frame reaches their row
(`window_arguments`).
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import repeat
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import ROWS, each, parts, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.execute.accumulators import accumulator
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, chunks
from shardforge.sql.execute.expressions import Function, Layout
from shardforge.sql.execute.frames import FrameFinder
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.sorting import Order, order_key
from shardforge.sql.execute.operators.window_arguments import LateArguments, WithArguments
from shardforge.sql.execute.rows import key_function, row_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.merge_sort import MergeSort
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.functions.aggregates.plain import COLLECTED
from shardforge.sql.functions.aggregates.window import GrowingFrame, Partition, window_function
from shardforge.sql.plan import nodes

BOUNDS_BYTES: Final = 16
"""The memory of two row numbers. Each row needs one pair for its peers, and one for its frame in each call."""

Compute = Callable[[Sequence[Row], Sequence[Row], "Peers", Any], Iterable[Any]]
"""Maps (partition rows, the same with late arguments, their peers, ctx) to one lazily computed value per row."""


class Peers:
    """For each row of a sorted partition, the start and end of the rows that sort equal to it."""

    def __init__(self, keys: Iterable[Any]) -> None:
        self.start = array("q")
        self.end = array("q")
        first, last, count = 0, None, 0
        for at, key in enumerate(keys):
            if at % ROWS == ROWS - 1:
                yield_point()
            if at and key != last:
                self._end_at(at)
                first = at
            self.start.append(first)
            last, count = key, at + 1
        self._end_at(count)

    def _end_at(self, end: int) -> None:
        for chunk in parts(range(len(self.end), end)):
            self.end.extend(repeat(end, len(chunk)))


class Window(Operator):
    """Appends one value per window call to each source row. The output is in partition and window order."""

    def __init__(self, node: nodes.Window, source: Operator) -> None:
        super().__init__(node.columns)
        self.source = source
        layout = source.layout
        self.partition = key_function(node.partition_by, layout) if node.partition_by else None
        by = [tree.SortKey(key, descending=False, nulls_first=False) for key in node.partition_by]
        self._sorted_by = Order([*by, *node.order_by], layout)
        self._order = [order_key(key, layout) for key in node.order_by]
        self._frames = FrameFinder(node.frame, node.order_by, layout)
        late = LateArguments(node.calls, layout, len(source.columns))
        self._late_arguments = late.functions
        self.has_effects = bool(self._late_arguments)
        self._calls = [self._compiled(call, late.layout) for call in late.calls]

    def _compiled(self, call: tree.WindowCall, layout: Layout) -> Compute:
        if call.aggregate is not None:
            return self._aggregate(call.aggregate, layout)
        function = window_function(call.name)
        assert function is not None, "every built-in window function is implemented"
        arguments, frames = row_function(call.args, layout), self._frames  # capturing `self` would create a cycle

        def compute(rows: Sequence[Row], extended_rows: Sequence[Row], peers: Peers, run: Any) -> Iterable[Any]:
            frame_of = frames.finder(rows, peers.start, peers.end, run)
            return function(Partition(_Arguments(extended_rows, arguments, run), peers.start, peers.end, frame_of))

        return compute

    def _aggregate(self, call: tree.AggregateCall, layout: Layout) -> Compute:
        if call.distinct:
            raise QueryError("DISTINCT is not implemented for window functions", "0A000")
        if call.order_by:
            raise QueryError("aggregate ORDER BY is not implemented for window functions", "0A000")
        compiled, frames = accumulator(call, layout), self._frames
        # Only these aggregates are incremental. The state of the others cannot take more rows once it is finalized.
        growing = frames.growing and call.name in (
            "count",
            "sum",
            "min",
            "max",
            "any_value",
            "bool_and",
            "bool_or",
            "every",
        )

        def grown(rows: Sequence[Row], given: Sequence[Row], peers: Peers, run: Any) -> Iterator[Any]:
            ends = frames.bounds(rows, peers.start, peers.end, run).last
            state, done, last, value = compiled.begin(run, run.account), 0, -1, None
            step = _rows_at_once(rows)
            for end in ends:
                yield_point()
                if end != last:
                    for start in range(done, end, step):
                        state = compiled.add(state, given[start : min(start + step, end)], run, None)
                        yield_point()
                    done, last = max(done, end), end
                    value = compiled.end(state, run)
                yield value

        def afresh(rows: Sequence[Row], given: Sequence[Row], peers: Peers, run: Any) -> Iterator[Any]:
            frame_of = frames.finder(rows, peers.start, peers.end, run)
            remembered: tuple[Sequence[int], Any] | None = None
            step = _rows_at_once(rows)
            for at in range(len(rows)):
                yield_point()
                frame = frame_of(at)
                if remembered is None or remembered[0] != frame:
                    state = compiled.begin(run, run.account)
                    for start in range(0, len(frame), step):
                        state = compiled.add(state, [given[i] for i in frame[start : start + step]], run, None)
                        yield_point()
                    remembered = (frame, compiled.end(state, run))
                yield remembered[1]

        def chained(rows: Sequence[Row], given: Sequence[Row], peers: Peers, run: Any) -> Iterator[GrowingFrame]:
            firsts, lasts = frames.bounds(rows, peers.start, peers.end, run)
            frame, head, done, step = GrowingFrame(None, ()), 0, 0, _rows_at_once(rows)
            for at, end in enumerate(each(lasts)):
                if firsts[at] != head:
                    frame, head, done = GrowingFrame(None, ()), firsts[at], firsts[at]
                if not (frames.shares_results and head <= at < done):
                    state = compiled.begin(run, run.account)
                    for start in range(done, end, step):
                        state = compiled.add(state, given[start : min(start + step, end)], run, None)
                        yield_point()
                    frame, done = GrowingFrame(frame, compiled.end(state, run)), max(done, end)
                yield frame

        if call.name == COLLECTED and not frames.excludes:
            return chained
        return grown if growing else afresh

    def first_scan(self) -> Operator | None:
        return self.source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Windowed(self, run)

    async def sorted_rows(self, run: Run, account: Account) -> MergeSort:
        """Read and sort all source rows."""
        return await self._sorted_by.of_all(self.source.open(run), run, account)

    def computed(self, found: MergeSort, run: Run, partitions: Account, arguments: Account) -> Iterator[list[Row]]:
        """Yield the rows with their window values. Both accounts are released after each partition."""
        for spool in self._partitions(found, run, partitions):
            yield_point()
            yield from self.of_partition(spool, Spool(arguments), run, partitions)
            del spool  # free it before the next partition is read
            partitions.release()
            arguments.release()

    def of_partition(self, kept: Spool, known: Spool, run: Run, account: Account) -> Iterator[list[Row]]:
        """Return the rows of one complete partition with their window values. `known` caches its late arguments."""
        if len(kept) > BATCH_ROWS:
            account.keep_bytes(len(kept) * BOUNDS_BYTES * (1 + len(self._calls)))
        rows = kept.for_random_access()
        portions: Iterable[Sequence[Row]] = (rows,) if len(rows) <= BATCH_ROWS else chunks(rows)
        return self._with_values(kept.batches() if kept.on_disk else portions, rows, known, self._peers(rows, run), run)

    def _peers(self, rows: Sequence[Row], run: Run) -> Peers:
        return Peers([order(row, run) for order in self._order] for row in rows)

    def _with_values(
        self, portions: Iterable[Sequence[Row]], rows: Sequence[Row], known: Spool, peers: Peers, run: Run
    ) -> Iterator[list[Row]]:
        """Append the window values to `portions`, which cover a prefix of the partition's `rows` or all of them."""
        extended_rows = WithArguments(rows, self._late_arguments, known, run) if self._late_arguments else rows
        results = [iter(compute(rows, extended_rows, peers, run)) for compute in self._calls]
        if self._late_arguments and run.stops:
            portions = _one_by_one(portions)
        for portion in portions:
            yield [(*row, *values) for row, *values in zip(portion, *results, strict=False)]

    def _partitions(self, found: MergeSort, run: Run, account: Account) -> Iterator[Spool]:
        """Yield the sorted rows of each partition in turn."""
        spill_account = account if found.on_disk else None
        spool, last = Spool(spill_account), None
        for batch in found.ordered():
            start = 0
            for at, key in enumerate(self.partition(row, run) for row in batch) if self.partition else ():
                if key != last and (spool or at > start):
                    spool.add(batch[start:at])
                    yield spool
                    spool, start = Spool(spill_account), at
                last = key
            spool.add(batch[start:])
        if spool:
            yield spool


def _one_by_one(portions: Iterable[Sequence[Row]]) -> Iterator[Sequence[Row]]:
    for portion in portions:
        for row in portion:
            yield [row]


def _rows_at_once(rows: Sequence[Row]) -> int:
    """Return how many rows to aggregate per call: fewer if they come from a file, since reading allocates memory."""
    return BATCH_ROWS if isinstance(rows, list) else ROWS


class _Windowed(Staged):
    def __init__(self, window: Window, run: Run) -> None:
        super().__init__()
        self._window = window
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        run = self._run
        sorter = await self._window.sorted_rows(run, self.hold(Account(run)))
        self.ended = True
        return self._window.computed(sorter, run, self.hold(Account(run)), self.hold(Account(run)))


class _Arguments(Sequence[Any]):
    """A function's arguments for each row, evaluated on demand."""

    def __init__(self, rows: Sequence[Row], arguments: Function, run: Run) -> None:
        self._rows = rows
        self._arguments = arguments
        self._run = run

    def __len__(self) -> int:
        return len(self._rows)

    def __getitem__(self, at: Any) -> Any:
        return self._arguments(self._rows[at], self._run)

    def __iter__(self) -> Iterator[Any]:
        arguments, run = self._arguments, self._run
        return (arguments(row, run) for row in self._rows)
