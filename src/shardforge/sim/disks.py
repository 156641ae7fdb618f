"""The disk of a simulated node: its files (`sim/files.py`), and the engines in their folders.

The data directory and the Raft logs are bytes in those files. An engine's folder is there too, but looks empty.
Its content is kept beside the files, under the folder's inode, so it follows each rename and is lost with the folder.
That content is a memory engine, or a real folder of RocksDB, whose threads make a run inexact.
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
"""The block cache of a node, and as much for its memtables."""


class SimDisk(Engines):
    """One disk, from one start of its machine to the next crash."""

    def __init__(self, files: SimFiles) -> None:
        self.files = files
        self._numbers = count(1)

    @abstractmethod
    def copy(self, name: str) -> SimDisk:
        """Another disk with what a loss of power would leave of this one now."""

    @abstractmethod
    def spoil_engine(self, engine: Engine, *, compacted: bool) -> None:
        """Lose some bytes of an engine's data. `compacted`: a compaction reads them."""

    @property
    def directory(self) -> DataDirectory:
        """The data directory without its lock, to be read from outside the node."""
        return DataDirectory(self.files.mount / "simulated", -1, self.files)

    def spoil_log(self, shard: int, *, header: bool = False) -> None:
        """Damage a durable byte of a log. Its mark is stored first, or damage at its end would pass for a torn tail."""
        files, folder = self.files, self.directory.shard(shard).wal
        files.write_back(folder / MARK_NAME)
        if mark := unpack_mark(files.read(folder / MARK_NAME)):
            files.flip(folder / segment_name(mark.sequence), 0 if header else files.random.randrange(mark.offset))

    def crash(self) -> SimDisk:
        """Return the disk that the next start finds. Whatever the dying process still writes goes to this one."""
        return self.copy(self.files.name)

    def close(self) -> None:
        """Release what lies outside this process's memory."""

    def new_folder(self, shard: Path) -> Path:
        """A free name, which does not depend on other runs in this process."""
        return next(path for n in self._numbers if not self.files.exists(path := shard / f"{DATA}.{n}"))

    def _inode(self, folder: Path) -> int:
        try:
            self.files.make_folder(folder)
        except OSError as error:
            raise failure(error, f"open {folder}") from error
        return self.files.inode(folder)


@dataclass(slots=True)
class _Content:
    """The content of a folder, and the engine that has it now: `exchange` passes it to another one."""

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
        """Each engine keeps its first unflushed batches, as RocksDB may have flushed them by itself."""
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
        """An engine with what the folder's last one has flushed."""
        content = self._contents.get(self._inode(folder))
        return self._put(folder, MemoryEngine() if content is None else content.engine.crash())

    def _put(self, folder: Path, found: MemoryEngine) -> Engine:
        engine = _FolderEngine(self.files, folder, found)
        self._contents[self._inode(folder)] = engine.content
        return engine

    def folder_of(self, engine: Engine) -> Path:
        """The folder of the engine's content."""
        assert isinstance(engine, _FolderEngine)
        return engine.content.folder

    def retire(self, engine: Engine) -> None:
        """Do nothing: a memory engine has no work in the background."""

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Give the folder a copy of the engine's pairs."""
        assert isinstance(engine, MemoryEngine)
        self._put(folder, MemoryEngine(dict(engine.pairs)))

    def export(self, engine: Engine, folder: Path) -> Export:
        """The engine's pairs as one file."""
        self.files.check("create")
        return MemoryExport(engine)

    def receive(self, folder: Path) -> Import:
        """A place for such a file."""
        return MemoryImport(lambda pairs: self._put(folder, MemoryEngine(pairs)))

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """This is never called."""
        raise AssertionError("a memory engine always opens")


class SimRocksDisk(SimDisk):
    """A disk with real RocksDB in a temporary folder. The columnar copy, spills and workers' files lie there too.

    These real files neither fail nor fill the disk.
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
        """Each engine keeps what it has in files."""
        copy = SimRocksDisk(self.files.after_crash(name))
        shutil.copytree(self.directory.path, copy.directory.path, dirs_exist_ok=True)
        for inode in sorted(copy.files.inodes() & self._contents.keys()):
            copy._contents[inode] = copy._new_content()
            _copy_at_one_moment(self._contents[inode], copy._contents[inode])
        return copy

    def spoil_engine(self, engine: Engine, *, compacted: bool) -> None:
        """Damage the first block of a table, and let a compaction or the engine's checks find that."""
        with suppress(StorageError, FileNotFoundError):
            engine.flush()
            tables = [path for path in self._rocks.folder_of(engine).glob("*.sst") if path.stat().st_nlink == 1]
            if tables:  # one with several names is another shard's too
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
        """Follow an engine of another process."""
        return RocksMirror(Path(folder), self._root / "mirrors", self._memory)

    def _new_content(self) -> Path:
        return self._root / str(next(self._numbers))

    def _content(self, folder: Path) -> Path:
        return self._contents.setdefault(self._inode(folder), self._new_content())

    def open(self, folder: Path, *, damaged: bool = False, roomy: bool = False) -> Engine:
        """Open RocksDB in the real folder."""
        content = self._content(folder)
        self._opened_in[content] = folder
        self._engines.append(self._rocks.open(content, damaged=damaged, roomy=roomy))
        return self._engines[-1]

    def folder_of(self, engine: Engine) -> Path:
        """The simulated folder."""
        return self._opened_in[self._rocks.folder_of(engine)]

    def retire(self, engine: Engine) -> None:
        """End the engine's flushes and compactions."""
        self._rocks.retire(engine)

    def checkpoint(self, engine: Engine, folder: Path) -> None:
        """Make a checkpoint in the real folder."""
        self._rocks.checkpoint(engine, self._content(folder))

    def export(self, engine: Engine, folder: Path) -> Export:
        """A checkpoint in a real folder."""
        return self._rocks.export(engine, self._new_content())

    def receive(self, folder: Path) -> Import:
        """A real folder for the files, which becomes the content of `folder` when they are whole."""

        def open_whole(content: Path) -> Engine:
            self._contents[self._inode(folder)] = content
            return self.open(folder)

        return RocksImport(self._new_content(), open_whole)

    def make_manifest(self, damaged: Path, folder: Path) -> list[str]:
        """Do that in the real folders."""
        return self._rocks.make_manifest(self._content(damaged), self._content(folder))


def scrub(checks: Iterable[Check]) -> None:
    """Let a log or an engine find its damage now. Further faults spare a shard that is known to be damaged."""
    with suppress(DamageError):
        for check in checks:
            while check(ROCKSDB_BYTES)[1]:
                pass


def _copy_at_one_moment(folder: Path, copy: Path) -> None:
    """Copy the files of a running RocksDB. Its threads may change them meanwhile, and then this begins again."""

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
