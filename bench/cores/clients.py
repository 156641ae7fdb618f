"""Clients of the nodes on virtual cores. Their own work takes no virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from types import coroutine

from bench.cores.connection import Connection, Work, is_complete
from bench.cores.loop import Core, Wire


class Client(Connection):
    """A connection that runs one piece of work at a time, and resumes it with each answer."""

    def __init__(self, core: Core, server: asyncio.Protocol, fixed_price: float) -> None:
        """`fixed_price` is what a request costs the node under `Timing.fixed_prices`."""
        super().__init__()
        self.now = self.answered_at = core.world.now
        """When the next request leaves, and when the last answer left the node."""
        self._core = core
        self._fixed_price = fixed_price
        self._work: Work | None = None
        self._answer = b""
        self._wire = Wire(core, server)
        self._wire.far = self
        core.enter()
        server.connection_made(self._wire)

    def is_idle(self) -> bool:
        return self._work is None

    def begin(self, work: Work, delay: float = 0.0) -> None:
        """Start work, which proceeds while the world runs."""
        self._work, self.now = work, self._core.world.now + delay
        self._resume(None)

    def close(self) -> None:
        self._core.call_soon(self._wire.protocol.connection_lost, None)

    @coroutine
    def exchange(self, request: bytes) -> Generator[bytes, bytes, bytes]:
        return (yield request)

    def receive(self, data: bytes, sent: float) -> None:
        self._answer += data
        if is_complete(self._answer):
            answer, self._answer = self._answer, b""
            self.answered_at, self.now = sent, sent + self._core.world.timing.think
            self._resume(answer)

    def _resume(self, answer: bytes | None) -> None:
        try:
            self._core.deliver(self.now, self._wire, self._work.send(answer), self._fixed_price)
        except StopIteration:
            self._work = None
