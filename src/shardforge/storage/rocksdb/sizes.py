"""Estimates how a RocksDB instance's bytes are distributed over the key space, from its file list and file indexes.

This avoids scanning the data. `weights` cuts the files' blocks into a few hundred *slices* of similar size, and reads
only one pair of each slice, to check that the slice still has live data.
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
"""If the files total less than this, they have too few blocks for a useful distribution."""
_SKIPPED_MAX: Final = 10_000


log = logging.getLogger("shardforge.storage")


class FileSizes:
    """A point-in-time list of an instance's files."""

    def __init__(self, folder: Path, files: Sequence[Mapping[str, Any]], iterator: Callable[[Any], Any]) -> None:
        """`files` is the file list from rocksdict. `iterator` opens a cursor with the given options."""
        self._folder = folder
        self._files = files
        self._iterator = iterator

    def listed(self) -> list[DataFile]:
        """Return all files."""
        return [DataFile(one["start_key"], one["end_key"], one["size"], one["num_deletions"]) for one in self._files]

    def share_before(self, key: bytes) -> float:
        """Return the fraction of all bytes that has smaller keys. A file that straddles `key` counts as half."""
        before = total = 0
        for file in self._files:
            total += 2 * file["size"]
            before += file["size"] * ((owner(file["start_key"]) < key) + (owner(file["end_key"]) < key))
        return before / (total or 1)

    def dead_spans(self) -> list[Bounds]:
        """Return the spans of files that contain no live key."""
        spans = sorted({(file["start_key"], file["end_key"] + b"\x00") for file in self._files})
        return [span for span in spans if self._first_key(*span) is None]

    def removals(self) -> Removals:
        """Read the tombstone metadata of the files. Tombstones remain until their space has been reclaimed."""
        files = [file for file in self._files if file["num_deletions"]]
        if not files or sum(file["size"] for file in self._files) < BYTES_MIN:
            return Removals([], 0, (b"", b""))
        spans = [span for file in files for span in self._range_tombstones(file)]
        bounds = min(file["start_key"] for file in files), max(file["end_key"] for file in files)
        return Removals(sorted(set(spans)), max(0, sum(file["num_deletions"] for file in files) - len(spans)), bounds)

    def _range_tombstones(self, file: Mapping[str, Any]) -> list[Bounds]:
        from shardforge.storage.sst.reader import Table  # see `_blocks`

        try:
            return Table(self._folder / file["name"].lstrip("/")).removed()
        except Exception as error:  # noqa: BLE001 - as in `_blocks`
            log.debug("could not read the range tombstones of %s: %r", file["name"], error)
            return []

    def bytes_of(self, spans: Sequence[Bounds]) -> list[int]:
        """Return the total size of the blocks that end in each span, whether or not their keys are live."""
        if sum(file["size"] for file in self._files) < BYTES_MIN:
            return [0] * len(spans)
        large = self._bytes_of([pieces_span(start, end) for start, end in spans])
        return [size + more for size, more in zip(self._bytes_of(spans), large, strict=True)]

    def _bytes_of(self, spans: Sequence[Bounds]) -> list[int]:
        """Return the bytes in each span. Each file's index is read only once, since there may be hundreds of spans."""
        sizes = [0] * len(spans)
        for file in self._files:
            met = [n for n, (start, end) in enumerate(spans) if file["start_key"] < end and start <= file["end_key"]]
            if not met:
                continue
            start, end = min(spans[n][0] for n in met), max(spans[n][1] for n in met)
            blocks = self._blocks(file, start, end, file["size"] if len(met) == 1 else 0)
            for n in met:
                first, stop = (bisect_left(blocks, (bound, 0)) for bound in spans[n])
                sizes[n] += sum(size for _, size in blocks[first:stop])
        return sizes

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """Return a span's keys in order, each with the bytes up to the next, or None if the files are too small."""
        step = sum(file["size"] for file in self._files) // SLICES
        if step * SLICES < BYTES_MIN:
            return None
        large = [(key_of_piece(key), size) for key, size in self._slices(*pieces_span(start, end), step)]
        return sorted([*self._slices(start, end, step), *large])

    def _slices(self, start: bytes, end: bytes, step: int) -> Iterator[tuple[bytes, int]]:
        """Iterate over the first key and the size of each slice that has live data."""
        files = [file for file in self._files if file["start_key"] < end and start <= file["end_key"]]
        blocks = sorted(block for file in files for block in self._blocks(file, start, end, step))
        size = 0
        for count, (last, block_size) in enumerate(blocks, 1):
            size += block_size
            if count == len(blocks) or (size >= step and blocks[count][0] != last):
                slice_end = min(end, last + b"\x00")
                if (key := self._first_key(start, slice_end)) is not None:
                    yield key, size
                start, size = slice_end, 0

    def _blocks(self, file: Mapping[str, Any], start: bytes, end: bytes, whole_max: int) -> list[tuple[bytes, int]]:
        """Return a key at the end of each block that may overlap the span, with the block's size.

        A file that lies inside the span counts as one block if it has at most `whole_max` bytes, because a large shard
        has millions of real blocks.
        """
        if file["size"] <= whole_max and start <= file["start_key"] and file["end_key"] < end:
            return [(file["end_key"], file["size"])]
        from shardforge.storage.sst.reader import (
            Table,  # loads pyarrow, which a node with small shards does not need
        )

        try:
            return Table(self._folder / file["name"].lstrip("/")).block_sizes(start, end)
        except Exception as error:  # noqa: BLE001 - it was compacted meanwhile, or only RocksDB can read it
            log.debug("could not read the index of %s: %r", file["name"], error)
            return [(max(start, file["start_key"]), file["size"] // 2), (file["end_key"], file["size"] // 2)]

    def _first_key(self, start: bytes, end: bytes) -> bytes | None:
        """Return the first key in a span. Return None if there is none, or if too many tombstones precede it."""
        options = until(end)
        options.set_max_skippable_internal_keys(_SKIPPED_MAX)
        cursor = self._iterator(options)
        cursor.seek(start)
        found: bytes | None = cursor.key() if start < end and cursor.valid() else None
        return found
