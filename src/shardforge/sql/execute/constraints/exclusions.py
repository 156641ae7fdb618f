"""Exclusion constraints: no two rows may fulfil the operators of all columns, as in `room WITH =, during WITH &&`.

The rows that a statement has written are compared with the others when it ends, or at the commit. Rows can only exclude
each other when the columns with `=` are equal, so such a group of rows has a guard (`deferrable_keys`): of two
transactions that write to one group, the second waits for the first and then sees its rows.

Where the only other column is one of ranges with `&&`, the rows of a group do not overlap. In the order of the index
each then ends before the next begins, and a new one need only be compared with its neighbour. Shapes are in the order
of their left edges, and one need only be compared with those that reach it.
Source: PostgreSQL 15, src/backend/executor/execIndexing.c (check_exclusion_or_unique_constraint).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from contextlib import aclosing
from itertools import combinations, pairwise
from typing import TYPE_CHECKING, Any, Final

from shardforge.encoding.keys import is_shape
from shardforge.encoding.storedtypes import subtype_of
from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile, in_order
from shardforge.scheduler.hashtables import key_set, table_for
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql import pgdata
from shardforge.sql.catalog.keyspace import IndexSpace, Limit, equal_places, guard_of
from shardforge.sql.execute.constraints.details import conflict_detail, current_viewer
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.execute.expressions.calls import comparer_of
from shardforge.sql.functions.geometry.extents import EXTENTS, greatest, least
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.types.ranges import EMPTY_FLAG, LOWER_INC, UPPER_INF
from shardforge.sql.types.registry import sort_key
from shardforge.sql.types.values import Range
from shardforge.txn.coordinator import LockStrength, WaitPolicy

if TYPE_CHECKING:
    from shardforge.sql.execute.dml.target import Changed

Values = Sequence[Any]
READ_AT_ONCE: Final = 256
MANY: Final = 32
"""This many new rows of a group are compared in one scan."""
OTHERS_EACH: Final = 100
"""While there are no more entries than this for each of them."""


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


class Exclusion:
    """One exclusion constraint of a changed table."""

    def __init__(self, change: TableChange, writer: RowWriter, entries: IndexWriter) -> None:
        self._change = change
        self._writer = writer
        self._entries = entries
        self._comparison = Comparison(entries)
        self._places = equal_places(entries.index)
        self._guard = IndexSpace(change.table, guard_of(entries.index))

    def due(self, change: Changed, run: Run) -> dict[bytes, Row]:
        """By its entry: a row that is to be compared with others, if it has changed in what they are compared by."""
        _, old, new = change
        if new is None or not (after := self._entries.entries(new, run)):
            return {}
        if None in self._entries.values(new, run) or (old is not None and self._entries.entries(old, run) == after):
            return {}
        return {after[0].key: new}

    async def check(self, due: Mapping[bytes, Row], run: Run) -> None:
        """Compare the rows with the others of their groups. Raises: 23P01."""
        transaction, entries = run.transaction, self._entries
        groups: MutableMapping[bytes, list[tuple[Values, Row]]] = table_for(len(due))
        for row in each(due.values()):
            values = entries.values(row, run)
            guard = self._guard.unique_key([values[place] for place in self._places], entries.shard(row))
            groups.setdefault(guard, []).append((values, row))
        held = await transaction.lock(Pile(each(groups)), LockStrength.UPDATE, WaitPolicy.BLOCK)
        if any(lock.changed for lock in each(held)):
            transaction.begin_statement()
        found = await transaction.get_many(Pile(each(due)))
        stored = zip(each(due.values()), found, strict=True)
        gone = key_set(id(row) for row, entry in stored if entry is None)  # before the commit
        for group in each(groups.values()):
            there = [(values, row) for values, row in each(group) if id(row) not in gone]
            if len(there) < MANY or not self._comparison.in_order or not await self._compared_in_order(there, run):
                for values, row in reversed(there):
                    yield_point()
                    other = await self._excluding(values, row, run)
                    if other is not None:
                        raise self._conflict(values, other, run)
        for guard in each(groups):
            run.put(guard, b"")

    async def _compared_in_order(self, group: Sequence[tuple[Values, Row]], run: Run) -> bool:
        """Compare all entries from the first of many new ones on, each with the next. Raises: 23P01.

        False: there are too many others between the new ones.
        """
        entries, comparison = self._entries, self._comparison
        key = comparison.key
        filled = Pile(item for item in each(group) if not item[0][-1].flags & EMPTY_FLAG)
        ordered = Pile(in_order(filled, lambda item: key(item[0][-1])))
        if not ordered:
            return True
        (first, row), (last, _) = ordered[0], ordered[-1]
        before = await self._excluding(first, row, run)
        if before is not None:
            raise self._conflict(first, before, run)
        low, high = Limit(first[-1], inclusive=True), self._begin_of_next(last[-1])
        spans = entries.space.spans(first[: comparison.leading], low, high, entries.shard(row) or None, not_null=True)
        if len(spans) > 1:
            return False
        left = len(ordered) * OTHERS_EACH
        previous: Values | None = None
        new = key_set(self._writer.row_key(row) for _, row in group)
        async for chunk in run.transaction.scan_spans(spans):
            left -= len(chunk)
            if left < 0:
                return False
            for start in range(0, len(chunk), READ_AT_ONCE):
                keys = [key for _, key in chunk[start : start + READ_AT_ONCE]]
                found = await run.transaction.get_many(keys)
                yield_point()
                for own, stored in zip(keys, found, strict=True):
                    assert stored is not None, "an entry has a row"
                    values = entries.values(self._writer.decode(stored), run)
                    if previous is not None and comparison.exclude(values, previous, run):
                        pair = (values, previous) if own in new else (previous, values)
                        raise self._conflict(*pair, run)
                    previous = values
        return True

    @staticmethod
    def _begin_of_next(wanted: Range) -> Limit | None:
        """Ranges that begin behind this one's end cannot overlap it."""
        if wanted.upper is None:
            return None
        return Limit(Range(LOWER_INC | UPPER_INF, wanted.upper, None), inclusive=True)

    async def excludes(self, row: Row, run: Run) -> bool:
        """Whether a row that is not stored yet is excluded by another."""
        entries = self._entries
        values = entries.values(row, run)
        if None in values or not entries.entries(row, run):
            return False
        guard = self._guard.unique_key([values[place] for place in self._places], entries.shard(row))
        [held] = await run.transaction.lock([guard], LockStrength.UPDATE, WaitPolicy.BLOCK)
        if held.changed:
            run.transaction.begin_statement()
        return await self._excluding(values, row, run) is not None

    async def _excluding(self, values: Values, row: Row, run: Run) -> Values | None:
        """The values of another row that excludes this one."""
        entries, comparison = self._entries, self._comparison
        own = self._writer.row_key(row)
        low, high = comparison.limits(values)
        if comparison.in_order:
            wanted: Range = values[-1]
            if wanted.flags & EMPTY_FLAG:
                return None
            high = self._begin_of_next(wanted)
        spans = entries.space.spans(
            values[: comparison.leading], low, high, entries.shard(row) or None, not_null=comparison.in_order
        )
        for start, end in spans:
            async with aclosing(run.transaction.scan(start, end, reverse=comparison.in_order)) as chunks:
                async for chunk in chunks:
                    found, enough = await self._compared([key for _, key in chunk if key != own], values, run)
                    if found is not None:
                        return found
                    if enough:
                        break
        return None

    async def _compared(self, keys: Sequence[bytes], values: Values, run: Run) -> tuple[Values | None, bool]:
        """(what excludes the row, whether no other entry can) among the rows of some entries."""
        comparison = self._comparison
        step = 1 if comparison.in_order else READ_AT_ONCE
        for start in range(0, len(keys), step):
            found = await run.transaction.get_many(keys[start : start + step])
            yield_point()
            for stored in found:
                assert stored is not None, "an entry has a row"
                other = self._entries.values(self._writer.decode(stored), run)
                if comparison.exclude(values, other, run):
                    return other, True
                if comparison.in_order and other[-1].lower != values[-1].upper:
                    return None, True
        return None, False

    def _conflict(self, values: Values, other: Values, run: Run) -> QueryError:
        index, table = self._entries.index, self._change.table
        return QueryError(
            f'conflicting key value violates exclusion constraint "{index.name}"',
            "23P01",
            detail=conflict_detail(current_viewer(run.eval), table, index, values, other, is_build=False),
            schema=self._change.schema,
            table=table.name,
            constraint=index.name,
        )
