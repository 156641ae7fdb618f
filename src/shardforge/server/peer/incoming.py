"""The receiving side of a connection that another node dialled. It delivers frames and responds to calls.

A handler that returns bytes has responded synchronously, which needs no task. Any other return value is awaited. All
responses of one event loop iteration are sent in one write.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.ports import CallHandler
from shardforge.rpc.refusals import encode_error
from shardforge.scheduler.sliced import gathered
from shardforge.server.lobby import ALLOWANCE_BYTES, Ticket
from shardforge.server.peer import frames
from shardforge.server.peer.codec import HELLO_BYTES_MAX
from shardforge.server.peer.frames import FrameReader
from shardforge.server.peer.large_frames import Frames, join_large
from shardforge.server.peer.opening import TrustLevel

WAITING_MAX = 8192
"""The maximum number of calls from one node that may be in progress."""
UNREAD_BYTES_MAX = 64 * 1024 * 1024
"""The limit on responses that a node has not read yet. Beyond it, that node's calls are refused."""
CALL_BYTES = 8 * 1024
"""The memory of a call in progress, excluding its body."""

StrangerHandler = Callable[[TrustLevel, bytes], Awaitable[bytes]]
OperatorWatch = Callable[[str, TrustLevel, tuple[str, int], Callable[[], Awaitable[bytes]]], Awaitable[bytes]]
"""Wraps a call, given its method, the caller's trust level and address, and the work. Returns the response."""

log = logging.getLogger("shardforge.peer")


class Handlers:
    """The call handlers of this node, grouped by who may call them."""

    def __init__(self) -> None:
        self.of_members: dict[bytes, CallHandler] = {}
        """The handlers for members of the cluster, by method name."""
        self.waiting: set[asyncio.Future[bytes]] = set()
        """The pending responses."""
        self.of_strangers: dict[bytes, StrangerHandler] = {}
        """The handlers for callers that belong to no cluster. Each decides for itself how far to trust the caller."""
        self.watches: dict[bytes, OperatorWatch] = {}
        self.late_trust: dict[bytes, Callable[[asyncio.BaseTransport], Awaitable[bool]]] = {}
        """By method, a check whether a caller that was unknown when it dialled is trusted after all."""

    def of_stranger(self, method: bytes) -> StrangerHandler:
        """Return the handler for a caller that belongs to no cluster. Raises NetworkError."""
        if method in self.of_strangers:
            return self.of_strangers[method]
        if method not in self.of_members:
            raise unknown(method)
        raise NetworkError(f'"{method.decode()}" is only for nodes of the cluster', "42501")


def unknown(method: bytes) -> NetworkError:
    """Return the error for a method without a handler."""
    name = method.decode(errors="replace")
    return NetworkError(f'the other node does not answer "{name}"', "08P01", hint="Its version may be an older one.")


