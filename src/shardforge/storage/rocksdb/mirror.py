"""Implements a *mirror*: a RocksDB secondary instance that reads another process's files and tails its WAL.

It lets a process read a shard that belongs to another process on the same machine, without a request to that process.

Secondary instances have these pitfalls, which tests cover:

- A secondary reads the manifest first and the WAL files second. A flush in between can delete a WAL file that the
  secondary has not finished, and the secondary then skips to the next file. So a catch-up is valid only if the manifest
  is unchanged.
- The primary may start a new manifest, and delete a WAL file before it deletes the old manifest. So a catch-up is also
  invalid if CURRENT was replaced, which happens before either deletion.
- After a flush, a secondary keeps its old memtable until the next WAL file has a record, and `get` finds stale values
  there. The caller can detect that with a key that every batch writes.
- rocksdict creates the primary's directory if it is missing. So the instance accesses it through a symbolic link.

One race is not covered by a test: if the primary deletes files that the instance is just opening for the first time,
the instance may keep some of them open until it is closed.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

import rocksdict

from shardforge.errors import StorageError
from shardforge.storage.damage import DamageError
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.options import PROPERTIES, mirror_options
from shardforge.storage.rocksdb.reader import RocksReader


class _FileList:
    """Watches the primary's manifest, which is the MANIFEST file that CURRENT names. Its methods raise OSError."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._current_name = str(folder / "CURRENT")
        self._current, self._manifest = self._open()
        self._bytes = os.fstat(self._manifest).st_size

    def _open(self) -> tuple[int, int]:
        current = os.open(self._current_name, os.O_RDONLY)  # kept open, so that its inode is not reused
        try:
            return current, os.open(self._folder / os.read(current, 100).decode("ascii").strip(), os.O_RDONLY)
        except BaseException:
            os.close(current)
            raise

    def has_stayed(self) -> bool:
        """Whether the manifest is unchanged since the last call."""
        is_same = os.path.samestat(os.stat(self._current_name), os.fstat(self._current))  # noqa: PTH116 - hot path
        if not is_same:
            opened = self._open()
            self.close()
            self._current, self._manifest = opened
        before, self._bytes = self._bytes, os.fstat(self._manifest).st_size
        return is_same and self._bytes == before

    def close(self) -> None:
        """Close the files."""
        os.close(self._current)
        os.close(self._manifest)


class RocksMirror(RocksReader):
    """Implements `MirrorEngine`.

    Every failure is a DamageError, after which readers fall back to the shard's leader.
    """

    def __init__(self, primary: Path, scratch: Path, shared: SharedMemory) -> None:
        """Open the mirror, with RocksDB's log messages in a new directory under `scratch`. Blocks.

        Raises DamageError, and StorageError 53000 if the open-file limit does not allow opening all the files.
        """
        self._pool, self.files = shared.files, len(list(primary.glob("*.sst")))
        if not self._pool.try_take(self.files):
            raise StorageError(f"the limit on open files is too low for a mirror of {self.files} files", "53000")
        try:
            with ExitStack() as cleanup:
                cleanup.callback(lambda: self._pool.give_back(self.files))
                scratch.mkdir(mode=0o700, exist_ok=True)
                self._folder = Path(tempfile.mkdtemp(dir=scratch))
                cleanup.callback(shutil.rmtree, self._folder, ignore_errors=True)
                link = self._folder / "data"
                link.symlink_to(primary)
                self._manifest_watch = _FileList(link)
                cleanup.callback(self._manifest_watch.close)
                options, access = mirror_options(shared), rocksdict.AccessType.secondary(str(self._folder))
                database = rocksdict.Rdict(str(link), options, {"default": options}, access)
                super().__init__(link, database)
                self._count_files()
                cleanup.pop_all()
        except Exception as error:
            raise DamageError(f"could not open a mirror of {primary}: {error}") from error

    @property
    def has_large_values(self) -> bool:
        """Always True, because a mirror does not track large values and must assume that some exist."""
        return True

    def _failure(self, error: Exception, doing: str, database: object = None) -> StorageError:
        self.damage = self.damage or DamageError(f"a mirror could not {doing}: {error}")
        return DamageError(self.damage.message)

    def catch_up(self) -> bool:
        """Load the primary's writes since the last call. Return False if the manifest has changed."""
        self._cursors = []
        try:
            self._database.try_catch_up_with_primary()
            if self._manifest_watch.has_stayed():
                return True
            self._count_files()
        except Exception as error:
            raise self._failure(error, "catch up") from error
        return False

    def _count_files(self) -> None:
        files = len(self._database.live_files())
        if not self._pool.try_take(files - self.files):
            raise OSError("the limit on open files is too low")
        self.files = files

    def memory(self) -> int:
        """Return the size of the memtables in bytes."""
        return self._figure(PROPERTIES["memtable_bytes"])

    def close(self) -> None:
        """Stop following the primary. Memory and files are released when the last reference is dropped."""
        self._cursors = []
        self._pool.give_back(self.files)
        self._manifest_watch.close()
        shutil.rmtree(self._folder, ignore_errors=True)  # leftovers are removed at the next start
