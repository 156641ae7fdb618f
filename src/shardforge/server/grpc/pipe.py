"""Two connections joined into one: what arrives on either leaves on the other, no faster than it is taken.

The two ends need not come at the same time; the first one waits, unread, for the second. When one is lost the other
is closed as soon as what it was sent has been written.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from shardforge.scheduler.waiting import shielded

LARGE_READ: Final = 32 * 1024
"""After a read of this many bytes, the event loop serves others before it reads this end again."""


class End(asyncio.Protocol):
    """One of a pipe's connections."""

    def __init__(self, pipe: Pipe) -> None:
        self.transport: asyncio.Transport | None = None
        self.other: End = self
        self.pipe = pipe
        self._is_writable = True
        self._early: list[bytes] = []
        """The data that came before there was another end."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """This end is there."""
        self.transport = cast("asyncio.Transport", transport)
        if self.pipe.closed:
            self.transport.abort()
        elif self.other.transport is None:
            self.transport.pause_reading()
        else:
            self.pipe.joined()

    def data_received(self, data: bytes) -> None:
        """Pass it on."""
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
        """The bytes that wait here."""
        if self.transport is None or self.transport.is_closing():
            return 0
        return sum(map(len, self._early)) + self.transport.get_write_buffer_size()

    def release_early(self) -> None:
        """There is another end now."""
        early, self._early = self._early, []
        for data in early:
            self._pass_on(data)

    def pause_writing(self) -> None:
        """This end's reader is slow: read no more from the other."""
        self._is_writable = False
        if self.other.transport is not None:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        """This end takes more."""
        self._is_writable = True
        self.other._read_on()

    def connection_lost(self, exc: Exception | None) -> None:
        """This end is gone."""
        self.pipe.lost()
        self.transport = None  # its buffers must not wait for the collector
        self._early.clear()
        if self.other.transport is not None:
            self.other.transport.close()


class Pipe:
    """Both ends. `near` is the one that came to us, `far` the one we opened for it."""

    def __init__(self) -> None:
        self.near = End(self)
        self.far = End(self)
        self.near.other, self.far.other = self.far, self.near
        self.closed = False
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def buffered(self) -> int:
        """The bytes that are on their way through it."""
        return self.near.buffered + self.far.buffered

    def joined(self) -> None:
        """Both ends are there."""
        for end in (self.near, self.far):
            assert end.transport is not None, "joined"
            end.transport.resume_reading()
            end.release_early()

    def lost(self) -> None:
        """One of the ends is gone."""
        self.closed = True
        if not self._ended.done():
            self._ended.set_result(None)

    def abort(self) -> None:
        """End both connections now."""
        self.lost()
        for end in (self.near, self.far):
            if end.transport is not None:
                end.transport.abort()

    async def wait_closed(self) -> None:
        """Return when nothing is passed on any more."""
        await shielded(self._ended)
