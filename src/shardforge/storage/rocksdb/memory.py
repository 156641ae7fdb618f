"""Manages the memory that all RocksDB engines of a node share."""

from __future__ import annotations

import contextlib
from threading import Lock
from typing import TYPE_CHECKING, Final

import rocksdict

from shardforge.storage.engine import EngineClosedError
from shardforge.storage.open_files import FilePool

if TYPE_CHECKING:
    from shardforge.storage.rocksdb.engine import RocksEngine

ROOMY: Final = 16
"""While the disk has no space for a flush, memtables may use this multiple of their normal budget."""


class SharedMemory:
    """Block cache, memtable budget and open files of one node, shared by its shards' engines."""

    def __init__(self, block_cache_size: int, write_buffer_size: int, files: FilePool | None = None) -> None:
        self.files = files or FilePool()
        self.cache = rocksdict.Cache(block_cache_size)
        self.write_buffer_size = write_buffer_size
        self.write_buffers = rocksdict.WriteBufferManager(write_buffer_size, False)
        self._engines: set[RocksEngine] = set()
        self._changing = Lock()
        """Guards `_engines`, because shards are opened on threads."""
        self._flush_threshold = write_buffer_size * 3 // 4
        self._flushing_engine: RocksEngine | None = None

    def add(self, engine: RocksEngine) -> None:
        """Register an engine, so that its memtables are considered for flushing."""
        with self._changing:
            self._engines.add(engine)

    def remove(self, engine: RocksEngine) -> None:
        """Unregister an engine."""
        with self._changing:
            self._engines.discard(engine)

    def relieve(self) -> None:
        """If memory use is near the limit, start to flush the largest memtable of all engines.

        RocksDB itself would flush whichever engine writes next, however small its memtable, and again on every write.
        """
        if self.write_buffers.get_usage() < self._flush_threshold:
            return
        # An engine that is closing frees its memory anyway.
        with contextlib.suppress(EngineClosedError), self._changing:
            if self._flushing_engine is not None and self._flushing_engine.flushing:
                return  # its memory counts until the flush finishes
            self._flushing_engine = max(self._engines, key=lambda engine: engine.memtable_bytes())
            fits = self._flushing_engine.can_flush()
            # On a full disk, keep deletes in memory, because a failed flush would stop the engine.
            self.write_buffers.set_buffer_size(self.write_buffer_size * (1 if fits else ROOMY))
            if fits:
                self._flushing_engine.begin_flush()

    def statistics(self) -> dict[str, int]:
        """Return the bytes in use, for metrics."""
        return {
            "block_cache_bytes": self.cache.get_usage(),
            "block_cache_pinned_bytes": self.cache.get_pinned_usage(),
            "write_buffer_bytes": self.write_buffers.get_usage(),
        }
