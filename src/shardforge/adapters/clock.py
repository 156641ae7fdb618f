"""Implements the Clock port with the operating system's clocks."""

from __future__ import annotations

import os
import resource
import time
from collections.abc import Callable
from time import clock_gettime_ns
from typing import Final

from shardforge import unpatched

# CLOCK_BOOTTIME includes time spent suspended, as leases require. Other systems have only the monotonic clock.
_MONOTONIC: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_THREAD: Final[int] = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)
_BLOCK_BYTES: Final = 512


def _read(path: str) -> bytes:
    """Read a one-line file. A busy leader does this every 10 ms, and a file object would cost several times more."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, _BLOCK_BYTES)
    finally:
        os.close(descriptor)


class SystemClock:
    """Implements `ports.Clock`."""

    def __init__(self, wall_ns: Callable[[], int] = unpatched.wall_ns) -> None:
        """A server passes the cheaper `time.time_ns`, because no test shares its process."""
        self._wall_ns = wall_ns

    def monotonic_ns(self) -> int:
        """Nanoseconds since boot, suspend included."""
        return clock_gettime_ns(_MONOTONIC)

    def wall_us(self) -> int:
        """Microseconds since 1970-01-01 UTC."""
        return self._wall_ns() // 1000

    def busy_ns(self) -> tuple[int, int]:
        """Return this thread's CPU time and its time waiting for a core, in nanoseconds.

        Only Linux reports the latter.
        """
        try:
            waited = int(_read("/proc/thread-self/schedstat").split()[1])
        except OSError:
            waited = 0
        return time.thread_time_ns(), waited

    def spent(self) -> tuple[int, int]:
        """Return the process's CPU time in nanoseconds, and the bytes that this thread has read from disk."""
        return time.process_time_ns(), _BLOCK_BYTES * resource.getrusage(_THREAD).ru_inblock

    async def sleep(self, seconds: float) -> None:
        """Return after `seconds`."""
        await unpatched.sleep(seconds)
