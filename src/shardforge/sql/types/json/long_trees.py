"""The arrays and objects of long documents, which do not keep the event loop (`turns`). PURE.

A container with many items, or with a long text, is a `LongList` or a `LongObject`. Code reads them as lists and
dictionaries. They yield when it goes over them, and are freed little by little with all that is in them. So a part
of a document, a changed copy and what a cancelled statement has half built need no care of their own.

    list_of(items)          list(items), or a LongList of many
    like(tree, items)       the same for what is made of another container: that of a long one is long too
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
"""A container with more items is long, unless a short text has it."""


def json_key_order(key: str) -> tuple[int, str]:
    """The order of object keys in jsonb: by length in bytes, then bytewise, which is the order of their characters."""
    return len(key) if key.isascii() else len(sliced.encoded(key)), key


class LongList[T](list[T]):
    """A list of many items, or of large ones."""

    __slots__ = ()

    def __init__(self, items: Iterable[T] = ()) -> None:
        left = iter(items)
        while some := list(islice(left, ROWS)):
            self.extend(some)
            yield_point()

    def __del__(self) -> None:
        if self:
            free_tree_later(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return LongList, (), None, iter(self)

    def __iter__(self) -> Iterator[T]:
        return chain.from_iterable(sliced.slices(self, ROWS))

    def __contains__(self, item: object) -> bool:
        return any(item in some for some in sliced.slices(self, ROWS))


class LongObject(dict[str, Any]):
    """An object that cannot be changed, with its keys in `json_key_order`.

    A dictionary moves all its keys in one call when it is full. So this one stays empty, and keys are found in a list
    by bisection. It derives from `dict` so that one quick `isinstance` tells objects of any size from other values.
    """

    __slots__ = ("_keys", "_values")

    def __init__(self, keys: LongList[str], values: LongList[Any]) -> None:
        self._keys = keys
        self._values = values

    def _place(self, key: str) -> tuple[int, bool]:
        """Where a key belongs, and whether it is there."""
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
        """As a dictionary's."""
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
        """A copy in which a key has this value."""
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
    """`list(items)`."""
    left = iter(items)
    first = list(islice(left, MANY + 1))
    return first if len(first) <= MANY else LongList(chain(first, left))


def like[T](tree: object, items: Iterable[T]) -> list[T]:
    """`list(items)`, for items that are made of those of a container."""
    return LongList(items) if is_long(tree) else list(items)


def object_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """`dict(pairs)`, for pairs in `json_key_order` that have each key once."""
    if type(pairs) is not LongList:
        return dict(pairs)
    return LongObject(LongList(map(itemgetter(0), pairs)), LongList(map(itemgetter(1), pairs)))


def spliced[T](items: list[T], start: int, end: int, *new: T) -> list[T]:
    """A copy with other items in the place of `items[start:end]`."""
    if type(items) is LongList:
        return _long_spliced(items, start, end, new)
    return [*items[:start], *new, *items[end:]]


def _long_spliced[T](items: list[T], start: int, end: int, new: Iterable[T]) -> LongList[T]:
    return LongList(chain(islice(items, start), new, islice(items, end, None)))
