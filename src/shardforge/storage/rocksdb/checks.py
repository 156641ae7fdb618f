"""Verifies all files of a RocksDB instance, so that a background check finds corruption in data that is rarely read.

The running instance could answer from its block cache without touching the disk. The files are therefore read through
temporary read-only instances, whose caches are empty.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import rocksdict

from shardforge.errors import StorageError
from shardforge.storage.checks import Check, reading
from shardforge.storage.open_files import DATA_FILES_MAX
from shardforge.storage.rocksdb.errors import is_manifest_error
from shardforge.storage.rocksdb.options import until


class FileChecks:
    """The file checks of one instance."""

    def __init__(self, database: rocksdict.Rdict, folder: Path, failure: Callable[[Exception], StorageError]) -> None:
        """`failure` records a RocksDB error, and returns the exception to raise."""
        self._database = database
        self._folder = folder
        self._failure = failure

    def __iter__(self) -> Iterator[Check]:
        """Check the manifest, and then each file: first its raw bytes, and then its pairs, which verifies checksums."""
        yield self._check_manifest
        for file in self._live_files():
            yield reading(self._folder / file["name"].lstrip("/"))
            yield self._file_check(file["name"], file["start_key"], file["end_key"])

    def _live_files(self) -> list[dict[str, Any]]:
        """List the live files. Raises StorageError if the instance was closed while the slow checks were running."""
        try:
            return self._database.live_files()
        except Exception as error:
            raise self._failure(error) from error

    def is_lost(self, name: str, message: str) -> bool:
        """Whether the error message `message` of a read-only instance shows that the file `name` is corrupt or lost.

        An error about a file that a compaction has removed in the meantime does not count.
        """
        if name not in message:
            return False
        gone = not (self._folder / name.lstrip("/")).exists()
        live = any(file["name"] == name for file in self._live_files())
        return live and (gone or "No such file" not in message)

    def _view(self) -> rocksdict.Rdict:
        options = rocksdict.Options(raw_mode=True)
        options.set_max_open_files(DATA_FILES_MAX)  # it opens only the first few files, and those that it reads
        options.set_wal_dir(str(self._folder.parent))  # otherwise it would replay the WAL written for mirrors
        return rocksdict.Rdict(str(self._folder), options, {"default": options}, rocksdict.AccessType.read_only())

    def _check_manifest(self, _: int) -> tuple[int, bool]:
        """Read MANIFEST and CURRENT, which RocksDB itself reads only on opening."""
        error = self._manifest_error()
        # A file that a compaction has just removed also causes this error, so report it only if it repeats.
        if error is not None and str(error) == str(self._manifest_error()):
            raise self._failure(error) from error
        return 0, False

    def _manifest_error(self) -> Exception | None:
        try:
            self._view().close()
        except Exception as error:  # noqa: BLE001 - rocksdict raises bare Exceptions
            return error if is_manifest_error(error) else None
        return None

    def _file_check(self, name: str, start: bytes, last: bytes) -> Check:
        """Return the check that reads one file's key range."""
        end = last + b"\x00"
        cursor: Any = None

        def check(size: int) -> tuple[int, bool]:
            nonlocal cursor
            try:
                if cursor is None:
                    cursor = self._view().iter(until(end))
                    cursor.seek(start)
                while size > 0 and cursor.valid():
                    size -= len(cursor.key()) + len(cursor.value())
                    cursor.next()
                more = cursor.valid()
                if not more:
                    cursor.status()
            except Exception as error:
                if self.is_lost(name, str(error)):
                    raise self._failure(error) from error
                more = False  # the file was compacted; the next round checks the output
            return 0, more  # the bytes were counted when the raw file was read

        return check
