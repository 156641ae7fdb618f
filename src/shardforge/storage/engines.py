"""The port that opens engines by their folders, and RocksDB's adapter. The simulator's is in `sim/disks.py`.

The data directory makes, renames and removes an engine's folder through `Files`. Only the engine knows what is in it.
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
    """The engines of one process. Every method may block, except `receive`."""

    kind: str
    """The kind of files that they export and receive."""

    def new_folder(self, shard: Path) -> Path:
        """A free name for the folder of another engine of the shard."""

    def open(self, folder: Path, *, damaged: bool = False, roomy: bool = False) -> Engine:
        """Open the engine in a folder, which is made if it is missing. See `RocksEngine`. Raises StorageError."""

    def folder_of(self, engine: Engine) -> Path:
        """The folder in which an engine's present state was opened."""

    def retire(self, engine: Engine) -> None:
        """Let an engine change no file any more, so that another one can open its folder. Reads go on."""

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Make a new folder with the engine's present state."""

    def export(self, engine: Engine, folder: Path) -> Export:
        """Make files of the engine's present state, for another node. They may lie in this new folder."""

    def receive(self, folder: Path) -> Import:
        """Return what makes an engine of another node's files, in a new folder."""

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """Make a new folder of the whole data files in one that does not open. Name the others. Raises DamageError."""


class RocksEngines:
    """`Engines` in RocksDB, on the operating system's files."""

    kind = ROCKSDB

    def __init__(self, memory: SharedMemory, compression: Compression) -> None:
        self._memory = memory
        self._compression = compression

    def new_folder(self, shard: Path) -> Path:
        """A name that this process has not used yet."""
        return new_folder(shard)

    def open(self, folder: Path, *, damaged: bool = False, roomy: bool = False) -> Engine:
        """Open an instance, which shares its memory with the others."""
        return RocksEngine(folder, self._memory, self._compression, damaged=damaged, roomy=roomy)

    def folder_of(self, engine: Engine) -> Path:
        """The folder of the instance."""
        assert isinstance(engine, RocksEngine)
        return engine.path

    def retire(self, engine: Engine) -> None:
        """End the instance's flushes and compactions."""
        assert isinstance(engine, RocksEngine)
        engine.retire()

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Link the instance's files into the folder."""
        engine.checkpoint(folder)

    def export(self, engine: Engine, folder: Path) -> Export:
        """A checkpoint in the folder."""
        return RocksExport(engine, folder)

    def receive(self, folder: Path) -> Import:
        """A place for the files of such a checkpoint."""
        return RocksImport(folder, self.open)

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """Link the tables into the folder, and have RocksDB list them."""
        folder.mkdir(mode=0o700)
        for file in matching(OS_FILES, damaged, "*.sst"):
            (folder / file.name).hardlink_to(file)
        try:
            return make_manifest(folder)
        except Exception as error:
            raise DamageError(str(error)) from error
