"""How much room the disk under a data directory has, and a reserve that is given back when it has none.

    free space:   ...... plenty ......  |  low: warn, clean up  |  full: only deletes  |  the reserve

The marks grow with what is still to be written (memtables), so that a full disk can take that. A database that filled
its disk by itself can therefore still delete, flush and compact. Where somebody else took the last byte, the reserve
(the file `reserve`) is removed, and deletes go on in its place. It is made anew when there is room again.
"""

from __future__ import annotations

import contextlib
import enum
import os
from pathlib import Path
from typing import Final, NamedTuple

from shardforge.storage.files import OsFiles

RESERVE_BYTES_MAX: Final = 64 << 20
RESERVE_SHARE: Final = 40
"""The reserve is a 40th of the disk at most."""
LOW_BYTES_MAX: Final = 1 << 30
LOW_SHARE: Final = 20
"""The first mark is a 20th of the disk, or a gigabyte, above the second one."""
SEGMENT_BYTES_MIN: Final = 4 << 20
SEGMENT_SHARE: Final = 64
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


def pressure_of(free: int, total: int, unwritten: int, before: Pressure) -> Pressure:
    """How full a disk is where so much is still to be written. To get better takes a little more than to stay so."""
    reserve = reserve_size(total)
    full = 2 * reserve + unwritten + (reserve // 4 if before is Pressure.FULL else 0)
    low = full + min(LOW_BYTES_MAX, total // LOW_SHARE)
    return Pressure.FULL if free < full else Pressure.LOW if free < low else Pressure.OK


def reserve_size(total: int) -> int:
    """How much is held back on a disk of that size."""
    return min(RESERVE_BYTES_MAX, total // RESERVE_SHARE)


def segment_size(path: Path, most: int) -> int:
    """How large the files of a log may become: on a small disk less than `most`, as only whole ones are removed."""
    found = os.statvfs(path)
    return max(SEGMENT_BYTES_MIN, min(most, found.f_blocks * found.f_frsize // SEGMENT_SHARE))


class Disk:
    """The disk under a data directory. Every method blocks for a moment."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / NAME
        self._pressure = Pressure.OK

    def look(self, unwritten: int = 0) -> Space:
        """How much room there is; the reserve is made, or given back, as that asks for."""
        found = os.statvfs(self._path.parent)
        total, free = found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize
        held = self._held()
        self._pressure = pressure_of(free + held, total, unwritten, self._pressure)
        size = reserve_size(total)
        if free < size // 2 and self._pressure is Pressure.FULL:
            self.release()
        elif held < size and self._pressure is not Pressure.FULL:
            self._hold(size)
        return Space(self._pressure, free + held, total)

    def _held(self) -> int:
        try:
            return self._path.stat().st_blocks * 512
        except FileNotFoundError:
            return 0

    def _hold(self, size: int) -> None:
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            with contextlib.suppress(OSError):  # the next look tries again
                OsFiles().reserve(descriptor, 0, size)
        finally:
            os.close(descriptor)

    def make_room(self) -> None:
        """Before a start, which has to write: give the reserve back if there is no other room."""
        found = os.statvfs(self._path.parent)
        if found.f_bavail * found.f_frsize < reserve_size(found.f_blocks * found.f_frsize) // 2:
            self.release()

    def release(self) -> None:
        """Give the reserve back."""
        self._path.unlink(missing_ok=True)
