"""Transfers a RocksDB instance to another node as files, from a checkpoint at the sender to a new directory.

It implements the interfaces of `storage.file_sets`.

Invariant: no engine is ever built from corrupt files. The receiver verifies the checksum of every SST block that it has
written, and of all data in the `.pieces` files of unfinished bulk loads. It also verifies that the MANIFEST lists
exactly the SST files received. An SST file that is hard-linked from another process on the machine is not verified,
because the machine already had that same file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from threading import Lock
from typing import Final

from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.file_sets import ListedFile
from shardforge.storage.files import OS_FILES, no_space
from shardforge.storage.rocksdb.engine_folders import remove
from shardforge.storage.rocksdb.options import files_of
from shardforge.storage.rocksdb.piece_files import PIECES, PIECES_END

ROCKSDB: Final = "rocksdb"
_NAME: Final = re.compile(r"[0-9]+\.(sst|pieces)|MANIFEST-[0-9]+|CURRENT")
"""Matches the files that make up a state. The receiver has its own options, and RocksDB's logs are never needed."""


class RocksExport:
    """An exported checkpoint. It takes no extra space until the engine compacts its files."""

    def __init__(self, engine: Engine, folder: Path) -> None:
        """Create the checkpoint in `folder`, and list its files. Raises StorageError and OSError."""
        self._folder = folder
        self.place = str(folder.absolute())
        try:
            engine.checkpoint(folder)
            found = sorted(path for path in folder.iterdir() if _NAME.fullmatch(path.name))
            self.files = [ListedFile(path.name, path.stat().st_size) for path in found]
        except BaseException:
            self.close()
            raise

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Read up to `size` bytes of a listed file. Raises OSError."""
        return OS_FILES.read(self._folder / name, offset, size)

    def close(self) -> None:
        """Remove the checkpoint."""
        remove(self._folder)


class RocksImport:
    """Receives files into a directory, and opens it as an engine that can then replace the shard's current one."""

    def __init__(self, folder: Path, open_engine: Callable[[Path], Engine]) -> None:
        self._folder = folder
        self._open_engine = open_engine
        self._files = OS_FILES
        self._lock = Lock()
        self._tables: set[str] = set()
        self._engine: Engine | None = None
        self._dropped = False

    def begin(self, files: Sequence[ListedFile], place: str = "") -> Sequence[ListedFile]:
        """Create the directory, hard-link SST files from `place`, and return the other files if they fit on disk."""
        if not all(_NAME.fullmatch(file.name) for file in files):
            raise DamageError("another node has listed a file that is not an engine file")
        self._tables = {file.name for file in files if file.name.endswith(".sst")}
        with self._lock:
            if self._dropped:
                return files
            self._folder.mkdir(mode=0o700)
            missing = [file for file in files if not (place and self._try_link(Path(place), file))]
        if OS_FILES.measure(self._folder.parent).free < sum(file.size for file in missing):
            raise no_space()
        return missing

    def _try_link(self, source_dir: Path, file: ListedFile) -> bool:
        if file.name not in self._tables:  # other files may still grow
            return False
        try:
            self._files.link(source_dir / file.name, self._folder / file.name)
        except OSError:  # the directories may be on different disks
            return False
        return True

    def write(self, file: ListedFile, offset: int, data: bytes) -> None:
        """Append the next bytes of a file. Once the file is complete, make it durable and verify it."""
        files, path, is_last = self._files, self._folder / file.name, offset + len(data) == file.size
        with self._lock:
            descriptor = files.open(path, create=not offset)
            try:
                files.write(descriptor, data, offset)
                if is_last:
                    files.sync(descriptor)
            finally:
                files.close(descriptor)
        if is_last and file.name in self._tables:
            _check_table(path)

    def finish(self) -> Engine:
        """Open the complete files as an engine. Raises DamageError."""
        with self._lock:
            self._files.sync_folder(self._folder)
            self._files.sync_folder(self._folder.parent)
            try:
                named = {path.name for path, _, _ in files_of(self._folder)}
            except Exception as error:
                raise DamageError(f"the files received from another node cannot be opened: {error}") from error
            if named != self._tables:
                raise DamageError("the MANIFEST received from another node does not match its files")
            engine = self._engine = self._open_engine(self._folder)
            for _ in engine.scan(PIECES, PIECES_END):
                pass  # reading a piece verifies its checksum
            return engine

    def drop(self) -> None:
        """Close the engine, if there is one, and remove the folder."""
        with self._lock:
            self._dropped = True
            if self._engine is not None:
                self._engine.close()
            remove(self._folder)


def _check_table(path: Path) -> None:
    from shardforge.storage.sst.reader import Table  # loads pyarrow, which is slow

    try:
        Table(path).check()
    except Exception as error:  # corrupt offsets and lengths fail in many ways
        raise DamageError(f"the file {path.name} from another node is corrupt, or has an unknown format") from error
