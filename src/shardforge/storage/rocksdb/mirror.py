"""Another process's RocksDB instance, opened as a secondary one: it reads the primary's files, and follows its log.

Traps of a secondary instance, held by tests:

- It reads the list of files first, and the logs second. A flush between the two removes a log whose end it has not
  read, and it goes on with the next log. So a catch-up counts only if the list has stayed the same.
- The primary may begin another list, and remove the old one later than a log. So the mirror ends when CURRENT is
  replaced, which happens before both.
- After a flush it keeps its old memtable until the next log has a record, and `get` finds the old values there. Its
  user can tell that by a key that every batch writes.
- rocksdict makes the primary's folder if that is missing. So the instance reaches it through a symbolic link.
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


class RocksMirror(RocksReader):
    """A `MirrorEngine`. Each of its failures is a DamageError, after which its readers ask the shard's leader."""

    def __init__(self, primary: Path, scratch: Path, shared: SharedMemory) -> None:
        """It keeps RocksDB's messages in a folder of its own below `scratch`. Blocks, and raises DamageError."""
        try:
            with ExitStack() as undoing:
                scratch.mkdir(mode=0o700, exist_ok=True)
                self._folder = Path(tempfile.mkdtemp(dir=scratch))
                undoing.callback(shutil.rmtree, self._folder, ignore_errors=True)
                link = self._folder / "data"
                link.symlink_to(primary)
                self._current_name = str(link / "CURRENT")
                self._current = os.open(self._current_name, os.O_RDONLY)  # so no other file gets its inode
                undoing.callback(os.close, self._current)
                self._list = os.open(link / os.read(self._current, 100).decode("ascii").strip(), os.O_RDONLY)
                undoing.callback(os.close, self._list)
                self._list_bytes = os.fstat(self._list).st_size
                options, access = mirror_options(shared), rocksdict.AccessType.secondary(str(self._folder))
                database = rocksdict.Rdict(str(link), options, {"default": options}, access)
                super().__init__(link, database)
                self._files = len(database.live_files())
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
            if not os.path.samestat(os.stat(self._current_name), os.fstat(self._current)):  # noqa: PTH116 - it is hot
                raise FileNotFoundError("the primary instance or its list of files was replaced")
            list_bytes = os.fstat(self._list).st_size
            if list_bytes == self._list_bytes:
                return True
            self._list_bytes, self._files = list_bytes, len(self._database.live_files())
        except Exception as error:
            raise self._failure(error, "catch up") from error
        return False

    def usage(self) -> tuple[int, int]:
        """Return the bytes of its memtables, and the number of its open files."""
        return self._figure(PROPERTIES["memtable_bytes"]), self._files

    def close(self) -> None:
        """Follow the primary no more. Memory and files are released when nobody refers to the mirror."""
        self._cursors = []
        os.close(self._current)
        os.close(self._list)
        shutil.rmtree(self._folder, ignore_errors=True)  # what stays is removed at the next start
