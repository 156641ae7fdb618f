"""Tells the replicas of a node how full their disk is, and has it measured again when they have written much."""

from __future__ import annotations

from typing import Protocol

from shardforge.storage.space import Pressure, Space, full_mark

_LOOKS_BEFORE_FULL = 8
"""Each logged byte may take three on the disk. So a look comes in time if it follows an eighth of the room left."""


class Watch(Protocol):
    """Measures a real disk, and manages its reserve of space. `node/space.py` implements it."""

    async def look(self, *, refused: bool = False) -> None:
        """Measure the disk, and update `NodeSpace`. `refused` says that a write has just found no room."""
        ...

    async def release(self, size: int) -> None:
        """Give `size` bytes of the reserve back to the file system."""
        ...


class NodeSpace:
    """The state of one node's disk."""

    def __init__(self) -> None:
        self.space = Space(Pressure.OK, 0, 0)
        """The space as of the last check. Its total is 0 where there is no disk."""
        self.full = False
        self.watch: Watch | None = None
        self._until_look = 0

    def learn(self, space: Space, unwritten: int) -> None:
        """Note a new measurement. The replicas have accepted `unwritten` further bytes that are not on the disk yet."""
        self.space, self.full = space, space.pressure is Pressure.FULL
        self._until_look = (space.free - full_mark(space.total, unwritten)) // _LOOKS_BEFORE_FULL

    async def taken(self, size: int) -> None:
        """Count bytes that a log has allocated, and measure again if due. Writers can fill a disk very quickly."""
        self._until_look -= size
        if self._until_look < 0 and self.watch is not None:
            await self.watch.look()

    async def refused(self) -> None:
        """Measure the disk at once, because a write has found no room."""
        if self.watch is not None:
            await self.watch.look(refused=True)

    async def release(self, size: int) -> None:
        """Give `size` bytes of the reserve to a write that must not be refused."""
        if self.watch is not None:
            await self.watch.release(size)
