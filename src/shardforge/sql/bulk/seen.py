"""Keys that must be there once, and whether one is there twice: in a run, in two of them, or in those of two workers.

The keys wait in a file, with the numbers of their rows. Runs that do not overlap have no key in common, which is the
usual case: rows come in the order of their key. Only otherwise are all keys compared, by their hashes.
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
"""This many hashes are sorted in memory."""
_SCHEMA: Final = pa.schema([("key", pa.binary()), ("row", pa.int64())])
_HASH: Final = np.dtype([("hash", np.int64), ("row", np.int64)])


class SeenKeys:
    """The keys of one index so far."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._ranges: list[tuple[bytes, bytes]] = []
        self._rows = 0
        self.doubtful = False
        """Whether a key is surely there twice."""

    def add(self, keys: pa.Array, order: npt.NDArray[np.int64] | None, unique: Mask | None) -> None:
        """A run's keys in their order. `order`: where each came; `unique`: by that, which count; None: all."""
        first, count = self._rows, len(keys)
        self._rows += count
        if unique is not None and not unique.any():
            return
        rows = np.arange(count) if order is None else order
        if unique is not None:
            counts = unique[rows]
            keys, rows = keys.filter(pa.array(counts)), rows[counts]
        if order is not None and pc.any(pc.equal(keys[:-1], keys[1:])).as_py():
            self.doubtful = True
        self._ranges.append((keys[0].as_py(), keys[-1].as_py()))
        with self._path.open("ab") as file, pa.ipc.new_stream(file, _SCHEMA) as stream:
            stream.write_batch(pa.record_batch([keys, pa.array(rows + first)], schema=_SCHEMA))

    def told(self) -> Seen:
        """The record of seen keys that another worker needs."""
        return Seen(str(self._path), self._ranges, self.doubtful)

    def twice(self, others: Sequence[Seen] = ()) -> Twice | None:
        """The earliest row whose key came before. Numbers of rows mean nothing where `others` have the key."""
        seen = [self.told(), *others]
        if not any(doubtful for _, _, doubtful in seen) and _apart(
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
            found = [twice for part in range(parts) if (twice := _twice_in(hashes, part, parts)) is not None]
        return min(found, key=lambda twice: twice.second, default=None)

    @property
    def count(self) -> int:
        """How many keys have come, whether they must be there once or not."""
        return self._rows

    def key_of(self, twice: Twice, others: Sequence[Seen] = ()) -> bytes:
        """The key that `twice` has found; b"" if only the hashes of two keys were equal."""
        found: list[bytes] = []
        for path, ranges, _ in (self.told(), *others):
            for keys, rows in _stored(path) if ranges else ():
                found += keys.filter(pa.array(np.isin(rows, twice))).to_pylist()
        return next((key for key in found if found.count(key) > 1), b"")


def _apart(ranges: Iterable[tuple[bytes, bytes]]) -> bool:
    """Whether no two of the ranges, ends included, overlap."""
    return all(before[1] < after[0] for before, after in pairwise(sorted(map(tuple, ranges))))


def _stored(path: str) -> Iterator[tuple[pa.Array, npt.NDArray[np.int64]]]:
    """Keys and the numbers of their rows, run by run."""
    with Path(path).open("rb") as file:
        end = file.seek(0, 2)
        file.seek(0)
        while file.tell() < end:
            for batch in pa.ipc.open_stream(file):
                yield batch.column(0), batch.column(1).to_numpy()


def _twice_in(file: IO[bytes], part: int, parts: int) -> Twice | None:
    """The earliest among the keys whose hash falls into one of `parts` parts."""
    file.seek(0)
    found = []
    while len(some := np.fromfile(file, _HASH, HASHES_AT_ONCE)):
        found.append(some if parts == 1 else some[some["hash"].view(np.uint64) % np.uint64(parts) == part])
    whole = np.concatenate(found)
    whole = whole[np.lexsort((whole["row"], whole["hash"]))]
    again = np.flatnonzero(whole["hash"][1:] == whole["hash"][:-1])
    if not len(again):
        return None
    earliest = again[np.argmin(whole["row"][again + 1])]
    return Twice(int(whole["row"][earliest]), int(whole["row"][earliest + 1]))
