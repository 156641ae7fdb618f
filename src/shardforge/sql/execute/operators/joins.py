"""Implements hash joins and nested loop joins.

The right side is the build side. A hash join, or a nested loop that is not lateral, keeps it in memory. If it is too
large, both sides spill to disk, partitioned by the hash of their keys, and are joined partition by partition. In an
outer join, rows without a match (a *partner*) are padded with NULLs.

If one side scans a system catalog table and the other is small, a hash join *narrows* that scan: it passes down the
small side's key values, so that only those catalog rows are generated.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, MutableMapping, Sequence
from itertools import chain, islice
from typing import Any

from shardforge import limits
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.hashtables import roomy
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.bind.effects import has_effects
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, BatchLimiter, Cursor, Listed, Pace, Staged, chunks, one_batch
from shardforge.sql.execute.expressions import compile_condition, layout_of
from shardforge.sql.execute.operators.basic import FEW_ROWS, FEW_SCHEMAS, OF_FEW_SCHEMAS, Operator, goal_of_left
from shardforge.sql.execute.operators.scans import Correlated
from shardforge.sql.execute.rows import join_keys_function, key_needs_memory
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.row_files import HashPartitions, RowFile
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.plan.comparisons import without_relabel

PROBE_ROWS = limits.declare(__name__, "PROBE_ROWS", 64, small=2)
"""The number of left rows that are probed before results are returned. Each can have many matches."""

NARROWING_MAX = limits.declare(__name__, "NARROWING_MAX", 500, small=2)
"""The maximum number of rows on one side whose keys are used to narrow a catalog scan on the other."""
PARTNERS_MAX = limits.declare(__name__, "PARTNERS_MAX", 64, small=2)
"""If no key has more right rows than this, PROBE_ROWS left rows are joined at once, without a yield point."""
KEY_BYTES = 110
"""The hash table's memory per key: one entry and one list of rows."""

type Table = MutableMapping[Any, list[Row]]
"""The hash table: the rows of the right side, by key."""
Pairing = Callable[[Row, Sequence[Row], Any], list[Row]]


def matching(condition: Expression | None, layout: dict[ColumnId, int]) -> Pairing:
    """Return a function of (left row, right rows, ctx) that returns the joined rows satisfying the condition."""
    test = None if condition is None else compile_condition(condition, layout)
    if test is None:
        return lambda left, rights, ctx: [left + right for part in parts(rights) for right in part]
    return lambda left, rights, ctx: [
        joined for part in parts(rights) for right in part if test(joined := left + right, ctx)
    ]


class _Met:
    """The right rows of a full join that have found a match."""

    def __init__(self) -> None:
        self.ids: MutableMapping[int, None] = {}


