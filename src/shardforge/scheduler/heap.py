"""Returns freed memory to the operating system. By itself, glibc releases only the top of a heap.

To *trim* is to call `malloc_trim`, which releases the other free pages too. A background job checks the resident size
periodically, and trims after it has grown or heavy work has run.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import re
from collections.abc import Callable
from functools import cache
from typing import Final

from shardforge.scheduler.jobs import Job, Lifetime

LOOK_SECONDS: Final = 3.0
GROWTH_BYTES: Final = 32 << 20
TRIMS: Final = 3
"""The number of trims after heavy work. Its memory is freed incrementally, so a single trim would be too early."""
_REUSED_BYTES_MAX: Final = 31 << 20
"""glibc always allocates blocks of 32 MB or more directly from the operating system."""
_RETAIN_FACTOR: Final = 4
_TRIM_THRESHOLD: Final = re.compile(r"glibc\.malloc\.trim_threshold=(\d+)(?::|$)")
_M_TRIM_THRESHOLD: Final = -1
_INT_MAX: Final = (1 << 31) - 1


def trim() -> None:
    """Release the heap's free pages. This blocks. Other C libraries have no such call, and need none."""
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        malloc_trim(0)


@cache  # a second block would come from the heap, and would have to be zeroed
def reuse_large_blocks() -> None:
    """Make the heap reuse large freed blocks, because fresh pages cost several times as much as a copy.

    glibc reuses blocks up to the size of the largest one freed so far, so this allocates and frees one without touching
    its pages. It has no effect in a node, which fixes that threshold at startup.
    """
    bytes(_REUSED_BYTES_MAX)


def retain_freed_memory() -> None:
    """Make a node's heaps retain more freed memory, for streaming many blocks. `trimming_job` resets this."""
    _set_trim_threshold(_RETAIN_FACTOR)


def _set_trim_threshold(factor: int) -> None:
    """Set the trim threshold to a multiple of its startup value. If none was given, glibc adapts it automatically."""
    given = _TRIM_THRESHOLD.search(os.environ.get("GLIBC_TUNABLES", ""))
    if given is not None and (mallopt := _mallopt()) is not None:
        mallopt(_M_TRIM_THRESHOLD, min(factor * int(given[1]), _INT_MAX))


@cache
def _mallopt() -> Callable[[int, int], int] | None:
    return getattr(ctypes.CDLL(None), "mallopt", None)


def resident_bytes() -> int:
    """The resident memory of this process that is not file-backed, or 0 if the system does not report it."""
    try:
        _, resident, shared, *_ = os.pread(_sizes_file(os.getpid()), 128, 0).split()
    except OSError:
        return 0
    return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")


@cache
def _sizes_file(_process: int) -> int:
    """Return a cached descriptor of /proc/self/statm, which statements read at every step.

    The process id is the cache key, so that a forked process opens its own descriptor.
    """
    return os.open("/proc/self/statm", os.O_RDONLY)


class Trims:
    """Decides when to trim. During heavy work the pages would be reused at once, so it waits unless memory is short."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._min_resident = limit
        self._pending_trims = 0

    def is_due(self, resident: int, *, busy: bool) -> bool:
        """Whether to trim now. `busy` means that statements or transactions hold a lot of memory."""
        self._min_resident = min(self._min_resident, resident)
        if busy or resident > self._min_resident + GROWTH_BYTES:
            self._min_resident, self._pending_trims = resident, TRIMS
        if not self._pending_trims or (busy and resident < self._limit // 2):
            return False
        self._pending_trims -= 1
        return True


def trimming_job(limit: int, is_busy: Callable[[], bool]) -> Job:
    """The job that trims whenever it is due."""
    trims = Trims(limit)

    async def trim_if_due() -> None:
        _set_trim_threshold(1)
        if trims.is_due(resident_bytes(), busy=is_busy()):
            await asyncio.to_thread(trim)

    return Job("heap trimming", Lifetime.PROCESS, trim_if_due, LOOK_SECONDS)
