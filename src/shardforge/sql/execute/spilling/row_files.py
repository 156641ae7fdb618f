"""Stores spilled rows in files, either in input order or partitioned by key.

Rows are pickled a block at a time. The files are private to one session of one process, and nothing else reads them.
"""

from __future__ import annotations

import pickle
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.storage.spill import Piece, SpillFile

BLOCK_ROWS: Final = limits.declare(__name__, "BLOCK_ROWS", 1024, small=3)
BLOCK_BYTES: Final = 256 * 1024
"""The approximate memory of one block's rows, unless a single row is larger."""
PART_BYTES: Final = 32 * 1024
"""The block size when many files are written concurrently."""
READ_BYTES: Final = 512 * 1024
"""The size of one read from the disk."""
PARTS: Final = 64
"""The number of partitions. One that does not fit in memory is partitioned again."""


class RowFile:
    """Rows in the order in which they were added. They can be read any number of times."""

    __slots__ = ("_block_bytes", "_file", "_pieces", "_size", "_starts", "_waiting", "count")

    def __init__(self, file: SpillFile, block_bytes: int = BLOCK_BYTES) -> None:
        self._file = file
        self._block_bytes = block_bytes
        self._pieces: list[Piece] = []
        self._starts = [0]
        """The number of the first row of each block. The buffered rows count as the last block."""
        self._waiting: list[Any] = []
        self._size = 0
        """The memory of the buffered rows."""
        self.count = 0

    def add(self, rows: Sequence[Any], size: int | None = None) -> None:
        """Append rows. `size` is their memory, if the caller has already measured it."""
        self._waiting += rows
        self._size += size_of_rows(rows) if size is None else size
        self.count += len(rows)
        if self._size >= self._block_bytes or len(self._waiting) >= BLOCK_ROWS:
            self.finish()

    def finish(self) -> None:
        """Write the buffered rows."""
        rows, size = self._waiting, self._size
        if rows:
            self._waiting, self._size = [], 0
            self._write(rows, max(round(size / self._block_bytes), -(-len(rows) // BLOCK_ROWS)))

    def _write(self, rows: list[Any], blocks: int) -> None:
        """Write rows as the given number of blocks. A block that is too large because of wide rows is split again."""
        rows_per_block = -(-len(rows) // blocks)
        for start in range(0, len(rows), rows_per_block):
            block = rows[start : start + rows_per_block]
            data = pickle.dumps(block, pickle.HIGHEST_PROTOCOL)
            if len(data) > 2 * self._block_bytes and len(block) > 1:
                self._write(block, len(data) // self._block_bytes)
            else:
                self._pieces.append(self._file.write(data))
                self._starts.append(self._starts[-1] + len(block))
            yield_point()

    def truncate(self, count: int) -> None:
        """Keep only the first `count` rows, all of which must have been written. Disk space is not reclaimed."""
        blocks = bisect_left(self._starts, count)
        del self._pieces[blocks:]
        self._starts[blocks:] = [count]
        self._waiting, self._size, self.count = [], 0, count

    def locate(self, number: int) -> tuple[int, int]:
        """Return the block that contains the row with this number, and the number of that block's first row."""
        block = bisect_right(self._starts, number) - 1
        return block, self._starts[block]

    def block(self, number: int) -> list[Any]:
        """Read the rows of one block."""
        if number == len(self._pieces):
            return list(self._waiting)
        (data,) = self._file.read((self._pieces[number],))
        return self._decoded(number, data)

    def _decoded(self, block: int, data: bytes) -> list[Any]:
        rows: list[Any] = pickle.loads(data)
        del rows[self._starts[block + 1] - self._starts[block] :]  # `truncate` may have cut the block
        return rows

    def __iter__(self) -> Iterator[list[Any]]:
        blocks_per_read, start = max(READ_BYTES // self._block_bytes, 1), 0
        while pieces := self._pieces[start : start + blocks_per_read]:
            while len(pieces) > 1 and sum(piece.size for piece in pieces) > 2 * READ_BYTES:
                del pieces[len(pieces) // 2 :]
            for data in self._file.read(pieces):
                yield self._decoded(start, data)
                start += 1
                yield_point()
        if self._waiting:
            yield list(self._waiting)


class HashPartitions:
    """Rows partitioned by the hash of a key, so that equal keys are in the same partition.

    `level` salts the hash, and increases each time a partition is partitioned again.
    """

    def __init__(self, file: SpillFile, level: int = 0) -> None:
        self.level = level
        self._parts = [RowFile(file, PART_BYTES) for _ in range(PARTS)]

    def add(self, keys: Sequence[Any], rows: Sequence[Any]) -> None:
        """Add rows, each with its key."""
        level = self.level
        for start in range(0, len(rows), BLOCK_ROWS):
            by_partition: dict[int, list[Any]] = {}
            for key, row in zip(keys[start : start + BLOCK_ROWS], rows[start : start + BLOCK_ROWS], strict=True):
                by_partition.setdefault(hash((level, key)) % PARTS, []).append(row)
            for number, found in by_partition.items():
                self._parts[number].add(found)
            yield_point()

    def __iter__(self) -> Iterator[RowFile]:
        return iter(self._parts)
