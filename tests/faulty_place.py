"""A place at which one chosen call goes wrong. A test repeats its work with the first call, the second, and so on."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from enum import Enum
from functools import partial

from shardforge.backup.destination import Destination
from shardforge.errors import StorageError


class Fault(Enum):
    FAIL = "the call fails without effect"
    DELAY = "the call waits, and then succeeds"
    LOSE = "the call takes effect, and its answer is lost"
    LATE = "the call times out, and takes effect at `deliver`"


class FaultyPlace:
    """Passes calls on to a place. Each deleted object counts as a call, as it does at a store."""

    def __init__(self, place: Destination) -> None:
        self.struck = ""
        """The call that the fault has struck. It stays empty if the work makes too few calls."""
        self._place = place
        self._fault: Fault | None = None
        self._spared = 0
        self._late: list[Callable[[], Awaitable[object]]] = []

    def arm(
        self, fault: Fault, spared: int, delay: Callable[[], Awaitable[object]] = lambda: asyncio.sleep(60)
    ) -> None:
        """Strike the call after the next `spared` ones. The default `delay` is meant for virtual time."""
        self._fault, self._spared, self._delay, self.struck = fault, spared, delay, ""

    def disarm(self) -> None:
        self._fault = None

    async def deliver(self) -> None:
        """Let the changes arrive that have timed out."""
        while self._late:
            await self._late.pop(0)()

    async def _call[T](self, what: str, call: Callable[[], Awaitable[T]], *, changes: bool = False) -> T:
        self._spared -= 1
        if self._fault is None or self._spared >= 0:
            return await call()
        fault, self._fault, self.struck = self._fault, None, what
        if fault is Fault.DELAY:
            await self._delay()
            return await call()
        if fault is Fault.LOSE:
            await call()
        elif fault is Fault.LATE and changes:
            self._late.append(call)
        raise StorageError(f"could not {what}: the line is cut")

    async def put(self, name: str, data: bytes) -> None:
        await self._call(f"write {name}", partial(self._place.put, name, data), changes=True)

    async def put_new(self, name: str, data: bytes) -> None:
        await self._call(f"create {name}", partial(self._place.put_new, name, data), changes=True)

    async def get(self, name: str) -> bytes | None:
        return await self._call(f"read {name}", partial(self._place.get, name))

    async def part(self, name: str, start: int, length: int) -> bytes:
        return await self._call(f"read {name} at {start}", partial(self._place.part, name, start, length))

    async def names(self, prefix: str = "", start: str = "") -> dict[str, int]:
        return await self._call(f"list {prefix or start or 'all'}", partial(self._place.names, prefix, start))

    async def delete(self, names: Iterable[str]) -> None:
        for name in names:
            await self._call(f"delete {name}", partial(self._place.delete, [name]), changes=True)
