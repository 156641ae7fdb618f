"""Opens an engine's checkpoint (`Engine.checkpoint`) in another process, to read the state that it captured.

Long scans read the checkpoint's SST files directly, so this lists the files, and opens RocksDB only if needed.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import rocksdict

from shardforge.storage.engine import Engine
from shardforge.storage.memory import CHECKPOINT_NAME, MemoryEngine
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.large_values import STUBS, STUBS_END
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.options import live_files, read_only, until

_CACHE_BYTES: Final = 8 << 20
"""Data that is read once needs no cache, so this is only for the files' indexes."""
_WRITE_BYTES: Final = 1 << 20


class CopiedFile(NamedTuple):
    """An SST file of a checkpoint."""

    path: Path
    first: bytes
    last: bytes
    """An inclusive upper bound on the file's keys."""


class Copy:
    """A read-only checkpoint. Its engine is opened lazily, because opening it takes as long as a small job."""

    def __init__(self, path: Path, files: list[CopiedFile] | None, large: Sequence[bytes] = ()) -> None:
        self.files = files
        """The files that together hold all pairs, or None if the data can be read only through the engine."""
        self.large = large
        """The keys whose values in the files are stubs of large values, in order."""
        self._path = path
        self._engine: Engine | None = None

    @property
    def engine(self) -> Engine:
        """The engine, which is opened on first use and stays open until `close`."""
        if self._engine is None:
            if (self._path / CHECKPOINT_NAME).exists():
                self._engine = MemoryEngine.from_checkpoint(self._path)
            else:  # `damaged` disables compactions, which would take longer than reading the files
                self._engine = RocksEngine(self._path, SharedMemory(_CACHE_BYTES, _WRITE_BYTES), damaged=True)
        return self._engine

    def close(self) -> None:
        """Close the engine, if it was opened."""
        if self._engine is not None:
            self._engine.close()


def open_copy(path: Path) -> Copy:
    """Open the checkpoint in a directory."""
    if (path / CHECKPOINT_NAME).exists():
        return Copy(path, None)
    try:
        with read_only(path) as database:
            return Copy(path, [CopiedFile(*file) for file in live_files(database, path)], _large_keys(database))
    except Exception:  # noqa: BLE001 - rocksdict raises bare Exceptions; the engine reports the error when it is used
        return Copy(path, None)


def _large_keys(database: rocksdict.Rdict) -> list[bytes]:
    stubs = database.iter(until(STUBS_END))
    stubs.seek(STUBS)
    found = []
    while stubs.valid():
        found.append(stubs.key()[len(STUBS) :])
        stubs.next()
    stubs.status()
    return found
