"""Forwards data in both directions between two connections, with backpressure.

`gateway` uses this to join a client's connection to a local connection to the grpcio server. The two ends need not
connect at the same time: the first is not read until the second exists. When one end is lost, the other is closed as
soon as its pending data has been written.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from shardforge.scheduler.waiting import shielded

LARGE_READ: Final = 32 * 1024
"""After a read larger than this, the event loop serves other work before it reads this end again."""


class End(asyncio.Protocol):
    """One of a pipe's connections."""

    def __init__(self, pipe: Pipe) -> None:
        self.transport: asyncio.Transport | None = None
        self.other: End = self
        self.pipe = pipe
        self._is_writable = True
        self._early: list[bytes] = []
        """The data that arrived before the other end was connected."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start forwarding if the other end is connected, and otherwise pause reading."""
        self.transport = cast("asyncio.Transport", transport)
        if self.pipe.closed:
            self.transport.abort()
        elif self.other.transport is None:
            self.transport.pause_reading()
        else:
            self.pipe.joined()

    def data_received(self, data: bytes) -> None:
        """Forward the data to the other end."""
        self._pass_on(data)

    def _pass_on(self, data: bytes) -> None:
        if self.other.transport is None:
            if not self.pipe.closed:
                self._early.append(data)
        elif not self.other.transport.is_closing():
            self.other.transport.write(data)
            if len(data) > LARGE_READ and self.transport is not None:
                self.transport.pause_reading()
                asyncio.get_running_loop().call_soon(self._read_on)

    def _read_on(self) -> None:
        if self.transport is not None and self.other._is_writable:
            self.transport.resume_reading()

    @property
    def buffered(self) -> int:
        """The number of bytes buffered at this end."""
        if self.transport is None or self.transport.is_closing():
            return 0
        return sum(map(len, self._early)) + self.transport.get_write_buffer_size()

    def flush_early_data(self) -> None:
        """Forward the early data, now that the other end is connected."""
        early, self._early = self._early, []
        for data in early:
            self._pass_on(data)

    def pause_writing(self) -> None:
        """Stop reading from the other end, because this end's receiver is slow."""
        self._is_writable = False
        if self.other.transport is not None:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        """Resume reading from the other end."""
        self._is_writable = True
        self.other._read_on()

    def connection_lost(self, exc: Exception | None) -> None:
        """Close the other end too."""
        self.pipe.lost()
        self.transport = None  # free its buffers without waiting for the garbage collector
        self._early.clear()
        if self.other.transport is not None:
            self.other.transport.close()


class Pipe:
    """A pair of joined connections. `near` is the accepted one, and `far` is the one that we opened for it."""

    def __init__(self) -> None:
        self.near = End(self)
        self.far = End(self)
        self.near.other, self.far.other = self.far, self.near
        self.closed = False
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def buffered(self) -> int:
        """The number of bytes buffered at both ends."""
        return self.near.buffered + self.far.buffered

    def joined(self) -> None:
        """Start forwarding, now that both ends are connected."""
        for end in (self.near, self.far):
            assert end.transport is not None, "joined"
            end.transport.resume_reading()
            end.flush_early_data()

    def lost(self) -> None:
        """Mark the pipe as closed, because one end was lost."""
        self.closed = True
        if not self._ended.done():
            self._ended.set_result(None)

    def abort(self) -> None:
        """Close both connections immediately."""
        self.lost()
        for end in (self.near, self.far):
            if end.transport is not None:
                end.transport.abort()

    async def wait_closed(self) -> None:
        """Wait until the pipe is closed."""
        await shielded(self._ended)
