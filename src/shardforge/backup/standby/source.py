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


async def open_source(place: str, key_file: str) -> Archive:
    """Open the archive in a folder or an object store."""
    return await Archive.open(await StoredDestination.open(place), Path(key_file) if key_file else None)


async def watched(
    opening: Awaitable[Archive], is_hurried: Callable[[], bool], on_rows: Callable[[], None] = lambda: None
) -> Archive:
    """Wrap an archive as read-only. Its I/O raises SourceError, and times out while `is_hurried` returns true.

    `on_rows` is called whenever part of a backup file has been read.
    """
    archive = await answer_of(opening, is_hurried)
    return Archive(
        _Watched(archive.place, is_hurried, on_rows), archive.header, archive.codec, archive.run, archive.token
    )


class _Watched:
    """The read-only `Destination` wrapper that `watched` uses."""

    def __init__(self, place: Destination, is_hurried: Callable[[], bool], on_rows: Callable[[], None]) -> None:
        self._on_rows = on_rows
        self._place = place
        self._is_hurried = is_hurried

    async def get(self, name: str) -> bytes | None:
        return await answer_of(self._place.get(name), self._is_hurried)

    async def part(self, name: str, start: int, length: int) -> bytes:
        data = await answer_of(self._place.part(name, start, length), self._is_hurried)
        self._on_rows()
        return data

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        return await answer_of(self._place.names(prefix, start), self._is_hurried)

    async def put(self, name: str, data: bytes) -> None:
        raise _only_read()

    async def put_new(self, name: str, data: bytes) -> None:
        raise _only_read()

    async def delete(self, names: Iterable[str]) -> None:
        raise _only_read()


def _only_read() -> DatabaseError:
    return unsupported("changing the destination that a standby follows")


async def answer_of[T](call: Awaitable[T], is_hurried: Callable[[], bool]) -> T:
    """Await a call that may hang. Raises SourceError if it fails, or times out while `is_hurried` returns true."""
    task = spawn(call)
    try:
        while not (await asyncio.wait({task}, timeout=SILENCE_SECONDS))[0]:
            if is_hurried():
                raise StorageError("the backup destination does not respond")
        return task.result()
    except DatabaseError as error:
        raise SourceError(error.message, error.sqlstate) from error
    finally:
        task.cancel()
