"""A table by key that sessions share, or that a transaction fills, and that never keeps the event loop. PURE.

It is one dictionary while it is small. Keys that find this one full go to the many of a `hashtables.Divided`. Unlike
`hashtables.roomy`, it moves no key and never yields, so whoever holds it may rely on what it has just read.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from typing import Any, Final, final

from shardforge import limits
from shardforge.scheduler.hashtables import OWNERS, SLOTS, Divided

KEYS_MAX: Final = limits.declare(__name__, "KEYS_MAX", 40_000, small=8)
"""The most keys of the first dictionary. It would be resized at 43,691."""
_NO_PARTS: Final[list[Any]] = []


def _owner(key: object) -> int:
    return OWNERS[hash(key) % SLOTS]


@final
class KeyTable[V]:
    """Values by key. They keep the order in which they came, unless there have been more than KEYS_MAX."""

    __slots__ = ("_divided", "_first", "_further", "_parts")

    def __init__(self) -> None:
        self._first: dict[bytes, V] = {}
        self._divided: Divided[bytes, V] | None = None
        self._parts: list[dict[bytes, V]] = _NO_PARTS
        """The parts of `_divided`, which compiled code reaches quicker here."""
        self._further = 0
        """How many keys they have."""

    def _home(self, key: bytes) -> dict[bytes, V]:
        """The dictionary that has the key; the first one if none has it."""
        if self._further:
            part = self._parts[_owner(key)]
            if key in part:
                return part
        return self._first

    def parts(self) -> list[dict[bytes, V]]:
        """The dictionaries that it is made of now."""
        return [self._first, *self._parts]

    def __len__(self) -> int:
        return len(self._first) + self._further

    def __bool__(self) -> bool:
        return len(self._first) + self._further > 0

    def __contains__(self, key: object) -> bool:
        return key in self._first or (self._further > 0 and key in self._parts[_owner(key)])

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._first) if self._divided is None else chain.from_iterable(self.parts())

    def items(self) -> Iterable[tuple[bytes, V]]:
        """As a dictionary's: it must not change while they are read."""
        if self._divided is None:
            return self._first.items()
        return chain.from_iterable([part.items() for part in self.parts()])

    def __getitem__(self, key: bytes) -> V:
        return self._home(key)[key]

    def get(self, key: bytes) -> V | None:
        """The key's value; None if it has none."""
        home = self._home(key)
        return home.get(key) if len(home) else None

    def pairs(self, keys: Iterable[bytes]) -> list[tuple[bytes, V]]:
        """Each of the keys with its value. All of them must be here."""
        return [(key, self._home(key)[key]) for key in keys]

    def has_any(self, keys: Collection[bytes]) -> bool:
        """Whether one of the keys is here."""
        if self._divided is None:
            return len(self._first) > 0 and not self._first.keys().isdisjoint(keys)
        return any(key in self for key in keys)

    def __setitem__(self, key: bytes, value: V) -> None:
        first = self._first
        if len(first) < KEYS_MAX or key in first:
            self._home(key)[key] = value
            return
        if self._divided is None:
            divided: Divided[bytes, V] = Divided(())
            self._divided, self._parts = divided, divided.parts
        part = self._parts[_owner(key)]
        before = len(part)
        part[key] = value
        self._further += len(part) - before

    def set_all(self, keys: Iterable[bytes], value: V) -> None:
        """Give each of the keys this value."""
        for key in keys:
            self[key] = value

    def __delitem__(self, key: bytes) -> None:
        home = self._home(key)
        del home[key]
        if home is not self._first:
            self._further -= 1
        if self._divided is not None and not self._further and len(self._first) < KEYS_MAX // 2:
            self._divided, self._parts = None, _NO_PARTS  # not earlier: a table that stays full would make them anew

    def pop(self, key: bytes) -> V | None:
        """Remove a key, if it is here; its value."""
        if self._divided is None:
            return self._first.pop(key, None)
        if key not in self:
            return None
        value = self[key]
        del self[key]
        return value

    def clear(self) -> None:
        """Remove all keys. Many are freed little by little."""
        self._first, self._divided, self._parts, self._further = {}, None, _NO_PARTS, 0
