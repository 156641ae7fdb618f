"""Implements the table scan, which decodes and filters the (key, value) pairs that its access path selects.

A scan of the primary index also pushes its condition down to remote shards (`remote_filter`). In a correlated subquery,
the scan can take pairs that were prefetched for its outer row (`read_ahead`).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import walk
from shardforge.sql.bind.effects import has_effects
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.access import AccessReader, Pairs
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor
from shardforge.sql.execute.entries import EntryReader
from shardforge.sql.execute.expressions import Layout
from shardforge.sql.execute.operators.basic import Expectant, Operator
from shardforge.sql.execute.own_rows import OwnLast, has_own
from shardforge.sql.execute.pairs import fetched, note_rows, pairs
from shardforge.sql.execute.read_ahead import ReadAhead
from shardforge.sql.execute.remote_filter.making import RemoteFilterMaker
from shardforge.sql.execute.remote_filter.terms import Owner
from shardforge.sql.execute.row_finder import RowHints
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.rows import RowsFunction, constant_test, may_wait, required_parameters
from shardforge.sql.execute.scan_condition import ScanCondition
from shardforge.sql.plan.nodes import TableScan
from shardforge.sql.plan.rules.equalities import agreements
from shardforge.txn.coordinator import RemoteFilter


class TableScanOperator(Operator):
    """Scans a table."""

    def __init__(self, node: TableScan, layout: Layout | None = None) -> None:
        super().__init__(node.columns)
        self.node = node
        self.access = AccessReader(node.table, node.access, layout or {})
        self._condition = ScanCondition(node)
        self._residual_condition = self._without_search()
        self.reader: RowReader = self._condition.reader
        self.filter: RowsFunction | None = None if node.condition is None else self._condition.passing
        self._entries = EntryReader(node.table, node.access.index, node.attnums) if node.index_only else None
        self.fetches = bool(node.attnums) and not node.index_only
        """Whether it needs columns that the index entry does not contain."""
        self.may_wait = self.reader.reads_versions or may_wait(node.condition)
        """Whether decoding its rows or evaluating its condition can wait."""
        self.has_effects = self.may_wait and has_effects(node.condition)
        self._constant = constant_test(_with_agreements(node), self.layout)
        self.required = [] if node.access.point else required_parameters(node.condition)
        self._in_any_order = not node.ordered and node.access.whole and self.access.primary
        self._by_row_key = self.access.single and self.access.primary and self._constant is None
        self._maker = self._remote_filter_maker()
        self._expectant: Expectant | None = None

    def _without_search(self) -> ScanCondition | None:
        """Return the scan's condition without the predicate that an inverted index searches for.

        It is used when the index's answer is exact and needs no recheck. Returns None if that is never the case.
        """
        inverted, node = self.access.inverted, self.node
        if inverted is None or inverted.may_settle is None or node.condition is None:
            return None
        rest = [part for part in walk.conjuncts(node.condition) if part != inverted.may_settle]
        return ScanCondition(replace(node, condition=walk.conjunction(rest)))

    def _remote_filter_maker(self) -> RemoteFilterMaker | None:
        """Return the builder of filters for remote shards. Only a range scan of the primary index can have one."""
        node, access = self.node, self.access
        if not access.primary or node.access.point:
            return None
        place = None if access.owns is None else access.space.place()
        if node.condition is None and place is None:
            return None
        attnum_of = dict(zip(node.columns, node.attnums, strict=True))
        owner = None if place is None else Owner(*place)
        return RemoteFilterMaker(node.table, attnum_of, node.condition, owner)

    def remote_filter(self, run: Run, rows_wanted: int | None = None) -> RemoteFilter | None:
        """Return the filter for remote shards in this execution, if any. `rows_wanted` is the consumer's row limit."""
        maker, access = self._maker, self.node.access
        if maker is None:
            return None
        if rows_wanted is not None and access.merged and rows_wanted < access.spans:
            return None  # with a filter, each span would be read until it has a match, however far that is
        sieve = self.access.sieve
        skip_ahead = None if sieve is None else sieve.interleaved
        return RemoteFilter(lambda: maker.make(run), skip_ahead, lambda rows: self._count_filtered(rows, run))

    def _count_filtered(self, rows: int, run: Run) -> None:
        """Count the rows that remote shards filtered out in the statistics, but not as work done by this process."""
        run.exec.keys_read += rows
        run.exec.usage.of(self.access.used).rows_read += rows
        self.access.read += rows

    def passing(self, rows: list[Row], run: Run) -> list[Row]:
        """Return the rows that satisfy the scan's condition."""
        return self._condition.passing(rows, run)

    def rows(self, found: Pairs, run: Run) -> list[Row]:
        """Decode the pairs, and return the rows that satisfy the scan's condition."""
        if not self.fetches:
            return self.passing(self._decode_entries(found), run)
        inverted, residual = self.access.inverted, self._residual_condition
        if residual is not None and inverted is not None and inverted.is_exact(run):
            return residual.rows(found, run)
        return self._condition.rows(found, run)

    def row_key(self, ctx: Any, hints: RowHints) -> bytes | None:
        """Like `AccessReader.row_key`, but also None if the scan's condition excludes every row."""
        return self.access.row_key(ctx, hints) if self._constant is None or self._constant((), ctx) else None

    def rows_of_pair(self, key: bytes, value: bytes, ctx: Any) -> list[Row]:
        found, condition = [(key, value)], self._condition
        return condition.rows(found, ctx) if self.fetches else condition.passing(self._decode_entries(found), ctx)

    def aligned_rows(self, found: Pairs, run: Run) -> list[Row | None]:
        """Return one element per pair: its row, or None if it fails the condition."""
        if self.fetches:
            return self._condition.aligned_rows(found, run)
        rows = self._decode_entries(found)
        return list(rows) if self.filter is None else [row if self.passing([row], run) else None for row in rows]

    def _decode_entries(self, found: Pairs) -> list[Row]:
        return [()] * len(found) if self._entries is None else self._entries.rows(found)

    async def rows_of_entries(self, entries: Pairs, run: Run) -> list[Row | None]:
        """Return the row for each index entry, or None if it fails the condition. All entries must be this table's."""
        found = await fetched(self.access, entries, run, self.fetches)
        rows = self.aligned_rows(found, run)
        if len(found) == len(entries):
            return rows
        by_key = {pair[0]: row for pair, row in zip(found, rows, strict=True)}
        return [by_key.get(entry[1]) for entry in entries]

    def first_scan(self) -> Operator | None:
        return self

    def has_fixed_condition(self) -> bool:
        """Whether the condition has no side effects, and selects the same rows in all executions of a statement."""
        return not self.may_wait and walk.references(self.node.condition).issubset(self.columns)

    def announce_to(self, expectant: Expectant) -> None:
        if self.has_fixed_condition():
            self._expectant = expectant

    async def announce(self, found: Pairs, run: Run) -> None:
        """Notify the parent operator of pairs that were prefetched for the next executions."""
        if self._expectant is not None:
            try:
                await self._expectant(self.rows(found, run), run)
            except QueryError:  # an execution raises the error if it reaches this row
                return

    def open(self, run: Run) -> Cursor:
        return _OneRow(self, run) if self._by_row_key else _TableRows(self, run)

    def read_ahead(self, run: Run, goal: int) -> Cursor | None:
        """Return the pairs for the execution that starts now, if the outer operator has prefetched them."""
        ahead: ReadAhead | None = run.ahead
        if ahead is None or ahead.access is not self.access:
            return None
        run.ahead = None
        return ahead.take(goal)

    def open_pairs(self, run: Run, goal: int) -> Cursor | None:
        """Open a cursor over the pairs of a new execution, or return None if no row can match."""
        if self._constant is not None and not self._constant((), run):
            return None
        if self.lacks_parameters(run):
            return None
        ready = self.read_ahead(run, goal)
        if ready is not None:
            return ready
        remote_filter = self.remote_filter(run, None if goal >= ALL_ROWS else goal)
        found = pairs(self.access, run, (), remote_filter, fetches=self.fetches)
        writes = run.reader.writes
        if self._in_any_order and writes.values and has_own(writes, self.access.spans((), run)):
            return OwnLast(found, writes)
        return found


