"""Estimates the total amount of work, for progress bars. PURE.

The size of a store is a poor estimate, because it is compressed and the size of the changes is unknown. But both backup
and restore know which fraction of their input they have scanned, so the total is extrapolated from that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

Progress = Callable[[int, int], None]
"""A callback that receives the bytes done and the estimated total."""

_MIN_FRACTION: Final = 0.02
"""The fraction of the work that must be done before the total is extrapolated."""


def silent(_done: int, _total: int) -> None:
    """Ignore a progress report."""


class Gauge:
    """Reports progress to a callback, with an estimated total."""

    def __init__(self, progress: Progress, size_bytes: int) -> None:
        """`size_bytes` is the initial estimate of the total."""
        self._progress = progress
        self._initial_estimate = size_bytes
        self._done = 0

    def tell(self, size_bytes: int, passed: float) -> None:
        """Report that `size_bytes` more are done, and that the fraction `passed` of the work is now complete."""
        self._done += size_bytes
        total = int(self._done / passed) if passed > _MIN_FRACTION else self._initial_estimate
        self._progress(self._done, max(self._done, total))

    def end(self) -> None:
        """Report that the work is complete."""
        self._progress(self._done, self._done)
