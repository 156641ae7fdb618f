"""Caches *vacancies*: the shard key hashes under which a colocated index has no row, so that its scans can skip them.

Colocated keys sort by tenant first, so a scan of a whole index would otherwise seek once for each tenant of any table.
Scans find the vacancies (`vacancy_search`), and each row that is written ends the vacancy at its hash. The cache is
part of an engine's `Gaps`, which is told of every write and is cleared when the engine changes in any other way.

Invariant: no reader sees a row of an index under a hash that `IndexVacancies.after` skips for its timestamp. Any
vacancy may be forgotten at any time.

PURE.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from shardforge import limits
from shardforge.encoding.colocated_indexes import NUMBERS_BYTES, TABLE_BYTES, ColocatedIndex, hash_at, shard_key_end
from shardforge.encoding.keys import is_colocated

INDEXES_MAX: Final = limits.declare(__name__, "INDEXES_MAX", 256, small=3)
"""The most indexes of one shape whose vacancies are kept. The least recently scanned one is evicted."""
SHAPES_MAX: Final = limits.declare(__name__, "SHAPES_MAX", 8, small=2)
"""The most shapes that are tracked, because each written key is parsed once for each of them."""
LAST_HASH: Final = 0xFFFF
"""This hash is never vacant, so that the end of a range fits in two bytes."""

# What the engine holds under one hash, from the viewpoint of one index. A higher number permits less skipping.
NOTHING: Final = 0
"""No version of this index, or of any index with higher numbers."""
OTHERS: Final = 1
"""No version of this index."""
DELETED: Final = 2
"""Only deleted rows of this index."""
OCCUPIED: Final = 3


class Hashes:
    """A set of hashes, stored as the ascending starts and ends of its ranges."""

    def __init__(self) -> None:
        self._edges = array("H")

    def copy(self) -> Hashes:
        """Return an independent set with the same hashes."""
        other = Hashes()
        other._edges.extend(self._edges)
        return other

    def after(self, first: int) -> int:
        """Return the lowest hash from `first` on that is not in the set."""
        at = bisect_right(self._edges, first)
        return self._edges[at] if at % 2 else first

    def add(self, first: int, stop: int) -> None:
        """Add the hashes in [first, stop)."""
        self._assign(first, stop, 1)

    def remove(self, one: int) -> None:
        """Remove a hash, if the set has it."""
        if self.after(one) != one:
            self._assign(one, one + 1, 0)

    def _assign(self, first: int, stop: int, inside: int) -> None:
        low, high = bisect_left(self._edges, first), bisect_right(self._edges, stop)
        edges = array("H")
        if low % 2 != inside:
            edges.append(first)
        if high % 2 != inside:
            edges.append(stop)
        self._edges[low:high] = edges


class IndexVacancies:
    """The vacancies of one index."""

    def __init__(self, unused: Hashes, newer: Hashes) -> None:
        self._unused = unused
        """The hashes under which no reader sees a row, whatever its timestamp."""
        self._emptied = unused.copy()
        """Those under which no reader at or after `_since` sees one. This includes the unused hashes."""
        self._since = 0
        self._newer = newer

    def after(self, first: int, timestamp: int) -> int:
        """Return the lowest hash from `first` on under which a reader at `timestamp` may see a row."""
        return (self._emptied if timestamp >= self._since else self._unused).after(first)

    def note(self, first: int, stop: int, contents: int, timestamp: int) -> None:
        """Record what a reader at `timestamp` has found under the hashes in [first, stop) in the current engine."""
        self._emptied.add(first, stop)
        if contents == DELETED:
            self._since = max(self._since, timestamp)
        else:
            self._unused.add(first, stop)
        if contents == NOTHING:
            self._newer.add(first, stop)

    def occupy(self, one: int) -> None:
        """Record that a row was written under a hash."""
        self._unused.remove(one)
        self._emptied.remove(one)


class ShapeVacancies:
    """The vacancies of the indexes whose shard keys have one shape."""

    def __init__(self, shape: tuple[int, ...]) -> None:
        self._shape = shape
        self._indexes: dict[bytes, IndexVacancies] = {}
        """By their numbers, with the most recently scanned index last."""
        self._newest_table = b""
        """The highest table number that was scanned."""
        self._newer = Hashes()
        """The hashes under which no table with a higher number has a row.

        Table numbers increase, so a new table starts with these vacancies, and even its first scan is cheap.
        """

    def of(self, numbers: bytes) -> IndexVacancies:
        """Return the vacancies of an index, which are maintained from now on."""
        found = self._indexes.pop(numbers, None)
        if found is None:
            table = numbers[:TABLE_BYTES]
            if table > self._newest_table:
                self._newest_table = table
                found = IndexVacancies(self._newer.copy(), self._newer)
            else:
                found = IndexVacancies(Hashes(), self._newer)
            if len(self._indexes) >= INDEXES_MAX:
                del self._indexes[next(iter(self._indexes))]
        self._indexes[numbers] = found
        return found

    def wrote(self, writes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """End the vacancies at which rows were written."""
        head = b"\xff"
        for key, value in writes:
            if value is None or key.startswith(head) or not is_colocated(key):
                continue
            at = shard_key_end(key, self._shape)
            head = key[: at + NUMBERS_BYTES]  # the next keys often have the same tenant and index
            index = self._indexes.get(head[at:])
            if index is not None:
                index.occupy(hash_at(key))
            if head[at : at + TABLE_BYTES] > self._newest_table:
                self._newer.remove(hash_at(key))


class Vacancies:
    """The vacancies in one engine."""

    def __init__(self) -> None:
        self._shapes: dict[tuple[int, ...], ShapeVacancies] = {}

    def of(self, index: ColocatedIndex) -> IndexVacancies:
        """Return the vacancies of an index. They may be evicted, so the caller must not keep them across a yield."""
        found = self._shapes.get(index.shape)
        if found is None:
            if len(self._shapes) >= SHAPES_MAX:
                del self._shapes[next(iter(self._shapes))]
            found = ShapeVacancies(index.shape)
            self._shapes[index.shape] = found
        return found.of(index.numbers)

    def wrote(self, writes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """End the vacancies at which rows were written. A value of None is a tombstone, which ends none."""
        if self._shapes:
            for shape in self._shapes.values():
                shape.wrote(writes)
