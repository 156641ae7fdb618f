"""The sending side of this node's link to one other node: a single connection, dialled on demand.

A frame is written immediately, or waits in a bounded queue that drops its oldest frames. The calls of one event loop
iteration share a write. If the other node is unreachable, the queues are discarded: frames are lost and calls fail. It
is then redialled with a backoff that doubles up to half a second, or immediately when it dials us.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import cast

from shardforge.errors import DatabaseError, NetworkError
from shardforge.ids import NodeId
from shardforge.rpc.refusals import decode_error
from shardforge.rpc.retry import Backoff
from shardforge.scheduler.sliced import gathered
from shardforge.scheduler.waiting import Signal, spawn
from shardforge.server.peer import frames
from shardforge.server.peer.frames import FrameReader
from shardforge.server.peer.large_frames import Frames, join_large
from shardforge.server.peer.opening import Handshake
from shardforge.server.peer.unanswered import Unanswered, UnansweredCalls

QUEUE_BYTES_MAX = 32 * 1024 * 1024
BACKOFF = Backoff(0.02, 0.5)
WRITE_BYTES_HIGH = 1024 * 1024
"""The transport's buffer limit. Beyond it, data stays in our own queue, from which it can be dropped."""

log = logging.getLogger("shardforge.peer")


class _Link(asyncio.Protocol):
    """One connection to a peer. The responses to our calls arrive on it."""

    def __init__(self, peer: Peer, calls: UnansweredCalls) -> None:
        self._peer = peer
        self._calls = calls
        self._reader = FrameReader()
        self.transport: asyncio.Transport
        self.writable = True
        self.unsent = 0
        """The size of the transport's write buffer at the last check."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(high=WRITE_BYTES_HIGH)

    def data_received(self, data: bytes) -> None:
        self._peer.moves += 1
        had_large = self._reader.has_large
        self._receive(partial(self._reader.feed, data))
        if self._reader.has_large and not had_large:
            join_large(self._reader, self.transport, self._handle_frame, self._receive)

    def _receive(self, received: Frames) -> None:
        try:
            for kind, payload in received():
                self._handle_frame(kind, payload, b"")
        except NetworkError as error:
            log.warning("node %d: %s", self._peer.node, error.message)
            self.transport.abort()

    def _handle_frame(self, kind: int, payload: bytes, large_body: bytes) -> None:
        """Deliver a frame or a response. For a large frame, the body is in `large_body` and not in the payload."""
        if kind == frames.FRAME:
            self._peer.on_frame(self._peer.node, large_body or payload)
            return
        if kind not in (frames.ANSWER, frames.ERROR):
            raise frames.malformed(f"a frame of kind {kind} in answer to calls")
        call_id, body = frames.read_answer(payload)
        if kind == frames.ANSWER:
            self._calls.answered(call_id, large_body or body)
        else:
            self._calls.refused(call_id, decode_error(large_body or body))

    def pause_writing(self) -> None:
        self.writable = False

    def resume_writing(self) -> None:
        self.writable = True
        self._peer.moves += 1
        self._peer.flush()

    def connection_lost(self, exc: Exception | None) -> None:
        self._peer.lost(self, exc)


class Peer:
    """The outgoing connection and the send queues for another node."""

    def __init__(
        self,
        node: NodeId,
        address: str,
        dial: Callable[[NodeId, str], Awaitable[Handshake]],
        rng: random.Random,
        queue_bytes_max: int = QUEUE_BYTES_MAX,
    ) -> None:
        self.node = node
        self.address = address
        self.frames_sent = 0
        self.frames_dropped = 0
        self.links = 0
        """The number of connections made so far. All but the first are reconnects."""
        self.moves = 0
        """The number of times that bytes were seen to arrive from the node, or to leave the write buffer."""
        self.failure: DatabaseError | None = None
        """The error of the last connection attempt. None unless the node is known to be unreachable."""
        self.on_broken: Callable[[], None] = lambda: None
        self.on_frame: Callable[[NodeId, bytes], None] = lambda _node, _frame: None
        self._dial = dial
        self._random = rng
        self._queue_bytes_max = queue_bytes_max
        self._frames: deque[tuple[bytes, bytes]] = deque()
        """The queued frames, each as a header and a payload."""
        self._frame_bytes = 0
        self._calls: list[tuple[Unanswered, bytes, bytes]] = []
        """The queued calls, each with its frame in two parts."""
        self._call_bytes = 0
        self._unanswered = UnansweredCalls(node, self._failure_message)
        self._link: _Link | None = None
        self._flush_scheduled = False
        self._dialling: asyncio.Task[None] | None = None
        self._backoff_seconds = BACKOFF.first
        self._hurried = Signal()
        self._closed = False

    @property
    def connected(self) -> bool:
        """Whether there is a connection to the node."""
        return self._link is not None

    @property
    def writable(self) -> bool:
        """Whether a frame would be written immediately."""
        return self._link is not None and self._link.writable and not self._link.transport.is_closing()

    def progress(self) -> int:
        """Update and return `moves`, a counter that rises whenever data flows on the connection.

        It shows that the connection works even while a call is stuck behind a large transfer.
        """
        link = self._link
        if link is not None:
            before, link.unsent = link.unsent, link.transport.get_write_buffer_size()
            self.moves += link.unsent < before
        return self.moves

    # ---- interface for callers -------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        """Send a frame. If the queue is full, the oldest frames are dropped."""
        self._frames.append(frames.parts(frames.FRAME, b"", frame))
        self._frame_bytes += len(frame)
        while self._frame_bytes > self._queue_bytes_max and len(self._frames) > 1:
            _, oldest = self._frames.popleft()
            self._frame_bytes -= len(oldest)
            self.frames_dropped += 1
        if self.writable:
            self.flush()
        else:
            self._wake()

    def call(self, method: str, body: bytes, seconds: float) -> asyncio.Future[bytes]:
        """Make a call. The future yields the response, or a DatabaseError on a refusal or a timeout."""
        call = self._unanswered.begin(method, seconds)
        try:
            if self._call_bytes + len(body) > self._queue_bytes_max and self._calls:
                raise NetworkError(f"the send queue for node {self.node} is full", "08006")
            self._calls.append((call, *frames.call(call.id, method.encode(), body)))
        except NetworkError as error:
            self._unanswered.refused(call.id, error)
        else:
            self._call_bytes += len(body)
            self._wake()
        return call.answer

    def set_address(self, address: str) -> None:
        """Change the node's address, and reconnect if it differs."""
        if address != self.address:
            self.address = address
            self.drop_link()
            self.hurry()

    def hurry(self) -> None:
        """Redial without backoff, because the node has just dialled us and is therefore up."""
        self._backoff_seconds = BACKOFF.first
        self._hurried.send()

    def close(self) -> None:
        """Close the connection, and fail everything that is queued."""
        self._closed = True
        if self._dialling is not None:
            self._dialling.cancel()
        self.drop_link()
        self._drop_queued(NetworkError(f"the connection to node {self.node} was closed", "08006"))

    # ---- the connection --------------------------------------------------------------------------

    def _wake(self) -> None:
        if self._link is not None:
            if not self._flush_scheduled:
                self._flush_scheduled = True
                asyncio.get_running_loop().call_soon(self.flush)
        elif self._dialling is None and not self._closed:
            self._dialling = spawn(self._keep_dialling())
            self._dialling.add_done_callback(self._on_dial_done)

    def flush(self) -> None:
        """Write the queued data. Frames go first, because elections must not wait behind a large call."""
        self._flush_scheduled = False
        link = self._link
        if link is None or not link.writable:
            return
        pieces = [piece for frame in self._frames for piece in frame]
        size = self._frame_bytes + self._call_bytes
        self.frames_sent += len(self._frames)
        self._frames.clear()
        self._frame_bytes = 0
        for call, head, payload in self._calls:
            if not call.answer.done():  # else the caller has stopped waiting
                pieces.append(head)
                pieces.append(payload)
        self._calls.clear()
        self._call_bytes = 0
        for data in gathered(pieces, size):
            link.transport.write(data)

    async def _keep_dialling(self) -> None:
        while True:
            address = self.address
            try:
                handshake = await self._dial(self.node, address)
                if address != self.address:  # the address changed meanwhile
                    handshake.transport.abort()
                    continue
                link = _Link(self, self._unanswered)
                handshake.hand_over(lambda made=link: made)  # type: ignore[misc]  # a default is bound now
            except DatabaseError as error:
                self._on_dial_failed(error)
            else:
                if self.failure is not None:
                    log.info("node %d is reachable again at %s", self.node, address)
                self.failure, self._backoff_seconds, self._link = None, BACKOFF.first, link
                self.links += 1
                self.flush()
                return
            pause, self._backoff_seconds = self._backoff_seconds, BACKOFF.after(self._backoff_seconds)
            await self._hurried.wait(pause * self._random.uniform(0.5, 1))
            if not self._frames and not self._calls:
                return

    def _on_dial_done(self, task: asyncio.Task[None]) -> None:
        self._dialling = None
        if (task.cancelled() or task.exception() is None) and (self._frames or self._calls):
            self._wake()

    def _on_dial_failed(self, error: DatabaseError) -> None:
        if self.failure is None or self.failure.message != error.message:
            level = logging.INFO if error.sqlstate == "57P03" else logging.WARNING  # the node is just starting
            log.log(level if self.node else logging.DEBUG, "node %d is unreachable: %s", self.node, error.message)
        self.failure = error
        self._drop_queued(
            NetworkError(f"node {self.node} cannot be reached: {error.message}", "08006", hint=error.hint)
        )

    def lost(self, link: _Link, exc: Exception | None) -> None:
        """Handle the end of a connection, whichever side closed it."""
        if self._link is not link:
            return
        self._link = None
        if not self._closed:
            log.info("the connection to node %d was lost%s", self.node, f": {exc}" if exc else "")
        self._fail_calls(NetworkError(f"the connection to node {self.node} was lost", "08006"))
        if self._frames:
            self._wake()

    def drop_link(self) -> None:
        """Close the current connection. The next frame or call dials again."""
        link, self._link = self._link, None
        if link is not None:
            link.transport.abort()
            self._fail_calls(NetworkError(f"the connection to node {self.node} was closed", "08006"))

    def _drop_queued(self, error: DatabaseError) -> None:
        self.frames_dropped += len(self._frames)
        self._frames.clear()
        self._frame_bytes = 0
        self._fail_calls(error)

    def _fail_calls(self, error: DatabaseError) -> None:
        self._calls.clear()
        self._call_bytes = 0
        self._unanswered.fail(error)
        self.on_broken()

    def _failure_message(self) -> str:
        return "" if self.failure is None else self.failure.message
