"""Joins: by hash, by index, and by trying every pair.

The right side of a hash join, and of a nested loop that is not lateral, is kept in memory. When it is too large, both
sides go to disk, divided by the hash of their keys, and are joined part by part. Rows that find no partner in an outer
join are extended with NULLs.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, MutableMapping, Sequence
from contextlib import aclosing
from itertools import chain, islice
from typing import Any, TypeAlias

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression
from shardforge.sql.execute.context import BATCH_ROWS, Account, Row, Run
from shardforge.sql.execute.expressions import compile_optional, layout_of
from shardforge.sql.execute.operators import Batches, Operator, chunks
from shardforge.sql.execute.row_files import KeptRows, Parts, RowFile
from shardforge.sql.execute.rows import has_effects, join_keys_function
from shardforge.sql.execute.scans import TableScanOperator, pairs
from shardforge.sql.plan.comparisons import without_relabel
from shardforge.txn.coordinator import RemoteFilter

PROBE_ROWS = 64
"""Left rows that are joined before their results are handed on: each may have many partners."""

NARROWING_MAX = 500
"""Rows of one side that tell which rows of a catalog table are needed."""
PARTNERS_MAX = 64
"""Where no key has more rows, a portion of left rows is joined in one go."""

Table: TypeAlias = MutableMapping[Any, list[Row]]
"""The right side by key."""
Pairing = Callable[[Row, Sequence[Row], Any], list[Row]]


def matching(condition: Expression | None, layout: dict[ColumnId, int]) -> Pairing:
    """(left row, right rows, ctx) -> the right rows that satisfy the condition, each joined to the left row."""
    test = compile_optional(condition, layout)
    if test is None:
        return lambda left, rights, ctx: [left + right for part in parts(rights) for right in part]
    return lambda left, rights, ctx: [
        joined for part in parts(rights) for right in part if test(joined := left + right, ctx)
    ]


def kept_of(kind: str, left: Row, found: list[Row], nulls: Row) -> list[Row]:
    """The output of an inner, left, semi or anti join for a left row, `found` being its joined rows."""
    if kind == "inner":
        return found
    if kind == "left":
        return found or [left + nulls]
    return [left] if bool(found) is (kind == "semi") else []


class _Met:
    """The rows of the right side of a full join that have met a partner."""

    def __init__(self) -> None:
        self.ids: MutableMapping[int, None] = {}


class _Join(Operator):
    """The base of joins that keep their right side: in memory as a table by key, or else both sides on disk."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: Operator,
        condition: Expression | None,
    ) -> None:
        super().__init__(columns)
        self._kind = kind
        self._left = left
        self._right = right
        self._matching = matching(condition, layout_of(left.columns + right.columns))
        self.has_effects = has_effects(condition)
        self._left_nulls = (None,) * len(left.columns)
        self._right_nulls = (None,) * len(right.columns)

    def narrows(self, column: ColumnId) -> bool:
        return self._left.narrows(column) or (self._kind == "inner" and self._right.narrows(column))

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        (self._left if self._left.narrows(column) else self._right).narrow(run, column, values)

    @abstractmethod
    def _left_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        """The join key of each row of the left side; None: the row has none."""

    @abstractmethod
    def _right_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        """The same of the right side."""

    def _filled(self, table: Table, rows: list[Row], run: Run) -> Table:
        """Add rows of the right side. Those without a key join nothing, but a full join gives them out."""
        for key, row in zip(self._right_keys(rows, run), rows, strict=True):
            found = table.get(key)
            if found is not None:
                found.append(row)
                if len(found) == BATCH_ROWS:
                    table[key] = Pile(found)
            elif key is not None or self._kind == "full":
                table[key] = [row]
        return roomy(table)

    def _partners(self, row: Row, rights: Sequence[Row], run: Run, met: _Met) -> list[Row]:
        """The row joined to its partners among some. A full join notes which rows of the right side have met one."""
        if self._kind != "full":
            return self._matching(row, rights, run)
        out: list[Row] = []
        for right in each(rights):
            if joined := self._matching(row, (right,), run):
                met.ids[id(right)] = None
                out += joined
        met.ids = roomy(met.ids)
        return out

    def _add(self, row: Row, rights: Sequence[Row], run: Run, met: _Met, out: list[Row]) -> Iterator[list[Row]]:
        """Add what the join gives for a left row to `out`, which is handed on whenever it is full."""
        kind, alone = self._kind, True
        for some in _portions(rights):
            if joined := self._partners(row, some, run, met):
                alone = False
                if kind in ("semi", "anti"):
                    break
                out += joined
                if len(out) >= BATCH_ROWS:
                    yield _taken(out)
        if kind == ("anti" if alone else "semi"):
            out.append(row)
        elif alone and kind in ("left", "full"):
            out.append(row + self._right_nulls)
        if len(out) >= BATCH_ROWS:
            yield _taken(out)

    def _alone(self, rights: Iterable[Sequence[Row]], met: _Met) -> Iterator[list[Row]]:
        """The output of a full join for the unmatched rows of the right side."""
        nulls, left = self._left_nulls, chain.from_iterable(rights)
        while some := list(islice(left, BATCH_ROWS)):
            yield_point()
            if out := [nulls + right for right in some if id(right) not in met.ids]:
                yield out

    def _on_disk(self, lefts: RowFile, rights: RowFile, run: Run) -> Iterator[list[Row]]:
        """Join two files: all of the left one with as much of the right one as fits into memory, and so on."""
        kind, has_met = self._kind, bytearray(lefts.count)
        for table in self._tables(rights, run):
            met, at = _Met(), 0
            for batch in lefts:
                out: list[Row] = []
                for row, key in zip(batch, self._left_keys(batch, run), strict=True):
                    for some in _portions(() if key is None else table.get(key, ())):
                        if joined := self._partners(row, some, run, met):
                            if kind == "semi" and not has_met[at]:
                                out.append(row)
                            elif kind not in ("semi", "anti"):
                                out += joined
                            has_met[at] = 1
                            if len(out) >= BATCH_ROWS:
                                yield _taken(out)
                    at += 1
                yield out
            if kind == "full":
                yield from self._alone(table.values(), met)
        if kind in ("left", "full", "anti"):
            nulls = () if kind == "anti" else self._right_nulls
            at = 0
            for batch in lefts:
                yield [
                    row + nulls
                    for row, met_one in zip(batch, has_met[at : at + len(batch)], strict=True)
                    if not met_one
                ]
                at += len(batch)

    def _tables(self, rights: RowFile, run: Run) -> Iterator[Table]:
        table: Table = {}
        with Account(run) as account:
            for batch in rights:
                table = self._filled(table, batch, run)
                if not account.keep(batch):
                    yield table
                    table = {}
                    account.release()
            if table:
                yield table


