"""Charges an HTTP connection's buffers to the memory budget for unauthenticated connections (the *lobby*).

aiohttp does not report its memory use, so this module estimates it from the bytes and lines received.

A `Ticket` is the connection's share of that budget. It is held until the connection closes, because HTTP authenticates
requests and not connections.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from aiohttp import web

from shardforge.server.lobby import Ticket

LINE_BYTES: Final = 512
"""The memory of the objects that aiohttp creates for one line of a request."""
COPIES: Final = 3
"""The memory per received byte: aiohttp keeps a header as bytes, and as text of up to two bytes per character."""


class Connection(asyncio.Protocol):
    """Wraps aiohttp's protocol, and closes a connection whose requests exceed the budget."""

    def __init__(self, handler: asyncio.Protocol, ticket: Ticket) -> None:
        self.ticket = ticket
        self._handler = handler
        self._transport: asyncio.Transport
        self._lines = self._bytes = 0
        """The input received since the last time that all requests were answered."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Pass the new connection to aiohttp."""
        self._transport = cast("asyncio.Transport", transport)
        self._handler.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        """Pass the data to aiohttp if it fits into the budget, and otherwise close the connection."""
        self._lines += data.count(b"\n")
        self._bytes += len(data)
        if self._hold(0):
            self._handler.data_received(data)
        else:
            self._transport.abort()

    def answer(self, request: web.Request, size: int) -> bool:
        """Charge for a response of `size` bytes. Returns False if there is no room to buffer it for a slow reader."""
        self._lines -= len(request.raw_headers) + 2  # plus the request line and the blank line
        if self._lines <= 0:
            self._lines = self._bytes = 0
        return self._hold(size)

    def _hold(self, answer: int) -> bool:
        unsent = answer + self._transport.get_write_buffer_size()
        return self.ticket.hold(self._lines * LINE_BYTES + self._bytes * COPIES + unsent)

    def eof_received(self) -> bool | None:
        """Pass the end of the input to aiohttp."""
        return self._handler.eof_received()

    def pause_writing(self) -> None:
        """Notify aiohttp that the client is reading slowly."""
        self._handler.pause_writing()

    def resume_writing(self) -> None:
        """Notify aiohttp that the client has caught up."""
        self._handler.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify aiohttp that the client has disconnected."""
        self._handler.connection_lost(exc)


def connection_of(request: web.Request) -> Connection:
    """Return the connection of a request. Raises ConnectionResetError if it is closed."""
    if request.transport is None or request.transport.is_closing():
        raise ConnectionResetError
    return cast("Connection", request.transport.get_protocol())
