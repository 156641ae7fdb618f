"""Implements DISTINCT, UNION, INTERSECT and EXCEPT by hashing.

When memory runs out, rows spill to disk, partitioned by key, and each partition is processed separately.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, MutableMapping, Sequence
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from shardforge.scheduler.hashtables import ENTRY_BYTES, roomy
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Staged, one_batch
from shardforge.sql.execute.operators.basic import Appended, Operator
from shardforge.sql.execute.ordering import sort_by_first
from shardforge.sql.execute.rows import key_function, row_key_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.merge_sort import MergeSort
from shardforge.sql.execute.spilling.row_files import HashPartitions
from shardforge.sql.execute.spilling.sizes import size_of_rows

_NUMBER = itemgetter(0)
LEVELS_MAX: Final = 8
"""The maximum depth of repartitioning. Keys that still share a partition then have equal hashes, and never split."""


Keys = Callable[[list[Row]], Sequence[Any]]
"""Maps rows to their comparison keys."""


def _has_room(account: Account, new_keys: list[Any]) -> bool:
    """Account for new hash table keys, and return whether there is room for more."""
    if new_keys:
        account.keep_bytes(size_of_rows(new_keys) + ENTRY_BYTES * len(new_keys))
    return not account.is_full


class _FirstRows:
    """Finds the first row of each key.

    While the keys fit in memory, `of` returns such rows immediately. After that, rows with unseen keys are spilled, and
    `others` deduplicates them once the input has ended.
    """

    def __init__(self, run: Run, account: Account, keys: Keys, level: int = 0) -> None:
        self._run = run
        self._account = account
        self._keys = keys
        self._seen: MutableMapping[Any, None] = {}
        self._spilled: HashPartitions | None = None
        self._level = level

    def of(self, rows: list[Any]) -> list[Any]:
        """Add rows, and return those already known to be the first of their key."""
        seen, keys = self._seen, self._keys(rows)
        fresh: list[Any] = []
        if self._spilled is not None:
            new = [(key, row) for key, row in zip(keys, rows, strict=True) if key not in seen]
            self._spilled.add([key for key, _ in new], [row for _, row in new])
            return fresh
        new_keys: list[Any] = []
        for key, row in zip(keys, rows, strict=True):
            if key not in seen:
                seen[key] = None
                new_keys.append(key)
                fresh.append(row)
        self._seen = roomy(seen)
        if not _has_room(self._account, new_keys):
            self._spilled = HashPartitions(self._account.file(), self._level)
        return fresh

    def others(self) -> Iterator[list[Any]]:
        """Yield the first rows among the spilled ones, partition by partition."""
        if self._spilled is None:
            return
        self._seen = {}
        self._account.release()
        for part in self._spilled:
            with Account(self._run) as account:
                inner = _FirstRows(self._run, account, self._keys, self._level + 1)
                for rows in part:
                    yield inner.of(rows)
                yield from inner.others()


class Distinct(Operator):
    """Returns the first row of each key: the DISTINCT ON expressions (in input order), or else the whole row."""

    def __init__(self, source: Operator, on: Sequence[Expression], types: Sequence[int]) -> None:
        super().__init__(source.columns)
        self._source = source
        self._on = key_function(on, source.layout) if on else None
        self._row_keys = _row_keys_function(row_key_function(types))

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        source = self._source.open(run)
        return _Firsts(source, self._row_keys, run) if self._on is None else _FirstsInOrder(source, self._on, run)


class _Firsts(Staged):
    """Returns the first row of each key from a cursor."""

    def __init__(self, source: Cursor, keys: Keys, run: Run) -> None:
        super().__init__()
        self._source = self.hold(source)
        self._firsts = _FirstRows(run, self.hold(Account(run)), keys)

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        batch = await self._source.next(goal)
        if batch is not None:
            return one_batch(self._firsts.of(batch))
        self._source.close()
        self.ended = True
        return self._firsts.others()


class _FirstsInOrder(Staged):
    """Like `_Firsts`, but numbers the rows so that spilled ones can be restored to input order."""

    def __init__(self, source: Cursor, on: Callable[[Row, Any], Any], run: Run) -> None:
        super().__init__()
        self._source = self.hold(source)
        self._firsts = _FirstRows(run, self.hold(Account(run)), lambda pairs: [on(row, run) for _, row in pairs])
        self._sorting = self.hold(Account(run))
        self._number = 0

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        batch = await self._source.next(goal)
        if batch is not None:
            fresh = self._firsts.of(list(enumerate(batch, self._number)))
            self._number += len(batch)
            return one_batch([row for _, row in fresh])
        self._source.close()
        self.ended = True
        return self._spilled_in_order()

    def _spilled_in_order(self) -> Iterator[list[Row]]:
        sorter = MergeSort(sort_by_first, _NUMBER, self._sorting.file)
        for pairs in self._firsts.others():
            sorter.add(pairs, self._sorting)
        sorter.finish(self._sorting)
        for pairs in sorter.ordered():
            yield [row for _, row in pairs]


def _row_keys_function(whole: Callable[[Row], Any] | None) -> Keys:
    return (lambda rows: rows) if whole is None else (lambda rows: list(map(whole, rows)))


class SetOperation(Operator):
    """Implements UNION, INTERSECT and EXCEPT over whole rows. NULLs are treated as equal."""

    def __init__(
        self,
        columns: tuple[ColumnId, ...],
        op: str,
        keep_all: bool,
        left: Operator,
        right: Operator,
        key: Callable[[Row], Any] | None,
    ) -> None:
        """`key` computes a row's comparison key. It is None if the row itself is the key."""
        super().__init__(columns)
        self._op = op
        self._all = keep_all
        self._left = left
        self._right = right
        self._keys = _row_keys_function(key)

    def open(self, run: Run) -> Cursor:
        if self._op == "union":
            return _Firsts(Appended((self._left, self._right), run), self._keys, run)
        account = Account(run)
        counted = _Counted(run, account, keep_all=self._all, intersect=self._op == "intersect")
        return _Compared(self._left.open(run), self._right.open(run), self._keys, counted, account)