class Incoming(asyncio.Protocol):
    """One connection that another node dialled. A `stranger` (a non-member) may call only the methods open to it."""

    def __init__(
        self,
        node: NodeId,
        handlers: Handlers,
        take: Callable[[NodeId, bytes], None],
        lost: Callable[[Incoming], None],
        standing: TrustLevel,
        ticket: Ticket,
        *,
        stranger: bool,
    ) -> None:
        """`take` receives the frames, and `lost` is called when the connection ends."""
        self.node = node
        self.standing = standing
        self.run = ""
        """The `Hello.run` of the dialling process."""
        self.secret = ""
        """The secret of the cluster key that the caller proved."""
        self.transport: asyncio.Transport
        self._handlers = handlers
        self._take = take
        self._on_lost = lost
        self._stranger = stranger
        self._reader = FrameReader(HELLO_BYTES_MAX) if stranger else FrameReader()
        self._ticket = ticket
        self._is_anonymous = stranger and standing is TrustLevel.UNKNOWN
        """Whether the caller is unauthenticated. Its memory then stays charged to the pre-login budget (`lobby`)."""
        self._received = 0
        """The bytes received since the caller last had no call in progress."""
        self._waiting = 0
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._flush_scheduled = False
        self._writable = True
        self._lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start serving. An authenticated caller is released from the pre-login budget."""
        self.transport = cast("asyncio.Transport", transport)
        if self._is_anonymous:
            self._ticket.advance()
            self.transport.set_write_buffer_limits(ALLOWANCE_BYTES)
        else:
            self._ticket.release()

    def data_received(self, data: bytes) -> None:
        """Deliver frames, and respond to the calls that need not wait."""
        if self._is_anonymous:
            self._received = len(data) + (self._received if self._waiting else 0)
        had_large = self._reader.has_large
        self._receive(partial(self._reader.feed, data))
        if self._reader.has_large and not had_large:
            join_large(self._reader, self.transport, self._handle_frame, self._receive)

    def _receive(self, received: Frames) -> None:
        was_scheduled, self._flush_scheduled = self._flush_scheduled, True
        try:
            for kind, payload in received():
                self._handle_frame(kind, payload, b"")
        except DatabaseError as error:
            log.warning("node %d: %s", self.node, error.message)
            self.transport.abort()
        if not was_scheduled:
            self._flush()

    def _handle_frame(self, kind: int, payload: bytes, large_body: bytes) -> None:
        """Deliver a frame or answer a call. For a large frame, the body is in `large_body` and not in the payload."""
        if self._is_anonymous and not self._ticket.hold(self._held()):
            raise NetworkError("too many calls from an unauthenticated caller", "53300")
        if kind == frames.CALL:
            call_id, method, body = frames.read_call(payload)
            self._answer(call_id, method, large_body or body)
        elif kind == frames.FRAME and not self._stranger:
            self._take(self.node, large_body or payload)
        else:
            raise frames.malformed(f"an unexpected frame of kind {kind}")

    def _held(self) -> int:
        """Return the memory of the calls in progress and of the unread responses."""
        calls = self._waiting + len(self._unsent)
        return self._received + calls * CALL_BYTES + self._unsent_bytes + self.transport.get_write_buffer_size()

    def pause_writing(self) -> None:
        """Hold back responses, because the other node is not reading."""
        self._writable = False

    def resume_writing(self) -> None:
        """Send the responses that were held back."""
        self._writable = True
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """Drop the unsent responses, and report the loss."""
        self._lost = True
        self._unsent.clear()
        self._on_lost(self)

    # ---- responses -------------------------------------------------------------------------------

    def try_send(self, frame: bytes) -> bool:
        """Write a small frame immediately. Returns False if it would have to queue behind long responses."""
        if not self._writable or self.transport.is_closing():
            return False
        self.transport.write(frames.frame(frames.FRAME, frame))
        return True

    async def _answer_stranger(self, handler: StrangerHandler, method: bytes, body: bytes) -> bytes:
        address = self.transport.get_extra_info("peername") or ("", 0)
        standing, trusts = self.standing, self._handlers.late_trust.get(method)
        if standing is TrustLevel.UNKNOWN and trusts is not None and await trusts(self.transport):
            standing = TrustLevel.TRUSTED
        work, watch = partial(handler, standing, body), self._handlers.watches.get(method)
        return await (work() if watch is None else watch(method.decode(), standing, (address[0], address[1]), work))

    def _answer(self, call_id: int, method: bytes, body: bytes) -> None:
        try:
            if self._unsent_bytes > UNREAD_BYTES_MAX:
                raise NetworkError("too many answers have not been read", "53300")
            answer: bytes | Awaitable[bytes]
            if self._stranger:
                answer = self._answer_stranger(self._handlers.of_stranger(method), method, body)
            elif (handler := self._handlers.of_members.get(method)) is not None:
                answer = handler(self.node, body)
            else:
                raise unknown(method)
            if isinstance(answer, bytes):
                self._send(frames.ANSWER, call_id, answer)
            else:
                self._await(call_id, method, answer)
        except Exception as error:  # noqa: BLE001  # the caller must get a response to any failure
            self._refuse(call_id, method, error)

    def _await(self, call_id: int, method: bytes, answer: Awaitable[bytes]) -> None:
        future = answer if isinstance(answer, asyncio.Future) else asyncio.ensure_future(answer)  # noqa: TID251
        if self._waiting >= WAITING_MAX:
            future.cancel()
            raise NetworkError("too many calls are under way", "53300")
        self._waiting += 1
        self._handlers.waiting.add(future)  # keeps it referenced, and lets `close` cancel it
        future.add_done_callback(partial(self._answered, call_id, method))

    def _answered(self, call_id: int, method: bytes, answer: asyncio.Future[bytes]) -> None:
        self._waiting -= 1
        self._handlers.waiting.discard(answer)
        if answer.cancelled():
            self._refuse(call_id, method, NetworkError("the call was cancelled on the other node", "08006"))
        elif (error := answer.exception()) is not None:
            self._refuse(call_id, method, error)
        else:
            self._send(frames.ANSWER, call_id, answer.result())

    def _refuse(self, call_id: int, method: bytes, error: BaseException) -> None:
        if not isinstance(error, DatabaseError):
            name = method.decode(errors="replace")
            log.error('the call "%s" from node %d failed with an internal error', name, self.node, exc_info=error)
            error = DatabaseError(f'"{name}" failed: internal error; see error.log of that node', "XX000")
        self._send(frames.ERROR, call_id, encode_error(error))

    def _send(self, kind: int, call_id: int, body: bytes) -> None:
        if self._lost:
            return
        head, rest = frames.answer(kind, call_id, body)
        self._unsent.append(head)
        self._unsent.append(rest)
        self._unsent_bytes += len(rest)
        if not self._flush_scheduled:
            self._flush_scheduled = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        if self._unsent and self._writable and not self.transport.is_closing():
            for data in gathered(self._unsent, self._unsent_bytes):
                self.transport.write(data)
            self._unsent.clear()
            self._unsent_bytes = 0
