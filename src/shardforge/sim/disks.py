"""Simulates a node's disk: its files (`sim/files.py`) and the storage engines in their directories.

The data directory and the Raft logs are stored in the simulated files. An engine's directory exists there too, but
appears empty. Its content is stored separately, keyed by the directory's inode, so it follows renames and is lost with
the directory. That content is a memory engine, or a real RocksDB directory, whose threads make a run nondeterministic.
"""

from __future__ import annotations

import shutil
import tempfile
from abc import abstractmethod
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from shardforge.errors import StorageError
from shardforge.sim.files import SimFiles
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.engines import Engines, RocksEngines
from shardforge.storage.file_sets import MEMORY, Export, Import, MemoryExport, MemoryImport
from shardforge.storage.files import no_space
from shardforge.storage.layout import DataDirectory
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.engine_folders import DATA
from shardforge.storage.rocksdb.errors import failure
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.mirror import RocksMirror
from shardforge.storage.rocksdb.shipping import ROCKSDB, RocksImport
from shardforge.storage.wal.format import unpack_mark
from shardforge.storage.wal.recovery import MARK_NAME, segment_name

ROCKSDB_BYTES = 4 << 20
"""The size of a node's block cache, and also of its memtables."""


class SimDisk(Engines):
    """One disk, from one start of its machine to the next crash."""

    def __init__(self, files: SimFiles) -> None:
        self.files = files
        self._numbers = count(1)

    @abstractmethod
    def copy(self, name: str) -> SimDisk:
        """Return a new disk with what would survive on this one if the power failed now."""

    @abstractmethod
    def spoil_engine(self, engine: Engine, *, compacted: bool) -> None:
        """Corrupt some of an engine's data. With `compacted`, a compaction reads the corrupt data."""

    @property
    def directory(self) -> DataDirectory:
        """The data directory without its lock, for reading from outside the node."""
        return DataDirectory(self.files.mount / "simulated", -1, self.files)

    def spoil_log(self, shard: int, *, header: bool = False) -> None:
        """Corrupt a durable byte of a log.

        The log's mark, a file that records how far the log was synced, is persisted first. Otherwise corruption at the
        end would look like a write that a crash interrupted.
        """
        files, folder = self.files, self.directory.shard(shard).wal
        files.write_back(folder / MARK_NAME)
        if mark := unpack_mark(files.read(folder / MARK_NAME)):
            files.flip(folder / segment_name(mark.sequence), 0 if header else files.random.randrange(mark.offset))

    def crash(self) -> SimDisk:
        """Return the disk that the next start will see. Later writes by the dying process go to the old disk."""
        return self.copy(self.files.name)

    def close(self) -> None:
        """Release any resources outside this process's memory."""

    def new_folder(self, shard: Path) -> Path:
        """Return an unused name that does not depend on other runs in this process."""
        return next(path for n in self._numbers if not self.files.exists(path := shard / f"{DATA}.{n}"))

    def _inode(self, folder: Path) -> int:
        try:
            self.files.make_folder(folder)
        except OSError as error:
            raise failure(error, f"open {folder}") from error
        return self.files.inode(folder)


@dataclass(slots=True)
class _Content:
    """An engine directory's path, and the engine that holds its data now. `exchange` swaps that engine."""

    folder: Path
    engine: MemoryEngine


class _FolderEngine(MemoryEngine):
    def __init__(self, files: SimFiles, folder: Path, found: MemoryEngine) -> None:
        super().__init__(dict(found.pairs))
        self.spoiled = found.spoiled
        self.content = _Content(folder, self)
        self._files = files

    def flush(self) -> None:
        if not self._files.measure(self.content.folder).free:
            raise no_space()
        try:
            self._files.check("grow")
        except OSError as error:
            raise failure(error, "flush data") from error
        super().flush()

    def exchange(self, other: MemoryEngine) -> None:
        assert isinstance(other, _FolderEngine)
        super().exchange(other)
        self._closed, other._closed = other._closed, self._closed
        self.content, other.content = other.content, self.content
        self.content.engine, other.content.engine = self, other


class SimMemoryDisk(SimDisk):
    """A disk with memory engines."""

    kind = MEMORY

    def __init__(self, files: SimFiles) -> None:
        super().__init__(files)
        self._contents: dict[int, _Content] = {}

    def copy(self, name: str) -> SimDisk:
        """Return a copy of the disk as a crash would leave it.

        Each engine keeps a random prefix of its unflushed batches, because RocksDB may flush at any time.
        """
        copy = SimMemoryDisk(self.files.after_crash(name))
        for inode in sorted(copy.files.inodes() & self._contents.keys()):
            content = self._contents[inode]
            kept = self.files.random.randint(0, content.engine.unflushed_count)
            copy._contents[inode] = _Content(content.folder, content.engine.crash(kept))
        return copy

    def spoil_engine(self, engine: Engine, *, compacted: bool) -> None:
        """Make one key unreadable."""
        assert isinstance(engine, MemoryEngine)
        if engine.pairs:
            engine.spoiled = frozenset((self.files.random.choice(engine.pairs.keys()),))
            engine.compacted_damage = compacted

    def open(self, folder: Path, *, damaged: bool = False, roomy: bool = False) -> Engine:
        """Open an engine with the data that the directory's previous engine flushed."""
        content = self._contents.get(self._inode(folder))
        return self._put(folder, MemoryEngine() if content is None else content.engine.crash())

    def _put(self, folder: Path, found: MemoryEngine) -> Engine:
        engine = _FolderEngine(self.files, folder, found)
        self._contents[self._inode(folder)] = engine.content
        return engine

    def folder_of(self, engine: Engine) -> Path:
        """Return the directory that holds the engine's content."""
        assert isinstance(engine, _FolderEngine)
        return engine.content.folder

    def retire(self, engine: Engine) -> None:
        """Do nothing, because a memory engine has no background work."""

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Copy the engine's key-value pairs to the directory."""
        assert isinstance(engine, MemoryEngine)
        self._put(folder, MemoryEngine(dict(engine.pairs)))

    def export(self, engine: Engine, folder: Path) -> Export:
        """Export the engine's pairs as one file."""
        self.files.check("create")
        return MemoryExport(engine)

    def receive(self, folder: Path) -> Import:
        """Return a destination for an exported file."""
        return MemoryImport(lambda pairs: self._put(folder, MemoryEngine(pairs)))

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """Never called: a manifest is rebuilt only if an engine fails to open, and a memory engine cannot fail to."""
        raise AssertionError("a memory engine always opens")


