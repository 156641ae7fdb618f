"""Handles one PostgreSQL client connection: it parses the input, runs statements in order, and writes the output.

All messages of one read are parsed, run and answered together. A message takes one of three paths:

1. The *fast path* answers it directly in `data_received`, if it needs no waiting.
2. A statement that waits for a single shard call is *parked* (`Parked`), and continues from that call's callback. Its
   message stays at the head of the queue.
3. The connection's *flow*, a coroutine that is stepped without a task (`flow.py`), handles everything else, including a
   parked statement that fails or is cancelled. It runs inline until it must wait for a lock, a disk or a slow reader,
   or has no message left, and only then writes.

Messages that arrive during a wait are queued. Reading pauses beyond `QUEUE_BYTES_MAX`, or sooner if memory is short.

A long message is read only once its memory is reserved. If that fails, its bytes are discarded, and a `REFUSED` message
with the error is queued instead. Before the login, all memory is charged to the connection's `ticket`, its share of the
budget for unauthenticated connections.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from typing import Final, cast

from shardforge import unpatched
from shardforge.errors import DatabaseError, NetworkError, QueryError, TransactionError, internal_error
from shardforge.rpc.refusals import encode_error
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.metering import POLL_SECONDS
from shardforge.scheduler.waiting import shielded, spawn
from shardforge.server.authentication import Attempt, log_logout, origin_of
from shardforge.server.begun import PARK
from shardforge.server.formats import LARGE_BYTES
from shardforge.server.lobby import ALLOWANCE_BYTES, Ticket
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.conversation import SLICE_MESSAGES, Conversation
from shardforge.server.pgwire.flow import Flow
from shardforge.server.pgwire.greeting import Closed, Greeting
from shardforge.server.pgwire.kept import refused_login
from shardforge.server.pgwire.startup import greet
from shardforge.server.reservation import COPIES, SHORT_BYTES, TEXT_COPIES, Reservation, too_long
from shardforge.server.sessions import Sessions, shutdown_error
from shardforge.server.tls import ServerTls, tls_failure, until_readable
from shardforge.sql.session.process import Origin

QUEUE_BYTES_MAX = 4 * 1024 * 1024
STARTUP_SECONDS_MAX = 60
LAST_WORD_SECONDS = 10.0
"""The time that a client with unread output gets to read the error that ends its connection."""

log = logging.getLogger("shardforge.pgwire")

LARGE_READ: Final = 32 * 1024
"""After a read larger than this, the event loop serves other work before it reads this client again."""
OBJECT_BYTES: Final = 96
"""The memory overhead of a queued message, in addition to its body."""
PAUSED_BYTES: Final = 512 * 1024
"""The number of bytes that TLS may still read after reading is paused."""


def _copies(kind: int) -> int:
    return TEXT_COPIES if kind in (frontend.QUERY, frontend.PARSE) else COPIES


class Connection(asyncio.Protocol):
    """The asyncio protocol of one client. It lives until either side closes the connection."""

    def __init__(
        self,
        sessions: Sessions,
        registry: dict[Connection, None],
        ticket: Ticket,
        *,
        offered_tls: ServerTls | None = None,
        tls: bool = False,
    ) -> None:
        """The connection stays in `registry` while it is open. `tls` is whether TLS is already established."""
        self.sessions = sessions
        self.offered_tls = offered_tls
        self._registry = registry
        self.ticket = ticket
        self.loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport | None = None
        self.reader = frontend.MessageReader()
        self.conversation: Conversation | None = None
        self.tls = tls
        self.attempt: Attempt | None = None
        """The identity that the client claims."""
        self.is_kept = False
        """Whether this is a pooled connection of the Python client (`kept.py`)."""
        self._messages: deque[frontend.Message] = deque()
        self._queued_bytes = 0
        self._reservation = Reservation(sessions.budget)
        self._is_charged = True
        """Whether this connection's messages are charged to a budget now. Short ones of a logged-in client are not."""
        self._is_expected = False
        """Whether memory is reserved for the long message that is arriving."""
        self._longest = 0
        """The memory of the longest message, with its copies, since the last time that all messages were answered."""
        self._stall: asyncio.Task[None] | None = None
        """The task that waits for a long message's memory, or for the thread that assembles it. Reading is paused."""
        self._answering = False
        """Whether it is currently answering messages on the fast path, outside its flow."""
        self._reading = True
        self.lost = False
        """Whether the client has disconnected."""
        self._malformed: NetworkError | None = None
        self._flow = Flow(self._serve(), self.loop, self._flow_ended, self._flow_waits)
        self._waiter = self._on_call_done
        self._continuation: asyncio.Handle | None = None
        """The scheduled callback that continues with a parked statement, or with the queue behind it."""
        self._deadline: asyncio.TimerHandle | None = None
        self.closed: asyncio.Future[None] = self.loop.create_future()
        """Resolved when the client's session has been fully cleaned up."""
        self.cancel_reason: QueryError | TransactionError | None = None
        self.terminated: QueryError | TransactionError | None = None
        """The reason to terminate the session, regardless of the outcome of its statement."""

    # ------------------------------------------------------------ called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Attach the transport of a new connection, or of its TLS layer."""
        first = self.transport is None
        self.transport = cast("asyncio.Transport", transport)  # uvloop's transports only duck-type it
        if self.conversation is not None:
            self.conversation.output.attach(self.transport)
        if first:
            self._registry[self] = None
            self._deadline = self.loop.call_later(STARTUP_SECONDS_MAX, self.abort)
            self._flow.start()

    def data_received(self, data: bytes) -> None:
        """Split the data into messages, and run those that can run now."""
        self.sessions.telemetry.bytes_received_total += len(data)
        if len(data) > LARGE_READ and not self.reader.is_discarding:
            self._read_later()  # else the loop would keep reading this client and starve the others
        self._receive(data)

    def _receive(self, data: bytes) -> None:
        reader = self.reader
        messages: list[frontend.Message] = []
        try:
            messages = reader.feed(data)
        except NetworkError as error:
            self._malformed = self._malformed or error
        self._take(messages)
        if reader.long_bytes and self._stall is None and not self.closed.done():
            self._receive_long()
        if reader.has_more:
            self._read_later()

    def _receive_long(self) -> None:
        """Reserve memory for a long message once its length is known, and assemble it once it has fully arrived."""
        reader = self.reader
        try:
            if reader.long_bytes + 4 > frontend.MESSAGE_BYTES_MAX:
                raise too_long(frontend.MESSAGE_BYTES_MAX)
            self._is_expected = self._is_expected or self._reservation.try_expect(
                reader.long_bytes, _copies(reader.long_kind)
            )
        except QueryError as error:
            self._refuse_long(error)
            return
        if not self._is_expected or (reader.has_long and reader.long_bytes > LARGE_BYTES):
            self._pause_reading()
            self._stall = spawn(self._wait_for_long(), name="long message")
        elif reader.has_long:
            self._end_long(reader.long_kind, b"".join(reader.long_body()))
        else:
            self._watch_long()

    def _watch_long(self) -> None:
        def refuse(error: QueryError) -> None:
            self._refuse_long(error)
            self._read_on()

        self._reservation.watch(
            self.reader.long_bytes, lambda: self.reader.pending_bytes if self._stall is None else None, refuse
        )

    async def _wait_for_long(self) -> None:
        reader, reservation, copies = self.reader, self._reservation, _copies(self.reader.long_kind)
        try:
            with self.sessions.budget.awaited():
                while self._longest and not self._is_expected:  # no timeout while earlier messages still hold memory
                    await unpatched.sleep(POLL_SECONDS)
                    self._is_expected = reservation.try_expect(reader.long_bytes, copies)
            if not self._is_expected:
                await reservation.expect(reader.long_bytes, copies)
                self._is_expected = True
            if reader.has_long:
                self._end_long(reader.long_kind, await asyncio.to_thread(b"".join, reader.long_body()))
            else:
                self._watch_long()
        except QueryError as error:
            self._refuse_long(error)
        self._stall = None
        self._read_on()

    def _refuse_long(self, error: QueryError) -> None:
        self._end_long(frontend.REFUSED_AS.get(self.reader.long_kind, frontend.REFUSED), encode_error(error))

    def _end_long(self, kind: int, body: bytes) -> None:
        self.reader.end_long()
        self._reservation.arrived()
        self._is_expected, self._is_charged = False, True
        self._longest = max(self._longest, len(body) * _copies(kind))
        self._take([(kind, body)])

    def _take(self, messages: list[frontend.Message]) -> None:
        """Answer messages immediately, or queue them for the flow."""
        if self._flow.parked and not self._messages and self._continuation is None:
            self._answer(messages)
        else:
            self._queue(messages)
        if self._is_charged or self._queued_bytes > SHORT_BYTES:
            self._charge()

    def _answer(self, messages: list[frontend.Message]) -> None:
        """Answer messages on the fast path as far as possible, and leave the rest to the flow."""
        conversation = self.conversation
        if conversation is not None and self._malformed is None:
            self._answering = True
            try:
                answered = conversation.try_answer(messages)
            finally:
                self._answering = False
            if answered == len(messages):
                self._idle(conversation)
                return
            messages = messages[answered:]
        self._queue(messages)
        if conversation is not None and conversation.parked is not None:
            conversation.park(conversation.parked, self._waiter)
        else:
            self._flow.resume()

    def _on_call_done(self) -> None:
        """Continue the parked statement, whose shard call has completed.

        This callback runs in the middle of processing another node's message or a Raft log entry. So it finishes only
        that statement, and schedules the queued messages for later.
        """
        conversation = self.conversation
        assert conversation is not None, "it has parked the statement"
        if self._continuation is not None:
            return
        for _ in range(conversation.resume(self._messages)):
            self._queued_bytes -= len(self._messages.popleft()[1]) + OBJECT_BYTES
        parked = conversation.parked
        if parked is not None and not parked.is_sent:
            conversation.park(parked, self._waiter)
        elif self._messages or self._malformed is not None:
            self._continuation = self.loop.call_soon(self._go_on)
        else:
            self._idle(conversation)

    def _go_on(self) -> None:
        self._continuation = None
        assert self.conversation is not None, "it has parked a statement"
        if self.conversation.is_half_done():
            self._flow.resume(cancelled=self.cancelled)
            return
        if self.cancelled:
            self._flow.cancel()
            return
        # A long queue goes to the flow, because the fast path would copy it for each statement.
        if self._malformed is not None or len(self._messages) > SLICE_MESSAGES:
            self._flow.resume()
            return
        messages, self._queued_bytes = list(self._messages), 0
        self._messages.clear()
        self._recharge()
        self._answer(messages)

    def _idle(self, conversation: Conversation) -> None:
        """Enter the idle state after all messages have been answered."""
        if self._is_charged:
            self._longest = 0
            self._charge()
        conversation.idle()

    def _pause_reading(self) -> None:
        if self.transport is not None and not self.lost:
            self.transport.pause_reading()

    def _read_later(self) -> None:
        self._pause_reading()
        self.loop.call_soon(self._read_on)

    def _read_on(self) -> None:
        if self._may_read() and self.reader.has_more:
            self._receive(b"")
        if self._may_read() and not self.reader.has_more and self.transport is not None:
            self.transport.resume_reading()

    def _may_read(self) -> bool:
        return self._reading and self._stall is None and not self.lost

    def _recharge(self) -> None:
        if self._is_charged:
            self._charge()

    def _charge(self) -> None:
        """Charge the queued messages to their budget, and pause or resume reading."""
        queued = self._queued_bytes
        if self.conversation is None:
            queued += self.reader.pending_bytes
            full = queued > ALLOWANCE_BYTES
            if not self.ticket.hold(queued + PAUSED_BYTES * full):
                self.loop.call_soon(self.abort)
        else:
            has_room = self._reservation.hold(max(queued if queued > SHORT_BYTES else 0, self._longest))
            full = queued > (QUEUE_BYTES_MAX // (1 if self._reading else 2) if has_room else SHORT_BYTES)
            self._is_charged = self._reservation.size > 0
        if full == self._reading:
            self._reading = not full
            if full:
                self._pause_reading()
            else:
                self.loop.call_soon(self._read_on)

    def _queue(self, messages: list[frontend.Message]) -> None:
        if self._malformed is None and not self.closed.done():
            self._messages.extend(messages)
            for message in messages:
                self._queued_bytes += len(message[1]) + OBJECT_BYTES

    def pause_writing(self) -> None:
        """Apply backpressure, because the client is reading slowly."""
        if self.conversation is not None:
            self.conversation.pause_writing()

    def resume_writing(self) -> None:
        """Resume writing, because the client has caught up."""
        if self.conversation is not None:
            self.conversation.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the work of a client that has disconnected."""
        self.lost = True
        self.resume_writing()
        self._cancel()

    # ------------------------------------------------------------ called by the flow

    async def next_message(self) -> frontend.Message:
        """Return the next message, flushing the output before any wait. Raises Closed."""
        while not self._messages:
            if self.reader.starting and self.reader.pending_bytes:
                self._queue(self.reader.feed(b""))
                if self._messages:
                    break
            if self.lost:
                raise Closed
            if self._malformed is not None:
                raise self._malformed
            if self.conversation is not None:
                self._idle(self.conversation)
            await PARK
        message = self._messages.popleft()
        self._queued_bytes -= len(message[1]) + OBJECT_BYTES
        self._recharge()
        return message

    @property
    def coming(self) -> Sequence[frontend.Message]:
        """The queued messages after the one that is being answered."""
        return self._messages

    def bodies_here(self, kind: int) -> list[bytes]:
        """Dequeue the consecutive messages of one kind that have already arrived, and return their bodies."""
        messages, found = self._messages, []
        while messages and messages[0][0] == kind:
            body = messages.popleft()[1]
            self._queued_bytes -= len(body) + OBJECT_BYTES
            found.append(body)
        self._recharge()
        return found

    def start_messages(self) -> None:
        """Switch to typed messages after the start-up packet."""
        try:
            self._queue(self.reader.resume())
        except NetworkError as error:
            self._malformed = error
        if self.reader.has_more:
            self._read_later()

    def start_queries(self) -> None:
        """Raise the message size limit to the protocol's maximum, now that the client is authenticated."""
        self.reader.body_bytes_max = frontend.MESSAGE_BYTES_MAX
        self.ticket.release()
        if self._deadline is not None:
            self._deadline.cancel()

    def write(self, data: bytes) -> None:
        """Write directly to the transport. Used during start-up, before there is a conversation."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)

    async def start_tls(self) -> None:
        """Upgrade to TLS. Unencrypted bytes sent after the request are refused (CVE-2021-23214)."""
        assert self.transport is not None, "asked for by a connected client"
        assert self.offered_tls is not None, "offered only when configured"
        if self.reader.pending_bytes or self._messages:
            raise NetworkError("received unencrypted data after SSL request", "08P01")
        self.write(b"S")
        host = self.origin.host
        try:
            await until_readable(self.transport)
            if self.transport.is_closing():
                raise Closed
            self.ticket.advance()  # the ClientHello has taken a round trip, and the handshake takes another
            transport = await self.loop.start_tls(self.transport, self, self.offered_tls.context, server_side=True)
        except OSError as error:
            log.warning("TLS with a client at %s failed: %s", host, tls_failure(error))
            raise Closed from None
        if transport is None or transport.is_closing():  # an abort ends the handshake without an error
            raise Closed
        self.transport = transport
        self.tls = True

    async def _serve(self) -> None:
        await followed_by(self._converse(), self._close_session)

    async def _converse(self) -> None:
        greeting: Greeting | None = None
        try:
            greeting = await greet(self)
            if greeting is not None:
                self.reader.joins_copy_data = not greeting.replication
                self.conversation = conversation = Conversation(self, greeting)
                self.sessions.clients[greeting.session] = self
                await conversation.run()
        except Closed:
            self._count_abandoned()
        except asyncio.CancelledError:
            if self.lost:
                self._count_abandoned()
                return
            self._write_fatal(self.terminated or self.cancel_reason or shutdown_error())
        except frontend.NotPostgresError as stranger:
            log.info("closed a connection that did not start with a valid packet: %s", stranger.message)
        except DatabaseError as error:
            if greeting is not None:
                self.sessions.log.error(error, self.attempt)
            elif not self.lost:  # load balancers just probe the port and disconnect
                self.sessions.logins.refused(error, self.attempt)
            self._write_fatal(error)

    def _count_abandoned(self) -> None:
        """Count a disconnected client's session as abandoned, unless a Terminate is still queued."""
        if self.conversation is not None and not any(kind == frontend.TERMINATE for kind, _ in self._messages):
            self.conversation.session.counts.sessions_abandoned += 1

    async def _close_session(self) -> None:
        if self.conversation is not None:
            await self.conversation.close()

    def _write_fatal(self, error: DatabaseError) -> None:
        """Send the error that ends the connection, after all other output."""
        if self.conversation is not None:
            counts = self.conversation.session.counts
            if error.sqlstate == "57P01":
                counts.sessions_killed += 1
            else:
                counts.sessions_fatal += 1
            self.conversation.output.end(error)
        else:
            self.write(backend.error_response(refused_login(error) if self.is_kept else error, severity="FATAL"))

    def _flow_waits(self) -> None:
        if self.conversation is not None:
            self.conversation.waits()

    def _flow_ended(self, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, asyncio.CancelledError):
            log.error("a connection failed with an internal error", exc_info=error)
            self._write_fatal(internal_error(error))
        if self._deadline is not None:
            self._deadline.cancel()
        if self.transport is not None:
            self.transport.close()
        self._free()
        self._registry.pop(self, None)
        if self.conversation is not None:
            session = self.conversation.session
            self.sessions.clients.pop(session, None)
            if self.sessions.config.monitoring.log_disconnections:
                seconds = (self.sessions.clock.wall_us() - session.started_us) / 1e6
                log_logout(Attempt(session.origin, session.user, session.database), seconds)
        if not self.closed.done():
            self.closed.set_result(None)

    def _free(self) -> None:
        """Drop the buffers now. The connection is part of reference cycles, and the collector may run late."""
        if self._stall is not None:
            self._stall.cancel()
        self.reader, self.transport = frontend.MessageReader(), None
        self._messages.clear()
        self._queued_bytes = self._longest = 0
        self._reservation.release()

    # ------------------------------------------------------------ called by the server

    def interrupt(self, reason: QueryError) -> None:
        """Cancel the running statement, if there is one."""
        conversation = self.conversation
        if conversation is None:
            return
        if self._is_amid_statement() or (conversation.running and not self._flow.parked):
            self.cancel_reason = self.terminated or reason
            self._cancel()
        elif conversation.pauses or self._continuation is not None:
            conversation.cancelled = reason

    def _is_amid_statement(self) -> bool:
        """Whether a statement is in progress outside the flow."""
        return self._flow.parked and self.conversation is not None and self.conversation.is_half_done()

    def _cancel(self) -> None:
        """Cancel the flow. It must first take over any parked statement, so that the statement abandons its call."""
        if self._continuation is not None:
            return
        if self._is_amid_statement():
            self._continuation = self.loop.call_soon(self._go_on)
        else:
            self._flow.cancel()

    def settle(self) -> None:
        """Discard a cancellation that arrived too late for the finished statement, so it cannot hit the next wait."""
        if self.terminated is None and not self.lost:
            self.cancel_reason = None
            self._flow.forget_cancel()

    def terminate(self, reason: QueryError | TransactionError) -> None:
        """Terminate the session with an error. A running statement is cancelled, but a commit finishes first."""
        self.cancel_reason = self.terminated = reason
        self._cancel()

    def drop(self, error: QueryError) -> None:
        """Terminate a client that may not be reading. This is deferred, because the caller may be inside a commit."""
        self.loop.call_soon(self.terminate, error)
        if self.transport is not None:
            self.loop.call_later(LAST_WORD_SECONDS, self.transport.abort)

    def shut_down(self) -> None:
        """Terminate the session as soon as the client has no work in progress."""
        if self.conversation is None or (self._flow.parked and not self._messages and self.conversation.at_rest):
            self.cancel_reason = None
            self._flow.cancel()
        else:
            self.conversation.ending = True

    def abort(self) -> None:
        """Close the connection immediately."""
        self.lost = True
        if self.transport is not None:
            self.transport.abort()
        self._cancel()

    @property
    def cancelled(self) -> bool:
        """Whether the client's remaining messages must not be run, at least for now."""
        return self.lost or self.cancel_reason is not None

    @property
    def is_running(self) -> bool:
        """Whether the event loop is currently running this client's work."""
        return self._answering or self._flow.is_running

    async def wait_closed(self) -> None:
        """Wait until all work for this connection has ended."""
        await shielded(self.closed)

    @property
    def origin(self) -> Origin:
        """The client's origin. Raises Closed if it has disconnected."""
        origin = None if self.transport is None else origin_of(self.transport, tls=self.tls)
        if origin is None:
            raise Closed
        return origin

    @property
    def tls_binding(self) -> bytes:
        """The channel binding data for the client's password proof, or empty if there is none."""
        return self.offered_tls.binding if self.tls and self.offered_tls is not None else b""
