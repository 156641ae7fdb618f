"""Lists frozen objects incrementally, and thaws selected ones. The `gc` module can do both only for all at once.

An object is *frozen* if `gc.freeze` has excluded it from collections, and *thawing* undoes that. `cycles` uses this
module to free garbage among frozen objects without a long pause.

CPython keeps the objects of each generation in a circular linked list, called a ring here. The two words before each
object point to its neighbours, and the ring's head is in the interpreter state. This module walks the ring by reading
the backward pointers through ctypes, and never writes to either word.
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
"""All ring heads are within this many bytes of the start of the interpreter state, and no object is."""
_CHUNK_SIZE: Final = 256
_CHUNK_SIZE_MAX: Final = 4096

_state: Final[int] = ctypes.PYFUNCTYPE(ctypes.c_void_p)(("PyInterpreterState_Get", ctypes.pythonapi))()
_by_address: Final = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)
_untrack: Final = _by_address(("PyObject_GC_UnTrack", ctypes.pythonapi))
_track: Final = _by_address(("PyObject_GC_Track", ctypes.pythonapi))


def freeze_and_list() -> Iterator[list[object]]:
    """Freeze all objects now, and return an iterator over batches of those that are still alive, except tuples.

    Other code may run between batches. Tuples are skipped because Python cannot resize a tuple under construction while
    something else references it. A cycle always contains an object of another type.
    """
    assert HAS_RINGS, "the caller must check HAS_RINGS"
    gc.freeze()
    last: list[object] = []
    gc.freeze()
    return _chunks_before(last)


def _chunks_before(current: object) -> Iterator[list[object]]:
    address = ctypes.c_size_t()
    addressed = ctypes.py_object.from_buffer(address)
    chunk: list[object] = []
    visited = 0
    while True:
        link = ctypes.c_size_t.from_address(id(current) - _WORD)
        # No calls are made until `current` references the neighbour, so no other thread can free it in between.
        previous = link.value & ~_FLAGS
        if not previous or _state <= previous < _state + _STATE_BYTES:
            break
        address.value = previous + 2 * _WORD
        current = addressed.value
        visited += 1
        if issubclass(type(current), tuple):
            continue
        chunk.append(current)
        # Avoid pausing on a list, because `scheduler/freeing.py` could remove it from the ring during the pause.
        if visited >= (_CHUNK_SIZE_MAX if issubclass(type(current), list) else _CHUNK_SIZE):
            yield chunk
            chunk, visited = [], 0
    yield chunk


def thaw(objects: Sequence[object]) -> None:
    """Move objects back to the young generation. Each must be tracked by the collector, now or previously."""
    addresses, was_enabled = list(map(id, objects)), gc.isenabled()
    # Tracking an object twice is fatal, and other code can track an object that it finds untracked. So no Python code
    # may run between the two calls, including a loop or the finalizers of a collection.
    gc.disable()
    deque(zip(map(_untrack, addresses), map(_track, addresses), strict=True), maxlen=0)
    if was_enabled:
        gc.enable()


def _is_layout_known() -> bool:
    """Check that two new objects link to each other and to a ring head as expected, without following any pointer."""
    if sys.getsizeof([]) - [].__sizeof__() != 2 * _WORD:  # free-threaded Python has no rings
        return False
    pair: list[list[object]] = [[], []]
    first, last = (id(one) - 2 * _WORD for one in pair)
    after, before = ctypes.c_size_t.from_address(last), ctypes.c_size_t.from_address(last + _WORD)
    thaw(pair)
    return before.value & ~_FLAGS == first and _state <= after.value < _state + _STATE_BYTES


HAS_RINGS: Final = any(_is_layout_known() for _ in range(10))
"""Whether this module can be used. A single check can fail if another thread allocates an object concurrently."""
