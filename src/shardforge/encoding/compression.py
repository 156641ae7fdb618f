"""Zstandard, as the blocks of backups have it. Calls take milliseconds, and do not hold the interpreter. PURE."""

from __future__ import annotations

import sys
from typing import Final

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

LEVEL: Final = 1
"""Level 3 takes twice the time and saves nothing on rows."""


def compressed(data: bytes) -> bytes:
    """Compress bytes into one frame."""
    frame: bytes = zstd.compress(data, LEVEL)
    return frame


def decompressed(frame: bytes) -> bytes:
    """Undo `compressed`. Raises the library's error for other bytes."""
    data: bytes = zstd.decompress(frame)
    return data
