"""Stores the pieces of an incoming SST file in a separate file on disk, rather than inside RocksDB.

A bulk load replicates an SST file through the Raft log in *pieces*, each written to the engine as a value. Afterwards
the file is *linked*, which means that RocksDB ingests it. Until then, the pieces are stored as follows:

    f <name> <number>     in RocksDB: a stub (a short placeholder) that records the piece's location
    000007.pieces         the pieces of one SST file, concatenated

To readers, the pieces look like normal values. But they do not fill memtables, and compactions do not rewrite them.
Once all pieces have arrived, the `.pieces` file is the SST file itself, so it can be linked without copying.

Invariant: a piece is durable before its stub is written. A file is deleted only when neither the flushed state nor any
snapshot has a stub that refers to it.
"""

from __future__ import annotations

import os
import struct
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple

from google_crc32c import value as crc32c

from shardforge.storage.engine import Pair
from shardforge.storage.files import OS_FILES, matching
from shardforge.storage.rocksdb.large_values import MARK, MissingPieceError, is_stub, stub_of

PIECES: Final = b"f"
PIECES_END: Final = b"g"
"""The engine span of the pieces; see `mvcc`."""
SIZE_MIN: Final = 64 << 10
"""A file whose first piece is smaller than this is stored inside RocksDB."""
_SUFFIX: Final = ".pieces"
_NUMBER_BYTES: Final = 4
_OFFSET_MAX: Final = 1 << 30
"""Offsets stay below this.

They follow `MARK` in a stub, so a larger one could make it look like a large value's stub.
"""
_STUB: Final = struct.Struct(f">{len(MARK)}sIIII")


class PieceLocation(NamedTuple):
    """The location of a piece."""

    offset: int
    size: int
    file: int
    checksum: int


def place_of(value: bytes | None) -> PieceLocation | None:
    """Decode a value as the location of a piece, or return None if it is not the stub of a piece."""
    if value is None or not is_stub(value) or stub_of(value) is not None:
        return None
    return PieceLocation(*_STUB.unpack(value)[1:])


def _path(folder: Path, file: int) -> Path:
    return folder / f"{file:06d}{_SUFFIX}"


class PieceReader:
    """Reads pieces. Holding a reader pins every file that was in use when the reader was obtained."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.later: PieceReader | None = None
        """The reader that replaced this one, which pins the files that became unused later.

        A holder of this older reader may need those files too, so this reference keeps the newer reader alive.
        """

    def read(self, stub: bytes) -> bytes:
        """Read the piece that a stub refers to. Raises MissingPieceError and OSError."""
        location = place_of(stub)
        assert location is not None, "it is the stub of a piece"
        path = _path(self._folder, location.file)
        try:
            data = OS_FILES.read(path, location.offset, location.size)
        except FileNotFoundError as error:
            raise MissingPieceError(f"{path} is missing") from error
        if crc32c(data) != location.checksum:
            raise MissingPieceError(f"wrong checksum in {path} at offset {location.offset}")
        return data


class PieceFiles:
    """Manages the piece files in one engine's directory. One thread at a time may write, and any thread may flush."""

    def __init__(self, folder: Path) -> None:
        self.reader = PieceReader(folder)
        self._folder = folder
        self._files = OS_FILES
        self._lock = Lock()
        self._live_files = {int(path.stem) for path in matching(self._files, folder, f"*{_SUFFIX}")}
        self._last = max(self._live_files, default=0)
        self._writing: set[int] = set()
        """The files with a piece whose stub is not written yet."""
        self._next: dict[bytes, tuple[int, int]] = {}
        """The number and current size of each file, by the key of its next piece."""
        self._pending_deletes: list[tuple[weakref.ref[PieceReader], set[int]]] = []

    def kept(self, key: bytes, data: bytes) -> bytes:
        """Store a piece durably, and return the value to write to RocksDB. Call `written` afterwards.

        Raises OSError.
        """
        with self._lock:
            file, offset = self._next.pop(key, (0, 0))
            if not file and len(data) < SIZE_MIN:
                return data
            if not file:
                file = self._last = self._last + 1
                self._live_files.add(file)
            self._writing.add(file)
        files = self._files
        descriptor = files.open(_path(self._folder, file), create=not offset)
        try:
            files.write(descriptor, data, offset)
            files.sync(descriptor)
        finally:
            files.close(descriptor)
        if not offset:
            files.sync_folder(self._folder)
        name, number, end = key[:-_NUMBER_BYTES], int.from_bytes(key[-_NUMBER_BYTES:]), offset + len(data)
        if end < _OFFSET_MAX and (number + 1).bit_length() <= 8 * _NUMBER_BYTES:
            with self._lock:
                self._next[name + (number + 1).to_bytes(_NUMBER_BYTES)] = file, end
        return _STUB.pack(MARK, offset, len(data), file, crc32c(data))

    def written(self) -> None:
        """Record that the stubs returned by `kept` are now in RocksDB, or never will be."""
        with self._lock:
            self._writing.clear()

    def whole_file(self, values: Sequence[bytes | None]) -> Path | None:
        """Return the file that consists of exactly these pieces, if there is one. Nothing more is appended to it."""
        locations, end = [place_of(value) for value in values], 0
        first = locations[0]
        for location in locations:
            if first is None or location is None or (location.file, location.offset) != (first.file, end):
                return None
            end += location.size
        if first is None:
            return None
        self._seal({first.file})
        path = _path(self._folder, first.file)
        return path if path.exists() and path.stat().st_size == end else None

    def _seal(self, files: set[int]) -> None:
        self._next = {key: found for key, found in list(self._next.items()) if found[0] not in files}

    def unused(self, stubs: Callable[[], Iterable[Pair]]) -> set[int]:
        """Return the files that no current stub refers to. Pass them to `remove` after the next flush."""
        with self._lock:
            if not self._live_files:
                return set()
            used = {location.file for _, value in stubs() if (location := place_of(value)) is not None}
            found = self._live_files - used - self._writing
            self._seal(found)
            return found

    def remove(self, unused: set[int]) -> None:
        """Delete files now, or after a later flush if snapshots can still read them. Raises OSError."""
        with self._lock:
            if unused & self._live_files:
                self._pending_deletes.append((weakref.ref(self.reader), unused & self._live_files))
                self._live_files -= unused
                self.reader.later = PieceReader(self._folder)
                self.reader = self.reader.later
            unpinned = [found for found in self._pending_deletes if found[0]() is None]
            self._pending_deletes = [found for found in self._pending_deletes if found not in unpinned]
        for _, files in unpinned:
            for file in files:
                _path(self._folder, file).unlink(missing_ok=True)

    def link_into(self, folder: Path) -> None:
        """Durably hard-link all piece files into a checkpoint's directory. Raises OSError."""
        found = matching(self._files, self._folder, f"*{_SUFFIX}")
        for path in found:
            with suppress(FileNotFoundError):  # it was already unused before the checkpoint
                os.link(path, folder / path.name)
        if found:
            self._files.sync_folder(folder)
