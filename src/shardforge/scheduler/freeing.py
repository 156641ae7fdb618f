"""Frees large containers about a millisecond at a time. CPython would free each in one uninterruptible call.

The scheduler (`slices`) advances these generators by one step per time slice. `freed_rows` empties a list from its end.
`freed_trees` takes nested objects apart, using a list of the objects that are still to be freed.
"""

from __future__ import annotations

import ctypes
import gc
from collections.abc import Iterator
from sys import getrefcount
from typing import Any, Final

FREE_BATCH_ROWS: Final = 10_000
"""The number of rows that can be freed in about a millisecond."""
TREE_STEPS: Final = FREE_BATCH_ROWS // 4
"""The number of objects in a tree that can be freed in the same time."""
_ITEMS: Final = 64
"""The number of items removed from a container in one step."""


_untrack = ctypes.pythonapi.PyObject_GC_UnTrack
_untrack.argtypes, _untrack.restype = (ctypes.py_object,), None


def untrack(rows: list[Any]) -> None:
    """Hide a list that is being freed from the garbage collector.

    A list that its finalizer resurrects returns to the young generation. Every following young collection would visit
    all its items, which are scattered across memory. That takes 60 to 100 ms for a million.
    """
    _untrack(rows)


def freed_rows(rows: list[Any], batch_size: int) -> Iterator[None]:
    while rows:
        del rows[-batch_size:]
        yield


def freed_trees(pending: list[Any]) -> Iterator[None]:
    while pending:
        for _ in range(TREE_STEPS):
            if pending:
                _free_last(pending)
        yield


def _references(pending: list[Any]) -> int:
    return getrefcount(pending[-1])


_SOLE_REFCOUNT: Final = _references([object()])
"""The reference count of an item that only its list references.

It is measured, because compiled code may count differently.
"""


def _free_last(pending: list[Any]) -> None:
    """Take a few items out of the last container, and free it once it is empty. A shared container is left intact."""
    is_shared = _references(pending) > _SOLE_REFCOUNT
    item = pending.pop()
    if is_shared:
        return
    if isinstance(item, list):
        tail = item[-_ITEMS:]
        del item[-_ITEMS:]
        if len(tail) == _ITEMS:
            pending.append(item)
        pending.extend(tail)
    elif type(item) is dict:
        if len(item) <= _ITEMS:
            pending.extend(item.values())
        else:
            pending.append(item)
            pending.extend([item.popitem() for _ in range(_ITEMS)])
    elif type(item) is tuple:
        pending.extend(item)
    # An object with a finalizer frees its own contents.
    elif gc.is_tracked(item) and not hasattr(type(item), "__del__"):
        pending.extend(gc.get_referents(item))
