"""Reads the messages of a gRPC call.

The length of a message is known before its bytes are read (`frames`). A short message is read from any caller. A long
one is read only after the caller has logged in, and its memory is reserved in the node's budget.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.errors import NetworkError, QueryError
from shardforge.scheduler.budget import Budget
from shardforge.server.grpc.connection import Stream
from shardforge.server.reservation import COPIES, Reservation, too_long

REQUEST_BYTES_MAX: Final = 16 << 20
SHORT_BYTES: Final = 16 << 10
"""The longest message that is read before the login."""
_GZIP_OR_DEFLATE: Final = 32 + zlib.MAX_WBITS
_STEP_BYTES: Final = 64 << 10

Admit = Callable[[], Awaitable[None]]
"""Raises DatabaseError unless the caller may send a long message."""


class Reader:
    """Reads the messages of one call. Each one's memory stays reserved until the next is read or the call ends."""

    def __init__(self, stream: Stream, budget: Budget, receive: Callable[[], Awaitable[object]]) -> None:
        self.stream = stream
        self._reservation = Reservation(budget)
        self._receive = receive

    async def next(self, admit: Admit) -> bytes | None:
        """Return the next message, decompressed, or None at the end. Raises 53200, 54000, or the error of `admit`."""
        announced = await self.stream.next_message()
        if announced is None:
            return None
        await self._reserve(announced.length, admit)
        self.stream.claim(announced.length)
        data = await self._received(announced.length)
        if not isinstance(data, bytes):
            raise NetworkError("the request ends early", "08P01")
        if not announced.is_compressed:
            return data
        if len(data) <= SHORT_BYTES and (length := _decompressed_length(data, SHORT_BYTES)) <= SHORT_BYTES:
            await self._reserve(length, admit)
            return _decompressed(data, length)
        await admit()
        length = await asyncio.to_thread(_decompressed_length, data, REQUEST_BYTES_MAX)
        await self._reserve(length, admit, kept=len(data))
        plain = await asyncio.to_thread(_decompressed, data, length)
        self._reservation.arrived()
        return plain

    async def _received(self, length: int) -> object:
        """Receive the announced message. Raises 53200 if it stalls while others are waiting for memory."""
        refusals: list[QueryError] = []

        def refuse(error: QueryError) -> None:
            refusals.append(error)
            deadline.reschedule(0)

        if length <= SHORT_BYTES:
            return await self._receive()
        try:
            async with asyncio.timeout(None) as deadline:
                self._reservation.watch(length, lambda: self.stream.received, refuse)
                return await self._receive()
        except TimeoutError:
            raise refusals[0] from None
        finally:
            self._reservation.arrived()

    async def only(self, admit: Admit) -> bytes:
        """Return the request of a call that has exactly one."""
        data = await self.next(admit)
        if data is None:
            raise NetworkError("the call has no request", "08P01")
        return data

    async def _reserve(self, length: int, admit: Admit, kept: int = 0) -> None:
        self._reservation.hold(kept)
        if length <= SHORT_BYTES:
            self.stream.keep(length * COPIES)
            return
        await admit()
        if length > REQUEST_BYTES_MAX:
            raise too_long(REQUEST_BYTES_MAX)
        await self._reservation.expect(length)

    def close(self) -> None:
        """Release the memory of a call that has ended."""
        self._reservation.release()
        self.stream.connection.forget(self.stream)


async def admit_nobody() -> None:
    """Refuse long messages, for calls without a login."""
    raise too_long(SHORT_BYTES)


async def admit_all() -> None:
    """Allow long messages, for a caller that has logged in."""


def _decompressed_length(data: bytes, maximum: int) -> int:
    """Return the decompressed length of data, without keeping the output. Stops counting beyond `maximum`."""
    decompressor, length = zlib.decompressobj(_GZIP_OR_DEFLATE), 0
    try:
        for start in range(0, len(data), _STEP_BYTES):
            rest = data[start : start + _STEP_BYTES]
            while not decompressor.eof and (piece := decompressor.decompress(rest, _STEP_BYTES)):
                length, rest = length + len(piece), decompressor.unconsumed_tail
                if length > maximum:
                    return length
    except zlib.error as error:
        raise NetworkError(f"the request cannot be decompressed: {error}", "08P01") from None
    if not decompressor.eof:
        raise NetworkError("the request cannot be decompressed: it ends early", "08P01")
    return length


def _decompressed(data: bytes, length: int) -> bytes:
    return zlib.decompress(data, _GZIP_OR_DEFLATE, length)