class SimRocksDisk(SimDisk):
    """A disk with real RocksDB in a temporary directory, which also holds the columnar copy, spills and worker files.

    These real files never fail, and do not count towards the disk's capacity.
    """

    kind = ROCKSDB

    def __init__(self, files: SimFiles) -> None:
        super().__init__(files)
        self._memory = SharedMemory(ROCKSDB_BYTES, ROCKSDB_BYTES)
        self._rocks = RocksEngines(self._memory, "lz4")
        self._temporary = tempfile.TemporaryDirectory(prefix="shardforge-sim-", ignore_cleanup_errors=True)
        self._root = files.mount = Path(self._temporary.name)
        self.directory.path.mkdir()
        self._contents: dict[int, Path] = {}
        self._opened_in: dict[Path, Path] = {}
        self._engines: list[Engine] = []

    def copy(self, name: str) -> SimDisk:
        """Return a copy of the disk as a crash would leave it. Each engine keeps only the data in its files."""
        copy = SimRocksDisk(self.files.after_crash(name))
        shutil.copytree(self.directory.path, copy.directory.path, dirs_exist_ok=True)
        for inode in sorted(copy.files.inodes() & self._contents.keys()):
            copy._contents[inode] = copy._new_content()
            _copy_consistently(self._contents[inode], copy._contents[inode])
        return copy

    def spoil_engine(self, engine: Engine, *, compacted: bool) -> None:
        """Corrupt the first block of an SST file, and let a compaction or the engine's checks detect it."""
        with suppress(StorageError, FileNotFoundError):
            engine.flush()
            tables = [path for path in self._rocks.folder_of(engine).glob("*.sst") if path.stat().st_nlink == 1]
            if tables:  # a hard-linked file is shared with another shard
                with self.files.random.choice(sorted(tables)).open("r+b") as table:
                    table.write(b"lost")
            if compacted:
                engine.compact(b"", b"\xff")
        scrub(engine.checks())

    def close(self) -> None:
        """Close the engines that a crash has left open, and remove their files."""
        while self._engines:
            self._engines.pop().close()
        self._temporary.cleanup()

    def open_mirror(self, _owner: int, _shard: int, folder: str) -> RocksMirror:
        """Open a read-only mirror of another process's engine."""
        return RocksMirror(Path(folder), self._root / "mirrors", self._memory)

    def _new_content(self) -> Path:
        return self._root / str(next(self._numbers))

    def _content(self, folder: Path) -> Path:
        return self._contents.setdefault(self._inode(folder), self._new_content())

    def open(self, folder: Path, *, damaged: bool = False, roomy: bool = False) -> Engine:
        """Open RocksDB in the real directory."""
        content = self._content(folder)
        self._opened_in[content] = folder
        self._engines.append(self._rocks.open(content, damaged=damaged, roomy=roomy))
        return self._engines[-1]

    def folder_of(self, engine: Engine) -> Path:
        """Return the engine's simulated directory."""
        return self._opened_in[self._rocks.folder_of(engine)]

    def retire(self, engine: Engine) -> None:
        """Stop the engine's flushes and compactions."""
        self._rocks.retire(engine)

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Create a checkpoint in the real directory."""
        self._rocks.checkpoint(engine, self._content(folder))

    def export(self, engine: Engine, folder: Path) -> Export:
        """Export a checkpoint in a real directory."""
        return self._rocks.export(engine, self._new_content())

    def receive(self, folder: Path) -> Import:
        """Receive files into a real directory, which becomes the content of `folder` once they are complete."""

        def open_whole(content: Path) -> Engine:
            self._contents[self._inode(folder)] = content
            return self.open(folder)

        return RocksImport(self._new_content(), open_whole)

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """Rebuild the manifest in the real directories."""
        return self._rocks.make_manifest(self._content(damaged), self._content(folder))


def scrub(checks: Iterable[Check]) -> None:
    """Make a log or an engine detect its corruption now. Later faults skip a shard that is known to be corrupt."""
    with suppress(DamageError):
        for check in checks:
            while check(ROCKSDB_BYTES)[1]:
                pass


def _copy_consistently(folder: Path, copy: Path) -> None:
    """Copy the files of a running RocksDB, retrying if its threads change them during the copy."""

    def sizes() -> dict[Path, int]:
        return {path: path.stat().st_size for path in folder.iterdir() if path.is_file()}

    while folder.exists():
        with suppress(FileNotFoundError):
            before = sizes()
            copy.mkdir()
            for path in before:
                shutil.copy(path, copy)
            if sizes() == before:
                return
        shutil.rmtree(copy, ignore_errors=True)
