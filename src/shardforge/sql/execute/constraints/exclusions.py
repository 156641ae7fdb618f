"""Checks exclusion constraints, such as `room WITH =, during WITH &&`: no two rows may satisfy all the operators.

The rows that a statement writes are compared with the other rows at the end of the statement, or at commit. Rows can
conflict only if their `=` columns are equal. Such rows form a *group*, and share one lock key, called a guard (see
`guarded`).

If the only other column is a range with `&&`, the rows of a group do not overlap. In index order, each range then ends
before the next begins, so a new range need only be compared with its neighbour in each index span. There is one span
per hash bucket, or per class of ranges of similar width. Otherwise the operator class of the column that follows the
leading `=` columns selects the entries that can conflict.

An inverted index is searched for all columns at once. Its entries repeat a digest of every column, so each entry
changes when any value does, and a row's first entry can represent the row.

Source: PostgreSQL 15, src/backend/executor/execIndexing.c (check_exclusion_or_unique_constraint).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import AsyncGenerator, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from itertools import combinations, pairwise
from typing import Any, Final, NamedTuple

from shardforge import limits
from shardforge.encoding.keys import key_encoder
from shardforge.encoding.storedtypes import subtype_of
from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.catalog.keyspace import equality_positions
from shardforge.sql.execute.constraints.details import conflict_detail, current_viewer
from shardforge.sql.execute.constraints.guarded import Conflict, GuardedIndex, NewRow, Values
from shardforge.sql.execute.context import Row, Run, portions
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.execute.expressions.calls import comparer_of
from shardforge.sql.execute.inverted import InvertedReader
from shardforge.sql.execute.searches import Lookup, stretches_of, term_query
from shardforge.sql.opclasses.queries import united
from shardforge.sql.opclasses.ranges import Ranges
from shardforge.sql.plan.accesses import Access
from shardforge.sql.plan.paths.searches import operator_of
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.types import oids
from shardforge.sql.types.ranges import EMPTY_FLAG, LOWER_INC, UPPER_INF
from shardforge.sql.types.registry import sort_key
from shardforge.sql.types.values import Range
from shardforge.txn.read_views import PresentView

READ_AT_ONCE: Final = limits.declare(__name__, "READ_AT_ONCE", 256, small=2)
MANY: Final = limits.declare(__name__, "MANY", 32, small=2)
"""A group with at least this many new rows is checked with a single scan."""
OTHERS_EACH: Final = 100
"""The single scan of a large group is abandoned if it finds more than this many entries per new row."""
COMPARED_MAX: Final = 256
"""An error reports the oldest of at most this many conflicting rows."""
_EDGE_KEY: Final = key_encoder([(oids.FLOAT8, False, False)])


class Comparison:
    """Decides whether rows conflict, from their values in the constraint's index."""

    def __init__(self, entries: IndexWriter) -> None:
        index = entries.index
        operators = [row for row in map(pgdata.operator_by_oid, index.exclusion) if row is not None]
        types = [part.type_oid for part in index.columns]
        self._tests = [comparer_of(row.oprcode, oid, oid) for row, oid in zip(operators, types, strict=True)]
        positions = equality_positions(index)
        self.leading = next((n for n in range(len(positions)) if positions[n] != n), len(positions))
        """The number of leading columns that are compared with `=`."""
        self.in_order = (
            self.leading == len(types) - 1
            and bool(subtype_of(types[-1]))
            and operators[-1].oprname == "&&"
            and not index.columns[-1].descending
            and not entries.inverted
        )
        """Whether the rows of a group are disjoint ranges, sorted in index order."""
        self.key = sort_key(types[-1]) or _identity
        self._classes = entries.space.classes
        self._operators = [operator_of(row.oprcode, 0, oid, (oid,)) for row, oid in zip(operators, types, strict=True)]
        self._strategies = [own.strategy(one) for own, one in zip(self._classes, self._operators, strict=True)]
        self._range = next(
            (at for at, row in enumerate(operators) if subtype_of(types[at]) and row.oprname == "&&"), None
        )
        """The first column whose ranges are compared with &&."""
        self._range_key = key_encoder([] if self._range is None else [(types[self._range], False, False)])

    def exclude(self, one: Values, other: Values, ctx: Any) -> bool:
        """Whether all operators are true.

        `other` can be any row of the index. If it has a NULL, there is no conflict.
        """
        if None in other:
            return False
        return all(test(ctx.eval, a, b) for test, a, b in zip(self._tests, one, other, strict=True))

    def candidates(self, rows: Sequence[Values], ctx: Any) -> Iterator[tuple[Values, Values]]:
        """Yield the pairs of a group's rows that must be compared."""
        if self.in_order:
            yield from pairwise(in_order(rows, lambda values: self.key(values[-1])))
        elif self._extent(rows[0]) is None:
            yield from combinations(rows, 2)
        else:
            earlier: list[Values] = []
            for values in in_order(rows, self.start):
                earlier = [other for other in earlier if self.reaches(other, values, ctx)]
                yield from ((other, values) for other in earlier)
                earlier.append(values)

    def start(self, values: Values) -> bytes:
        """Return a row's sort key for a sweep line: the lower end of its extent, or else of its range, if any."""
        if (extent := self._extent(values)) is not None:
            return _EDGE_KEY(extent[:1])
        return b"" if self._range is None else self._range_key([values[self._range]])

    def reaches(self, earlier: Values, later: Values, ctx: Any) -> bool:
        """Whether a row can conflict with one that has a later `start`, or with any row after that one."""
        one, other, at = self._extent(earlier), self._extent(later), self._range
        if one is not None and other is not None:
            return not one[1] < other[0]
        return at is None or bool(self._tests[at](ctx.eval, earlier[at], later[at]))

    def _extent(self, values: Values) -> tuple[float, float] | None:
        """Return the interval in which a row can conflict, from the first column whose class provides one."""
        extents = (own.extent(value) for own, value in zip(self._classes, values, strict=True))
        return next((extent for extent in extents if extent is not None), None)

    def lookups(self, values: Values, columns: Iterable[int]) -> list[Lookup]:
        """Return the lookups for the rows that can conflict with a row, in those columns whose classes have one."""
        strategies = ((column, self._strategies[column]) for column in columns if column < len(values))
        return [Lookup(at, self._operators[at], one, (values[at],)) for at, one in strategies if one is not None]


