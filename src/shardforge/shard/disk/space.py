"""Tracks how full a node's disk is, and triggers a new measurement after its replicas have written a lot."""

from __future__ import annotations

from typing import Protocol

from shardforge.storage.space import Pressure, Space, full_threshold

_MEASUREMENTS_BEFORE_FULL = 8
"""The disk is measured again once the logs have used an eighth of the remaining space.

That is early enough, although each logged byte may take three on disk.
"""


class DiskMonitor(Protocol):
    """Measures a real disk and manages its reserved space. `node/space.py` implements it."""

    async def look(self, *, refused: bool = False) -> None:
        """Measure the disk and update `NodeSpace`. `refused` is true if a write just failed for lack of space."""
        ...

    async def release(self, size: int) -> None:
        """Release `size` bytes of the reserve to the file system."""
        ...


class NodeSpace:
    """The state of one node's disk."""

    def __init__(self) -> None:
        self.space = Space(Pressure.OK, 0, 0)
        """The last measurement. Its total is 0 if the node has no disk."""
        self.full = False
        self.watch: DiskMonitor | None = None
        self._bytes_until_measure = 0

    def learn(self, space: Space, unwritten: int) -> None:
        """Record a measurement. `unwritten` is the number of bytes that replicas have accepted but not yet written."""
        self.space, self.full = space, space.pressure is Pressure.FULL
        self._bytes_until_measure = (space.free - full_threshold(space.total, unwritten)) // _MEASUREMENTS_BEFORE_FULL

    async def taken(self, size: int) -> None:
        """Account for bytes that a log has allocated, and measure the disk again if they add up to enough.

        Measurements are triggered by bytes written because writers can fill a disk very quickly.
        """
        self._bytes_until_measure -= size
        if self._bytes_until_measure < 0 and self.watch is not None:
            await self.watch.look()

    async def refused(self) -> None:
        """Measure the disk immediately, because a write failed for lack of space."""
        if self.watch is not None:
            await self.watch.look(refused=True)

    async def release(self, size: int) -> None:
        """Release `size` bytes of the reserve for a write that must not be rejected."""
        if self.watch is not None:
            await self.watch.release(size)
