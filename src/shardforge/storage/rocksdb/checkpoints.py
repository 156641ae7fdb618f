"""Copies of engines (`Engine.checkpoint`), opened by another process to read what was stored at that moment."""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

from shardforge.storage.engine import Engine
from shardforge.storage.memory import CHECKPOINT_NAME, MemoryEngine
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.large_values import STUBS, STUBS_END
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.options import files_of

_CACHE_BYTES: Final = 8 << 20
"""Data that is read once needs no cache, except for the files' indexes."""
_WRITE_BYTES: Final = 1 << 20


class CopiedFile(NamedTuple):
    """A file of sorted pairs."""

    path: Path
    first: bytes
    last: bytes
    """No key in it is larger."""


class Copy(NamedTuple):
    """An engine that nobody writes to."""

    engine: Engine
    files: list[CopiedFile] | None
    """The files that together hold all pairs as they are; None: only the engine knows."""


def open_copy(path: Path) -> Copy:
    """The engine whose copy is in a folder."""
    if (path / CHECKPOINT_NAME).exists():
        return Copy(MemoryEngine.from_checkpoint(path), None)
    # As if it were damaged, it rewrites no files: that takes longer than to read them.
    engine = RocksEngine(path, SharedMemory(_CACHE_BYTES, _WRITE_BYTES), damaged=True)
    is_whole = engine.first_stub(STUBS, STUBS_END) is None
    return Copy(engine, [CopiedFile(*file) for file in files_of(path)] if is_whole else None)