class _Join(Operator):
    """The base class of joins that materialize their right side, in a hash table or else with both sides on disk."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: Operator,
        condition: Expression | None,
        left_first: bool,
    ) -> None:
        super().__init__(columns)
        self._left_first = left_first
        self._kind = kind
        self._left = left
        self._right = right
        self._matching = matching(condition, layout_of(left.columns + right.columns))
        self.has_effects = has_effects(condition)
        self._keys_take_room = False
        self._left_nulls = (None,) * len(left.columns)
        self._right_nulls = (None,) * len(right.columns)

    def narrows(self, column: ColumnId) -> bool:
        return self._left.narrows(column) or (self._kind == "inner" and self._right.narrows(column))

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        (self._left if self._left.narrows(column) else self._right).narrow(run, column, values)

    @abstractmethod
    def _left_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        """Return the join key of each left row, or None for a row that cannot match."""

    @abstractmethod
    def _right_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        """Like `_left_keys`, for right rows."""

    def _add_to_table(self, table: Table, rows: list[Row], run: Run, account: Account) -> Table:
        """Add right rows to the hash table. Rows without a key match nothing, and are kept only for a full join."""
        keys, before = self._right_keys(rows, run), len(table)
        for key, row in zip(keys, rows, strict=True):
            found = table.get(key)
            if found is not None:
                found.append(row)
                if len(found) == BATCH_ROWS:
                    table[key] = Pile(found)
            elif key is not None or self._kind == "full":
                table[key] = [row]
        size, new = size_of_rows(rows), len(table) - before
        if self._keys_take_room and new:
            size += size_of_rows([(key,) for key in keys]) * new // len(rows)
        account.keep_bytes(size + new * KEY_BYTES)
        return roomy(table)

    def first_scan(self) -> Operator | None:
        return self._left.first_scan()

    def open(self, run: Run) -> Cursor:
        return Listed([]) if self.lacks_parameters(run) else self.open_over(self._left.open(run), run)

    @abstractmethod
    def open_over(self, lefts: Cursor, run: Run) -> Cursor:
        """Open the join over these left rows. It takes ownership of their cursor, which can be partly consumed."""

    def _partners(self, row: Row, rights: Sequence[Row], run: Run, matched: _Met) -> list[Row]:
        """Join a row to its matches among `rights`. A full join also records which right rows have matched."""
        if self._kind != "full":
            return self._matching(row, rights, run)
        out: list[Row] = []
        for right in each(rights):
            if joined := self._matching(row, (right,), run):
                matched.ids[id(right)] = None
                out += joined
        matched.ids = roomy(matched.ids)
        return out

    def _add(self, row: Row, rights: Sequence[Row], run: Run, met: _Met, out: list[Row]) -> Iterator[list[Row]]:
        """Append the join's output for one left row to `out`, and yield its contents whenever it is full."""
        kind, unmatched = self._kind, True
        batch_size = 1 if self.has_effects and run.stops else BATCH_ROWS
        for chunk in chunks(rights, 1) if self.has_effects else _portions(rights):
            if joined := self._partners(row, chunk, run, met):
                unmatched = False
                if kind in ("semi", "anti"):
                    break
                out += joined
                if len(out) >= batch_size:
                    yield _drain(out)
        if kind == ("anti" if unmatched else "semi"):
            out.append(row)
        elif unmatched and kind in ("left", "full"):
            out.append(row + self._right_nulls)
        if len(out) >= batch_size:
            yield _drain(out)

    def _alone(self, rights: Iterable[Sequence[Row]], met: _Met) -> Iterator[list[Row]]:
        """Yield the output of a full join for the unmatched right rows."""
        nulls, remaining = self._left_nulls, chain.from_iterable(rights)
        while chunk := list(islice(remaining, BATCH_ROWS)):
            yield_point()
            if out := [nulls + right for right in chunk if id(right) not in met.ids]:
                yield out

    def _on_disk(self, lefts: RowFile, rights: Iterable[list[Row]], run: Run) -> Iterator[list[Row]]:
        """Join two files. The whole left file is scanned once for each memory-sized chunk of the right file."""
        kind, left_matched = self._kind, bytearray(lefts.count)
        for table in self._tables(rights, run):
            matched, at = _Met(), 0
            for batch in lefts:
                out: list[Row] = []
                for row, key in zip(batch, self._left_keys(batch, run), strict=True):
                    for chunk in _portions(() if key is None else table.get(key, ())):
                        if joined := self._partners(row, chunk, run, matched):
                            if kind == "semi" and not left_matched[at]:
                                out.append(row)
                            elif kind not in ("semi", "anti"):
                                out += joined
                            left_matched[at] = 1
                            if len(out) >= BATCH_ROWS:
                                yield _drain(out)
                    at += 1
                yield out
            if kind == "full":
                yield from self._alone(table.values(), matched)
            table = {}
        if kind in ("left", "full", "anti"):
            nulls = () if kind == "anti" else self._right_nulls
            at = 0
            for batch in lefts:
                yield [
                    row + nulls
                    for row, is_matched in zip(batch, left_matched[at : at + len(batch)], strict=True)
                    if not is_matched
                ]
                at += len(batch)

    def _tables(self, rights: Iterable[list[Row]], run: Run) -> Iterator[Table]:
        table: Table = {}
        with Account(run) as account:
            for batch in rights:
                table = self._add_to_table(table, batch, run, account)
                if account.is_full:
                    yield table
                    table = {}
                    account.release()
            if table:
                yield table


