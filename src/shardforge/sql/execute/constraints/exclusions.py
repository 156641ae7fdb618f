"""Exclusion constraints: no two rows may fulfil the operators of all columns, as in `room WITH =, during WITH &&`.

The rows that a statement has written are compared with the others when it ends, or at the commit. Rows can only exclude
each other when the columns with `=` are equal, so such a group of rows has one guard (`guarded`).

Where the only other column is one of ranges with `&&`, the rows of a group do not overlap. In the order of the index
each then ends before the next begins, and a new one need only be compared with its neighbour in each span: in each
bucket, or in each class of widths. Shapes are in the order of their left edges, and one need only be compared with
those that reach it.
Source: PostgreSQL 15, src/backend/executor/execIndexing.c (check_exclusion_or_unique_constraint).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import AsyncGenerator, Container, Iterator, Mapping, Sequence
from contextlib import aclosing
from itertools import combinations, pairwise
from typing import Any, Final, NamedTuple

from shardforge import limits
from shardforge.encoding.keys import is_shape
from shardforge.encoding.storedtypes import subtype_of
from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.catalog.keyspace import Limit, equal_places
from shardforge.sql.execute.constraints.details import conflict_detail, current_viewer
from shardforge.sql.execute.constraints.guarded import Conflict, GuardedIndex, NewRow, Values
from shardforge.sql.execute.context import Row, Run, portions
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.execute.expressions.calls import comparer_of
from shardforge.sql.functions.geometry.extents import EXTENTS, greatest, least
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.types.ranges import EMPTY_FLAG, LOWER_INC, UPPER_INF
from shardforge.sql.types.registry import sort_key
from shardforge.sql.types.values import Range
from shardforge.txn.read_views import PresentView

READ_AT_ONCE: Final = limits.declare(__name__, "READ_AT_ONCE", 256, small=2)
MANY: Final = limits.declare(__name__, "MANY", 32, small=2)
"""This many new rows of a group are compared in one scan."""
OTHERS_EACH: Final = 100
"""While there are no more entries than this for each of them."""
COMPARED_MAX: Final = 256
"""An error names the oldest among this many rows that exclude the new one."""


class Comparison:
    """Whether rows exclude each other, by their values in the constraint's index."""

    def __init__(self, entries: IndexWriter) -> None:
        index = entries.index
        operators = [row for row in map(pgdata.operator_by_oid, index.exclusion) if row is not None]
        types = [part.type_oid for part in index.columns]
        self._tests = [comparer_of(row.oprcode, oid, oid) for row, oid in zip(operators, types, strict=True)]
        places = equal_places(index)
        self.leading = next((n for n in range(len(places)) if places[n] != n), len(places))
        """The number of first columns that are compared by `=`."""
        self.in_order = (
            self.leading == len(types) - 1
            and bool(subtype_of(types[-1]))
            and operators[-1].oprname == "&&"
            and not index.columns[-1].descending
        )
        """Whether the rows of a group, in the order of the index, never overlap."""
        self.key = sort_key(types[-1]) or _itself
        self._extent = EXTENTS[types[-1]] if is_shape(types[-1]) and self.leading == len(types) - 1 else None
        """The extent function of the column compared by && or ~=, where that is a shape and the only such column."""
        self._is_same = operators[-1].oprname == "~="

    def exclude(self, one: Values, other: Values, ctx: Any) -> bool:
        """Whether all operators hold. `other` may be any row of the index, and none holds for its NULLs."""
        if None in other:
            return False
        return all(test(ctx.eval, a, b) for test, a, b in zip(self._tests, one, other, strict=True))

    def candidates(self, rows: Sequence[Values]) -> Iterator[tuple[Values, Values]]:
        """The pairs of a group's rows that have to be compared."""
        if self._extent is not None:
            return self._reaching(rows)
        if not self.in_order:
            return combinations(rows, 2)
        return pairwise(in_order(rows, lambda values: self.key(values[-1])))

    def edges(self, values: Values) -> tuple[float, float] | None:
        """(least, greatest) x of what a shape excludes; None where the last column is none."""
        if self._extent is None:
            return None
        left, right = self._extent(values[-1])
        return least(left), greatest(left if self._is_same else right)

    def limits(self, values: Values) -> tuple[Limit | None, Limit | None]:
        """Where shapes are that may exclude this row's."""
        edges = self.edges(values)
        if edges is None:
            return None, None
        return Limit(edges[0], inclusive=True, of_right=not self._is_same), Limit(edges[1], inclusive=True)

    def _reaching(self, rows: Sequence[Values]) -> Iterator[tuple[Values, Values]]:
        """From left to right, each shape with those before it that reach it."""
        found = [(self.edges(values) or (0.0, 0.0), values) for values in each(rows)]
        before: list[tuple[float, Values]] = []
        for (left, right), values in in_order(found, lambda item: item[0][0]):
            before = [(end, other) for end, other in before if not end < left]
            yield from ((other, values) for _, other in before)
            before.append((right, values))