class _TableRows(Cursor):
    def __init__(self, scan: TableScanOperator, run: Run) -> None:
        self._scan = scan
        self._run = run
        self._pairs: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        scan, run, source = self._scan, self._run, self._pairs
        if source is None:
            source = scan.open_pairs(run, goal)
            if source is None:
                return None
            source = self._pairs = scan.as_needed(source, run)
        while (found := await source.next(goal)) is not None:
            if rows := scan.rows(found, run):
                return rows
            yield_point()
        return None

    def close(self) -> None:
        if self._pairs is not None:
            self._pairs.close()


class _OneRow(Cursor):
    """Looks up one primary key. This is the most common scan, so it bypasses the cursors in `pairs`."""

    def __init__(self, scan: TableScanOperator, run: Run) -> None:
        self._scan = scan
        self._run = run
        self._ended = False

    async def next(self, goal: int) -> list[Row] | None:
        if self._ended:
            return None
        self._ended = True
        scan, run = self._scan, self._run
        ready = None if run.ahead is None else scan.read_ahead(run, goal)
        if ready is not None:
            return scan.rows(await ready.next(goal) or [], run) or None
        key = scan.access.key((), run)
        if key is None:
            return None
        value = await run.reader.get(key)
        run.exec.usage.of(scan.access.used).count_lookup(value)
        if value is None:
            return None
        run.see(1)
        found = [(key, value)]
        note_rows(scan.access, found, run)
        return scan.rows(found, run) or None

    def close(self) -> None:
        """There is nothing to release."""


