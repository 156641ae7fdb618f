"""Values by key in a temporary file, for what is too large for memory and is asked for key by key.

It is a database of SQLite without a name, a journal or syncs. Like a read of RocksDB, a call stays on the event loop.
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
"""About what a row takes besides its value, and its key in the table and in the index."""

_CREATE: Final = """
PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA locking_mode = EXCLUSIVE; PRAGMA cache_size = -2048;
CREATE TABLE pairs (key BLOB PRIMARY KEY, value BLOB);
BEGIN
"""


class SpillTable:
    """Its file and its disk space are given back when nobody has it any more. Every call may raise StorageError."""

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
        """Keep a few pairs. A key that is here keeps its value. Raises as `SpillSpace.take` too."""
        size = sum(ROW_BYTES + 2 * len(key) + len(value) for key, value in pairs)
        self._space.take(size)
        self._size += size
        try:
            self._database.executemany("INSERT OR IGNORE INTO pairs VALUES (?, ?)", pairs)
        except sqlite3.Error as error:
            self._database.close()  # without a journal the file may be torn, so no read may trust it
            raise _failure(error, "write") from error

    def get(self, key: bytes) -> bytes | None:
        """The key's value; None if it has none."""
        try:
            row = self._database.execute("SELECT value FROM pairs WHERE key = ?", (key,)).fetchone()
        except sqlite3.Error as error:
            self._database.close()  # a read writes pages too, to make room in the cache
            raise _failure(error, "read") from error
        return None if row is None else bytes(row[0])


def _failure(error: sqlite3.Error, doing: str) -> StorageError:
    is_full = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
    return StorageError(f"could not {doing} a temporary file: {error}", "53100" if is_full else "58030")