def _itself(value: Any) -> Any:
    return value


class _Stored(NamedTuple):
    """A row that was found in the index."""

    entry: bytes
    values: Values
    row: Row


class _Disjoint:
    """New rows whose ranges do not overlap, in their order."""

    def __init__(self, comparison: Comparison) -> None:
        self._comparison = comparison
        self._keys: list[Any] = []
        self.rows: list[NewRow] = []

    def add(self, new: NewRow) -> None:
        key = self._comparison.key(new.values[-1])
        place = bisect_left(self._keys, key)
        self._keys.insert(place, key)
        self.rows.insert(place, new)

    def first_excluded_by(self, values: Values, run: Run) -> NewRow | None:
        """The row that was written first, among those that overlap a range."""
        behind = bisect_left(self._keys, self._comparison.key(values[-1]))
        found: list[NewRow] = []
        for place in each(range(max(behind - 1, 0), len(self.rows))):
            if self._comparison.exclude(self.rows[place].values, values, run):
                found.append(self.rows[place])
            elif place >= behind:
                break
        return min(found, key=lambda new: new.place, default=None)


class Exclusion(GuardedIndex):
    """One exclusion constraint of a changed table."""

    def __init__(self, change: TableChange, writer: RowWriter, entries: IndexWriter) -> None:
        super().__init__(change, writer, entries)
        self._comparison = Comparison(entries)

    def exclude(self, one: Values, other: Values, run: Run) -> bool:
        return self._comparison.exclude(one, other, run)

    async def first_conflict(self, group: Sequence[NewRow], doubtful: Container[bytes], run: Run) -> Conflict | None:
        places = {new.entry: new.place for new in each(group)}
        if self._comparison.in_order:
            group = [new for new in each(group) if not new.values[-1].flags & EMPTY_FLAG]
            if len(group) >= MANY:
                found = await self._first_of_many(group, places, doubtful, run)
                if found is None:
                    return None
                later = {entry for entry, place in places.items() if place >= found.new.place}
                return await self._conflict_of(found.new, places, later, doubtful, run) or found
        later = set(places)
        for new in group:
            yield_point()
            if (found := await self._conflict_of(new, places, later, doubtful, run)) is not None:
                return found
            later.remove(new.entry)
        return None

    async def hidden_by(self, gone: Sequence[Row], run: Run) -> list[tuple[bytes, Row]]:
        """A range that lay inside a longer one has kept its next neighbour from being compared with that."""
        transaction, entries = run.transaction, self._entries
        spans: list[Bounds] = []
        for row in each(gone if self._comparison.in_order else ()):
            values, shard = entries.values(row, run), entries.shard(row) or None
            if values[-1] is not None:
                spans += entries.space.spans(values[:-1], Limit(values[-1], inclusive=True), None, shard, not_null=True)
        spans = sorted(set(spans))
        following: dict[bytes, bytes] = {}
        with PresentView(transaction):
            for place, (start, end) in enumerate(spans, 1):
                yield_point()
                stop = min(end, spans[place][0]) if place < len(spans) else end  # no deleted entry is passed twice
                async for chunk in transaction.scan(start, stop, limit=1):
                    following.update(chunk[:1])
            own = await transaction.changed_among(list(following))
            found = await self._read([pair for pair in following.items() if pair[0] in own], run)
        return [(one.entry, one.row) for one in found]

    async def _conflict_of(
        self, new: NewRow, places: Mapping[bytes, int], later: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> Conflict | None:
        """Find the oldest row that excludes a new one, as a small index of PostgreSQL does.

        `places` tells the age of the new rows. For the other rows the primary key has to stand in.
        """
        found: list[_Stored] = []
        async with aclosing(self._near(new, None, later, doubtful, run)) as others:
            async for other in others:
                if self.exclude(new.values, other.values, run):
                    found.append(other)
                    if len(found) == COMPARED_MAX:
                        break
        if not found:
            return None
        oldest = min(found, key=lambda other: (places.get(other.entry, -1), self._primary_key(other.row)))
        return Conflict(new, oldest.entry, oldest.values)

    def _primary_key(self, row: Row) -> bytes:
        writer = self._writer
        return self._entries.space.primary_suffix([row[writer.position[attnum]] for attnum in writer.key_columns])

    async def _first_of_many(
        self, group: Sequence[NewRow], own: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> Conflict | None:
        """Compare many new ranges with each other in memory, and then with the stored ones around them."""
        disjoint = _Disjoint(self._comparison)
        first: Conflict | None = None
        for new in each(group):
            if (earlier := disjoint.first_excluded_by(new.values, run)) is not None:
                first = Conflict(new, earlier.entry, earlier.values)
                break
            disjoint.add(new)
        async for other in self._around(disjoint.rows, own, doubtful, run):
            met = disjoint.first_excluded_by(other.values, run)
            if met is not None and (first is None or met.place < first.new.place):
                first = Conflict(met, other.entry, other.values)
        return first

    async def _around(
        self, ordered: Sequence[NewRow], own: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> AsyncGenerator[_Stored]:
        """All rows that may overlap some new ranges. One scan finds them, unless too many lie between these."""
        async for other in self._near(ordered[0], None, own, doubtful, run):
            yield other
        left = len(ordered) * OTHERS_EACH
        async with aclosing(run.transaction.scan_spans(self._spans(ordered[-1], ordered[0]))) as chunks:
            async for chunk in chunks:
                left -= len(chunk)
                if left < 0:
                    break
                for some in portions([pair for pair in chunk if pair[0] not in own], READ_AT_ONCE):
                    for other in await self._read(some, run):
                        yield other
        for previous, new in pairwise(ordered if left < 0 else ()):
            yield_point()
            async for other in self._near(new, previous, own, doubtful, run):
                yield other

    async def _near(
        self, new: NewRow, since: NewRow | None, skipped: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> AsyncGenerator[_Stored]:
        """The rows that may exclude a new one. Ranges are read backwards, up to the first that begins before it."""
        are_ranges, key = self._comparison.in_order, self._comparison.key
        spans = self._spans(new, since)
        if len(spans) > 1:  # most are empty, and one read finds out which
            heads = await run.transaction.spans_many(spans, 1, reverse=are_ranges)
            spans = [span for span, head in zip(spans, heads, strict=True) if head.pairs or head.rest is not None]
        for span in spans:
            async with aclosing(self._rows_in(span, skipped, run)) as others:
                async for other in others:
                    yield other
                    if are_ranges and other.entry not in doubtful and key(other.values[-1]) < key(new.values[-1]):
                        break

    def _spans(self, new: NewRow, since: NewRow | None) -> list[Bounds]:
        """Where the entries lie that may exclude a row. With `since`, they begin at that row's range."""
        entries, comparison = self._entries, self._comparison
        equal, shard = new.values[: comparison.leading], entries.shard(new.row) or None
        low, high = comparison.limits(new.values)
        if comparison.in_order:
            keys = entries.space.regions[-1]
            if since is None and keys is not None and not keys.is_in_order:
                return entries.space.spans_in(equal, list(keys.stretches("overlaps", new.values[-1])), shard)
            low = None if since is None else Limit(since.values[-1], inclusive=True)
            end = new.values[-1].upper  # a range that begins behind it cannot overlap this one
            high = None if end is None else Limit(Range(LOWER_INC | UPPER_INF, end, None), inclusive=True)
        return entries.space.spans(equal, low, high, shard, not_null=comparison.in_order)

    async def _rows_in(self, span: Bounds, skipped: Container[bytes], run: Run) -> AsyncGenerator[_Stored]:
        """The rows of a span's entries. Of ranges the first is usually enough, so few are read at first."""
        step = 1 if self._comparison.in_order else READ_AT_ONCE
        async with aclosing(run.transaction.scan(*span, reverse=self._comparison.in_order)) as chunks:
            async for chunk in chunks:
                left = [pair for pair in chunk if pair[0] not in skipped]
                while left:
                    for other in await self._read(left[:step], run):
                        yield other
                    left, step = left[step:], min(2 * step, READ_AT_ONCE)

    async def _read(self, entries: Sequence[tuple[bytes, bytes]], run: Run) -> list[_Stored]:
        """The rows of some entries, without those that have a NULL and so exclude nothing."""
        stored = await run.transaction.get_many([key for _, key in entries])
        yield_point()
        found: list[_Stored] = []
        for (entry, _), value in zip(entries, stored, strict=True):
            assert value is not None, "an entry has a row"
            row = self._writer.decode(value)
            if None not in (values := self._entries.values(row, run)):
                found.append(_Stored(entry, values, row))
        return found

    def violation(self, conflict: Conflict, run: Run) -> QueryError:
        index, table, viewer = self._entries.index, self._change.table, current_viewer(run.eval)
        return QueryError(
            f'conflicting key value violates exclusion constraint "{index.name}"',
            "23P01",
            detail=conflict_detail(viewer, table, index, conflict.new.values, conflict.values, is_build=False),
            schema=self._change.schema,
            table=table.name,
            constraint=index.name,
        )
