"""A list of any length: its first items lie in a file once memory is short, and its last ones in memory.

Invariant: items leave the memory only after they are written. So a full disk or a cancellation loses none, and a
transaction that goes on from a savepoint still has its deferred checks.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import ROWS, free_later, yield_point
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.row_files import BLOCK_ROWS, RowFile

FEW_ITEMS: Final = 250
"""So many items are not counted, so that a short statement needs no account."""


class Spool(Sequence[Any]):
    """Items that can be pickled, best read in their order. It gives its memory and its file back when it is dropped."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self._files: list[RowFile] = []
        self._starts = [0]
        """The number of the first item of each file, and then of `_last`."""
        self._last: list[Any] = Pile()
        self._counted = 0
        """So many of `_last` are on the account."""
        self._first = 0
        self._block: list[Any] = []
        """The items that were read from a file last, from the number `_first` on."""

    def __del__(self) -> None:
        self._account.abandon()

    def close(self) -> None:
        """Give everything back at once. It must not be read any more."""
        self._starts[-1] = len(self)
        self._files, self._last, self._block = [], [], []
        self._account.close()

    def extend(self, items: Iterable[Any]) -> None:
        """Add items at the end. Raises 53100, 53400 and StorageError."""
        left = iter(items)
        while some := list(islice(left, ROWS)):
            self._last += some
            if len(self._last) - self._counted >= ROWS:
                new, self._counted = self._last[self._counted :], len(self._last)
                if not self._account.keep(new):
                    self._spill()
                yield_point()

    def _spill(self) -> None:
        file = RowFile(self._account.file())
        for start in range(0, len(self._last), BLOCK_ROWS):
            file.add(self._last[start : start + BLOCK_ROWS])
        file.finish()
        self._account.file().flush()
        self._files.append(file)
        self._starts.append(len(self))
        self._last, self._counted = Pile(), 0
        self._account.release()

    def truncate(self, length: int) -> None:
        """Keep only the first items. The others count until the next spill."""
        kept = max(length - self._starts[-1], 0)
        gone = self._last[kept:]
        del self._last[kept:]
        free_later(gone)
        self._counted = min(self._counted, kept)
        if length < self._starts[-1]:
            files = bisect_right(self._starts, length - 1)
            del self._files[files:]
            self._starts[files:] = [length]
            self._block = []

    def __len__(self) -> int:
        return self._starts[-1] + len(self._last)

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(_parts(self))

    def __getitem__(self, at: Any) -> Any:
        if not isinstance(at, slice):
            first, items = self._block_at(at)
            return items[at - first]
        start, end, _ = at.indices(len(self))
        found: list[Any] = []
        while start < end:
            first, items = self._block_at(start)
            found += items[start - first : end - first]
            start = first + len(items)
        return found

    def _block_at(self, number: int) -> tuple[int, list[Any]]:
        """Some items around the one with this number, behind the number of their first."""
        starts = self._starts
        if number >= starts[-1]:
            return starts[-1], self._last
        if not 0 <= number - self._first < len(self._block):
            place = bisect_right(starts, number) - 1
            block, first = self._files[place].locate(number - starts[place])
            first += starts[place]
            self._first, self._block = first, self._files[place].block(block)[: starts[place + 1] - first]
        return self._first, self._block


class Section(Sequence[Any]):
    """The items of a spool from one number to another, without a copy."""

    def __init__(self, items: Sequence[Any], start: int, end: int) -> None:
        self._items = items
        self._numbers = range(start, end)

    def __len__(self) -> int:
        return len(self._numbers)

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(_parts(self))

    def __getitem__(self, at: Any) -> Any:
        found = self._numbers[at]
        return self._items[found.start : found.stop] if isinstance(found, range) else self._items[found]


def _parts(items: Sequence[Any]) -> Iterator[Sequence[Any]]:
    for start in range(0, len(items), ROWS):
        yield items[start : start + ROWS]
        yield_point()
