"""Clocks, sleep, randomness and sockets that keep working when a user's test mocks the standard library.

An embedded node shares its process with such tests. `mock.patch` and pytest-socket replace a module attribute, so this
module takes its references at import time. That is not enough for clocks: freezegun also replaces every module's
reference to Python's usual clocks, and time-machine replaces the wall clock inside the interpreter. The clocks here
therefore call `clock_gettime`, and the wall clock calls it directly in the C library.
"""

from __future__ import annotations

import _queue
import _thread
import ctypes
import queue
from asyncio import sleep  # noqa: TID251
from collections.abc import Callable
from functools import partial
from socket import socket as Socket  # noqa: N812  # it is a class
from time import CLOCK_MONOTONIC, CLOCK_REALTIME, CLOCK_THREAD_CPUTIME_ID, clock_gettime
from types import BuiltinFunctionType
from typing import Final
from uuid import uuid4

__all__ = ["Socket", "accept", "perf_counter", "require_threads", "sleep", "thread_time", "uuid4", "wall_ns"]

perf_counter: Final[Callable[[], float]] = partial(clock_gettime, CLOCK_MONOTONIC)
thread_time: Final[Callable[[], float]] = partial(clock_gettime, CLOCK_THREAD_CPUTIME_ID)

_Timespec: Final = ctypes.c_long * 2
_libc_clock: Final = ctypes.PyDLL(None).clock_gettime  # CDLL would release the GIL on each call


def wall_ns() -> int:
    """Nanoseconds since 1970-01-01 UTC. It costs several times as much as `time.time_ns`."""
    now = _Timespec()
    _libc_clock(CLOCK_REALTIME, now)
    return int(now[0] * 1_000_000_000 + now[1])


def require_threads() -> None:
    """Raise RuntimeError if threads or their queues are monkey-patched with greenlets, which would hang a node."""
    if not isinstance(_thread.get_ident, BuiltinFunctionType) or queue.SimpleQueue is not _queue.SimpleQueue:
        raise RuntimeError(
            "a node inside this process needs real threads, which gevent or eventlet has replaced. In tests, call"
            " gevent.monkey.patch_all(thread=False, queue=False), or connect to a node of `shardforge start`."
        )


def accept(listening: Socket) -> Socket:
    """Accept the next connection. `socket.accept` would use the module's current, possibly mocked, socket class."""
    descriptor, _address = listening._accept()  # type: ignore[attr-defined]
    return Socket(listening.family, listening.type, listening.proto, descriptor)
