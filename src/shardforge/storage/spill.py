"""Disk space for what statements and feeds cannot keep in memory.

A spill file has no name, so nothing is left of it when it is closed, and when the process ends for whatever reason.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import on_thread
from shardforge.storage.files import OsFiles, failure

WRITE_BYTES: Final = 512 * 1024
"""Smaller pieces are written together: each write goes to a thread, as a full or slow disk may hold it up."""


class Piece(NamedTuple):
    """Where something is in a spill file."""

    offset: int
    size: int


class SpillSpace:
    """The disk space that a node's statements and feeds share. `directory` None: the system's temporary directory.

    `lacks_space`: whether the disk is nearly full. Then nothing more is put there.
    """

    def __init__(
        self, directory: Path | None = None, size_max: int = 1 << 62, lacks_space: Callable[[], bool] = lambda: False
    ) -> None:
        self.directory = directory
        self.size_max = size_max
        self.used = 0
        self.files = 0
        """How many there have been."""
        self.lacks_space = lacks_space

    def file(self) -> SpillFile:
        """A new file, to be closed after use. Raises StorageError."""
        self.files += 1
        return SpillFile(self)

    def take(self, size: int) -> None:
        """Count bytes that are about to be written. Raises QueryError 53400 and 53100."""
        if self.used + size > self.size_max:
            raise QueryError(
                f"temporary file size exceeds columns.spill_size ({self.size_max // 1024}kB)",
                "53400",
                hint="Raise columns.spill_size or sql.work_memory, or run fewer large statements at once.",
            )
        if self.lacks_space():
            raise QueryError("the disk is too full for temporary files", "53100")
        self.used += size


class _Handle:
    """An open file and its disk space. Both are given back when nobody has it any more.

    A statement that is cancelled may leave a write under way, on a thread.
    """

    __slots__ = ("_space", "number", "size")

    def __init__(self, space: SpillSpace) -> None:
        with tempfile.TemporaryFile(dir=space.directory) as file:
            self.number = os.dup(file.fileno())
        self.size = 0
        self._space = space

    def __del__(self) -> None:
        if hasattr(self, "_space"):
            os.close(self.number)
            self._space.used -= self.size


def _write(handle: _Handle, data: bytes, offset: int) -> None:
    OsFiles().write(handle.number, data, offset)


def _read(handle: _Handle, pieces: Sequence[Piece]) -> list[bytes]:
    return [os.pread(handle.number, size, offset) for offset, size in pieces]


class SpillFile:
    """Pieces of bytes, written one behind the other and read in any order."""

    def __init__(self, space: SpillSpace) -> None:
        self._space = space
        try:
            self._handle: _Handle | None = _Handle(space)
        except OSError as error:
            raise failure(error, "create a temporary file") from error
        self._waiting = bytearray()

    def __enter__(self) -> SpillFile:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Give the disk space back."""
        self._handle = None

    def _open(self) -> _Handle:
        assert self._handle is not None, "it is in use"
        return self._handle

    def write(self, data: bytes) -> Piece:
        """Keep some bytes. Raises QueryError 53400, StorageError."""
        piece = Piece(self._open().size + len(self._waiting), len(data))
        self._waiting += data
        if len(self._waiting) >= WRITE_BYTES:
            self.flush()
        return piece

    def flush(self) -> None:
        """Write what was kept back. Raises as `write`."""
        if not self._waiting:
            return
        handle, data, self._waiting = self._open(), bytes(self._waiting), bytearray()
        self._space.take(len(data))
        offset = handle.size
        handle.size += len(data)
        try:
            on_thread(_write, handle, data, offset)
        except OSError as error:
            raise failure(error, "write a temporary file") from error

    def read(self, pieces: Sequence[Piece]) -> list[bytes]:
        """The bytes of these pieces. Raises StorageError."""
        handle = self._open()
        if any(piece.offset + piece.size > handle.size for piece in pieces):
            self.flush()
        try:
            return on_thread(_read, handle, pieces)
        except OSError as error:
            raise failure(error, "read a temporary file") from error

    def opened(self) -> BinaryIO:
        """All of it, as a file to read from the start. Raises as `write`."""
        self.flush()
        file = os.fdopen(os.dup(self._open().number), "rb")
        file.seek(0)
        return file
