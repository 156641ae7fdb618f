"""Provides dictionaries of millions of keys that never block the event loop for long. PURE.

CPython resizes a full dictionary in one uninterruptible call, and frees it in one too. Each takes 150 ms for two
million keys. Code that fills a dictionary therefore calls `roomy` periodically, which replaces a large one with many
small ones.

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
"""The maximum number of keys in an unpartitioned dictionary. CPython would resize it at 87,382."""
PARTS: Final = 256
SLOTS: Final = 16_381
"""The number of hash slots. It is a prime, because an integer is its own hash, and regular keys must still spread."""
ENTRY_BYTES: Final = 50
"""The approximate memory that a dictionary uses per key."""
OWNERS: Final = bytes(int(PARTS * log2(1 + slot / SLOTS)) for slot in range(SLOTS))
"""Maps each slot to its partition. Partition sizes vary by up to a factor of two, so they resize at different times."""


class PartitionedDict[K, V](MutableMapping[K, V]):
    """A mapping whose keys are hash-partitioned across many dictionaries."""

    __slots__ = ("parts",)

    def __init__(self, items: Collection[tuple[K, V]]) -> None:
        self.parts: list[dict[K, V]] = [{} for _ in range(PARTS)]
        for key, value in each(items):
            self[key] = value

    def __del__(self) -> None:
        weight = getsizeof(self.parts[-1]) // ENTRY_BYTES  # not its length: deleted slots cost time too
        free_later(self.parts.copy(), weight)  # a copy: an iterator may still be reading the list

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def __contains__(self, key: object) -> bool:
        return key in self.parts[OWNERS[hash(key) % SLOTS]]

    def __getitem__(self, key: K) -> V:
        return self.parts[OWNERS[hash(key) % SLOTS]][key]

    def get(self, key: K, default: Any = None) -> Any:
        """Like `dict.get`."""
        return self.parts[OWNERS[hash(key) % SLOTS]].get(key, default)

    def __setitem__(self, key: K, value: V) -> None:
        self.parts[OWNERS[hash(key) % SLOTS]][key] = value

    def __delitem__(self, key: K) -> None:
        del self.parts[OWNERS[hash(key) % SLOTS]][key]

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(map(each, self.parts))


def roomy[K, V](table: MutableMapping[K, V]) -> MutableMapping[K, V]:
    """Return a table to which a few thousand keys can be added without a long resize.

    That is `table` itself, or a partitioned copy if it is a large `dict`. The copy does not preserve insertion order.
    """
    return PartitionedDict(table.items()) if type(table) is dict and len(table) > KEYS_MAX else table


def table_for(count: int) -> MutableMapping[Any, Any]:
    """Return an empty table that is suitable for about `count` keys."""
    return {} if count <= KEYS_MAX else PartitionedDict(())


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
    """Like `set(keys)`, but yields periodically."""
    iterator = iter(keys)
    found: MutableMapping[K, None] = dict.fromkeys(islice(iterator, ROWS))
    while batch := dict.fromkeys(islice(iterator, ROWS)):
        found.update(batch)
        found = roomy(found)
        yield_point()
    return found