class _Compared(Staged):
    """Runs INTERSECT or EXCEPT: counts the right rows, and then filters the left rows by those counts."""

    def __init__(self, lefts: Cursor, rights: Cursor, keys: Keys, counted: _Counted, account: Account) -> None:
        super().__init__()
        self.hold(account)
        self._lefts = self.hold(lefts)
        self._rights: Cursor | None = self.hold(rights)
        self._keys = keys
        self._counted = counted

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        rights, self._rights = self._rights, None
        if rights is not None:
            while (right_batch := await rights.next(ALL_ROWS)) is not None:
                self._counted.count(self._keys(right_batch))
                yield_point()
            rights.close()
        batch = await self._lefts.next(goal)
        if batch is not None:
            return one_batch(self._counted.kept(self._keys(batch), batch))
        self._lefts.close()
        self.ended = True
        return self._counted.others()


class _Counted:
    """Counts the right side of INTERSECT or EXCEPT, and filters the left. Spills to partitions if memory runs out."""

    def __init__(self, run: Run, account: Account, *, keep_all: bool, intersect: bool, level: int = 0) -> None:
        self._run = run
        self._account = account
        self._all = keep_all
        self._intersect = intersect
        self._level = level
        self._counts: MutableMapping[Any, int] = {}
        """The number of right rows with each key. Without ALL, each key counts once.

        Once a left row is returned without ALL, INTERSECT removes its key and EXCEPT adds it, to suppress duplicates.
        """
        self._rights: HashPartitions | None = None
        self._lefts: HashPartitions | None = None

    def count(self, keys: Sequence[Any]) -> None:
        """Count keys of the right side."""
        if self._rights is not None:
            self._rights.add(keys, keys)
            return
        counts = self._counts
        new_keys: list[Any] = []
        for key in keys:
            count = counts.get(key, 0)
            if not count:
                new_keys.append(key)
            counts[key] = count + 1 if self._all else 1
        self._account_new_keys(new_keys)

    def _account_new_keys(self, new_keys: list[Any]) -> None:
        self._counts = roomy(self._counts)
        if not _has_room(self._account, new_keys) and len(self._counts) > 1 and self._level < LEVELS_MAX:
            self._spill()

    def _spill(self) -> None:
        """Spill the counts, and send all further rows to disk."""
        rights = self._rights = HashPartitions(self._account.file(), self._level)
        self._lefts = HashPartitions(self._account.file(), self._level)
        keys = _repeated_keys(self._counts)
        while batch := list(islice(keys, BATCH_ROWS)):
            rights.add(batch, batch)
        self._counts = {}
        self._account.release()

    def kept(self, keys: Sequence[Any], rows: Sequence[Row]) -> list[Row]:
        """Return the left rows that are in the result, or spill them for `others`. Count all right rows first."""
        if self._lefts is not None:
            self._lefts.add(keys, list(zip(keys, rows, strict=True)))
            return []
        if self._all or self._intersect:
            return [row for key, row in zip(keys, rows, strict=True) if self._takes(key) is self._intersect]
        counts = self._counts
        found: list[Row] = []
        new_keys: list[Any] = []
        for key, row in zip(keys, rows, strict=True):
            if key not in counts:
                counts[key] = 1
                new_keys.append(key)
                found.append(row)
        self._account_new_keys(new_keys)
        return found

    def _takes(self, key: Any) -> bool:
        """Consume one right row with this key, and return whether there was one."""
        count = self._counts.get(key, 0)
        if count:
            self._counts[key] = count - 1
        return count > 0

    def others(self) -> Iterator[list[Row]]:
        """Yield the result rows among the spilled ones."""
        if self._rights is None or self._lefts is None:
            return
        for rights, lefts in zip(self._rights, self._lefts, strict=True):
            yield from self._process_partition(rights, lefts)

    def _process_partition(self, rights: Iterable[list[Any]], lefts: Iterable[list[Any]]) -> Iterator[list[Row]]:
        with Account(self._run) as account:
            inner = _Counted(self._run, account, keep_all=self._all, intersect=self._intersect, level=self._level + 1)
            for keys in rights:
                inner.count(keys)
            for pairs in lefts:
                yield inner.kept([key for key, _ in pairs], [row for _, row in pairs])
            yield from inner.others()


def _repeated_keys(counts: MutableMapping[Any, int]) -> Iterator[Any]:
    """Yield each key as many times as its count."""
    for key, count in counts.items():
        for _ in range(count):
            yield key
