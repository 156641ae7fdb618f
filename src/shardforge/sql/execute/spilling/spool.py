"""Defines `Spool`, a list that spills to a file. Operators, DML, cursors and functions all keep their rows in one.

    [ the file ] [ batches in memory ] [ the last few items, which are not accounted for yet ]

Batches stay in memory while the spool's account has room. Then they all move to the file, and the account's memory is
released for other uses. After that, new batches are written whenever half a megabyte has accumulated.

Invariant: items are removed from memory only after they are written. A full disk or a cancellation therefore loses
none, and a transaction that continues from a savepoint still has its deferred checks.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final

from shardforge import limits
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import ROWS, each, free_later, yield_point
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.row_files import BLOCK_ROWS, RowFile
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.storage.spill import WRITE_BYTES

FEW_ITEMS: Final = limits.declare(__name__, "FEW_ITEMS", 250, small=2)
"""A list of up to this length is not accounted for, so that a short statement needs no account."""
BLOCKS_KEPT: Final = limits.declare(__name__, "BLOCKS_KEPT", 16, small=2)
"""The number of file blocks that are cached for a random access reader."""


class Spool(Sequence[Any]):
    """A spillable list of picklable items. Reads are fastest if they are sequential or close to the previous read.

    The caller owns the account. Without one the spool never spills, which is appropriate for rows that are accounted
    for elsewhere.
    """

    def __init__(self, account: Account | None) -> None:
        self._account = account
        self._file: RowFile | None = None
        self._batches: list[list[Any]] = []
        self._starts: list[int] = []
        """The number of the first item of each batch."""
        self._sizes: list[int] = []
        """The memory of each batch, or 0 without an account."""
        self._count = 0
        """The number of items in the file and in the batches."""
        self._last: list[Any] = []
        self._blocks: dict[int, list[Any]] = {}
        """A cache of the most recently read file blocks, by block number."""
        self._blocks_max = 1

    def __del__(self) -> None:
        if self._count > BLOCK_ROWS:
            self._drop_batches(0)

    def __len__(self) -> int:
        return self._count + len(self._last)

    @property
    def on_disk(self) -> bool:
        """Whether the spool has spilled to a file."""
        return self._file is not None

    # ---- changing --------------------------------------------------------------------------------

    def add(self, batch: list[Any]) -> None:
        """Append a batch and account for it. The list is not copied. Can raise 53100, 53400 or StorageError."""
        if self._last:
            batch = self._last + batch
        size = 0 if self._account is None else size_of_rows(batch)  # this can yield, so it precedes any mutation
        self._batches.append(batch)
        self._starts.append(self._count)
        self._sizes.append(size)
        self._count, self._last = self._count + len(batch), []
        if self._file is not None:
            if sum(self._sizes) >= WRITE_BYTES:
                self._spill()
        elif self._account is not None:
            self._account.keep_bytes(size)
            if self._account.is_full:
                self._spill()
                self._account.release()

    def extend(self, items: Iterable[Any]) -> None:
        """Append any number of items, accounting for them every `ROWS` items. Raises the same errors as `add`."""
        remaining = iter(items)
        while chunk := list(islice(remaining, ROWS)):
            self._last += chunk
            if len(self._last) >= ROWS:
                self.add([])
                yield_point()

    def _spill(self) -> RowFile:
        """Move all batches to the file. If that fails, the spool is unchanged."""
        assert self._account is not None, "only a spool with an account overflows"
        file = self._file or RowFile(self._account.file())
        written = file.count
        try:
            for batch, size in zip(self._batches, self._sizes, strict=True):
                file.add(batch, size)
            file.finish()
            self._account.file().flush()
        except BaseException:
            file.truncate(written)
            raise
        self._file = file
        self._drop_batches(0)
        return file

    def _drop_batches(self, keep_count: int) -> None:
        """Keep only the first `keep_count` batches. The others are freed incrementally."""
        if keep_count < len(self._batches):
            dropped = self._batches[keep_count:]
            free_later(dropped, weight=(self._count - self._starts[keep_count]) // len(dropped))
            self._batches = self._batches[:keep_count]  # a new list, because a reader may be iterating over the old one
            del self._starts[keep_count:], self._sizes[keep_count:]

    def truncate(self, length: int) -> None:
        """Keep only the first `length` items. The others stay charged to the account until the spool spills."""
        del self._last[max(length - self._count, 0) :]
        if length < self._count:
            self._drop_batches(bisect_left(self._starts, length))
            self._count = length
            if self._batches:
                self._batches[-1] = self._batches[-1][: length - self._starts[-1]]
            elif self._file is not None:
                self._file.truncate(length)
                self._blocks.clear()

    def close(self) -> None:
        """Release the memory and close the account. Only the length is valid afterwards."""
        self._drop_batches(0)
        self._count, self._file, self._last, self._blocks = len(self), None, [], {}
        if self._account is not None:
            self._account.close()

    # ---- reading ---------------------------------------------------------------------------------

    def batches(self) -> Iterable[list[Any]]:
        """Return all items of a complete spool as batches, which can be iterated repeatedly. Can raise like `add`."""
        if self._last:
            self.add([])
        return self._batches if self._file is None else self._spill()

    def batches_at(self, numbers: range) -> Iterator[Sequence[Any]]:
        """Yield the items with these numbers in batches. The range's step must be 1 or -1."""
        while numbers:
            first, items = self._block_at(numbers[0])
            at = numbers[0] - first
            if numbers.step > 0:
                chunk = items[at : at + len(numbers)]
            else:
                chunk = items[max(at + 1 - len(numbers), 0) : at + 1][::-1]
            yield chunk
            if numbers := numbers[len(chunk) :]:
                yield_point()

    def for_random_access(self) -> Sequence[Any]:
        """Prepare a complete spool for random access. Returns a plain list, unless the items are on disk."""
        if self._file is not None:
            self._blocks_max = BLOCKS_KEPT
            return self
        if len(self._batches) == 1 and not self._last:
            return self._batches[0]
        return Pile(chain(chain.from_iterable(each(self._batches)), self._last))

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(_parts(self))

    def __getitem__(self, at: Any) -> Any:
        if isinstance(at, slice):
            return list(chain.from_iterable(self.batches_at(range(len(self))[at])))
        first, items = self._block_at(at)
        return items[at - first]

    def _block_at(self, number: int) -> tuple[int, list[Any]]:
        """Return (number of its first item, items) for the batch or block that contains this item."""
        if number >= self._count:
            return self._count, self._last
        if self._file is None or number >= self._file.count:
            index = bisect_right(self._starts, number) - 1
            return self._starts[index], self._batches[index]
        block, first = self._file.locate(number)
        if block not in self._blocks:
            if len(self._blocks) >= self._blocks_max:
                del self._blocks[next(iter(self._blocks))]
            self._blocks[block] = self._file.block(block)
        return first, self._blocks[block]


class Section(Sequence[Any]):
    """A view of a range of a spool's items."""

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