class Correlated:
    """A subquery that runs once per outer row. `given` lists the outer columns that it uses, with their offsets."""

    def __init__(self, plan: Operator, given: list[tuple[ColumnId, int]]) -> None:
        self.plan = plan
        self._outer_offsets = given
        scan = plan.first_scan()
        self._scan = scan if isinstance(scan, TableScanOperator) and _depends_on(scan, given) else None

    def read_ahead(self) -> ReadAhead | None:
        """Return a prefetcher for one execution's outer rows, or None if the subquery does not start with a lookup."""
        scan = self._scan
        return None if scan is None else ReadAhead(scan, self._outer_offsets)

    def enter(self, row: Row, run: Run) -> None:
        """Bind `row` as the current outer row."""
        for column, offset in self._outer_offsets:
            run.outer[column] = row[offset]


def _depends_on(scan: TableScanOperator, given: list[tuple[ColumnId, int]]) -> bool:
    """Whether the scan's key or spans depend on the given columns, and can be computed early, for prefetching."""
    access = scan.node.access
    if access.whole or access.searches or (access.point and not scan.access.single):
        return False
    bounds = [bound.expression for bound in (access.low, access.high) if bound is not None]
    bounds += [search.value for search in access.region]
    values = (*[match.expression for match in access.equal], *bounds, *(access.shard or ()))
    if may_wait(values):
        return False
    return not walk.references(values).isdisjoint([column for column, _ in given])


def _with_agreements(node: TableScan) -> Expression | None:
    """Return a scan's condition, with the tests that its equalities on one column do not contradict each other."""
    parts = walk.conjuncts(node.condition)
    tests = list(agreements([*node.access.conditions, *parts])) if parts else []
    return walk.conjunction([*tests, *parts]) if tests else node.condition
