"""Zstandard, as the blocks of backups have it. Calls take milliseconds, and do not hold the interpreter. PURE."""

from __future__ import annotations

from compression import zstd
from typing import Final

LEVEL: Final = 1
"""Level 3 takes twice the time and saves nothing on rows."""
_MAGIC: Final = b"\x28\xb5\x2f\xfd"

FrameError: Final = zstd.ZstdError


def compressed(data: bytes) -> bytes:
    """Compress bytes into one frame."""
    frame: bytes = zstd.compress(data, LEVEL)
    return frame


def decompressed(frame: bytes | memoryview) -> bytes:
    """Undo `compressed`. Raises FrameError for other bytes."""
    data: bytes = zstd.decompress(frame)
    return data


def is_frame(data: memoryview) -> bool:
    """Whether bytes begin as a frame does. No list in MessagePack does."""
    return bytes(data[: len(_MAGIC)]) == _MAGIC


def decompressed_size(frame: memoryview) -> int:
    """The length of `decompressed`, which a frame begins with. Raises FrameError."""
    size: int | None = zstd.get_frame_info(frame).decompressed_size
    if size is None or zstd.get_frame_size(frame) != len(frame):
        raise FrameError("a frame does not tell its size")
    return size
