"""A map whose copies share their memory, and which finds quickly where two copies differ. PURE.

The entries lie in about as many dictionaries as each of those has entries. A copy shares all of them, and its first
edit of one copies that one alone. So two copies differ only in the dictionaries that are not the same object.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from itertools import chain, compress
from operator import is_not
from typing import Any, Final, TypeAlias, TypeVar, overload

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

_PARTS: Final = (1, 31, 127, 509, 2039, 8191)
"""The numbers of dictionaries. They are primes, because oids come in regular steps."""
_SMALL: Final = 64
_FEW_MEMBERS: Final = 16


class SharedMap(MutableMapping[K, V]):
    """A map that is listed in the order of its keys. No value is None.

    Only the code that has made a copy edits it, before anybody else gets to see it.
    """

    __slots__ = ("_count", "_own", "_parts", "_size")

    def __init__(self, entries: Mapping[K, V] | None = None) -> None:
        self._parts: list[dict[K, V]] = [dict(entries.items()) if entries else {}]
        self._count = 1
        self._size = len(self._parts[0])
        self._own: set[int] | None = None
        """The places of the dictionaries that no copy shares. None: even the list of them may be shared."""
        self._make_room()

    def copy(self) -> SharedMap[K, V]:
        """A map with the same entries. This takes the same time for any size."""
        made: SharedMap[K, V] = SharedMap.__new__(SharedMap)
        made._parts, made._count, made._size = self._parts, self._count, self._size
        made._own = self._own = None
        return made

    def is_copy_of(self, other: SharedMap[K, V]) -> bool:
        """Whether neither map has been edited since one was copied from the other."""
        return self._parts is other._parts

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get(self, key: K, /, default: V | T) -> V | T: ...
    def get(self, key: K, /, default: Any = None) -> Any:
        """The value of a key, or else the default."""
        return self._parts[hash(key) % self._count].get(key, default)

    def __getitem__(self, key: K) -> V:
        return self._parts[hash(key) % self._count][key]

    def __contains__(self, key: Any) -> bool:
        return key in self._parts[hash(key) % self._count]

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        keys: list[Any] = list(self.unordered())
        keys.sort()
        return iter(keys)

    def unordered(self) -> Iterator[K]:
        """The keys in an order that differs from process to process. They need not be comparable."""
        return chain.from_iterable(self._parts)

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
            if self._size > 2 * self._count**2 + _SMALL:
                self._make_room()

    def __delitem__(self, key: K) -> None:
        del self._edited(key)[key]
        self._size -= 1

    def discard(self, key: K) -> V | None:
        """Remove a key if it is there, and return its value."""
        found: V | None = self.get(key)
        if found is not None:
            del self[key]
        return found

    def changed_keys(self, other: SharedMap[K, V]) -> list[K]:
        """The keys at which the two maps do not hold the same object, in any order."""
        if self._parts is other._parts:
            return []
        if self._count != other._count:  # one has grown since, which happens once for each sixteenfold
            return _changed(self._merged(), other._merged())
        pairs = compress(zip(self._parts, other._parts, strict=True), map(is_not, self._parts, other._parts))
        return [key for ours, theirs in pairs for key in _changed(ours, theirs)]

    def _edited(self, key: K) -> dict[K, V]:
        """The dictionary of a key, which no copy shares from now on."""
        place = hash(key) % self._count
        if self._own is None:
            self._parts, self._own = self._parts.copy(), set()
        if place not in self._own:
            self._own.add(place)
            self._parts[place] = self._parts[place].copy()
        return self._parts[place]

    def _merged(self) -> dict[K, V]:
        merged: dict[K, V] = {}
        for part in self._parts:
            merged.update(part)
        return merged

    def _make_room(self) -> None:
        count = next((count for count in _PARTS if self._size <= 2 * count**2 + _SMALL), _PARTS[-1])
        if count > self._count:
            parts: list[dict[K, V]] = [{} for _ in range(count)]
            for key, value in self._merged().items():
                parts[hash(key) % count][key] = value
            self._parts, self._count, self._own = parts, count, None


def _changed(old: dict[K, V], new: dict[K, V]) -> list[K]:
    """No Python code runs for an entry here."""
    return [*compress(new, map(is_not, new.values(), map(old.get, new))), *(old.keys() - new.keys())]


def shared(entries: Mapping[K, V]) -> SharedMap[K, V]:
    """The map itself, or else a SharedMap of its entries. A stand-in that notes reads sees all of them being read."""
    return entries if type(entries) is SharedMap else SharedMap(entries)


# ---- sets of oids by a key -----------------------------------------------------------------------

Members: TypeAlias = SharedMap[Any, "tuple[int, ...] | SharedMap[int, bool]"]
"""Sets of oids by a key. Most sets are small, and are tuples. A large one shares its memory with its earlier states."""


def members(sets: Members, key: object) -> list[int]:
    """The oids under a key, in rising order."""
    return sorted(sets.get(key, ()))


def move_member(sets: Members, oid: int, old: Iterable[object], new: Iterable[object]) -> None:
    """Put an oid under the new keys instead of the old ones. It must be under exactly those."""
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
