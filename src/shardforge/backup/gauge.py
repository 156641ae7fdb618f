"""How much is still to come, for progress bars. PURE.

Sizes of stores do not tell it: they are compressed, and of what has changed nobody knows the size. But each side knows
which part of it the work has passed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

Progress = Callable[[int, int], None]
"""Told how many bytes of about how many are done."""

_SURE: Final = 0.02
"""Until this share is done, there is too little to judge by."""


def silent(_done: int, _total: int) -> None:
    """Tell nobody."""


class Gauge:
    """Tells how far the work is."""

    def __init__(self, progress: Progress, size_bytes: int) -> None:
        """`size_bytes`: a first guess."""
        self._progress = progress
        self._guess = size_bytes
        self._done = 0

    def tell(self, size_bytes: int, passed: float) -> None:
        """Note that more bytes are done, and with them this share of the work."""
        self._done += size_bytes
        total = int(self._done / passed) if passed > _SURE else self._guess
        self._progress(self._done, max(self._done, total))

    def end(self) -> None:
        """All is done."""
        self._progress(self._done, self._done)
