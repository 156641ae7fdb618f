"""The disk of a node, as its replicas share it: how full it is, and how they have it looked at again."""

from __future__ import annotations

from typing import Protocol

from shardforge.storage.space import Pressure, Space, full_mark

_LOOKS_BEFORE_FULL = 8
"""Each logged byte may take three on the disk. So a look comes in time if it follows an eighth of the room left."""


class Watch(Protocol):
    """The watcher of a real disk; see `node.space`."""

    async def look(self, *, refused: bool = False) -> None:
        """Bring `NodeSpace` up to date. `refused`: a write has just found no room."""
        ...

    async def release(self, size: int) -> None:
        """Give back so many bytes of the reserve."""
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
        """Take what a look has found."""
        self.space, self.full = space, space.pressure is Pressure.FULL
        self._until_look = (space.free - full_mark(space.total, unwritten)) // _LOOKS_BEFORE_FULL

    async def taken(self, size: int) -> None:
        """A log has taken so many bytes. Writers can fill a disk between two regular looks, so one may be due."""
        self._until_look -= size
        if self._until_look < 0 and self.watch is not None:
            await self.watch.look()

    async def refused(self) -> None:
        """A write has found no room."""
        if self.watch is not None:
            await self.watch.look(refused=True)

    async def release(self, size: int) -> None:
        """Give so many bytes of the reserve to a write that cannot do without."""
        if self.watch is not None:
            await self.watch.release(size)
