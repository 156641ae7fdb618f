"""Tracks a client's gRPC connection, and accounts for the memory that grpcio holds for its calls.

The connection's bytes are forwarded to an in-process grpcio server (`gateway`). On the way, `frames` reports each call
and the length of each message to this module.

Until the first call has logged in, the memory is charged to the connection's `Ticket`, its share of the budget for
unauthenticated connections (the *lobby*). Afterwards it is charged to the node's budget. If there is no room, the
connection is closed. Flow control keeps a message out of memory until its handler reads it.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections import deque
from typing import TYPE_CHECKING, Final

from shardforge.errors import NetworkError
from shardforge.scheduler.waiting import Signal
from shardforge.server.authentication import origin_of
from shardforge.server.grpc.frames import PREFIX_BYTES, Announcement, Frames, Messages
from shardforge.server.grpc.pipe import End, Pipe
from shardforge.server.grpc.tokens import Signer
from shardforge.server.lobby import ALLOWANCE_BYTES, GRPC_BYTES, Ticket
from shardforge.server.reservation import Reservation
from shardforge.sql.session.process import Origin

if TYPE_CHECKING:
    from shardforge.server.grpc.gateway import Gateway

STREAMS_MAX: Final = 100
CALL_BYTES: Final = 48 << 10
"""The memory of a call's objects in grpcio and here, with headers of the maximum size."""
ANNOUNCEMENT_BYTES: Final = 128
PREPAID_BYTES: Final = GRPC_BYTES // 2
"""The part of a connection's ticket that is set aside for calls, so that the first call always fits."""

log = logging.getLogger("shardforge.grpc")


class Stream:
    """One call, as observed in the HTTP/2 frames."""

    def __init__(self, connection: Connection, number: int) -> None:
        self.connection = connection
        self.number = number
        self.tag = secrets.token_hex(8)
        """The header value by which the handler finds this call. It is random, so that a client cannot forge it."""
        self.size = 0
        """The bytes charged to the connection for this call."""
        self.received = 0
        self._announced: deque[Announcement] = deque()
        self._messages = Messages(self._announced.append)
        self._changed = Signal()
        self._has_ended = False
        self._unclaimed = 0
        """The bytes received, minus those of the messages that the handler has claimed."""
        self._kept = 0

    def receive(self, data: bytearray, start: int, end: int) -> None:
        """Account for received message data. Raises NetworkError."""
        self._messages.scan(data, start, end)
        self.received += end - start
        self._unclaimed += end - start
        self._changed.send()
        self.charge()

    def end(self) -> None:
        """Record that no more messages will arrive."""
        self._has_ended = True
        self._changed.send()

    async def next_message(self) -> Announcement | None:
        """Wait for the prefix of the next message. Returns None if there are no more."""
        while not self._announced and not self._has_ended:
            await self._changed.wait()
        return self._announced.popleft() if self._announced else None

    def claim(self, length: int) -> None:
        """Transfer the accounting for the next message to the handler."""
        self._unclaimed -= PREFIX_BYTES + length
        self.charge()

    def keep(self, size: int) -> None:
        """Charge for `size` bytes that the handler holds, replacing the previous amount. Raises NetworkError."""
        self._kept = size
        self.charge()

    def charge(self) -> None:
        """Report the call's size to the connection. Raises NetworkError."""
        size = CALL_BYTES + max(self._unclaimed, 0) + len(self._announced) * ANNOUNCEMENT_BYTES + self._kept
        self.connection.resize(self, size)


class Connection(End):
    """The client's end of a pipe to grpcio."""

    def __init__(self, gateway: Gateway, pipe: Pipe, ticket: Ticket, *, tls: bool) -> None:
        super().__init__(pipe)
        self.origin: Origin | None = None
        self.ticket = ticket
        self.signer = Signer(gateway.sessions.clock)
        self.proven_user: str | None = None
        """The role that the connection's last SCRAM exchange authenticated, or None if that exchange failed."""
        self._gateway = gateway
        self._tls = tls
        self._frames = Frames()
        self._streams: dict[int, Stream] = {}
        self._has_called = False
        self._abandoned = 0
        self._size = 0
        self._reservation = Reservation(gateway.sessions.budget)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Ask the gateway to connect this client to grpcio."""
        super().connection_made(transport)
        self.origin = origin_of(transport, tls=self._tls)
        self._gateway.join(self)

    def data_received(self, data: bytes) -> None:
        """Forward the data to grpcio, and close the connection if it exceeds its memory."""
        if self.pipe.closed:
            return
        try:
            self._pass_on(self._frames.feed(data, self))
            self._charge()
        except NetworkError as error:
            log.debug("a connection was closed: %s", error.message)
            self.pipe.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up after the client has disconnected. grpcio cancels its calls."""
        super().connection_lost(exc)
        for stream in list(self._streams.values()):
            self.forget(stream)
        self._reservation.release()

    # ---- callbacks from the frame parser ---------------------------------------------------------

    def begin(self, stream: int) -> str:
        """Register a new call, and return its tag. Raises NetworkError."""
        unhandled = self._gateway.unhandled
        if len(self._streams) >= 2 * STREAMS_MAX:  # calls that grpcio refused have no handler to remove them
            for one in [one for one in self._streams.values() if one in unhandled][:-STREAMS_MAX]:
                self._abandon(one)
        new_stream = self._streams[stream] = Stream(self, stream)
        unhandled.add(new_stream, is_first=not self._has_called)
        self._has_called = True
        new_stream.charge()
        return new_stream.tag

    def receive(self, stream: int, data: bytearray, start: int, end: int) -> None:
        """Account for a call's message data. grpcio drops data for a call that has ended."""
        if stream in self._streams:
            self._streams[stream].receive(data, start, end)

    def end(self, stream: int, *, is_reset: bool) -> None:
        """Record that the client sends no more data for a call. Raises NetworkError."""
        found = self._streams.get(stream)
        if found is not None:
            found.end()
            if is_reset and found in self._gateway.unhandled:
                self._abandon(found)

    def _abandon(self, stream: Stream) -> None:
        """Forget a call that ended before its handler started. Raises NetworkError.

        grpcio may still hold the call, and that memory is not charged. So a connection may have only `STREAMS_MAX` such
        calls before it logs in.
        """
        self.forget(stream)
        self._abandoned += 1
        if self._abandoned > STREAMS_MAX and self.ticket.lobby is not None:
            raise NetworkError("too many calls were abandoned before a login", "08P01")

    # ---- memory ----------------------------------------------------------------------------------

    def resize(self, stream: Stream, size: int) -> None:
        """Charge `size` bytes for a call. Raises NetworkError 53200."""
        if stream.number in self._streams and size != stream.size:
            growth, stream.size = size - stream.size, size
            self._size += growth
            if growth > 0:
                self._charge()

    def forget(self, stream: Stream) -> None:
        """Remove a call that has ended."""
        stream.end()
        self._gateway.unhandled.discard(stream)
        if self._streams.pop(stream.number, None) is not None:
            self._size -= stream.size
            self._fits()

    def _charge(self) -> None:
        if not self._fits():
            raise NetworkError("out of memory", "53200", detail="The calls of the connection hold too much memory.")

    def _fits(self) -> bool:
        size = max(self._size + self.pipe.buffered - PREPAID_BYTES, 0)
        if self.ticket.lobby is not None:
            return self.ticket.hold(size)
        budget = self._gateway.sessions.budget
        self._reservation.hold(size if size > ALLOWANCE_BYTES and not self.pipe.closed else 0)
        return not self._reservation.size or budget.messages <= budget.room_for_messages
