"""Lists frozen objects a few at a time, and thaws chosen ones. The module `gc` can do either only for all at once.

CPython keeps the objects of a generation in a ring. The two words before each object point to its neighbours, and the
ring's head lies in the interpreter's state. This module reads one of those words, and never writes one.
"""

from __future__ import annotations

import ctypes
import gc
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

_WORD: Final = ctypes.sizeof(ctypes.c_size_t)
_FLAGS: Final = 3
"""The collector keeps flags in these bits of a pointer."""
_STATE_BYTES: Final = 1 << 15
"""The heads of all rings lie in this first part of the interpreter's state, and no object does."""
_PORTION: Final = 256
_PORTION_MAX: Final = 4096

_state: Final[int] = ctypes.PYFUNCTYPE(ctypes.c_void_p)(("PyInterpreterState_Get", ctypes.pythonapi))()
_by_address: Final = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)
_untrack: Final = _by_address(("PyObject_GC_UnTrack", ctypes.pythonapi))
_track: Final = _by_address(("PyObject_GC_Track", ctypes.pythonapi))


def freeze_and_list() -> Iterator[list[object]]:
    """Freeze all objects now. The result gives those that still live, in portions, except for tuples.

    Other code may run between two portions. Tuples are left out because Python cannot enlarge one that is still being
    filled while somebody else holds it. A cycle always has a member of another type.
    """
    assert HAS_RINGS, "the caller has asked"
    gc.freeze()
    last: list[object] = []
    gc.freeze()
    return _portions_before(last)


def _portions_before(current: object) -> Iterator[list[object]]:
    address = ctypes.c_size_t()
    addressed = ctypes.py_object.from_buffer(address)
    portion: list[object] = []
    passed = 0
    while True:
        link = ctypes.c_size_t.from_address(id(current) - _WORD)
        # Nothing is called from here until `current` holds the neighbour, so no other thread can free it meanwhile.
        before = link.value & ~_FLAGS
        if not before or _state <= before < _state + _STATE_BYTES:
            break
        address.value = before + 2 * _WORD
        current = addressed.value
        passed += 1
        if issubclass(type(current), tuple):
            continue
        portion.append(current)
        # The walk avoids resting on a list, because `scheduler/freeing.py` may take that out of the ring meanwhile.
        if passed >= (_PORTION_MAX if issubclass(type(current), list) else _PORTION):
            yield portion
            portion, passed = [], 0
    yield portion


def thaw(objects: Sequence[object]) -> None:
    """Make objects young again. Each of them must be tracked by the collector, or have been so before."""
    addresses, was_enabled = list(map(id, objects)), gc.isenabled()
    # Tracking an object twice is fatal, and other code may track one that it finds untracked. So no Python code may
    # run between the two calls: neither a loop nor the finalizers of a collection.
    gc.disable()
    deque(zip(map(_untrack, addresses), map(_track, addresses), strict=True), maxlen=0)
    if was_enabled:
        gc.enable()


def _is_layout_known() -> bool:
    """Whether the two youngest objects are linked to each other and to a head as described. No pointer is followed."""
    if sys.getsizeof([]) - [].__sizeof__() != 2 * _WORD:  # a Python without the GIL keeps no rings
        return False
    pair: list[list[object]] = [[], []]
    first, last = (id(one) - 2 * _WORD for one in pair)
    after, before = ctypes.c_size_t.from_address(last), ctypes.c_size_t.from_address(last + _WORD)
    thaw(pair)
    return before.value & ~_FLAGS == first and _state <= after.value < _state + _STATE_BYTES


HAS_RINGS: Final = any(_is_layout_known() for _ in range(10))
"""Whether this module can be used. One check may fail because another thread makes an object meanwhile."""