class HashJoin(_Join):
    """An inner, left, full, semi or anti join on equal keys."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: Operator,
        left_keys: Sequence[Expression],
        right_keys: Sequence[Expression],
        condition: Expression | None,
        left_first: bool = False,
    ) -> None:
        super().__init__(kind, columns, left, right, condition, left_first)
        self._keys_of_left = join_keys_function(left_keys, left.layout)
        self._keys_of_right = join_keys_function(right_keys, right.layout)
        self._keys_take_room = any(key_needs_memory(key, right.layout) for key in right_keys)
        self._plain = condition is None
        columns_of_keys = [
            (left_key.column, theirs.column)
            for left_key, theirs in zip(map(without_relabel, left_keys), map(without_relabel, right_keys), strict=True)
            if isinstance(left_key, ColumnRef) and isinstance(theirs, ColumnRef)
        ]
        to_left = [pair for pair in columns_of_keys if left.narrows(pair[0])]
        to_right = [pair for pair in columns_of_keys if right.narrows(pair[1])]
        self._narrows_left_by = to_left if kind in ("inner", "semi") and not left_first else []
        """The (left, right) key columns through which the right rows can narrow the left side."""
        self._narrows_right_by = [] if kind == "full" else to_right
        """The key columns through which the left rows can narrow the right side. The left side is then read first."""
        self._right_narrowed = object()
        grades = [left.selective, right.selective if kind == "inner" else 0]
        self.selective = max([OF_FEW_SCHEMAS if grade == FEW_SCHEMAS else grade for grade in grades])

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        if self._left.selective < FEW_ROWS and not self._left.narrows(column):
            run.memo[self._right_narrowed] = True
        super().narrow(run, column, values)

    def _reads_right_first(self, run: Run) -> bool:
        """Whether the right side is read first and narrows the left. The answer is constant within a run."""
        if not self._narrows_left_by:
            return False
        is_better = self._right.selective >= max(self._left.selective, OF_FEW_SCHEMAS)
        return not self._narrows_right_by or is_better or self._right_narrowed in run.memo

    def _left_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        return self._keys_of_left(rows, run)

    def _right_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        return self._keys_of_right(rows, run)

    def open_over(self, lefts: Cursor, run: Run) -> Cursor:
        return _Hashed(self, lefts, run)

    async def _build(self, run: Run, account: Account) -> tuple[Table, HashPartitions | None]:
        """Build the hash table from the right side, or partition that side on disk if it is too large."""
        table: Table = {}
        spilled: HashPartitions | None = None
        source = self._right.open(run)
        try:
            while (batch := await source.next(ALL_ROWS)) is not None:
                if spilled is not None:
                    spilled.add(self._right_keys(batch, run), batch)
                    continue
                table = self._add_to_table(table, batch, run, account)
                yield_point()
                if account.is_full:
                    spilled = HashPartitions(account.file())
                    keyed = _keyed(table)
                    while chunk := list(islice(keyed, BATCH_ROWS)):
                        spilled.add([key for key, _ in chunk], [row for _, row in chunk])
                    table = {}
                    account.release()
        finally:
            source.close()
        return table, spilled

    async def _narrow_right(self, lefts: Cursor, run: Run) -> Cursor:
        """Read the left side first and, if it is small, narrow the right side to its key values."""
        head: list[Row] = []
        while len(head) <= NARROWING_MAX and (batch := await lefts.next(BATCH_ROWS)) is not None:
            head += batch
        ended = len(head) <= NARROWING_MAX
        for left_key, right_key in self._narrows_right_by:
            offset = self._left.layout[left_key]
            self._right.narrow(run, right_key, {row[offset] for row in head} if ended else None)
        return Listed(head, None if ended else lefts)

    def _narrow_left(self, table: Table, is_complete: bool, run: Run) -> None:
        if not self._reads_right_first(run):
            return
        for left_key, right_key in self._narrows_left_by:
            offset, few = self._right.layout[right_key], is_complete and len(table) <= NARROWING_MAX
            key_values = {row[offset] for found in table.values() for row in each(found)} if few else None
            self._left.narrow(run, left_key, key_values)

    def _join_partitions(self, lefts: HashPartitions, rights: HashPartitions, run: Run) -> Iterator[list[Row]]:
        for left, right in zip(lefts, rights, strict=True):
            yield from self._on_disk(left, right, run)

    def _probed(self, batch: list[Row], table: Table, run: Run, met: _Met, at_once: bool) -> Iterator[list[Row]]:
        out: list[Row] = []
        for part in chunks(batch, PROBE_ROWS):
            yield from self._join_all(part, table, run, out) if at_once else self._join_each(part, table, run, met, out)
            yield_point()
        yield out

    def _join_all(self, rows: list[Row], table: Table, run: Run, out: list[Row]) -> Iterator[list[Row]]:
        """Probe a portion of rows at once. Requires that there is no condition and no key has many matches."""
        keyed = zip(rows, self._left_keys(rows, run), strict=True)
        if self._kind == "semi":
            out += [row for row, key in keyed if key in table]
        elif self._kind == "anti":
            out += [row for row, key in keyed if key not in table]
        else:
            partners, no_match = table.get, [self._right_nulls] if self._kind == "left" else []
            out += [row + right for row, key in keyed for right in partners(key, no_match)]
        if len(out) >= BATCH_ROWS:
            yield _drain(out)

    def _join_each(self, rows: list[Row], table: Table, run: Run, matched: _Met, out: list[Row]) -> Iterator[list[Row]]:
        """Probe one row at a time."""
        for row, key in zip(rows, self._left_keys(rows, run), strict=True):
            yield_point()
            yield from self._add(row, () if key is None else table.get(key, ()), run, matched, out)


class _Joining(Staged):
    """One execution of a join that materializes its right side."""

    def __init__(self, lefts: Cursor, run: Run) -> None:
        super().__init__()
        self._lefts = self.hold(lefts)
        self._run = run
        self._matched = _Met()

    async def _fetch_first_left(self, goal: int) -> bool:
        """Fetch the first left rows before reading the right side. If there are none, end the join and return False."""
        first = await self._lefts.next(goal_of_left(goal, self._run))
        if first is None:
            self.ended = True
            return False
        self._lefts = Listed(first, self._lefts)
        return True


class _Hashed(_Joining):
    def __init__(self, join: HashJoin, lefts: Cursor, run: Run) -> None:
        super().__init__(lefts, run)
        self._join = join
        self._table: Table | None = None
        self._probes_in_bulk = False

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        join, run, table = self._join, self._run, self._table
        if table is None:
            if join._left_first and not await self._fetch_first_left(goal):
                return one_batch([])
            if join._narrows_right_by and not join._reads_right_first(run):
                self._lefts = await join._narrow_right(self._lefts, run)
            account = self.hold(Account(run))
            table, rights = await join._build(run, account)
            join._narrow_left(table, rights is None, run)
            if rights is not None:
                return await self._divided(rights, account)
            if not table and join._kind in ("inner", "semi"):
                self.ended = True
                return one_batch([])
            self._table, self._probes_in_bulk = table, join._plain and join._kind != "full" and _has_few_partners(table)
            self._lefts = join.as_needed(self._lefts, run)
        batch = await self._lefts.next(goal_of_left(goal, run))
        if batch is not None:
            return join._probed(batch, table, run, self._matched, self._probes_in_bulk)
        self.ended = True
        return join._alone(table.values() if join._kind == "full" else (), self._matched)

    async def _divided(self, rights: HashPartitions, account: Account) -> Iterator[list[Row]]:
        lefts = HashPartitions(account.file())
        while (batch := await self._lefts.next(ALL_ROWS)) is not None:
            lefts.add(self._join._left_keys(batch, self._run), batch)
        self._lefts.close()
        self.ended = True
        return self._join._join_partitions(lefts, rights, self._run)


def _keyed(table: Table) -> Iterator[tuple[Any, Row]]:
    """Yield each row with its key. mypyc would compile a generator expression into a list."""
    for key, rows in table.items():
        for row in rows:
            yield key, row


def _portions(rows: Sequence[Row]) -> Iterable[Sequence[Row]]:
    """Split matches into batches, because one row can have millions of them."""
    if len(rows) > BATCH_ROWS:
        return chunks(rows)
    return (rows,) if rows else ()


def _drain(out: list[Row]) -> list[Row]:
    """Return a copy of the list, and clear the original."""
    rows = out.copy()
    out.clear()
    return rows


def _has_few_partners(table: Table) -> bool:
    """Whether no key has more than PARTNERS_MAX rows."""
    return all(len(rows) <= PARTNERS_MAX for rows in each(table.values()))


class NestedLoop(_Join):
    """A join of any kind on any condition. With `lateral` columns, the right side is rerun for each left row."""

    def __init__(
        self,
        kind: str,
        columns: tuple[ColumnId, ...],
        left: Operator,
        right: Operator,
        condition: Expression | None,
        lateral: Sequence[ColumnId],
        left_first: bool,
    ) -> None:
        super().__init__(kind, columns, left, right, condition, left_first)
        given = [(column, left.layout[column]) for column in lateral if column in left.layout]
        self._subquery = Correlated(right, given) if lateral else None

    def _left_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        return ((),) * len(rows)

    def _right_keys(self, rows: list[Row], run: Run) -> Sequence[Any]:
        return ((),) * len(rows)

    def open_over(self, lefts: Cursor, run: Run) -> Cursor:
        return _Looped(self, lefts, run) if self._subquery is None else _Lateral(self, self._subquery, lefts, run)

    def _join_batch(self, batch: list[Row], rights: Sequence[Row], run: Run, matched: _Met) -> Iterator[list[Row]]:
        out: list[Row] = []
        for row in batch:
            yield_point()
            yield from self._add(row, rights, run, matched, out)
        yield out


class _Looped(_Joining):
    """A nested loop that reads its right side once."""

    def __init__(self, join: NestedLoop, lefts: Cursor, run: Run) -> None:
        super().__init__(join.as_needed(lefts, run), run)
        self._join = join
        self._account = self.hold(Account(run))
        self._kept = Spool(self._account)
        self._rights: Sequence[Row] | None = None

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        join, run, spool = self._join, self._run, self._kept
        if self._rights is None:
            if join._left_first and not await self._fetch_first_left(goal):
                return one_batch([])
            source = self.hold(join._right.open(run))
            while (chunk := await source.next(ALL_ROWS)) is not None:
                spool.add(chunk)
            source.close()
            if spool.on_disk:
                lefts = RowFile(self._account.file())
                while (chunk := await self._lefts.next(ALL_ROWS)) is not None:
                    lefts.add(chunk)
                self.ended = True
                return join._on_disk(lefts, spool.batches(), run)
            self._rights = spool.for_random_access()
        batch = await self._lefts.next(goal_of_left(goal, run))
        if batch is not None:
            return join._join_batch(batch, self._rights, run, self._matched)
        self.ended = True
        return join._alone(spool.batches() if join._kind == "full" else (), self._matched)


class _Lateral(Cursor):
    """A nested loop that reruns its right side for each left row, reading only as far as needed."""

    def __init__(self, join: NestedLoop, subquery: Correlated, lefts: Cursor, run: Run) -> None:
        self._join = join
        self._subquery = subquery
        self._source = BatchLimiter(lefts)
        self._run = run
        self._ahead = subquery.read_ahead()
        self._pace = Pace()
        self._lefts: list[Row] = []
        self._at = 0
        self._rights: Cursor | None = None
        self._alone = True

    async def next(self, goal: int) -> list[Row] | None:
        join, run = self._join, self._run
        kind, batch_size = join._kind, 1 if run.stops else min(goal, BATCH_ROWS)
        existence_only = kind in ("semi", "anti")
        out: list[Row] = []
        while len(out) < batch_size:
            if self._at == len(self._lefts):
                if out:
                    break
                lefts = await self._source.next(goal_of_left(goal, run) if run.stops else self._pace.size(goal))
                if lefts is None:
                    return None
                self._lefts, self._at = lefts, 0
            row = self._lefts[self._at]
            if self._rights is None:
                if self._ahead is not None:
                    await self._ahead.prepare(self._lefts, self._at, run)
                self._rights, self._alone = join.as_needed(self._subquery.plan.open(run), run), True
            self._subquery.enter(row, run)
            rights = await self._rights.next(1 if existence_only else goal)
            yield_point()
            if rights is not None:
                joined = join._matching(row, rights, run)
                self._alone = self._alone and not joined
                if not existence_only:
                    out += joined
                if not existence_only or self._alone:
                    continue
            self._rights.close()
            self._rights = None
            self._at += 1
            if kind == ("anti" if self._alone else "semi"):
                out.append(row)
            elif self._alone and kind == "left":
                out.append(row + join._right_nulls)
        return out

    def close(self) -> None:
        if self._rights is not None:
            self._rights.close()
        self._source.close()
