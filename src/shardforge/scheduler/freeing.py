"""Large containers that are freed a millisecond at a time. CPython frees one in a single call."""

from __future__ import annotations

import ctypes
import gc
from collections.abc import Iterator
from sys import getrefcount
from typing import Any, Final

FREED_AT_ONCE: Final = 10_000
"""Rows whose end takes about a millisecond."""
TREE_STEPS: Final = FREED_AT_ONCE // 4
"""Objects of a tree whose end takes as long."""
_ITEMS: Final = 64
"""Items that a container gives up at a time."""


_untrack = ctypes.pythonapi.PyObject_GC_UnTrack
_untrack.argtypes, _untrack.restype = (ctypes.py_object,), None


def untrack(rows: list[Any]) -> None:
    """Keep the garbage collector out of a list that is being freed.

    A list that its finalizer hands over counts as young again. Each of the next looks through young objects would visit
    all its items, which lie all over the memory: 60 to 100 ms for a million.
    """
    _untrack(rows)


def freed_rows(rows: list[Any], at_once: int) -> Iterator[None]:
    while rows:
        del rows[-at_once:]
        yield


def freed_trees(left: list[Any]) -> Iterator[None]:
    while left:
        for _ in range(TREE_STEPS):
            if left:
                _free_last(left)
        yield


def _references(left: list[Any]) -> int:
    return getrefcount(left[-1])


_ALONE: Final = _references([object()])
"""The count for an item that only its list has. It is measured, because compiled code may count otherwise."""


def _free_last(left: list[Any]) -> None:
    """A container gives up a few items at a time, and goes when it is empty. One that others have stays as it is."""
    others = _references(left) > _ALONE
    item = left.pop()
    if others:
        return
    if isinstance(item, list):
        some = item[-_ITEMS:]
        del item[-_ITEMS:]
        if len(some) == _ITEMS:
            left.append(item)
        left.extend(some)
    elif type(item) is dict:
        if len(item) <= _ITEMS:
            left.extend(item.values())
        else:
            left.append(item)
            left.extend([item.popitem() for _ in range(_ITEMS)])
    elif type(item) is tuple:
        left.extend(item)
    elif gc.is_tracked(item) and not hasattr(type(item), "__del__"):  # one that has it takes care of itself
        left.extend(gc.get_referents(item))
