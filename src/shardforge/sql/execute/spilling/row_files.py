"""Rows that do not fit into memory: in the order in which they came, or divided by a key.

They are pickled a block at a time. All of this is for one session of one process; nothing else ever reads it.
"""

from __future__ import annotations

import pickle
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, free_later, yield_point
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.storage.spill import Piece, SpillFile

BLOCK_ROWS: Final = 1024
BLOCK_BYTES: Final = 256 * 1024
"""Rows of a block take about so much memory, unless one alone takes more."""
PART_BYTES: Final = 32 * 1024
"""The same where many files are written at once."""
READ_BYTES: Final = 512 * 1024
"""So much is read at once."""
BLOCKS_KEPT: Final = 16
PARTS: Final = 64
"""Parts into which rows are divided: each has to fit into memory, or is divided again."""


class RowFile:
    """Rows in the order in which they were added. They can be read any number of times."""

    __slots__ = ("_block_bytes", "_file", "_pieces", "_size", "_starts", "_waiting", "count")

    def __init__(self, file: SpillFile, block_bytes: int = BLOCK_BYTES) -> None:
        self._file = file
        self._block_bytes = block_bytes
        self._pieces: list[Piece] = []
        self._starts = [0]
        """The number of the first row of each block. The rows that wait are the last block."""
        self._waiting: list[Any] = []
        self._size = 0
        """The memory of the rows that wait."""
        self.count = 0

    def add(self, rows: Sequence[Any]) -> None:
        """Add rows at the end."""
        self._waiting += rows
        self._size += size_of_rows(rows)
        self.count += len(rows)
        if self._size >= self._block_bytes or len(self._waiting) >= BLOCK_ROWS:
            self.finish()

    def finish(self) -> None:
        """Write the rows that wait for more."""
        rows, size = self._waiting, self._size
        if rows:
            self._waiting, self._size = [], 0
            self._write(rows, max(round(size / self._block_bytes), -(-len(rows) // BLOCK_ROWS)))

    def _write(self, rows: list[Any], blocks: int) -> None:
        """Write rows as so many blocks. A block in which the wide rows have met is divided again."""
        room = -(-len(rows) // blocks)
        for start in range(0, len(rows), room):
            block = rows[start : start + room]
            data = pickle.dumps(block, pickle.HIGHEST_PROTOCOL)
            if len(data) > 2 * self._block_bytes and len(block) > 1:
                self._write(block, len(data) // self._block_bytes)
            else:
                self._pieces.append(self._file.write(data))
                self._starts.append(self._starts[-1] + len(block))
            yield_point()

    def locate(self, number: int) -> tuple[int, int]:
        """The block that has the row with this number, and the number of its first row."""
        block = bisect_right(self._starts, number) - 1
        return block, self._starts[block]

    def block(self, number: int) -> list[Any]:
        """The rows of one block."""
        if number == len(self._pieces):
            return list(self._waiting)
        (data,) = self._file.read((self._pieces[number],))
        rows: list[Any] = pickle.loads(data)
        return rows

    def __iter__(self) -> Iterator[list[Any]]:
        together, start = max(READ_BYTES // self._block_bytes, 1), 0
        while pieces := self._pieces[start : start + together]:
            while len(pieces) > 1 and sum(piece.size for piece in pieces) > 2 * READ_BYTES:
                del pieces[len(pieces) // 2 :]
            start += len(pieces)
            for data in self._file.read(pieces):
                yield pickle.loads(data)
                yield_point()
        if self._waiting:
            yield list(self._waiting)


class Parts:
    """Rows divided by the hash of a key: equal keys are in the same part.

    `level` grows when a part is divided again.
    """

    def __init__(self, file: SpillFile, level: int = 0) -> None:
        self.level = level
        self._parts = [RowFile(file, PART_BYTES) for _ in range(PARTS)]

    def add(self, keys: Sequence[Any], rows: Sequence[Any]) -> None:
        """Add rows, each with its key."""
        level = self.level
        for start in range(0, len(rows), BLOCK_ROWS):
            divided: dict[int, list[Any]] = {}
            for key, row in zip(keys[start : start + BLOCK_ROWS], rows[start : start + BLOCK_ROWS], strict=True):
                divided.setdefault(hash((level, key)) % PARTS, []).append(row)
            for number, found in divided.items():
                self._parts[number].add(found)
            yield_point()

    def __iter__(self) -> Iterator[RowFile]:
        return iter(self._parts)


class KeptRows:
    """Rows that are read again, in their order: in memory as long as there is room, and on disk beyond.

    `account` None: they are in somebody else's memory anyway.
    """

    def __init__(self, account: Account | None) -> None:
        self._account = account
        self._batches: list[list[Any]] = []
        self._ends: list[int] = []
        """The number of rows up to the end of each batch."""
        self.file: RowFile | None = None
        """Where they are if they do not fit into memory."""
        self.count = 0

    def __del__(self) -> None:
        self._let_go()

    def _let_go(self) -> None:
        if self.count > BLOCK_ROWS and self._batches:
            # A copy, because an iterator may still go over the list.
            free_later(self._batches.copy(), weight=self.count // len(self._batches))
        self._batches, self._ends = [], []

    def add(self, rows: list[Any]) -> None:
        """Add rows at the end."""
        self.count += len(rows)
        if self.file is not None:
            self.file.add(rows)
            return
        self._batches.append(rows)
        self._ends.append(self.count)
        if self._account is not None and not self._account.keep(rows):
            self.file = RowFile(self._account.file())
            for batch in self._batches:
                self.file.add(batch)
            self._let_go()
            self._account.release()

    def __iter__(self) -> Iterator[list[Any]]:
        return iter(self._batches if self.file is None else self.file)

    def block_at(self, number: int) -> tuple[int, list[Any]]:
        """Some rows around the one with this number, behind the number of their first."""
        if self.file is not None:
            block, first = self.file.locate(number)
            return first, self.file.block(block)
        block = bisect_right(self._ends, number)
        return self._ends[block] - len(self._batches[block]), self._batches[block]

    def as_sequence(self) -> Sequence[Any]:
        """The rows by their numbers."""
        if self.file is not None:
            return _Numbered(self.file)
        if len(self._batches) == 1:
            return self._batches[0]
        return Pile(chain.from_iterable(each(self._batches)))


class _Numbered(Sequence[Any]):
    """The rows of a file by their numbers. Those near the last ones that were read are in memory."""

    def __init__(self, file: RowFile) -> None:
        self._file = file
        self._known: OrderedDict[int, list[Any]] = OrderedDict()

    def __len__(self) -> int:
        return self._file.count

    def __iter__(self) -> Iterator[Any]:
        for rows in self._file:
            yield from rows

    def __getitem__(self, at: Any) -> Any:
        if isinstance(at, slice):
            return [self[number] for number in range(*at.indices(len(self)))]
        number, first = self._file.locate(at)
        rows = self._known.get(number)
        if rows is None:
            rows = self._known[number] = self._file.block(number)
            if len(self._known) > BLOCKS_KEPT:
                self._known.popitem(last=False)
        return rows[at - first]
