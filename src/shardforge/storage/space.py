"""How much room the disk under a data directory has, and a reserve that is given back when it has none.

    free space:   ...... plenty ......  |  low: warn, clean up  |  full: only deletes  |  the reserve

The marks grow with what is still to be written, and leave room for a compaction. A database that filled its disk by
itself can therefore still delete, flush and compact. Where somebody else took the last byte, half of the reserve (the
file `reserve`) is given back at once. The other half goes in steps to writes that cannot do without, so that a program
which takes all free space does not get it. The reserve is made again when there is room again.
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
"""The reserve is a 20th of the disk at most."""
LOW_BYTES_MAX: Final = 1 << 30
LOW_SHARE: Final = 20
"""The first mark is a 20th of the disk, or a gigabyte, above the second one."""
FILE_BYTES_MIN: Final = 1 << 20
FILE_BYTES_MAX: Final = 64 << 20
FILE_SHARE: Final = 64
COMPACTED_FILES: Final = 6
"""A compaction rewrites about this many files, and frees them only at its end."""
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
    """A disk at one moment, in bytes. The reserve counts as free."""

    pressure: Pressure
    free: int
    total: int


def full_mark(total: int, unwritten: int) -> int:
    """The free bytes below which a disk is full."""
    reserve = reserve_size(total)
    return reserve + max(reserve, COMPACTED_FILES * file_size(total)) + unwritten


def pressure_of(free: int, total: int, unwritten: int, before: Pressure) -> Pressure:
    """How full a disk is where so much is still to be written. To get better takes a little more than to stay so."""
    full = full_mark(total, unwritten) + (reserve_size(total) // 4 if before is Pressure.FULL else 0)
    low = full + min(LOW_BYTES_MAX, total // LOW_SHARE)
    return Pressure.FULL if free < full else Pressure.LOW if free < low else Pressure.OK


def reserve_size(total: int) -> int:
    """How much is held back on a disk of that size."""
    return min(RESERVE_BYTES_MAX, total // RESERVE_SHARE)


def file_size(total: int) -> int:
    """The size of data files on a disk of that size (0: unknown). Space is freed by whole files."""
    return min(FILE_BYTES_MAX, max(FILE_BYTES_MIN, total // FILE_SHARE)) if total else FILE_BYTES_MAX


def logs_size(data: int, total: int) -> int:
    """The sum for all logs of a node with `data` bytes of data, on a disk of that size.

    A log spares a replica that was away a copy of the data, so it is of no use where it is far larger than that.
    """
    return min(LOGS_FILES_MAX * file_size(total), max(LOGS_BYTES_MIN, LOGS_TIMES_DATA * data))


def segment_size(total: int) -> int:
    """The size of a log's files on a disk of that size."""
    return min(SEGMENT_BYTES_MAX, max(SEGMENT_BYTES_MIN, file_size(total)))


class Disk:
    """The disk under a data directory. Every method blocks for a moment."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._path = directory / NAME
        self._pressure = Pressure.OK
        self._changing = Lock()

    def look(self, unwritten: int = 0, at_least: Pressure = Pressure.OK) -> Space:
        """How much room there is; the reserve is made, or given back, as that asks for.

        `at_least`: what is known otherwise. The disk's counters do not show a quota.
        """
        with self._changing:
            free, total = self._files.measure(self._path.parent)
            held, size = self._held(), reserve_size(total)
            self._pressure = max(at_least, pressure_of(free + held, total, unwritten, self._pressure))
            if free < size // 2:
                self._keep(size // 2)
            elif held < size and free + held >= 2 * size + unwritten and at_least is not Pressure.FULL:
                self._hold(size)
            return Space(self._pressure, free + held, total)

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

    def _hold(self, size: int) -> None:
        with contextlib.suppress(OSError), self._opened() as descriptor:  # the next look tries again
            self._files.reserve(descriptor, 0, size)

    def _keep(self, size: int) -> None:
        """Give back what the reserve holds beyond `size` bytes."""
        if self._held() > size:
            with self._opened() as descriptor:
                self._files.truncate(descriptor, size)

    def release(self, size: int) -> None:
        """Give back `size` bytes of the reserve, as far as it has them."""
        with self._changing:
            self._keep(max(0, self._held() - size))

    def make_room(self) -> None:
        """Give the reserve back if there is no other room. A start calls this, as it has to write."""
        free, total = self._files.measure(self._path.parent)
        if free < reserve_size(total) // 2 and self._files.exists(self._path):
            self._files.remove(self._path)
