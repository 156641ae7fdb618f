"""Dictionaries of millions of keys that do not keep the event loop (`turns`). PURE.

A dictionary that is full moves all its keys in one call, and it is freed in one: 150 ms each for two million keys. So
whoever fills one asks for room now and then, and gets many small dictionaries in the place of a large one.

    table = roomy(table)
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, MutableMapping
from itertools import chain, islice
from math import log2
from sys import getsizeof
from typing import Any, Final

from shardforge import limits
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import ROWS, each, free_later, yield_point

KEYS_MAX: Final = limits.declare(__name__, "KEYS_MAX", 80_000, small=8)
"""The most keys of one dictionary. It would be resized at 87,382."""
PARTS: Final = 256
SLOTS: Final = 16_381
"""A prime, because the hash of an integer is the integer."""
ENTRY_BYTES: Final = 50
"""About what a dictionary takes for a key."""
OWNERS: Final = bytes(int(PARTS * log2(1 + slot / SLOTS)) for slot in range(SLOTS))
"""The part of each slot. The last part has twice as many slots as the first, so they are full one after another."""


class Divided[K, V](MutableMapping[K, V]):
    """Dictionaries among which keys are divided by their hashes."""

    __slots__ = ("parts",)

    def __init__(self, items: Collection[tuple[K, V]]) -> None:
        self.parts: list[dict[K, V]] = [{} for _ in range(PARTS)]
        for key, value in each(items):
            self[key] = value

    def __del__(self) -> None:
        weight = getsizeof(self.parts[-1]) // ENTRY_BYTES  # not its length: the places of removed keys take time too
        free_later(self.parts.copy(), weight)  # a copy: an iterator may still go over the list

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def __contains__(self, key: object) -> bool:
        return key in self.parts[OWNERS[hash(key) % SLOTS]]

    def __getitem__(self, key: K) -> V:
        return self.parts[OWNERS[hash(key) % SLOTS]][key]

    def get(self, key: K, default: Any = None) -> Any:
        """As a dictionary's."""
        return self.parts[OWNERS[hash(key) % SLOTS]].get(key, default)

    def __setitem__(self, key: K, value: V) -> None:
        self.parts[OWNERS[hash(key) % SLOTS]][key] = value

    def __delitem__(self, key: K) -> None:
        del self.parts[OWNERS[hash(key) % SLOTS]][key]

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(map(each, self.parts))


def roomy[K, V](table: MutableMapping[K, V]) -> MutableMapping[K, V]:
    """The table, or one with the same items in another order, so that some thousand keys can be added quickly."""
    return Divided(table.items()) if type(table) is dict and len(table) > KEYS_MAX else table


def table_for(count: int) -> MutableMapping[Any, Any]:
    """An empty table that will get about `count` keys."""
    return {} if count <= KEYS_MAX else Divided(())


def distinct[K](keys: Collection[K]) -> list[K]:
    """`list(dict.fromkeys(keys))`."""
    if len(keys) <= ROWS:
        return list(dict.fromkeys(keys))
    seen = table_for(len(keys))
    found: list[K] = Pile()
    for key in each(keys):
        if key not in seen:
            seen[key] = None
            found.append(key)
    return found


def key_set[K](keys: Iterable[K]) -> MutableMapping[K, None]:
    """`set(keys)`, yielding now and then."""
    left = iter(keys)
    found: MutableMapping[K, None] = dict.fromkeys(islice(left, ROWS))
    while some := dict.fromkeys(islice(left, ROWS)):
        found.update(some)
        found = roomy(found)
        yield_point()
    return found
