"""Provides a key-value table in a temporary file, for data that is too large for memory and is looked up by key.

It is an anonymous SQLite database without a journal or syncs. As with RocksDB reads, calls run on the event loop.
"""

from __future__ import annotations

import sqlite3
import tempfile
from collections.abc import Sequence
from typing import Final

from shardforge.errors import StorageError
from shardforge.storage.files import failure
from shardforge.storage.spill import SpillSpace

ROW_BYTES: Final = 24
"""Estimated overhead per row, in addition to its value and the copies of its key in the table and the index."""

_CREATE: Final = """
PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA locking_mode = EXCLUSIVE; PRAGMA cache_size = -2048;
CREATE TABLE pairs (key BLOB PRIMARY KEY, value BLOB);
BEGIN
"""


class SpillTable:
    """A temporary key-value table, deleted when its last reference is dropped. Every call may raise StorageError."""

    def __init__(self, space: SpillSpace) -> None:
        self._space = space
        self._size = 0
        space.files += 1
        try:
            with tempfile.NamedTemporaryFile(dir=space.directory) as file:
                self._database = sqlite3.connect(file.name, isolation_level=None, check_same_thread=False)
                self._database.executescript(_CREATE)
        except OSError as error:
            raise failure(error, "create a temporary file") from error
        except sqlite3.Error as error:
            raise _failure(error, "create") from error

    def __del__(self) -> None:
        self._space.used -= self._size
        if hasattr(self, "_database"):
            self._database.close()

    def add(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Add a few pairs. An existing key keeps its old value. Also raises the errors of `SpillSpace.take`."""
        size = sum(ROW_BYTES + 2 * len(key) + len(value) for key, value in pairs)
        self._space.take(size)
        self._size += size
        try:
            self._database.executemany("INSERT OR IGNORE INTO pairs VALUES (?, ?)", pairs)
        except sqlite3.Error as error:
            self._database.close()  # without a journal the file may be torn, so it must not be read
            raise _failure(error, "write") from error

    def get(self, key: bytes) -> bytes | None:
        """Return the key's value, or None if it has none."""
        try:
            row = self._database.execute("SELECT value FROM pairs WHERE key = ?", (key,)).fetchone()
        except sqlite3.Error as error:
            self._database.close()  # a read may also write, when it evicts pages from the cache
            raise _failure(error, "read") from error
        return None if row is None else bytes(row[0])


def _failure(error: sqlite3.Error, doing: str) -> StorageError:
    is_full = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
    return StorageError(f"could not {doing} a temporary file: {error}", "53100" if is_full else "58030")
