"""Implements a copy-on-write map with cheap copies and fast diffs between copies, for catalog snapshots. PURE.

The entries are stored in a grid of small dictionaries. A copy shares the grid, and an edit copies only the affected
dictionary and its row. Two copies can therefore differ only in rows and dictionaries that are not the same object.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from itertools import chain, compress
from math import inf
from operator import is_not
from typing import Any, Final, overload

_GRIDS: Final = ((64, 1, 1), (700, 1, 23), (4_000, 11, 13), (30_000, 29, 31), (200_000, 59, 61), (inf, 127, 131))
"""(maximum entries, rows, columns) for each grid size.

Rows and columns are coprime, so one hash selects both evenly.
"""
_FEW_MEMBERS: Final = 16


class SharedMap[K, V](MutableMapping[K, V]):
    """A map that iterates in key order. Values must not be None.

    A copy may be edited only by the code that made it, and only before any other code can see it.
    """

    __slots__ = ("_columns", "_grid", "_own", "_room", "_rows", "_size")
    _grid: list[list[dict[K, V]]]
    _rows: int
    _columns: int
    _room: float
    """The number of entries beyond which it needs a larger grid."""

    def __init__(self, entries: Mapping[K, V] | None = None) -> None:
        self._own: set[int] | None = None
        """The ids of the rows and dictionaries that no copy shares. None if even the grid may be shared."""
        self._size = 0 if entries is None else len(entries)
        self._spread({} if entries is None else entries)

    def copy(self) -> SharedMap[K, V]:
        """Return a copy, in constant time."""
        clone: SharedMap[K, V] = SharedMap.__new__(SharedMap)
        clone._grid, clone._size = self._grid, self._size
        clone._room, clone._rows, clone._columns = self._room, self._rows, self._columns
        clone._own = self._own = None
        return clone

    def is_copy_of(self, other: SharedMap[K, V]) -> bool:
        """Whether neither map has been edited since one was copied from the other."""
        return self._grid is other._grid

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get[T](self, key: K, /, default: V | T) -> V | T: ...
    def get(self, key: K, /, default: Any = None) -> Any:
        """Like `dict.get`."""
        code = hash(key)
        return self._grid[code % self._rows][code % self._columns].get(key, default)

    def __getitem__(self, key: K) -> V:
        code = hash(key)
        return self._grid[code % self._rows][code % self._columns][key]

    def __contains__(self, key: Any) -> bool:
        return self.get(key) is not None

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        keys: list[Any] = list(self.unordered())
        keys.sort()
        return iter(keys)

    def unordered(self) -> Iterator[K]:
        """The keys in an order that differs from process to process. They need not be comparable."""
        return chain.from_iterable(chain.from_iterable(self._grid))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, SharedMap):
            return super().__eq__(other)
        return self._size == other._size and all(self.get(key) == other.get(key) for key in self.changed_keys(other))

    __hash__ = None  # type: ignore[assignment]

    def __setitem__(self, key: K, value: V) -> None:
        part = self._edited(key)
        is_new = key not in part
        part[key] = value
        if is_new:
            self._size += 1
            if self._size > self._room:
                self._spread(self._merged())

    def __delitem__(self, key: K) -> None:
        del self._edited(key)[key]
        self._size -= 1

    def discard(self, key: K) -> V | None:
        """Remove a key if it is present, and return its value."""
        found: V | None = self.get(key)
        if found is not None:
            del self[key]
        return found

    def changed_keys(self, other: SharedMap[K, V]) -> list[K]:
        """The keys at which the two maps do not hold the same object, in any order."""
        if self._grid is other._grid:
            return []
        if self._room != other._room:  # one has been resized, which happens once per sevenfold growth
            return _changed(self._merged(), other._merged())
        rows = _differing(self._grid, other._grid)
        return [key for pair in rows for ours, theirs in _differing(*pair) for key in _changed(ours, theirs)]

    def _edited(self, key: K) -> dict[K, V]:
        """Return the key's dictionary for writing, copying it first if it is shared."""
        code, unshared = hash(key), self._own
        if unshared is None:
            unshared = self._own = set()
            self._grid = self._grid.copy()
        row_index, column_index = code % self._rows, code % self._columns
        row = self._grid[row_index]
        if id(row) not in unshared:
            row = self._grid[row_index] = row.copy()
            unshared.add(id(row))
        if id(row[column_index]) not in unshared:
            row[column_index] = row[column_index].copy()
            unshared.add(id(row[column_index]))
        return row[column_index]

    def _merged(self) -> dict[K, V]:
        merged: dict[K, V] = {}
        for part in chain.from_iterable(self._grid):
            merged.update(part)
        return merged

    def _spread(self, entries: Mapping[K, V]) -> None:
        """Rehash all entries into a new grid that is large enough for them."""
        capacity, rows, columns = next(grid for grid in _GRIDS if self._size <= grid[0])
        grid: list[list[dict[K, V]]] = [[{} for _ in range(columns)] for _ in range(rows)]
        for key, value in entries.items():
            code = hash(key)
            grid[code % rows][code % columns][key] = value
        self._grid, self._room, self._rows, self._columns, self._own = grid, capacity, rows, columns, None


def _differing[T](ours: list[T], theirs: list[T]) -> Iterator[tuple[T, T]]:
    return compress(zip(ours, theirs, strict=True), map(is_not, ours, theirs))


def _changed[K, V](old: dict[K, V], new: dict[K, V]) -> list[K]:
    """Diff two dictionaries without running any Python code per entry."""
    return [*compress(new, map(is_not, new.values(), map(old.get, new))), *(old.keys() - new.keys())]


def shared[K, V](entries: Mapping[K, V]) -> SharedMap[K, V]:
    """Convert a mapping to a SharedMap, unless it already is one.

    The conversion reads every entry. So if `entries` is a proxy that records catalog reads (`sql.virtual.reads`), it
    records a read of the whole map.
    """
    return entries if type(entries) is SharedMap else SharedMap(entries)


# ---- sets of oids by a key -----------------------------------------------------------------------

type Members = SharedMap[Any, tuple[int, ...] | SharedMap[int, bool]]
"""Sets of oids by key. Most sets are small, and are tuples. A large one shares memory with its earlier versions."""


def members(sets: Members, key: object) -> list[int]:
    """The oids under a key, in ascending order."""
    return sorted(sets.get(key, ()))


def move_member(sets: Members, oid: int, old: Iterable[object], new: Iterable[object]) -> None:
    """Move an oid from the `old` keys to the `new` ones. It must currently be under exactly the `old` keys."""
    before, after = set(old), set(new)
    for key in before ^ after:
        found = sets.get(key, ())
        if isinstance(found, tuple) and len(found) < _FEW_MEMBERS:
            found = (*found, oid) if key in after else tuple([one for one in found if one != oid])
        else:
            found = SharedMap(dict.fromkeys(found, True)) if isinstance(found, tuple) else found.copy()
            if key in after:
                found[oid] = True
            else:
                del found[oid]
        if found:
            sets[key] = found
        else:
            del sets[key]
