"""Opens the backup destination that a standby reads, and wraps it as read-only.

A slow request is normally awaited indefinitely. It times out only while the caller is in a hurry, as in `promote
--now`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Final

from shardforge.backup.archive import Archive
from shardforge.backup.destination import Destination, StoredDestination
from shardforge.errors import DatabaseError, StorageError, unsupported
from shardforge.scheduler.waiting import spawn

SILENCE_SECONDS: Final = 5.0
"""`promote --now` proceeds without a destination that has been failing or unresponsive for this time."""

OpenFollowed = Callable[[str, str], Awaitable[Archive]]
"""Opens the archive at a destination, with the path of a key file or ""."""


class SourceError(StorageError):
    """The backups cannot be read, or do not continue. The standby's own cluster is not at fault."""


async def open_source(destination: str, key_file: str) -> Archive:
    """Open the archive in a folder or an object store."""
    return await Archive.open(await StoredDestination.open(destination), Path(key_file) if key_file else None)


async def watched(
    opening: Awaitable[Archive], may_time_out: Callable[[], bool], on_rows: Callable[[], None] = lambda: None
) -> Archive:
    """Wrap an archive as read-only. Its I/O raises SourceError, and times out while `may_time_out` returns true.

    `on_rows` is called whenever part of a backup file has been read.
    """
    archive = await await_source(opening, may_time_out)
    return Archive(
        _Watched(archive.place, may_time_out, on_rows), archive.header, archive.codec, archive.run, archive.token
    )


class _Watched:
    """The read-only `Destination` wrapper that `watched` uses."""

    def __init__(self, destination: Destination, may_time_out: Callable[[], bool], on_rows: Callable[[], None]) -> None:
        self._on_rows = on_rows
        self._place = destination
        self._may_time_out = may_time_out

    async def get(self, name: str) -> bytes | None:
        return await await_source(self._place.get(name), self._may_time_out)

    async def part(self, name: str, start: int, length: int) -> bytes:
        data = await await_source(self._place.part(name, start, length), self._may_time_out)
        self._on_rows()
        return data

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        return await await_source(self._place.names(prefix, start), self._may_time_out)

    async def put(self, name: str, data: bytes) -> None:
        raise _read_only_error()

    async def put_new(self, name: str, data: bytes) -> None:
        raise _read_only_error()

    async def delete(self, names: Iterable[str]) -> None:
        raise _read_only_error()


def _read_only_error() -> DatabaseError:
    return unsupported("changing the destination that a standby follows")


async def await_source[T](call: Awaitable[T], may_time_out: Callable[[], bool]) -> T:
    """Await a call that may hang. Raises SourceError if it fails, or times out while `may_time_out` returns true."""
    task = spawn(call)
    try:
        while not (await asyncio.wait({task}, timeout=SILENCE_SECONDS))[0]:
            if may_time_out():
                raise StorageError("the backup destination does not respond")
        return task.result()
    except DatabaseError as error:
        raise SourceError(error.message, error.sqlstate) from error
    finally:
        task.cancel()
