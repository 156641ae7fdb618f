"""The machine's clocks behind the Clock port."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from time import clock_gettime_ns, time_ns
from typing import Final

# CLOCK_BOOTTIME counts suspended time, which a lease must; other systems have the monotonic clock only.
_MONOTONIC: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class SystemClock:
    """`ports.Clock` by the operating system."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since boot, suspend included."""
        return clock_gettime_ns(_MONOTONIC)

    def wall_us(self) -> int:
        """Microseconds since 1970-01-01 UTC."""
        return time_ns() // 1000

    def busy_ns(self) -> tuple[int, int]:
        """The nanoseconds for which this thread has run, and has waited for a core. Only Linux tells the latter."""
        try:
            waited = int(Path("/proc/thread-self/schedstat").read_bytes().split()[1])
        except OSError:
            waited = 0
        return time.thread_time_ns(), waited

    def process_ns(self) -> int:
        """The nanoseconds for which all threads of this process have run."""
        return time.process_time_ns()

    async def sleep(self, seconds: float) -> None:
        """Return after `seconds`."""
        await asyncio.sleep(seconds)
