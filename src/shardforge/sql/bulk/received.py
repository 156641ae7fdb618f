"""The lines that a load has taken, as the client sent them.

They are needed until the load ends: an error quotes the line of a row, and all rows go in one by one if others have
begun to use the table. They wait in the job's folder, because the system's temporary folder may be small or in memory.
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
    """Blocks of whole lines, compressed in one file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._blocks: list[_Block] = []

    def add(self, data: bytes, row: int, line: int) -> None:
        """Keep a block. `row` and `line` count the rows and the lines that came before it."""
        compressed = _CODEC.compress(data)
        with self._path.open("ab") as file:
            self._blocks.append(_Block(row, line, file.tell(), len(data), len(compressed)))
            file.write(compressed)

    def block(self, number: int) -> bytes:
        """The lines of a block, or nothing after the last one."""
        if number >= len(self._blocks):
            return b""
        block = self._blocks[number]
        with self._path.open("rb") as file:
            file.seek(block.offset)
            data: bytes = _CODEC.decompress(file.read(block.compressed_size), block.size, asbytes=True)
        return data

    def around(self, row: int) -> tuple[int, bytes, int]:
        """The number of lines before a row's block, that block, and which of its rows is meant."""
        number = bisect_right(self._blocks, row, key=lambda block: block.row) - 1
        block = self._blocks[number]
        return block.line, self.block(number), row - block.row
