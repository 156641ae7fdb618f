"""Charges an HTTP connection's buffers to its ticket. The connection stays in the lobby: only requests have a login."""

from __future__ import annotations

import asyncio
from typing import Final, cast

from aiohttp import web

from shardforge.server.lobby import Ticket

LINE_BYTES: Final = 512
"""The objects that aiohttp makes of a line of a request."""
COPIES: Final = 3
"""aiohttp keeps a header as bytes and as text, which may take two bytes a character."""


class Connection(asyncio.Protocol):
    """Stands before aiohttp's protocol, and ends a connection whose requests do not fit."""

    def __init__(self, handler: asyncio.Protocol, ticket: Ticket) -> None:
        self.ticket = ticket
        self._handler = handler
        self._transport: asyncio.Transport
        self._lines = self._bytes = 0
        """What has arrived since all requests were answered."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """There is a connection."""
        self._transport = cast("asyncio.Transport", transport)
        self._handler.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        """Let aiohttp parse what there is room for."""
        self._lines += data.count(b"\n")
        self._bytes += len(data)
        if self._hold(0):
            self._handler.data_received(data)
        else:
            self._transport.abort()

    def answer(self, request: web.Request, size: int) -> bool:
        """A request gets an answer of `size` bytes. False: there is no room to keep that for a slow reader."""
        self._lines -= len(request.raw_headers) + 2
        if self._lines <= 0:
            self._lines = self._bytes = 0
        return self._hold(size)

    def _hold(self, answer: int) -> bool:
        unsent = answer + self._transport.get_write_buffer_size()
        return self.ticket.hold(self._lines * LINE_BYTES + self._bytes * COPIES + unsent)

    def eof_received(self) -> bool | None:
        """The client sends no more."""
        return self._handler.eof_received()

    def pause_writing(self) -> None:
        """The client is slow to read."""
        self._handler.pause_writing()

    def resume_writing(self) -> None:
        """The client has read."""
        self._handler.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """The client has gone."""
        self._handler.connection_lost(exc)


def connection_of(request: web.Request) -> Connection:
    """The connection of a request. Raises ConnectionResetError when it has ended."""
    if request.transport is None or request.transport.is_closing():
        raise ConnectionResetError
    return cast("Connection", request.transport.get_protocol())
