"""Detects duplicate unique keys during a bulk load or an index build, even across several workers.

A *run* is a batch of keys that a worker sorts in memory at once. Each run's keys are appended to a file with their row
numbers. Runs whose key ranges do not overlap cannot share a key, which is the usual case because rows tend to arrive in
key order. Only if some runs overlap, or one run contains a duplicate, are all keys read back and compared by their
hashes.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise
from pathlib import Path
from typing import IO, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge import limits
from shardforge.sql.bulk.messages import Seen, Twice
from shardforge.storage.rows.rowblocks import Mask

HASHES_AT_ONCE: Final = limits.declare(__name__, "HASHES_AT_ONCE", 1 << 23, small=16)
"""The number of hashes that are sorted in memory at once."""
_SCHEMA: Final = pa.schema([("key", pa.binary()), ("row", pa.int64())])
_HASH: Final = np.dtype([("hash", np.int64), ("row", np.int64)])


class SeenKeys:
    """The unique keys of one index that have been seen so far."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._ranges: list[tuple[bytes, bytes]] = []
        self._rows = 0
        self.doubtful = False
        """Whether a duplicate is already known to exist."""

    def add(self, keys: pa.Array, order: npt.NDArray[np.int64] | None, unique: Mask | None) -> None:
        """Record a run's sorted keys.

        `order` gives each key's original position. `unique` masks, by that position, the keys that must be unique, or
        is None if all must.
        """
        first, count = self._rows, len(keys)
        self._rows += count
        if unique is not None and not unique.any():
            return
        rows = np.arange(count) if order is None else order
        if unique is not None:
            is_unique = unique[rows]
            keys, rows = keys.filter(pa.array(is_unique)), rows[is_unique]
        if order is not None and pc.any(pc.equal(keys[:-1], keys[1:])).as_py():
            self.doubtful = True
        self._ranges.append((keys[0].as_py(), keys[-1].as_py()))
        with self._path.open("ab") as file, pa.ipc.new_stream(file, _SCHEMA) as stream:
            stream.write_batch(pa.record_batch([keys, pa.array(rows + first)], schema=_SCHEMA))

    def told(self) -> Seen:
        """Describe the keys seen so far, so that another worker can check against them."""
        return Seen(str(self._path), self._ranges, self.doubtful)

    def twice(self, others: Sequence[Seen] = ()) -> Twice | None:
        """Find the earliest row that repeats a key. The row numbers are meaningless if the key is from `others`."""
        seen = [self.told(), *others]
        if not any(doubtful for _, _, doubtful in seen) and _are_disjoint(
            chain.from_iterable(ranges for _, ranges, _ in seen)
        ):
            return None
        with tempfile.TemporaryFile(dir=self._path.parent) as hashes:
            count = 0
            for path, ranges, _ in seen:
                for keys, rows in _stored(path) if ranges else ():
                    hashed = np.empty(len(rows), _HASH)
                    hashed["hash"], hashed["row"] = np.fromiter(map(hash, keys.to_pylist()), np.int64, len(rows)), rows
                    hashed.tofile(hashes)
                    count += len(rows)
            parts = -(-count // HASHES_AT_ONCE)
            found = [twice for part in range(parts) if (twice := _find_duplicate(hashes, part, parts)) is not None]
        return min(found, key=lambda twice: twice.second, default=None)

    @property
    def count(self) -> int:
        """The number of keys added, whether or not they must be unique."""
        return self._rows

    def key_of(self, twice: Twice, others: Sequence[Seen] = ()) -> bytes:
        """Return the key that `twice` found, or b"" if it was only a hash collision."""
        found: list[bytes] = []
        for path, ranges, _ in (self.told(), *others):
            for keys, rows in _stored(path) if ranges else ():
                found += keys.filter(pa.array(np.isin(rows, twice))).to_pylist()
        return next((key for key in found if found.count(key) > 1), b"")


def _are_disjoint(ranges: Iterable[tuple[bytes, bytes]]) -> bool:
    """Whether no two of the closed ranges overlap."""
    return all(before[1] < after[0] for before, after in pairwise(sorted(map(tuple, ranges))))


def _stored(path: str) -> Iterator[tuple[pa.Array, npt.NDArray[np.int64]]]:
    """Yield the keys and row numbers of each run."""
    with Path(path).open("rb") as file:
        end = file.seek(0, 2)
        file.seek(0)
        while file.tell() < end:
            for batch in pa.ipc.open_stream(file):
                yield batch.column(0), batch.column(1).to_numpy()


def _find_duplicate(file: IO[bytes], part: int, parts: int) -> Twice | None:
    """Find the earliest duplicate in hash partition `part` of `parts`."""
    file.seek(0)
    found = []
    while len(chunk := np.fromfile(file, _HASH, HASHES_AT_ONCE)):
        found.append(chunk if parts == 1 else chunk[chunk["hash"].view(np.uint64) % np.uint64(parts) == part])
    hashes = np.concatenate(found)
    hashes = hashes[np.lexsort((hashes["row"], hashes["hash"]))]
    repeats = np.flatnonzero(hashes["hash"][1:] == hashes["hash"][:-1])
    if not len(repeats):
        return None
    earliest = repeats[np.argmin(hashes["row"][repeats + 1])]
    return Twice(int(hashes["row"][earliest]), int(hashes["row"][earliest + 1]))