class HashJoin(_Join):
    """inner, left, full, semi and anti joins on equal keys."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: Operator,
        left_keys: Sequence[Expression],
        right_keys: Sequence[Expression],
        condition: Expression | None,
    ) -> None:
        super().__init__(kind, columns, left, right, condition)
        self._keys_of_left = join_keys_function(left_keys, left.layout)
        self._keys_of_right = join_keys_function(right_keys, right.layout)
        self._plain = condition is None
        columns_of_keys = [
            (ours.column, theirs.column)
            for ours, theirs in zip(map(without_relabel, left_keys), map(without_relabel, right_keys), strict=True)
            if isinstance(ours, ColumnRef) and isinstance(theirs, ColumnRef)
        ]
        to_left = next((pair for pair in columns_of_keys if left.narrows(pair[0])), None)
        to_right = next((pair for pair in columns_of_keys if right.narrows(pair[1])), None)
        if kind not in ("inner", "semi") or (to_right is not None and not right.selective):
            to_left = None
        if kind == "full" or to_left is not None:
            to_right = None
        self._to_left = to_left
        """The columns by which the right side's rows tell which of the left side are needed."""
        self._to_right = to_right
        """The same the other way round: then the left side is read first."""
        self.selective = left.selective or (kind == "inner" and right.selective)

    def _left_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        return self._keys_of_left(rows, run)

    def _right_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        return self._keys_of_right(rows, run)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        with Account(run) as account:
            lefts = self._left.batches(run)
            if self._to_right is not None:
                lefts = await self._look_left(lefts, self._to_right, run)
            table, rights = await self._build(run, account)
            if rights is not None:
                async with aclosing(self._divided(lefts, rights, account, run)) as found:
                    async for out in found:
                        yield out
                return
            if self._to_left is not None:
                ours, theirs = self._to_left
                place, few = self._right.layout[theirs], len(table) <= NARROWING_MAX
                wanted = {row[place] for found in table.values() for row in each(found)} if few else None
                self._left.narrow(run, ours, wanted)
            if not table and self._kind in ("inner", "semi"):
                return
            at_once = self._plain and self._kind != "full" and _few(table)
            met = _Met()
            out = []
            async with aclosing(self.as_needed(lefts, run)) as source:
                async for batch in source:
                    for part in chunks(batch, PROBE_ROWS):
                        for full in (
                            self._join_all(part, table, run, out)
                            if at_once
                            else self._join_each(part, table, run, met, out)
                        ):
                            yield_point()
                            yield full
                        yield_point()
                    if out and run.stops:
                        yield _taken(out)
            if out:
                yield out
            for out in self._alone(table.values(), met) if self._kind == "full" else ():
                yield out

    async def _build(self, run: Run, account: Account) -> tuple[Table, Parts | None]:
        """The right side by key; divided on disk when it is too large."""
        table: Table = {}
        divided: Parts | None = None
        async with aclosing(self._right.batches(run)) as source:
            async for batch in source:
                if divided is not None:
                    divided.add(self._right_keys(batch, run), batch)
                    continue
                table = self._filled(table, batch, run)
                yield_point()
                if not account.keep(batch):
                    divided = Parts(account.file())
                    keyed = ((key, row) for key, rows in table.items() for row in rows)
                    while some := list(islice(keyed, BATCH_ROWS)):
                        divided.add([key for key, _ in some], [row for _, row in some])
                    table = {}
                    account.release()
        return table, divided

    async def _look_left(self, lefts: Batches, columns: tuple[ColumnId, ColumnId], run: Run) -> Batches:
        """Read the left side first, and let the right one know what is needed of it, if the left one is small."""
        ours, theirs = columns
        place, count, head = self._left.layout[ours], 0, []
        ended = True
        async for batch in lefts:
            head.append(batch)
            count += len(batch)
            if count > NARROWING_MAX:
                ended = False
                break
        self._right.narrow(run, theirs, {row[place] for batch in head for row in batch} if ended else None)
        return _resumed(head, lefts)

    async def _divided(self, source: Batches, rights: Parts, account: Account, run: Run) -> Batches:
        lefts = Parts(account.file())
        async with aclosing(source):
            async for batch in source:
                lefts.add(self._left_keys(batch, run), batch)
        for left, right in zip(lefts, rights, strict=True):
            for out in self._on_disk(left, right, run):
                yield_point()
                if out:
                    yield out

    def _join_all(self, rows: list[Row], table: Table, run: Run, out: list[Row]) -> Iterator[list[Row]]:
        """Join without a condition, where no key has many partners."""
        keyed = zip(rows, self._left_keys(rows, run), strict=True)
        if self._kind == "semi":
            out += [row for row, key in keyed if key in table]
        elif self._kind == "anti":
            out += [row for row, key in keyed if key not in table]
        else:
            partners, alone = table.get, [self._right_nulls] if self._kind == "left" else []
            out += [row + right for row, key in keyed for right in partners(key, alone)]
        if len(out) >= BATCH_ROWS:
            yield _taken(out)

    def _join_each(self, rows: list[Row], table: Table, run: Run, met: _Met, out: list[Row]) -> Iterator[list[Row]]:
        """Join row by row."""
        for row, key in zip(rows, self._left_keys(rows, run), strict=True):
            yield_point()
            yield from self._add(row, () if key is None else table.get(key, ()), run, met, out)


