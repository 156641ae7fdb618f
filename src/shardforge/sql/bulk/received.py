"""Retains the lines that a bulk COPY has accepted, exactly as the client sent them, in a compressed file.

They are needed until the COPY ends, for two reasons. An error message, as for a duplicate key, quotes the row's line.
And if other sessions have started to use the table meanwhile, the COPY falls back to inserting all rows one by one. The
file is in the job's directory, because the system's temporary directory may be small or in memory.
"""

from __future__ import annotations

from bisect import bisect_right
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa

_CODEC: Final = pa.Codec("lz4")


class _Block(NamedTuple):
    row: int
    line: int
    offset: int
    size: int
    compressed_size: int


class ReceivedLines:
    """Blocks of complete lines, compressed in one file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._blocks: list[_Block] = []

    def add(self, data: bytes, row: int, line: int) -> None:
        """Append a block. `row` and `line` are the numbers of rows and lines before it."""
        compressed = _CODEC.compress(data)
        with self._path.open("ab") as file:
            self._blocks.append(_Block(row, line, file.tell(), len(data), len(compressed)))
            file.write(compressed)

    def block(self, number: int) -> bytes:
        """Return the lines of a block, or b"" after the last one."""
        if number >= len(self._blocks):
            return b""
        block = self._blocks[number]
        with self._path.open("rb") as file:
            file.seek(block.offset)
            data: bytes = _CODEC.decompress(file.read(block.compressed_size), block.size, asbytes=True)
        return data

    def around(self, row: int) -> tuple[int, bytes, int]:
        """Return the line count before a row's block, that block, and the row's index in it."""
        number = bisect_right(self._blocks, row, key=lambda block: block.row) - 1
        block = self._blocks[number]
        return block.line, self.block(number), row - block.row
