"""Where in the key space the bytes of a RocksDB instance lie, from its list of files and their indexes.

No pair is read but one in each of a few hundred slices, which tells whether anything still counts there.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from shardforge.ids import Bounds
from shardforge.storage.engine import DataFile, Removals
from shardforge.storage.rocksdb.large_values import key_of_piece, owner, pieces_span
from shardforge.storage.rocksdb.options import until
from shardforge.storage.sst.writer import BLOCK_SIZE

SLICES: Final = 512
BYTES_MIN: Final = 8 * BLOCK_SIZE
"""Files that are smaller together have too few blocks to tell where their bytes are."""
_SKIPPED_MAX: Final = 10_000


log = logging.getLogger("shardforge.storage")


class FileSizes:
    """The files of an instance at one moment."""

    def __init__(self, folder: Path, files: Sequence[Mapping[str, Any]], iterator: Callable[[Any], Any]) -> None:
        """`files`: as rocksdict lists them. `iterator` makes a cursor with some options."""
        self._folder = folder
        self._files = files
        self._iterator = iterator

    def listed(self) -> list[DataFile]:
        """All files."""
        return [DataFile(one["start_key"], one["end_key"], one["size"], one["num_deletions"]) for one in self._files]

    def share_before(self, key: bytes) -> float:
        """The part of all bytes that has smaller keys. A file that has larger keys as well counts for a half."""
        before = total = 0
        for file in self._files:
            total += 2 * file["size"]
            before += file["size"] * ((owner(file["start_key"]) < key) + (owner(file["end_key"]) < key))
        return before / (total or 1)

    def dead_spans(self) -> list[Bounds]:
        """The spans of files in which no key counts any more."""
        spans = sorted({(file["start_key"], file["end_key"] + b"\x00") for file in self._files})
        return [span for span in spans if self._first_key(*span) is None]

    def removals(self) -> Removals:
        """Read the marks that removals have left in the files. They stay there until the space has come back."""
        files = [file for file in self._files if file["num_deletions"]]
        if not files or sum(file["size"] for file in self._files) < BYTES_MIN:
            return Removals([], 0, (b"", b""))
        spans = [span for file in files for span in self._emptied(file)]
        around = min(file["start_key"] for file in files), max(file["end_key"] for file in files)
        return Removals(sorted(set(spans)), max(0, sum(file["num_deletions"] for file in files) - len(spans)), around)

    def _emptied(self, file: Mapping[str, Any]) -> list[Bounds]:
        from shardforge.storage.sst.reader import Table  # see `_blocks`

        try:
            return Table(self._folder / file["name"].lstrip("/")).removed()
        except Exception as error:  # noqa: BLE001 - as in `_blocks`
            log.debug("the emptied spans of %s are not read: %r", file["name"], error)
            return []

    def bytes_of(self, spans: Sequence[Bounds]) -> list[int]:
        """The bytes of the blocks that end in each span, whether their keys still count or not."""
        if sum(file["size"] for file in self._files) < BYTES_MIN:
            return [0] * len(spans)
        large = self._bytes_of([pieces_span(start, end) for start, end in spans])
        return [size + more for size, more in zip(self._bytes_of(spans), large, strict=True)]

    def _bytes_of(self, spans: Sequence[Bounds]) -> list[int]:
        """Read each file's index once, because a test suite empties hundreds of tables together."""
        sizes = [0] * len(spans)
        for file in self._files:
            met = [n for n, (start, end) in enumerate(spans) if file["start_key"] < end and start <= file["end_key"]]
            if not met:
                continue
            start, end = min(spans[n][0] for n in met), max(spans[n][1] for n in met)
            blocks = self._blocks(file, start, end, file["size"] if len(met) == 1 else 0)
            for n in met:
                first, behind = (bisect_left(blocks, (bound, 0)) for bound in spans[n])
                sizes[n] += sum(size for _, size in blocks[first:behind])
        return sizes

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """Keys of a span in order, each with the bytes from it to the next; None where the files hold little."""
        step = sum(file["size"] for file in self._files) // SLICES
        if step * SLICES < BYTES_MIN:
            return None
        large = [(key_of_piece(key), size) for key, size in self._slices(*pieces_span(start, end), step)]
        return sorted([*self._slices(start, end, step), *large])

    def _slices(self, start: bytes, end: bytes, step: int) -> Iterator[tuple[bytes, int]]:
        """The first key and the bytes of each slice in which something counts."""
        files = [file for file in self._files if file["start_key"] < end and start <= file["end_key"]]
        blocks = sorted(block for file in files for block in self._blocks(file, start, end, step))
        size = 0
        for place, (last, more) in enumerate(blocks, 1):
            size += more
            if place == len(blocks) or (size >= step and blocks[place][0] != last):
                behind = min(end, last + b"\x00")
                if (key := self._first_key(start, behind)) is not None:
                    yield key, size
                start, size = behind, 0

    def _blocks(self, file: Mapping[str, Any], start: bytes, end: bytes, whole_max: int) -> list[tuple[bytes, int]]:
        """A key at the end of each block that may have keys of the span, and the block's bytes.

        A file inside the span counts as one block, up to `whole_max` bytes. A large shard has millions of real ones.
        """
        if file["size"] <= whole_max and start <= file["start_key"] and file["end_key"] < end:
            return [(file["end_key"], file["size"])]
        from shardforge.storage.sst.reader import (
            Table,  # it loads pyarrow, which a node with small shards does not need
        )

        try:
            return Table(self._folder / file["name"].lstrip("/")).block_sizes(start, end)
        except Exception as error:  # noqa: BLE001 - it was compacted meanwhile, or only RocksDB can read it
            log.debug("the index of %s is not read: %r", file["name"], error)
            return [(max(start, file["start_key"]), file["size"] // 2), (file["end_key"], file["size"] // 2)]

    def _first_key(self, start: bytes, end: bytes) -> bytes | None:
        """The first key of a span. None also where very many removed keys come before it, which take long to pass."""
        options = until(end)
        options.set_max_skippable_internal_keys(_SKIPPED_MAX)
        cursor = self._iterator(options)
        cursor.seek(start)
        found: bytes | None = cursor.key() if start < end and cursor.valid() else None
        return found
