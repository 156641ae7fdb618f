"""Another process's RocksDB instance, opened as a secondary one: it reads the primary's files, and follows its log.

Traps of a secondary instance, held by tests:

- It reads the list of files first, and the logs second. A flush between the two removes a log whose end it has not
  read, and it goes on with the next log. So a catch-up counts only if the list has stayed the same.
- The primary may begin another list, and remove the old one later than a log. So a catch-up does not count either if
  CURRENT was replaced, which happens before both.
- After a flush it keeps its old memtable until the next log has a record, and `get` finds the old values there. Its
  user can tell that by a key that every batch writes.
- rocksdict makes the primary's folder if that is missing. So the instance reaches it through a symbolic link.

No test holds this race: if the primary removes files that the instance is just opening for the first time, the instance
may keep some of them open until it is closed.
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
    """The primary's list of files, which is the MANIFEST that CURRENT names. Its methods raise OSError."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._current_name = str(folder / "CURRENT")
        self._current, self._manifest = self._open()
        self._bytes = os.fstat(self._manifest).st_size

    def _open(self) -> tuple[int, int]:
        current = os.open(self._current_name, os.O_RDONLY)  # it stays open, so no other file gets its inode
        try:
            return current, os.open(self._folder / os.read(current, 100).decode("ascii").strip(), os.O_RDONLY)
        except BaseException:
            os.close(current)
            raise

    def has_stayed(self) -> bool:
        """Whether the list is as it was at the last call."""
        is_same = os.path.samestat(os.stat(self._current_name), os.fstat(self._current))  # noqa: PTH116 - it is hot
        if not is_same:
            opened = self._open()
            self.close()
            self._current, self._manifest = opened
        before, self._bytes = self._bytes, os.fstat(self._manifest).st_size
        return is_same and self._bytes == before

    def close(self) -> None:
        """Close its files."""
        os.close(self._current)
        os.close(self._manifest)


class RocksMirror(RocksReader):
    """A `MirrorEngine`. Each of its failures is a DamageError, after which its readers ask the shard's leader."""

    def __init__(self, primary: Path, scratch: Path, shared: SharedMemory) -> None:
        """It keeps RocksDB's messages in a folder of its own below `scratch`. Blocks.

        Raises DamageError, and StorageError 53000 if the process may not open all files.
        """
        self._pool, self.files = shared.files, len(list(primary.glob("*.sst")))
        if not self._pool.try_take(self.files):
            raise StorageError(f"the limit of open files has no room for a mirror of {self.files} files", "53000")
        try:
            with ExitStack() as undoing:
                undoing.callback(lambda: self._pool.give_back(self.files))
                scratch.mkdir(mode=0o700, exist_ok=True)
                self._folder = Path(tempfile.mkdtemp(dir=scratch))
                undoing.callback(shutil.rmtree, self._folder, ignore_errors=True)
                link = self._folder / "data"
                link.symlink_to(primary)
                self._list = _FileList(link)
                undoing.callback(self._list.close)
                options, access = mirror_options(shared), rocksdict.AccessType.secondary(str(self._folder))
                database = rocksdict.Rdict(str(link), options, {"default": options}, access)
                super().__init__(link, database)
                self._count_files()
                undoing.pop_all()
        except Exception as error:
            raise DamageError(f"could not open a mirror of {primary}: {error}") from error

    @property
    def has_large_values(self) -> bool:
        """It does not know, so it expects them."""
        return True

    def _failure(self, error: Exception, doing: str, database: object = None) -> StorageError:
        self.damage = self.damage or DamageError(f"a mirror could not {doing}: {error}")
        return DamageError(self.damage.message)

    def catch_up(self) -> bool:
        """Read what the primary has written since the last call. Return False if the list of files has changed."""
        self._cursors = []
        try:
            self._database.try_catch_up_with_primary()
            if self._list.has_stayed():
                return True
            self._count_files()
        except Exception as error:
            raise self._failure(error, "catch up") from error
        return False

    def _count_files(self) -> None:
        files = len(self._database.live_files())
        if not self._pool.try_take(files - self.files):
            raise OSError("the limit of open files has no room for its files")
        self.files = files

    def memory(self) -> int:
        """Return the bytes of its memtables."""
        return self._figure(PROPERTIES["memtable_bytes"])

    def close(self) -> None:
        """Follow the primary no more. Memory and files are released when nobody refers to the mirror."""
        self._cursors = []
        self._pool.give_back(self.files)
        self._list.close()
        shutil.rmtree(self._folder, ignore_errors=True)  # what stays is removed at the next start
