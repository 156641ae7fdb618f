"""The machine's clocks behind the Clock port."""

from __future__ import annotations

import os
import resource
import time
from collections.abc import Callable
from time import clock_gettime_ns
from typing import Final

from shardforge import unpatched

# CLOCK_BOOTTIME counts suspended time, which a lease must; other systems have the monotonic clock only.
_MONOTONIC: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_THREAD: Final[int] = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)
_BLOCK_BYTES: Final = 512


def _read(path: str) -> bytes:
    """The one line of a file. A busy leader reads it every 10 ms, and a file object costs several times as much."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, _BLOCK_BYTES)
    finally:
        os.close(descriptor)


class SystemClock:
    """`ports.Clock` by the operating system."""

    def __init__(self, wall_ns: Callable[[], int] = unpatched.wall_ns) -> None:
        """A server shares its process with no test, so it passes `time.time_ns`, which is cheaper."""
        self._wall_ns = wall_ns

    def monotonic_ns(self) -> int:
        """Nanoseconds since boot, suspend included."""
        return clock_gettime_ns(_MONOTONIC)

    def wall_us(self) -> int:
        """Microseconds since 1970-01-01 UTC."""
        return self._wall_ns() // 1000

    def busy_ns(self) -> tuple[int, int]:
        """The nanoseconds for which this thread has run, and has waited for a core. Only Linux tells the latter."""
        try:
            waited = int(_read("/proc/thread-self/schedstat").split()[1])
        except OSError:
            waited = 0
        return time.thread_time_ns(), waited

    def spent(self) -> tuple[int, int]:
        """The nanoseconds for which all threads have run, and the bytes that this one has read from disks."""
        return time.process_time_ns(), _BLOCK_BYTES * resource.getrusage(_THREAD).ru_inblock

    async def sleep(self, seconds: float) -> None:
        """Return after `seconds`."""
        await unpatched.sleep(seconds)
