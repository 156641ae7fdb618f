"""Reading tables: point gets, index look-ups, spans in order or one after the other."""

from __future__ import annotations

import heapq
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.catalog.keyspace import Span
from shardforge.sql.execute.access import AccessReader, Pairs, RowReader
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.expressions import Layout
from shardforge.sql.execute.inverted import InvertedReader
from shardforge.sql.execute.operators import Batches, Operator
from shardforge.sql.execute.own_rows import has_own, own_last
from shardforge.sql.execute.remote_filter.making import RemoteFilterMaker
from shardforge.sql.execute.remote_filter.terms import Owner
from shardforge.sql.execute.rows import RowsFunction, constant_test, filter_function, has_effects, may_wait
from shardforge.sql.plan.nodes import TableScan
from shardforge.txn.coordinator import RemoteFilter

_COMPLEMENT: Final = bytes(255 - byte for byte in range(256))


async def pairs(
    reader: AccessReader, run: Run, row: Any = (), goal: int | None = None, remote_filter: RemoteFilter | None = None
) -> AsyncGenerator[Pairs, None]:
    """(row key, stored row) of everything that is selected; what does not pass the remote filter may be missing."""
    transaction, counts = run.transaction, run.exec.usage.of(reader.used)
    counts.scans += 1
    if reader.access.point:
        keys = reader.keys(row, run)
        if not reader.primary:
            keys = [key for key in await transaction.get_many(keys) if key is not None]
        values = await transaction.get_many(keys)
        found = [(k, v) for k, v in zip(keys, values, strict=True) if v is not None]
        if found:
            run.see(len(found))
            counts.rows_read += len(found)
            yield found
        return
    if reader.inverted is not None:
        async with aclosing(_found(reader.inverted, run, row)) as chunks:
            async for chunk in chunks:
                counts.rows_read += len(chunk)
                yield chunk
        return
    spans = reader.spans(row, run)
    reverse = reader.access.reverse
    if reader.access.merged and len(spans) > 1:
        skip = reader.space.order_prefix()
        source = merged_spans(run, spans, skip, reverse=reverse, goal=goal, remote_filter=remote_filter)
    elif goal is None and reader.access.gradual and len(spans) == 1:
        source = _generator(run.transaction.scan(*spans[0], reverse=reverse, remote_filter=remote_filter))
    else:
        source = successive_spans(run, spans, reverse=reverse, goal=goal, remote_filter=remote_filter)
    async with aclosing(source) as chunks:
        async for chunk in chunks:
            run.see(len(chunk))
            kept = chunk if reader.owns is None else [p for p in chunk if reader.owns(p[0])]
            if not reader.primary:
                row_keys = [value for _, value in kept]
                values = await transaction.get_many(row_keys)
                kept = [(k, v) for k, v in zip(row_keys, values, strict=True) if v is not None]
            if kept:
                counts.rows_read += len(kept)
                yield kept


async def _found(inverted: InvertedReader, run: Run, row: Any) -> AsyncGenerator[Pairs, None]:
    """The rows that an inverted index finds; all of the table where the question says nothing."""
    possible, question = inverted.question(row, run)
    if not possible:
        return
    if question is None:
        owns = inverted.rows.owner()
        async with aclosing(run.transaction.scan_spans(inverted.rows.whole())) as chunks:
            async for chunk in chunks:
                yield chunk if owns is None else [pair for pair in chunk if owns(pair[0])]
        return
    keys = sorted(await inverted.row_keys(question, run))
    for start in range(0, len(keys), BATCH_ROWS):
        portion = keys[start : start + BATCH_ROWS]
        values = await run.transaction.get_many(portion)
        yield [(key, value) for key, value in zip(portion, values, strict=True) if value is not None]


async def successive_spans(
    run: Run, spans: Sequence[Span], *, reverse: bool, goal: int | None, remote_filter: RemoteFilter | None = None
) -> AsyncGenerator[Pairs, None]:
    """Pairs of one span after the other."""
    if goal is None:
        scan_all = run.transaction.scan_spans(spans, reverse=reverse, remote_filter=remote_filter)
        async with aclosing(scan_all) as found:
            async for chunk in found:
                yield chunk
        return
    left = goal
    for start, end in spans:
        scan = run.transaction.scan(start, end, reverse=reverse, limit=left, remote_filter=remote_filter)
        async with aclosing(_generator(scan)) as chunks:
            async for chunk in chunks:
                left -= len(chunk)
                yield chunk
        if left <= 0:
            break


