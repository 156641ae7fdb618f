"""Provides temporary files for the data that statements and change feeds cannot keep in memory.

A spill file is anonymous, so it disappears when it is closed, or when the process ends for any reason.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final, NamedTuple, Protocol
from weakref import WeakSet

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import on_thread
from shardforge.storage.files import OS_FILES, failure

WRITE_BYTES: Final = 512 * 1024
"""Smaller writes are buffered up to this size.

Each write runs on a thread, because a full or slow disk may block it.
"""


class Piece(NamedTuple):
    """The location of some data in a spill file."""

    offset: int
    size: int


class SpillCounts(Protocol):
    """Counts one database's temporary files, and the total bytes written to them."""

    temp_files: int
    temp_bytes: int


class Spill(Protocol):
    """Creates spill files."""

    def file(self) -> SpillFile: ...


class SpillSpace:
    """The temporary disk space that a node's statements and change feeds share.

    If `directory` is None, the system's temporary directory is used. `lacks_space` reports whether the disk is nearly
    full, in which case nothing more is written.
    """

    def __init__(
        self, directory: Path | None = None, size_max: int = 1 << 62, lacks_space: Callable[[], bool] = lambda: False
    ) -> None:
        self.directory = directory
        self.size_max = size_max
        self.used = 0
        self.files = 0
        """The total number of files created so far."""
        self.lacks_space = lacks_space
        self.handles: WeakSet[_Handle] = WeakSet()

    def file(self) -> SpillFile:
        """Create a file, which must be closed after use. Raises StorageError."""
        return SpillFile(self)

    def open_files(self) -> list[tuple[int, int, int]]:
        """Return the descriptor, size and modification time (microseconds since 1970) of each open file."""
        return sorted((one.number, one.size, os.fstat(one.number).st_mtime_ns // 1000) for one in list(self.handles))

    def take(self, size: int) -> None:
        """Account for bytes that are about to be written. Raises QueryError 53400 and 53100."""
        if self.used + size > self.size_max:
            raise QueryError(
                f"temporary file size exceeds columns.spill_size ({self.size_max // 1024}kB)",
                "53400",
                hint="Raise columns.spill_size or sql.work_memory, or run fewer large statements at once.",
            )
        if self.lacks_space():
            raise QueryError("the disk is too full for temporary files", "53100")
        self.used += size


class CountedSpace:
    """One database's view of the node's spill space. Its files also count towards that database's statistics."""

    def __init__(self, space: SpillSpace, counts: SpillCounts) -> None:
        self._whole, self._counts = space, counts

    def file(self) -> SpillFile:
        """Create a file, which must be closed after use. Raises StorageError."""
        made = SpillFile(self._whole, self._counts)
        self._counts.temp_files += 1
        return made


class _Handle:
    """An open file and its disk space. Both are released when the last reference is dropped.

    This matters because a cancelled statement may leave a write in progress on a thread.
    """

    __slots__ = ("__weakref__", "_space", "number", "size")

    def __init__(self, space: SpillSpace) -> None:
        with tempfile.TemporaryFile(dir=space.directory) as file:
            self.number = os.dup(file.fileno())
        self.size = 0
        self._space = space
        space.handles.add(self)

    def __del__(self) -> None:
        if hasattr(self, "_space"):
            os.close(self.number)
            self._space.used -= self.size


def _write(handle: _Handle, data: bytes, offset: int) -> None:
    OS_FILES.write(handle.number, data, offset)


def _read(handle: _Handle, pieces: Sequence[Piece]) -> list[bytes]:
    return [os.pread(handle.number, size, offset) for offset, size in pieces]


class SpillFile:
    """A temporary file whose pieces are appended sequentially and read in any order."""

    def __init__(self, space: SpillSpace, counts: SpillCounts | None = None) -> None:
        self._space, self._counts = space, counts
        space.files += 1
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
        """Release the disk space."""
        self._handle = None

    def _open(self) -> _Handle:
        assert self._handle is not None, "it is in use"
        return self._handle

    def write(self, data: bytes) -> Piece:
        """Append data, and return its location. Raises QueryError 53400 and StorageError."""
        piece = Piece(self._open().size + len(self._waiting), len(data))
        self._waiting += data
        if len(self._waiting) >= WRITE_BYTES:
            self.flush()
        return piece

    def flush(self) -> None:
        """Write out the buffered data. Raises the same errors as `write`."""
        if not self._waiting:
            return
        handle, data, self._waiting = self._open(), bytes(self._waiting), bytearray()
        self._space.take(len(data))
        if self._counts is not None:
            self._counts.temp_bytes += len(data)
        offset = handle.size
        handle.size += len(data)
        try:
            on_thread(_write, handle, data, offset)
        except OSError as error:
            raise failure(error, "write a temporary file") from error

    def read(self, pieces: Sequence[Piece]) -> list[bytes]:
        """Read the given pieces. Raises StorageError."""
        handle = self._open()
        if any(piece.offset + piece.size > handle.size for piece in pieces):
            self.flush()
        try:
            return on_thread(_read, handle, pieces)
        except OSError as error:
            raise failure(error, "read a temporary file") from error

    def opened(self) -> BinaryIO:
        """Return a file object that reads all the data from the start. Raises the same errors as `write`."""
        self.flush()
        file = os.fdopen(os.dup(self._open().number), "rb")
        file.seek(0)
        return file
