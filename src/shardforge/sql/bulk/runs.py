"""Sorted files of versions.

Entries are gathered until they fill a *run*: as many as are sorted in memory at once. Runs may overlap, since the
engine links overlapping files. So `seen` looks over all of them for a key that must be there once.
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
"""A file passes through a replica's memory once."""
_TOP: Final = (1 << 64) - 1
_pack_u64 = struct.Struct(">Q").pack


class Runs:
    """The entries of one index, or the rows themselves, on their way into files."""

    def __init__(self, folder: Path, name: str, *, plain: bool) -> None:
        """`plain`: make files of plain pairs, for engines in memory."""
        self._folder = folder
        self._name = name
        self._plain = plain
        self._keys: list[pa.Array] = []
        self._values: list[pa.Array] = []
        self._unique: list[Mask | None] = []
        self.seen = SeenKeys(folder / f"{name}.keys")
        self._files = 0
        self.size = 0
        """Bytes gathered for the next run."""

    def add(self, keys: pa.Array, values: pa.Array, unique: Mask | None) -> None:
        """Gather entries. `unique`: which keys must not come again; None: all."""
        self._keys.append(keys)
        self._values.append(values)
        self._unique.append(unique)
        self.size += keys.nbytes + values.nbytes

    def sort(self) -> tuple[bytes, bytes]:
        """End the run; its first and its last key."""
        keys, values = pa.concat_arrays(self._keys), pa.concat_arrays(self._values)
        order = order_of(keys)
        if order is not None:
            places = pa.array(order)
            keys, values = keys.take(places), values.take(places)
        unique = self._uniques()
        self.run = keys, values
        self.seen.add(keys, order, unique)
        return keys[0].as_py(), keys[-1].as_py()

    @property
    def run(self) -> tuple[pa.Array, pa.Array]:
        """The keys and values of a run that has ended."""
        [keys], [values] = self._keys, self._values
        return keys, values

    @run.setter
    def run(self, run: tuple[pa.Array, pa.Array]) -> None:
        self._keys, self._values = [run[0]], [run[1]]

    def value_of(self, key: bytes) -> bytes:
        """What a key holds in a run that has ended; b"" if it is not there."""
        if not self.size:
            return b""
        keys, values = self.run
        place = pc.index(keys, key).as_py()
        return b"" if place < 0 else bytes(values[place].as_py())

    def _uniques(self) -> Mask | None:
        """Which of the gathered rows have a key that must not come again."""
        if all(mask is None for mask in self._unique):
            return None
        sizes = [len(keys) for keys in self._keys]
        masks = [np.ones(size, np.bool_) if m is None else m for m, size in zip(self._unique, sizes, strict=True)]
        return np.concatenate(masks)

    def write(self, timestamp: int, boundaries: Sequence[bytes]) -> list[MadeFile]:
        """The run as files of versions of a timestamp, none of which has keys on both sides of a boundary."""
        keys, values = self.run
        suffix = _pack_u64(_TOP - (timestamp << 1))
        made: list[MadeFile] = []
        for start, end in _cut(keys, boundaries):
            while start < end:
                self._files += 1
                path = self._folder / f"{self._name}.{self._files}"
                done = self._write(path, keys, values, suffix, start, end)
                made.append(MadeFile(str(path), keys[start].as_py(), keys[done - 1].as_py()))
                start = done
        return made

    def _write(self, path: Path, keys: pa.Array, values: pa.Array, suffix: bytes, start: int, end: int) -> int:
        """Write entries from `start` on, up to `end` or as many as one file takes; where it ends."""
        writer = None if self._plain else TableWriter(path)
        whole: tuple[list[bytes], list[bytes]] = ([], [])
        while start < end:
            stop = min(end, start + PAIRS_AT_ONCE)
            versions = pc.binary_join_element_wise(b"v", keys[start:stop], suffix, b"").to_pylist()
            rows = values[start:stop].to_pylist()
            start = stop
            if writer is None:
                whole[0].extend(versions)
                whole[1].extend(rows)
                continue
            writer.add(versions, rows)
            if writer.size > FILE_BYTES_MAX:
                break
        if writer is None:
            path.write_bytes(plain_pairs(*whole))
        else:
            writer.finish()
        return start

    def clear(self) -> None:
        """Begin another run."""
        self._keys, self._values, self._unique, self.size = [], [], [], 0


def _cut(keys: pa.Array, boundaries: Sequence[bytes]) -> Iterator[tuple[int, int]]:
    """Where sorted keys lie between ascending boundaries."""
    start = 0
    for boundary in boundaries:
        end = bisect_left(keys, boundary, start, key=lambda key: key.as_py())
        if end > start:
            yield start, end
        start = end
    if start < len(keys):
        yield start, len(keys)
