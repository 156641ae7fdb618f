"""Raft logs in folders: written, torn, and on disks that fail."""

from collections.abc import Callable
from pathlib import Path

import pytest

from shardforge.errors import StorageError
from shardforge.storage.files import OsFiles
from shardforge.storage.wal.format import unpack_mark
from shardforge.storage.wal.log import RaftLog


def entries(low: int, high: int, term: int = 1) -> list[tuple[int, int, bytes]]:
    return [(index, term, b"entry %d of %d" % (index, term)) for index in range(low, high)]


def contents(log: RaftLog) -> list[tuple[int, int, bytes]]:
    return log.read(log.base_index + 1, log.last_index + 1)


def segments(folder: Path) -> list[Path]:
    return sorted(folder.glob("*.log"))


def reopened(log: RaftLog, folder: Path, **options: int) -> RaftLog:
    log.close()
    return RaftLog.open(folder, **options)


SEGMENT_SIZE_SMALL = 500


class PlainFiles(OsFiles):
    """Without reserved room, so that a file is as long as its content."""

    def reserve(self, descriptor: int, offset: int, size: int) -> None:
        pass


def write_log(folder: Path, *batches: list[tuple[int, int, bytes]]) -> None:
    """A log with each batch synced on its own, closed."""
    log = RaftLog.open(folder, PlainFiles())
    for batch in batches:
        log.append(batch)
        log.sync()
    log.close()


class FaultyFiles(OsFiles):
    """Fails when told to; otherwise the real thing."""

    def __init__(self) -> None:
        self.write_error: int | None = None
        self.write_limit: int | None = None
        self.sync_error: int | None = None
        self.before_sync: Callable[[], None] = lambda: None

    def write(self, descriptor: int, data: bytes, offset: int) -> None:
        if self.write_error is not None:
            super().write(descriptor, data[: self.write_limit], offset)
            raise OSError(self.write_error, "No space left on device")
        super().write(descriptor, data, offset)

    def sync(self, descriptor: int) -> None:
        self.before_sync()
        if self.sync_error is not None:
            raise OSError(self.sync_error, "Input/output error")
        super().sync(descriptor)


def unsynced(folder: Path, *batches: list[tuple[int, int, bytes]]) -> tuple[Path, int]:
    """Write batches of which the mark does not know; the segment and the durable end that it knows."""
    mark = (folder / "mark").read_bytes()
    log = RaftLog.open(folder, PlainFiles())
    for batch in batches:
        log.append(batch)
        log.sync()
    log.close()
    (folder / "mark").write_bytes(mark)
    where = unpack_mark(mark)
    assert where is not None
    return segments(folder)[-1], where.offset


def refused(folder: Path) -> StorageError:
    with pytest.raises(StorageError) as raised:
        RaftLog.open(folder)
    assert raised.value.sqlstate == "XX001"
    return raised.value
