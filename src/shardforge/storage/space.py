"""Monitors the free space on a data directory's disk, and manages a reserve that is released when the disk fills up.

    free space:   ...... plenty ......  |  low: warn, clean up  |  full: only deletes  |  the reserve

The thresholds grow with the amount of data that is not on disk yet, and leave room for a compaction. A database that
fills its own disk can therefore still delete, flush and compact.

The reserve is a preallocated file, `reserve`, for the case that another program takes the last free space. Half of it
is then released immediately. The other half is released in small steps when an essential write needs space, because the
other program would otherwise take that too. The reserve is recreated once there is enough space.
"""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Iterator
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.storage.files import Files

RESERVE_BYTES_MAX: Final = 64 << 20
RESERVE_SHARE: Final = 20
"""The reserve is at most 1/20 of the disk."""
LOW_BYTES_MAX: Final = 1 << 30
LOW_SHARE: Final = 20
"""The low threshold is above the full threshold by 1/20 of the disk, but at most a gigabyte."""
FILE_BYTES_MIN: Final = 1 << 20
FILE_BYTES_MAX: Final = 64 << 20
FILE_SHARE: Final = 64
COMPACTED_FILES: Final = 6
"""A compaction rewrites about this many files, and frees them only when it finishes."""
SEGMENT_BYTES_MIN: Final = 4 << 20
SEGMENT_BYTES_MAX: Final = limits.declare(__name__, "SEGMENT_BYTES_MAX", FILE_BYTES_MAX, small=4096)
LOGS_BYTES_MIN: Final = 32 << 20
LOGS_FILES_MAX: Final = 8
LOGS_TIMES_DATA: Final = 4
NAME: Final = "reserve"


class Pressure(enum.IntEnum):
    """How full a disk is."""

    OK = 0
    LOW = 1
    FULL = 2


class Space(NamedTuple):
    """A measurement of a disk's space, in bytes. The reserve counts as free."""

    pressure: Pressure
    free: int
    total: int


def full_threshold(total: int, unwritten: int) -> int:
    """Return the number of free bytes below which a disk counts as full."""
    reserve = reserve_size(total)
    return reserve + max(reserve, COMPACTED_FILES * file_size(total)) + unwritten


def pressure_of(free: int, total: int, unwritten: int, before: Pressure) -> Pressure:
    """Classify how full a disk is, given the unwritten bytes. As hysteresis, leaving FULL takes a little more space."""
    full = full_threshold(total, unwritten) + (reserve_size(total) // 4 if before is Pressure.FULL else 0)
    low = full + min(LOW_BYTES_MAX, total // LOW_SHARE)
    return Pressure.FULL if free < full else Pressure.LOW if free < low else Pressure.OK


def reserve_size(total: int) -> int:
    """Return the size of the reserve on a disk of `total` bytes."""
    return min(RESERVE_BYTES_MAX, total // RESERVE_SHARE)


def file_size(total: int) -> int:
    """Return the size of data files on a disk of `total` bytes (0 if unknown). Space is freed in whole files."""
    return min(FILE_BYTES_MAX, max(FILE_BYTES_MIN, total // FILE_SHARE)) if total else FILE_BYTES_MAX


def logs_size(data: int, total: int) -> int:
    """Return the total size budget for all Raft logs of a node with `data` bytes of data, on a disk of `total` bytes.

    A log saves a lagging replica from copying all the data, so a log much larger than the data is useless.
    """
    return min(LOGS_FILES_MAX * file_size(total), max(LOGS_BYTES_MIN, LOGS_TIMES_DATA * data))


def segment_size(total: int) -> int:
    """Return the size of a log segment on a disk of `total` bytes."""
    return min(SEGMENT_BYTES_MAX, max(SEGMENT_BYTES_MIN, file_size(total)))


class Disk:
    """The disk that holds a data directory. Every method blocks briefly."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._path = directory / NAME
        self._pressure = Pressure.OK
        self._changing = Lock()

    def look(self, unwritten: int = 0, at_least: Pressure = Pressure.OK) -> Space:
        """Measure the free space, and create or shrink the reserve accordingly.

        `at_least` is the pressure known from other sources, since the disk's counters do not reflect quotas.
        """
        with self._changing:
            free, total = self._files.measure(self._path.parent)
            reserved, size = self._held(), reserve_size(total)
            self._pressure = max(at_least, pressure_of(free + reserved, total, unwritten, self._pressure))
            if free < size // 2:
                self._shrink_reserve(size // 2)
            elif reserved < size and free + reserved >= 2 * size + unwritten and at_least is not Pressure.FULL:
                self._grow_reserve(size)
            return Space(self._pressure, free + reserved, total)

    def _held(self) -> int:
        try:
            return self._files.status(self._path).allocated
        except FileNotFoundError:
            return 0

    @contextlib.contextmanager
    def _opened(self) -> Iterator[int]:
        descriptor = self._files.open(self._path, create=not self._files.exists(self._path))
        try:
            yield descriptor
        finally:
            self._files.close(descriptor)

    def _grow_reserve(self, size: int) -> None:
        with contextlib.suppress(OSError), self._opened() as descriptor:  # the next `look` retries
            self._files.reserve(descriptor, 0, size)

    def _shrink_reserve(self, size: int) -> None:
        """Shrink the reserve to at most `size` bytes."""
        if self._held() > size:
            with self._opened() as descriptor:
                self._files.truncate(descriptor, size)

    def release(self, size: int) -> None:
        """Release up to `size` bytes of the reserve."""
        with self._changing:
            self._shrink_reserve(max(0, self._held() - size))

    def make_room(self) -> None:
        """Delete the reserve if the disk has almost no other space. Called at start-up, which has to write."""
        free, total = self._files.measure(self._path.parent)
        if free < reserve_size(total) // 2 and self._files.exists(self._path):
            self._files.remove(self._path)