def _portions(rows: Sequence[Row]) -> Iterable[Sequence[Row]]:
    """A batch at a time: one row may have millions of partners."""
    if len(rows) > BATCH_ROWS:
        return chunks(rows)
    return (rows,) if rows else ()


def _taken(out: list[Row]) -> list[Row]:
    """The rows of a list, which is emptied."""
    rows = out.copy()
    out.clear()
    return rows


async def _resumed(head: Sequence[list[Row]], rest: Batches) -> Batches:
    """Batches that have been read already, and those that follow."""
    async with aclosing(rest):
        for batch in head:
            yield batch
        async for batch in rest:
            yield batch


def _few(table: Table) -> bool:
    """Whether no key has so many rows that joining them takes long."""
    return all(len(rows) <= PARTNERS_MAX for rows in each(table.values()))


class NestedLoop(_Join):
    """Any join on any condition; `lateral` columns are given to the right side, which is run for each left row."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: Operator,
        condition: Expression | None,
        lateral: Sequence[ColumnId],
    ) -> None:
        super().__init__(kind, columns, left, right, condition)
        self._given = [(column, left.layout[column]) for column in lateral if column in left.layout]
        self._lateral = bool(lateral)

    def _left_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        return ((),) * len(rows)

    _right_keys = _left_keys

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        async with aclosing(self._each(run, goal) if self._lateral else self._kept(run)) as found:
            async for batch in found:
                yield batch

    async def _kept(self, run: Run) -> Batches:
        """The right side is read once."""
        with Account(run) as account:
            kept = KeptRows(account)
            async with aclosing(self._right.batches(run)) as source:
                async for batch in source:
                    kept.add(batch)
            if kept.file is not None:
                lefts = RowFile(account.file())
                async with aclosing(self._left.batches(run)) as source:
                    async for batch in source:
                        lefts.add(batch)
                for out in self._on_disk(lefts, kept.file, run):
                    yield_point()
                    if out:
                        yield out
                return
            rights, met = kept.as_sequence(), _Met()
            out = []
            async with aclosing(self.as_needed(self._left.batches(run), run)) as source:
                async for batch in source:
                    for row in batch:
                        yield_point()
                        for full in self._add(row, rights, run, met, out):
                            yield full
                    if out and run.stops:
                        yield _taken(out)
            if out:
                yield out
            for out in self._alone(kept, met) if self._kind == "full" else ():
                yield out

    async def _each(self, run: Run, goal: int | None) -> Batches:
        """The right side is read for each row of the left side, as far as it is needed."""
        kind, size = self._kind, BATCH_ROWS if goal is None else max(goal, 1)
        out: list[Row] = []
        async with aclosing(self._left.batches(run, goal if kind == "left" else None)) as source:
            async for batch in source:
                for row in batch:
                    for column, offset in self._given:
                        run.outer[column] = row[offset]
                    alone = True
                    async with aclosing(self._right.batches(run)) as found:
                        async for rights in found:
                            yield_point()
                            joined = self._matching(row, rights, run)
                            if not joined:
                                continue
                            alone = False
                            if kind in ("semi", "anti"):
                                break
                            out += joined
                            if len(out) >= BATCH_ROWS or run.stops:
                                yield out
                                out = []
                    if kind == ("anti" if alone else "semi"):
                        out.append(row)
                    elif alone and kind == "left":
                        out.append(row + self._right_nulls)
                    if len(out) >= size or (out and run.stops):
                        yield out
                        out = []
                        size = min(size * 2, BATCH_ROWS)
                    yield_point()
        if out:
            yield out


class IndexJoin(Operator):
    """inner, left, semi and anti joins that look up each left row: point look-ups of a batch go together."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: TableScanOperator,
        condition: Expression | None,
    ) -> None:
        super().__init__(columns)
        self._kind = kind
        self._left = left
        self._right = right
        self._matching = matching(condition, layout_of(left.columns + right.columns))
        self._right_nulls = (None,) * len(right.columns)
        self.has_effects = right.has_effects or has_effects(condition)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        size = BATCH_ROWS if goal is None else max(goal, 1)
        lefts = self._left.batches(run, goal if self._kind == "left" else None)
        async with aclosing(self.as_needed(lefts, run)) as source:
            async for batch in source:
                start = 0
                while start < len(batch):  # few at first, for who wants few rows: those behind them are not looked up
                    out = await self._joined(batch[start : start + size], run)
                    if out:
                        yield out
                    start += size
                    size *= 2

    async def _joined(self, batch: list[Row], run: Run) -> list[Row]:
        if self._right.access.single:
            partners = await self._points(batch, run)
        else:
            remote_filter = self._right.remote_filter(run)
            partners = [await self._looked_up(row, run, remote_filter) for row in batch]
        out: list[Row] = []
        for row, rights in zip(batch, partners, strict=True):
            yield_point()
            found = self._matching(row, rights, run) if rights else []
            out += kept_of(self._kind, row, found, self._right_nulls)
        return out

    async def _points(self, batch: list[Row], run: Run) -> list[list[Row]]:
        access, transaction = self._right.access, run.transaction
        keys = [access.key(row, run) for row in batch]
        distinct = list(dict.fromkeys([key for key in keys if key is not None]))
        row_keys: list[bytes | None] = list(distinct)
        if not access.primary:
            row_keys = list(await transaction.get_many(distinct))
        present = [key for key in row_keys if key is not None]
        values = dict(zip(present, await transaction.get_many(present), strict=True))
        found: dict[bytes | None, list[Row]] = {None: []}
        for key, row_key in zip(distinct, row_keys, strict=True):
            value = None if row_key is None else values[row_key]
            rows = []
            if row_key is not None and value is not None:
                rows = self._filtered([self._right.reader.row(row_key, value)], run)
            found[key] = rows
        return [found[key] for key in keys]

    async def _looked_up(self, row: Row, run: Run, remote_filter: RemoteFilter | None) -> list[Row]:
        rows: list[Row] = []
        async with aclosing(pairs(self._right.access, run, row, remote_filter=remote_filter)) as chunks:
            async for chunk in chunks:
                rows += self._filtered(self._right.reader.rows(chunk), run)
        return rows

    def _filtered(self, rows: list[Row], run: Run) -> list[Row]:
        keep = self._right.filter
        return rows if keep is None else keep(rows, run)
