"""Zstandard compression for backup blocks. Calls take milliseconds, and release the GIL. PURE."""

from __future__ import annotations

from compression import zstd
from typing import Final

LEVEL: Final = 1
"""Level 3 takes twice as long, and compresses rows no better."""
_MAGIC: Final = b"\x28\xb5\x2f\xfd"

FrameError: Final = zstd.ZstdError


def compressed(data: bytes) -> bytes:
    """Compress bytes into one frame."""
    frame: bytes = zstd.compress(data, LEVEL)
    return frame


def decompressed(frame: bytes | memoryview) -> bytes:
    """Decompress one frame. Raises FrameError if it is invalid."""
    data: bytes = zstd.decompress(frame)
    return data


def is_frame(data: memoryview) -> bool:
    """Whether the bytes start with the frame magic number, which no MessagePack list does."""
    return bytes(data[: len(_MAGIC)]) == _MAGIC


def decompressed_size(frame: memoryview) -> int:
    """The decompressed size, from the frame's header. Raises FrameError."""
    size: int | None = zstd.get_frame_info(frame).decompressed_size
    if size is None or zstd.get_frame_size(frame) != len(frame):
        raise FrameError("a frame has no valid size")
    return size
