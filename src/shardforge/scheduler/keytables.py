"""Provides a key-value table that never blocks the event loop for long and never yields. PURE.

It is used for tables that sessions share or that a transaction fills. CPython resizes a large dictionary in one long
call. So the table starts as a single dictionary, and once that is full, further keys overflow into the many small
dictionaries of a `hashtables.PartitionedDict`. Unlike `hashtables.roomy`, it never moves keys and never yields, so no
other task can change it between a caller's read and write.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from typing import Any, Final, final

from shardforge import limits
from shardforge.scheduler.hashtables import OWNERS, SLOTS, PartitionedDict

KEYS_MAX: Final = limits.declare(__name__, "KEYS_MAX", 40_000, small=8)
"""The maximum number of keys in the first dictionary. CPython would resize it at 43,691."""
_NO_PARTS: Final[list[Any]] = []


def _partition_index(key: object) -> int:
    return OWNERS[hash(key) % SLOTS]


@final
class KeyTable[V]:
    """Values by key. Insertion order is preserved unless the table has held more than KEYS_MAX keys."""

    __slots__ = ("_divided", "_first", "_further", "_parts")

    def __init__(self) -> None:
        self._first: dict[bytes, V] = {}
        self._divided: PartitionedDict[bytes, V] | None = None
        self._parts: list[dict[bytes, V]] = _NO_PARTS
        """The partitions of `_divided`, cached here for faster access from compiled code."""
        self._further = 0
        """The number of keys in `_parts`."""

    def _dict_for(self, key: bytes) -> dict[bytes, V]:
        """The dictionary that contains the key, or the first one if the key is absent."""
        if self._further:
            part = self._parts[_partition_index(key)]
            if key in part:
                return part
        return self._first

    def parts(self) -> list[dict[bytes, V]]:
        """The dictionaries that currently make up the table."""
        return [self._first, *self._parts]

    def __len__(self) -> int:
        return len(self._first) + self._further

    def __bool__(self) -> bool:
        return len(self._first) + self._further > 0

    def __contains__(self, key: object) -> bool:
        return key in self._first or (self._further > 0 and key in self._parts[_partition_index(key)])

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._first) if self._divided is None else chain.from_iterable(self.parts())

    def items(self) -> Iterable[tuple[bytes, V]]:
        """Like `dict.items`. The table must not change during the iteration."""
        if self._divided is None:
            return self._first.items()
        return chain.from_iterable([part.items() for part in self.parts()])

    def __getitem__(self, key: bytes) -> V:
        return self._dict_for(key)[key]

    def get(self, key: bytes) -> V | None:
        """The key's value, or None if the key is absent."""
        home = self._dict_for(key)
        return home.get(key) if len(home) else None

    def pairs(self, keys: Iterable[bytes]) -> list[tuple[bytes, V]]:
        """Return each key with its value. All the keys must be present."""
        return [(key, self._dict_for(key)[key]) for key in keys]

    def has_any(self, keys: Collection[bytes]) -> bool:
        """Whether any of the keys is present."""
        if self._divided is None:
            return len(self._first) > 0 and not self._first.keys().isdisjoint(keys)
        return any(key in self for key in keys)

    def __setitem__(self, key: bytes, value: V) -> None:
        first = self._first
        if len(first) < KEYS_MAX or key in first:
            self._dict_for(key)[key] = value
            return
        if self._divided is None:
            divided: PartitionedDict[bytes, V] = PartitionedDict(())
            self._divided, self._parts = divided, divided.parts
        part = self._parts[_partition_index(key)]
        before = len(part)
        part[key] = value
        self._further += len(part) - before

    def set_all(self, keys: Iterable[bytes], value: V) -> None:
        """Set each of the keys to this value."""
        for key in keys:
            self[key] = value

    def __delitem__(self, key: bytes) -> None:
        home = self._dict_for(key)
        del home[key]
        if home is not self._first:
            self._further -= 1
        if self._divided is not None and not self._further and len(self._first) < KEYS_MAX // 2:
            self._divided, self._parts = None, _NO_PARTS  # not earlier, or a full table would keep recreating them

    def pop(self, key: bytes) -> V | None:
        """Remove a key and return its value, or None if it is absent."""
        if self._divided is None:
            return self._first.pop(key, None)
        if key not in self:
            return None
        value = self[key]
        del self[key]
        return value

    def clear(self) -> None:
        """Remove all keys. A large table is freed incrementally."""
        self._first, self._divided, self._parts, self._further = {}, None, _NO_PARTS, 0
