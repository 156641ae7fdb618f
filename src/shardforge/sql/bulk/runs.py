"""Sorts the rows or index entries that a bulk worker produces, and writes them as files for the shards to ingest.

Entries are buffered until they fill a *run*, the amount that is sorted in memory at once. Runs are never merged,
because the storage engine can ingest files whose key ranges overlap. Sorting alone therefore cannot reveal a duplicate
in two different runs, so `seen` checks unique keys across all runs.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from shardforge import limits
from shardforge.sql.bulk.messages import MadeFile
from shardforge.sql.bulk.seen import SeenKeys
from shardforge.storage.rows.key_order import order_of
from shardforge.storage.rows.rowblocks import Mask
from shardforge.storage.sst.writer import TableWriter, plain_pairs

PAIRS_AT_ONCE: Final = limits.declare(__name__, "PAIRS_AT_ONCE", 1 << 13, small=4)
FILE_BYTES_MAX: Final = limits.declare(__name__, "FILE_BYTES_MAX", 32 << 20, small=1000)
"""Bounds the size of a file, because a replica holds each file in memory once."""
_U64_MAX: Final = (1 << 64) - 1
_pack_u64 = struct.Struct(">Q").pack


class Runs:
    """Buffers the entries of one index, or the rows themselves, and writes them as files."""

    def __init__(self, folder: Path, name: str, *, plain: bool) -> None:
        """With `plain`, the files contain plain key-value pairs, for in-memory engines."""
        self._folder = folder
        self._name = name
        self._plain = plain
        self._keys: list[pa.Array] = []
        self._values: list[pa.Array] = []
        self._unique: list[Mask | None] = []
        self.seen = SeenKeys(folder / f"{name}.keys")
        self._files = 0
        self.size = 0
        """The number of bytes buffered for the current run."""

    def add(self, keys: pa.Array, values: pa.Array, unique: Mask | None) -> None:
        """Buffer entries. `unique` masks the keys that must be unique, or is None if all must."""
        self._keys.append(keys)
        self._values.append(values)
        self._unique.append(unique)
        self.size += keys.nbytes + values.nbytes

    def sort(self) -> tuple[bytes, bytes]:
        """Finish and sort the run, and return its first and last key."""
        keys, values = pa.concat_arrays(self._keys), pa.concat_arrays(self._values)
        order = order_of(keys)
        if order is not None:
            positions = pa.array(order)
            keys, values = keys.take(positions), values.take(positions)
        unique = self._unique_mask()
        self.run = keys, values
        self.seen.add(keys, order, unique)
        return keys[0].as_py(), keys[-1].as_py()

    @property
    def run(self) -> tuple[pa.Array, pa.Array]:
        """The keys and values of the sorted run."""
        [keys], [values] = self._keys, self._values
        return keys, values

    @run.setter
    def run(self, run: tuple[pa.Array, pa.Array]) -> None:
        self._keys, self._values = [run[0]], [run[1]]

    def value_of(self, key: bytes) -> bytes:
        """Return the value of a key in the sorted run, or b"" if it is absent."""
        if not self.size:
            return b""
        keys, values = self.run
        position = pc.index(keys, key).as_py()
        return b"" if position < 0 else bytes(values[position].as_py())

    def _unique_mask(self) -> Mask | None:
        """Return a mask of the buffered keys that must be unique, or None if all must."""
        if all(mask is None for mask in self._unique):
            return None
        sizes = [len(keys) for keys in self._keys]
        masks = [np.ones(size, np.bool_) if m is None else m for m, size in zip(self._unique, sizes, strict=True)]
        return np.concatenate(masks)

    def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """Write the run as versions at `timestamp`, starting a new file at each key in `boundaries`."""
        keys, values = self.run
        suffix = _pack_u64(_U64_MAX - (timestamp << 1))
        files: list[MadeFile] = []
        for start, end in _cut(keys, boundaries):
            while start < end:
                self._files += 1
                path = self._folder / f"{self._name}.{self._files}"
                stop = self._write(path, keys, values, suffix, start, end)
                files.append(MadeFile(str(path), keys[start].as_py(), keys[stop - 1].as_py()))
                start = stop
        return files

    def _write(self, path: Path, keys: pa.Array, values: pa.Array, suffix: bytes, start: int, end: int) -> int:
        """Write entries from `start` until `end` or until the file is full. Returns the position where it stopped."""
        writer = None if self._plain else TableWriter(path)
        buffered: tuple[list[bytes], list[bytes]] = ([], [])
        while start < end:
            stop = min(end, start + PAIRS_AT_ONCE)
            versions = pc.binary_join_element_wise(b"v", keys[start:stop], suffix, b"").to_pylist()
            rows = values[start:stop].to_pylist()
            start = stop
            if writer is None:
                buffered[0].extend(versions)
                buffered[1].extend(rows)
                continue
            writer.add(versions, rows)
            if writer.size > FILE_BYTES_MAX:
                break
        if writer is None:
            path.write_bytes(plain_pairs(*buffered))
        else:
            writer.finish()
        return start

    def clear(self) -> None:
        """Start a new run."""
        self._keys, self._values, self._unique, self.size = [], [], [], 0


def _cut(keys: pa.Array, boundaries: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """Split sorted keys at ascending boundaries, and yield the non-empty index ranges."""
    start = 0
    for boundary in boundaries:
        end = bisect_left(keys, boundary, start, key=lambda key: key.as_py())
        if end > start:
            yield start, end
        start = end
    if start < len(keys):
        yield start, len(keys)
