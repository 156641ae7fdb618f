"""Containers for large JSON arrays and objects, which can be processed without blocking the event loop. PURE.

A container is *long* if it has many items or was parsed from a long text. It is then a `LongList` or a `LongObject`,
which code reads like an ordinary list or dictionary. Iterating over one yields to the event loop periodically (see
`turns`). Long containers and their contents are also freed incrementally, so subtrees, modified copies and the partial
results of a cancelled statement need no special handling.

    list_of(items)          list(items), or a LongList if there are many
    like(tree, items)       a list derived from another container, which is long if that container is
    object_of(pairs)        dict(pairs) for a list of pairs in `json_key_order`, or a LongObject
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Final

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import ROWS, free_tree_later, yield_point

MANY: Final = 1024
"""A container with more items than this is long, unless it was parsed from a short text."""


def json_key_order(key: str) -> tuple[int, str]:
    """The sort key of jsonb object keys: by length in bytes, then bytewise, which equals code point order."""
    return len(key) if key.isascii() else len(sliced.encoded(key)), key


class LongList[T](list[T]):
    """A list of many items, or of large ones."""

    __slots__ = ()

    def __init__(self, items: Iterable[T] = ()) -> None:
        remaining = iter(items)
        while batch := list(islice(remaining, ROWS)):
            self.extend(batch)
            yield_point()

    def __del__(self) -> None:
        if self:
            free_tree_later(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return LongList, (), None, iter(self)

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(sliced.slices(self, ROWS))

    def __contains__(self, item: object) -> bool:
        return any(item in batch for batch in sliced.slices(self, ROWS))


class LongObject(dict[str, Any]):
    """An immutable JSON object with its keys in `json_key_order`.

    A dictionary rehashes all of its keys in one uninterruptible call when it grows. The underlying dict therefore stays
    empty, and keys are found in a list by binary search. The class derives from `dict` so that a single fast
    `isinstance` check recognizes objects of any size.
    """

    __slots__ = ("_keys", "_values")

    def __init__(self, keys: LongList[str], values: LongList[Any]) -> None:
        self._keys = keys
        self._values = values

    def _place(self, key: str) -> tuple[int, bool]:
        """Return the position at which a key belongs, and whether it is present."""
        at = bisect_left(self._keys, json_key_order(key), key=json_key_order)
        return at, at < len(self._keys) and self._keys[at] == key

    def __reduce__(self) -> tuple[Any, ...]:
        return LongObject, (self._keys, self._values)

    def __len__(self) -> int:
        return len(self._keys)

    def __iter__(self) -> Iterator[str]:
        return iter(self._keys)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._place(key)[1]

    def __getitem__(self, key: str) -> Any:
        at, found = self._place(key)
        if not found:
            raise KeyError(key)
        return self._values[at]

    def get(self, key: str, default: Any = None) -> Any:
        """Like `dict.get`."""
        at, found = self._place(key)
        return self._values[at] if found else default

    def keys(self) -> Any:
        """An iterator, not a view."""
        return iter(self._keys)

    def values(self) -> Any:
        """An iterator, not a view."""
        return iter(self._values)

    def items(self) -> Any:
        """An iterator, not a view."""
        return zip(self._keys, self._values, strict=True)

    def with_member(self, key: str, value: Any) -> LongObject:
        """Return a copy in which `key` has this value."""
        at, found = self._place(key)
        return LongObject(
            _long_spliced(self._keys, at, at + found, (key,)), _long_spliced(self._values, at, at + found, (value,))
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, dict) and dict(self.items()) == dict(other.items())

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = None

    def __repr__(self) -> str:
        return repr(dict(self.items()))


def is_long(tree: object) -> bool:
    """Whether a value is a long container."""
    return type(tree) is LongList or type(tree) is LongObject


def list_of[T](items: Iterable[T]) -> list[T]:
    """`list(items)`, or a `LongList` if there are many."""
    remaining = iter(items)
    first = list(islice(remaining, MANY + 1))
    return first if len(first) <= MANY else LongList(chain(first, remaining))


def like[T](tree: object, items: Iterable[T]) -> list[T]:
    """`list(items)` for items derived from the container `tree`, or a `LongList` if that container is long."""
    return LongList(items) if is_long(tree) else list(items)


def object_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """`dict(pairs)`, or a `LongObject` for a `LongList`. The keys must be unique and in `json_key_order`."""
    if type(pairs) is not LongList:
        return dict(pairs)
    return LongObject(LongList(map(itemgetter(0), pairs)), LongList(map(itemgetter(1), pairs)))


def spliced[T](items: list[T], start: int, end: int, *new: T) -> list[T]:
    """Return a copy with `items[start:end]` replaced by `new`."""
    if type(items) is LongList:
        return _long_spliced(items, start, end, new)
    return [*items[:start], *new, *items[end:]]


def _long_spliced[T](items: list[T], start: int, end: int, new: Iterable[T]) -> LongList[T]:
    return LongList(chain(islice(items, start), new, islice(items, end, None)))
