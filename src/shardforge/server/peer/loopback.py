"""A connection between two protocols of this process: what one writes the other receives in the loop's next pass."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

Data = bytes | bytearray | memoryview


class Loopback(asyncio.Transport):
    """One end. Nothing fills up: both sides read whatever comes."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__({"peername": ("127.0.0.1", 0)})
        self.other: Loopback = self
        self._protocol = protocol
        self._closing = False
        self._loop = asyncio.get_running_loop()

    def write(self, data: Data) -> None:
        """Let the other side have it."""
        if not self._closing:
            self._loop.call_soon(self.other._receive, bytes(data))

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        """The same, in one piece."""
        self.write(b"".join(list_of_data))

    def _receive(self, data: bytes) -> None:
        if not self._closing:
            self._protocol.data_received(data)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Set the protocol that receives from now on."""
        assert isinstance(protocol, asyncio.Protocol), "a stream's"
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        """The protocol that receives."""
        return self._protocol

    def is_closing(self) -> bool:
        """Whether the connection has ended."""
        return self._closing

    def close(self) -> None:
        """End the connection, behind what was written."""
        if not self._closing:
            self._closing = True
            self._loop.call_soon(self._protocol.connection_lost, None)
            self._loop.call_soon(self.other.close)

    abort = close

    def pause_reading(self) -> None:
        """Do nothing: little data comes this way."""

    def resume_reading(self) -> None:
        """Nothing was held back."""

    def get_write_buffer_size(self) -> int:
        """Nothing waits."""
        return 0


def connect(one: asyncio.Protocol, other: asyncio.Protocol) -> None:
    """Connect two protocols."""
    here, there = Loopback(one), Loopback(other)
    here.other, there.other = there, here
    one.connection_made(here)
    other.connection_made(there)