def _identity(value: Any) -> Any:
    return value


class _Stored(NamedTuple):
    """A row that was found in the index."""

    entry: bytes
    values: Values
    row: Row


class _Disjoint:
    """A sorted set of new rows whose ranges do not overlap."""

    def __init__(self, comparison: Comparison) -> None:
        self._comparison = comparison
        self._keys: list[Any] = []
        self.rows: list[NewRow] = []

    def add(self, new: NewRow) -> None:
        key = self._comparison.key(new.values[-1])
        position = bisect_left(self._keys, key)
        self._keys.insert(position, key)
        self.rows.insert(position, new)

    def first_excluded_by(self, values: Values, run: Run) -> NewRow | None:
        """Return the earliest written row among those that overlap a range."""
        insert_at = bisect_left(self._keys, self._comparison.key(values[-1]))
        found: list[NewRow] = []
        for position in each(range(max(insert_at - 1, 0), len(self.rows))):
            if self._comparison.exclude(self.rows[position].values, values, run):
                found.append(self.rows[position])
            elif position >= insert_at:
                break
        return min(found, key=lambda new: new.place, default=None)


class Exclusion(GuardedIndex):
    """One exclusion constraint of a modified table."""

    def __init__(self, change: TableChange, writer: RowWriter, entries: IndexWriter) -> None:
        super().__init__(change, writer, entries)
        self._comparison = Comparison(entries)
        self._terms = InvertedReader(change.table, Access(entries.index), {}) if entries.inverted else None

    def exclude(self, one: Values, other: Values, run: Run) -> bool:
        return self._comparison.exclude(one, other, run)

    async def first_conflict(self, group: Sequence[NewRow], doubtful: Container[bytes], run: Run) -> Conflict | None:
        positions = {new.entry: new.place for new in each(group)}
        if self._comparison.in_order:
            group = [new for new in each(group) if not new.values[-1].flags & EMPTY_FLAG]
            if len(group) >= MANY:
                found = await self._first_conflict_in_bulk(group, positions, doubtful, run)
                if found is None:
                    return None
                later = {entry for entry, position in positions.items() if position >= found.new.place}
                return await self._oldest_conflict(found.new, positions, later, doubtful, run) or found
        later = set(positions)
        for new in group:
            yield_point()
            if (found := await self._oldest_conflict(new, positions, later, doubtful, run)) is not None:
                return found
            later.remove(new.entry)
        return None

    async def hidden_by(self, gone: Sequence[Row], run: Run) -> list[tuple[bytes, Row]]:
        """Return this transaction's rows that directly follow the removed ranges in the index, for a recheck.

        A new range is compared only with its neighbour, which is sufficient only if that neighbour is checked too.
        Suppose that [1,10) exists, and the transaction adds [2,3) and [5,6). [5,6) passes against [2,3). If [2,3) is
        then removed before its check, the overlap of [5,6) with [1,10) is missed.
        """
        transaction, entries = run.transaction, self._entries
        spans: list[Bounds] = []
        for row in each(gone if self._comparison.in_order else ()):
            values, shard = entries.values(row, run), entries.shard(row) or None
            if values[-1] is not None:
                spans += self._ranges_between(values[:-1], values[-1], None, shard)
        spans = sorted(set(spans))
        following: dict[bytes, bytes] = {}
        with PresentView(transaction):
            for place, (start, end) in enumerate(spans, 1):
                yield_point()
                stop = min(end, spans[place][0]) if place < len(spans) else end  # never scan a deleted entry twice
                async for chunk in transaction.scan(start, stop, limit=1):
                    following.update(chunk[:1])
            written = await transaction.changed_among(list(following))
            found = await self._read([pair for pair in following.items() if pair[0] in written], run)
        return [(one.entry, one.row) for one in found]

    async def _oldest_conflict(
        self, new: NewRow, positions: Mapping[bytes, int], later: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> Conflict | None:
        """Find the oldest row that conflicts with a new one, which is the row that a small PostgreSQL index reports.

        `positions` gives the write order of the new rows. For other rows, the primary key approximates age.
        """
        found: list[_Stored] = []
        async with aclosing(self._candidates_for_row(new, None, later, doubtful, run)) as others:
            async for other in others:
                if self.exclude(new.values, other.values, run):
                    found.append(other)
                    if len(found) == COMPARED_MAX:
                        break
        if not found:
            return None
        oldest = min(found, key=lambda other: (positions.get(other.entry, -1), self._primary_key(other.row)))
        return Conflict(new, oldest.entry, oldest.values)

    def _primary_key(self, row: Row) -> bytes:
        writer = self._writer
        return self._entries.space.primary_suffix([row[writer.position[attnum]] for attnum in writer.key_columns])

    async def _first_conflict_in_bulk(
        self, group: Sequence[NewRow], new_entries: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> Conflict | None:
        """Compare many new ranges with each other in memory, and then with the stored ranges around them."""
        disjoint = _Disjoint(self._comparison)
        first: Conflict | None = None
        for new in each(group):
            if (earlier := disjoint.first_excluded_by(new.values, run)) is not None:
                first = Conflict(new, earlier.entry, earlier.values)
                break
            disjoint.add(new)
        async for other in self._around(disjoint.rows, new_entries, doubtful, run):
            overlapping = disjoint.first_excluded_by(other.values, run)
            if overlapping is not None and (first is None or overlapping.place < first.new.place):
                first = Conflict(overlapping, other.entry, other.values)
        return first

    async def _around(
        self, ordered: Sequence[NewRow], own: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> AsyncGenerator[_Stored]:
        """Yield all rows that can overlap the new ranges. Uses one scan, unless too many rows lie between them."""
        async for other in self._candidates_for_row(ordered[0], None, own, doubtful, run):
            yield other
        budget = len(ordered) * OTHERS_EACH
        async with aclosing(run.transaction.scan_spans(self._spans(ordered[-1], ordered[0], run))) as chunks:
            async for chunk in chunks:
                budget -= len(chunk)
                if budget < 0:
                    break
                for batch in portions([pair for pair in chunk if pair[0] not in own], READ_AT_ONCE):
                    for other in await self._read(batch, run):
                        yield other
        for previous, new in pairwise(ordered if budget < 0 else ()):
            yield_point()
            async for other in self._candidates_for_row(new, previous, own, doubtful, run):
                yield other

    async def _candidates_for_row(
        self, new: NewRow, since: NewRow | None, skipped: Container[bytes], doubtful: Container[bytes], run: Run
    ) -> AsyncGenerator[_Stored]:
        """Yield the stored rows that can conflict with a new row.

        For ranges, each span is read backwards, and reading stops at the first range that starts before the new one and
        is not in `doubtful`.
        """
        if self._terms is not None:
            async for other in self._sharing_terms(self._terms, new, skipped, run):
                yield other
            return
        are_ranges, key = self._comparison.in_order, self._comparison.key
        spans = self._spans(new, since, run)
        if len(spans) > 1:  # most spans are empty, and a single read identifies them
            heads = await run.transaction.spans_many(spans, 1, reverse=are_ranges)
            spans = [span for span, head in zip(spans, heads, strict=True) if head.pairs or head.rest is not None]
        for span in spans:
            async with aclosing(self._rows_in(span, skipped, run)) as others:
                async for other in others:
                    yield other
                    if are_ranges and other.entry not in doubtful and key(other.values[-1]) < key(new.values[-1]):
                        break

    async def _sharing_terms(
        self, reader: InvertedReader, new: NewRow, skipped: Container[bytes], run: Run
    ) -> AsyncGenerator[_Stored]:
        """Yield the rows that an inverted index finds for a new row's values."""
        entries = self._entries
        query = term_query(entries.space, self._comparison.lookups(new.values, range(len(new.values))), run)
        row_keys = await reader.row_keys(query, run)
        for batch in portions([(b"", key) for key in each(row_keys)], READ_AT_ONCE):
            for other in await self._read(batch, run):
                entry = entries.old_entries(other.row, run)[0].key
                if entry not in skipped:
                    yield other._replace(entry=entry)

    def _spans(self, new: NewRow, since: NewRow | None, run: Run) -> list[Bounds]:
        """Return the spans of the entries that can conflict with a row.

        With `since`, they start at that row's range.
        """
        entries, comparison = self._entries, self._comparison
        equal, shard = new.values[: comparison.leading], entries.shard(new.row) or None
        if comparison.in_order and (since is not None or entries.space.classes[-1].is_ordered):
            end = new.values[-1].upper  # a range that starts after this bound cannot overlap
            high = None if end is None else Range(LOWER_INC | UPPER_INF, end, None)
            return self._ranges_between(equal, None if since is None else since.values[-1], high, shard)
        if lookups := comparison.lookups(new.values, (comparison.leading,)):
            spans = entries.space.spans_in(equal, stretches_of(lookups, run), shard)
            return spans if comparison.in_order else united(spans)  # a span of ranges must stay within its width class
        return entries.space.spans(equal, shard=shard)

    def _ranges_between(
        self, equal: Values, low: Range | None, high: Range | None, shard: Values | None
    ) -> list[Bounds]:
        """Return the spans of a group's ranges from `low` to `high` inclusive. Each span is sorted by range."""
        space = self._entries.space
        ranges = space.classes[-1]
        assert isinstance(ranges, Ranges), "the constraint is `in_order`"
        return space.spans_in(equal, list(ranges.between(low, high)), shard)

    async def _rows_in(self, span: Bounds, skipped: Container[bytes], run: Run) -> AsyncGenerator[_Stored]:
        """Yield the rows of a span's entries. For ranges the first row usually suffices, so batches start small."""
        step = 1 if self._comparison.in_order else READ_AT_ONCE
        async with aclosing(run.transaction.scan(*span, reverse=self._comparison.in_order)) as chunks:
            async for chunk in chunks:
                remaining = [pair for pair in chunk if pair[0] not in skipped]
                while remaining:
                    for other in await self._read(remaining[:step], run):
                        yield other
                    remaining, step = remaining[step:], min(2 * step, READ_AT_ONCE)

    async def _read(self, entries: Sequence[tuple[bytes, bytes]], run: Run) -> list[_Stored]:
        """Fetch the rows of some entries, skipping rows with a NULL, which never conflict."""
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
