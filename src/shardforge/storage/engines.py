"""Defines the interface for opening engines by directory, and implements it for RocksDB. `sim/disks.py` simulates it.

The data directory creates, renames and removes an engine's directory through `Files`. Only the engine knows its
contents.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Compression, Engine
from shardforge.storage.file_sets import Export, Import
from shardforge.storage.files import OS_FILES, matching
from shardforge.storage.rocksdb.engine import RocksEngine
from shardforge.storage.rocksdb.engine_folders import new_folder
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.options import make_manifest
from shardforge.storage.rocksdb.shipping import ROCKSDB, RocksExport, RocksImport


class Engines(Protocol):
    """The factory for one process's engines. Every method except `receive` may block."""

    kind: str
    """The format of the files that these engines export and receive."""

    def new_folder(self, shard: Path) -> Path:
        """Return an unused directory name for another engine of the shard."""

    def open(self, folder: Path, *, damaged: bool = False, roomy: bool = False) -> Engine:
        """Open the engine in a directory, creating it if it is missing. See `RocksEngine`. Raises StorageError."""

    def folder_of(self, engine: Engine) -> Path:
        """Return the directory in which an engine's current state was opened."""

    def retire(self, engine: Engine) -> None:
        """Stop an engine from modifying its files, so that another one can open its directory. Reads still work."""

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Create a new directory with a copy of the engine's current state."""

    def export(self, engine: Engine, folder: Path) -> Export:
        """Export the engine's current state as files for another node. They may be stored in the new `folder`."""

    def receive(self, folder: Path) -> Import:
        """Return an `Import` that builds an engine in a new directory from another node's files."""

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """Rebuild an engine that cannot be opened in a new directory, from its intact data files.

        Returns the names of the other data files. Raises DamageError.
        """


class RocksEngines:
    """Implements `Engines` with RocksDB, on the real file system."""

    kind = ROCKSDB

    def __init__(self, memory: SharedMemory, compression: Compression) -> None:
        self._memory = memory
        self._compression = compression

    def new_folder(self, shard: Path) -> Path:
        """Return a directory name that this process has not used yet."""
        return new_folder(shard)

    def open(self, folder: Path, *, damaged: bool = False, roomy: bool = False) -> Engine:
        """Open a RocksDB instance, which shares its memory with the other instances."""
        return RocksEngine(folder, self._memory, self._compression, damaged=damaged, roomy=roomy)

    def folder_of(self, engine: Engine) -> Path:
        """Return the instance's directory."""
        assert isinstance(engine, RocksEngine)
        return engine.path

    def retire(self, engine: Engine) -> None:
        """Stop the instance's flushes and compactions."""
        assert isinstance(engine, RocksEngine)
        engine.retire()

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Hard-link the instance's files into the directory."""
        engine.checkpoint(folder)

    def export(self, engine: Engine, folder: Path) -> Export:
        """Export a checkpoint, which is created in the directory."""
        return RocksExport(engine, folder)

    def receive(self, folder: Path) -> Import:
        """Prepare to receive the files of an exported checkpoint."""
        return RocksImport(folder, self.open)

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """Hard-link the SST files into the directory, and have RocksDB build a new manifest for them."""
        folder.mkdir(mode=0o700)
        for file in matching(OS_FILES, damaged, "*.sst"):
            (folder / file.name).hardlink_to(file)
        try:
            return make_manifest(folder)
        except Exception as error:
            raise DamageError(str(error)) from error
