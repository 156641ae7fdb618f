"""Copies of engines (`Engine.checkpoint`), opened by another process to read what was stored at that moment."""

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
"""Data that is read once needs no cache, except for the files' indexes."""
_WRITE_BYTES: Final = 1 << 20


class CopiedFile(NamedTuple):
    """A file of sorted pairs."""

    path: Path
    first: bytes
    last: bytes
    """No key in it is larger."""


class Copy:
    """An engine that nobody writes to. It is opened only when it is asked, which takes as long as a small job."""

    def __init__(self, path: Path, files: list[CopiedFile] | None, large: Sequence[bytes] = ()) -> None:
        self.files = files
        """The files that together hold all pairs; None: only the engine knows."""
        self.large = large
        """The keys for which the files have stubs in the place of large values, in order."""
        self._path = path
        self._engine: Engine | None = None

    @property
    def engine(self) -> Engine:
        """The engine, which stays open until `close`."""
        if self._engine is None:
            if (self._path / CHECKPOINT_NAME).exists():
                self._engine = MemoryEngine.from_checkpoint(self._path)
            else:  # as if it were damaged, it rewrites no files: that takes longer than to read them
                self._engine = RocksEngine(self._path, SharedMemory(_CACHE_BYTES, _WRITE_BYTES), damaged=True)
        return self._engine

    def close(self) -> None:
        """Close the engine, if it was opened."""
        if self._engine is not None:
            self._engine.close()


def open_copy(path: Path) -> Copy:
    """The engine whose copy is in a folder."""
    if (path / CHECKPOINT_NAME).exists():
        return Copy(path, None)
    try:
        with read_only(path) as database:
            return Copy(path, [CopiedFile(*file) for file in live_files(database, path)], _large_keys(database))
    except Exception:  # noqa: BLE001 - rocksdict has no class for them. The engine says what is wrong, when it is asked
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
