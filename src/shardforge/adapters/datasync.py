"""Runs fdatasync on libuv's thread pool, which does not need the GIL.

A Python thread must reacquire the GIL after each system call. The thread that serves clients holds the GIL, and wakes
the waiter on each event loop iteration. These handoffs cost a tenth of that thread's time, and more on the other core.
libuv, inside uvloop, has its own pool for file operations, and delivers their results as loop events. uvloop exposes
its `uv_loop_t` and exports libuv's functions, which this module calls through ctypes.

Source: libuv's documentation, "File system operations" and "Thread pool work scheduling".
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from shardforge.ports import Synced

UV_FS: Final = 6
"""The `uv_req_type` of file system requests."""


@dataclass(slots=True)
class _HandOver:
    """A group of syncs that were started together."""

    done: Synced
    left: int
    errors: dict[int, OSError]


_under_way: Final[dict[int, tuple[LoopDatasync, _HandOver, int, _Request]]] = {}
"""In-flight requests by address, each with its owner, its group, its file descriptor and its memory.

This is global because libuv uses the memory and calls back even if nothing else references the loop any more.
"""


class _Request(ctypes.Structure):
    """The public fields of `uv_fs_t` up to `result`. Their layout is the same in every libuv 1.x."""

    _fields_ = (
        ("data", ctypes.c_void_p),
        ("type", ctypes.c_int),
        ("reserved", ctypes.c_void_p * 6),
        ("fs_type", ctypes.c_int),
        ("loop", ctypes.c_void_p),
        ("callback", ctypes.c_void_p),
        ("result", ctypes.c_ssize_t),
    )


class LoopDatasync:
    """Runs fdatasync for one event loop. Create it with `of`, and use it only on the loop's thread."""

    def __init__(self, library: ctypes.PyDLL, loop: asyncio.AbstractEventLoop, pointer: int) -> None:
        self._library = library
        self._loop = loop
        self._pointer = pointer
        library.uv_fs_fdatasync.argtypes = [
            ctypes.c_void_p,
            ctypes.c_void_p,
            ctypes.c_int,
            ctypes.c_void_p,
        ]
        library.uv_fs_req_cleanup.argtypes = [ctypes.c_void_p]
        library.uv_req_size.restype = ctypes.c_size_t
        self._size = library.uv_req_size(UV_FS)
        self._spare: list[_Request] = []
        self._callback = ctypes.CFUNCTYPE(None, ctypes.c_void_p)(self._done)

    @classmethod
    def of(cls, loop: asyncio.AbstractEventLoop) -> LoopDatasync | None:
        """Return an instance for `loop`, or None if it is not a uvloop loop or its libuv has an unexpected layout."""
        try:
            from uvloop import loop as uv

            if not isinstance(loop, uv.Loop):  # uvloop does not check the argument's type
                return None
            capsule = uv.libuv_get_loop_t_ptr(loop)
            pointer = ctypes.pythonapi.PyCapsule_GetPointer
            pointer.restype, pointer.argtypes = ctypes.c_void_p, [ctypes.py_object, ctypes.c_char_p]
            found = cls(ctypes.PyDLL(uv.__file__), loop, pointer(capsule, None))
        except ImportError, AttributeError, TypeError, OSError:
            return None
        return found if found._is_layout_known() else None

    def _is_layout_known(self) -> bool:
        """Verify the layout of `_Request` by making a request that fails immediately and checking its fields."""
        memory = ctypes.create_string_buffer(self._size)
        status = self._library.uv_fs_fdatasync(self._pointer, memory, -1, None)
        request = _Request.from_buffer(memory)
        known = request.type == UV_FS and request.loop == self._pointer
        return bool(known and status == request.result == -errno.EBADF)

    def begin(self, descriptors: Sequence[int], done: Synced) -> None:
        """Start syncing files. Each gets its own request, because a single thread would sync them sequentially."""
        syncs = _HandOver(done, len(descriptors), {})
        for descriptor in descriptors:
            request = self._spare.pop() if self._spare else _Request.from_buffer(bytearray(self._size))
            address = ctypes.addressof(request)
            _under_way[address] = self, syncs, descriptor, request
            if error_code := self._library.uv_fs_fdatasync(self._pointer, address, descriptor, self._callback):
                request.result = error_code
                self._done(address)

    def _done(self, address: Any) -> None:
        _, syncs, descriptor, request = _under_way.pop(address)
        if result := request.result:
            syncs.errors[descriptor] = OSError(-result, os.strerror(-result))
        self._library.uv_fs_req_cleanup(address)
        self._spare.append(request)
        syncs.left -= 1
        if not syncs.left and not self._loop.is_closed():
            self._loop.call_soon(syncs.done, syncs.errors)