async def merged_spans(
    run: Run,
    spans: Sequence[Span],
    skip: int,
    *,
    reverse: bool,
    goal: int | None,
    remote_filter: RemoteFilter | None = None,
) -> AsyncGenerator[Pairs, None]:
    """Pairs of all spans in order of what follows the first `skip` bytes of their keys."""
    order: Callable[[bytes], bytes]
    if reverse:  # no key is a prefix of another, so complements sort the other way round
        order = lambda key: key[skip:].translate(_COMPLEMENT)  # noqa: E731
    else:
        order = lambda key: key[skip:]  # noqa: E731
    async with AsyncExitStack() as stack:
        heap: list[tuple[bytes, int]] = []
        sources: list[AsyncIterator[Pairs]] = []
        buffers: list[tuple[Pairs, int]] = []
        for start, end in spans:
            scan = run.transaction.scan(start, end, reverse=reverse, limit=goal, remote_filter=remote_filter)
            source = await stack.enter_async_context(aclosing(_generator(scan)))
            chunk = await anext(source, None)
            if chunk:
                heap.append((order(chunk[0][0]), len(sources)))
                sources.append(source)
                buffers.append((chunk, 0))
        heapq.heapify(heap)
        merged: Pairs = []
        size = BATCH_ROWS if goal is None else min(goal, BATCH_ROWS)
        while heap:
            _, number = heap[0]
            chunk, at = buffers[number]
            merged.append(chunk[at])
            at += 1
            if at == len(chunk):
                chunk, at = await anext(sources[number], None) or [], 0
            if chunk:
                buffers[number] = (chunk, at)
                heapq.heapreplace(heap, (order(chunk[at][0]), number))
            else:
                heapq.heappop(heap)
            if len(merged) >= size:
                yield merged
                merged = []
        if merged:
            yield merged


def _generator(scan: AsyncIterator[Pairs]) -> AsyncGenerator[Pairs, None]:
    return scan  # type: ignore[return-value]


class TableScanOperator(Operator):
    """Rows of a table."""

    def __init__(self, node: TableScan, layout: Layout | None = None) -> None:
        super().__init__(node.columns)
        self.node = node
        self.access = AccessReader(node.table, node.access, layout or {})
        self.reader = RowReader(node.table, node.attnums)
        self.filter: RowsFunction | None = (
            None if node.condition is None else filter_function(node.condition, self.layout)
        )
        self.may_wait = may_wait(node.condition)
        """Whether its condition may have to wait for something."""
        self.has_effects = self.may_wait and has_effects(node.condition)
        self._constant = constant_test(node.condition)
        self._in_any_order = not node.order and node.access.whole and self.access.primary
        self._maker = self._remote_filter_maker()

    def _remote_filter_maker(self) -> RemoteFilterMaker | None:
        """None where a remote filter would leave nothing out, or rows are not what is scanned."""
        node, access = self.node, self.access
        if not access.primary or node.access.point:
            return None
        place = access.space.place() if node.access.whole else None
        if node.condition is None and place is None:
            return None
        attnum_of = dict(zip(node.columns, node.attnums, strict=True))
        owner = None if place is None else Owner(*place)
        return RemoteFilterMaker(node.table, attnum_of, node.condition, owner)

    def remote_filter(self, run: Run, rows_wanted: int | None = None) -> RemoteFilter | None:
        """The filter that a remote shard may apply in this execution; `rows_wanted` passing rows will be taken."""
        maker, access = self._maker, self.node.access
        if maker is None:
            return None
        if rows_wanted is not None and access.merged:
            if rows_wanted < access.spans:  # each span would be read up to its first row that passes
                return None
            rows_wanted = rows_wanted // access.spans + 1  # of each span
        return RemoteFilter(lambda: maker.make(run), rows_wanted)

    def passing(self, rows: list[Row], run: Run) -> list[Row]:
        """The rows that pass the scan's condition."""
        return rows if self.filter is None else self.filter(rows, run)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        if self._constant is not None and not self._constant((), run):
            return
        filter_rows, rows_of = self.filter, self.reader.rows
        # What is found is what is taken, unless some of it is filtered out or another table's.
        exact = filter_rows is None and self.access.owns is None
        writes = run.transaction.writes
        if self._in_any_order and writes.values and has_own(writes, self.access.spans((), run)):
            found = own_last(pairs(self.access, run, (), None, self.remote_filter(run, goal)), writes)
        else:
            found = pairs(self.access, run, (), goal if exact else None, self.remote_filter(run, goal))
        async with aclosing(self.as_needed(found, run)) as chunks:
            async for chunk in chunks:
                rows = rows_of(chunk)
                if filter_rows is not None:
                    rows = filter_rows(rows, run)
                if rows:
                    yield rows
                if len(chunk) >= BATCH_ROWS:
                    yield_point()
