"""One client's connection: bytes in, statements run in order, bytes out.

Everything that one wake-up brings is parsed, run and answered together: the connection's flow runs in place until it
has to wait (for a lock, a disk, a slow reader) or has no message left, and only then writes. Messages that arrive
meanwhile queue up; past `QUEUE_BYTES_MAX` reading pauses, so a hostile client holds a bounded amount of memory.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from typing import cast

from shardforge.errors import DatabaseError, NetworkError, QueryError, TransactionError, internal_error
from shardforge.ids import NodeId
from shardforge.scheduler.cleanup import followed_by
from shardforge.server.begun import PARK
from shardforge.server.peer.origin import Origin
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.conversation import TERMINATE, Conversation
from shardforge.server.pgwire.flow import Flow
from shardforge.server.pgwire.forwarding import Forwarded, Forwarding
from shardforge.server.pgwire.greeting import Closed, Greeting
from shardforge.server.pgwire.remote import RemoteConversation
from shardforge.server.pgwire.startup import greet
from shardforge.server.pgwire.succession import may_go_on, successor
from shardforge.server.sessions import Sessions, TermEndedError
from shardforge.server.tls import ServerTls
from shardforge.sql.remote.transaction import LeaderLostError, lost_transaction

QUEUE_BYTES_MAX = 4 * 1024 * 1024
STARTUP_SECONDS_MAX = 60
LAST_WORD_SECONDS = 10.0
"""How long a client has to read why its connection ends, when it has not read what came before."""

log = logging.getLogger("shardforge.pgwire")

LARGE_READ = 32 * 1024
"""After a read of so many bytes, the event loop serves others before it reads this client again."""


class Connection(asyncio.Protocol):
    """The protocol object of one client. It ends when either side closes."""

    def __init__(
        self,
        sessions: Sessions,
        registry: set[Connection],
        *,
        offered_tls: ServerTls | None = None,
        tls: bool = False,
        forwarding: Forwarding | None = None,
        origin: Origin | None = None,
        origin_node: NodeId | None = None,
        judged_host: str = "",
    ) -> None:
        """`registry` has the connection while it lasts. `tls`: the client's is up already.

        `forwarding` leads to the leading node, where that may be another one. `origin` is set when another node,
        `origin_node`, forwards the client, and trust in it is judged by `judged_host`.
        """
        self.sessions = sessions
        self.offered_tls = offered_tls
        self.forwarding = forwarding
        self.origin = origin
        self.origin_node = origin_node
        self._registry = registry
        self._judged_host = judged_host
        self.loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport | None = None
        self.reader = frontend.MessageReader()
        self.conversation: Conversation | None = None
        self.tls = tls or (origin is not None and origin.tls)
        self._messages: deque[frontend.Message] = deque()
        self._queued_bytes = 0
        self._indexing = 0
        """The number of messages that wait for a read index rather than for the flow."""
        self._joining = False
        """Whether a thread puts a large message together."""
        self._reading = True
        self.lost = False
        """Whether the client has gone."""
        self.leader_lost = False
        """Whether the other node is gone that held the client's session."""
        self._malformed: NetworkError | None = None
        self._flow = Flow(self._serve(), self.loop, self._flow_ended, self._flow_waits)
        self._deadline: asyncio.TimerHandle | None = None
        self.closed: asyncio.Future[None] = self.loop.create_future()
        """Done when nothing of the client's present session is left here."""
        self.cancel_reason: QueryError | TransactionError | None = None
        self.terminated: QueryError | TransactionError | None = None
        """Why the session is to end, whatever becomes of its statement."""
        self.parting: QueryError | TransactionError = _by_command()
        """Why it is to end when the client has nothing under way, if it is."""

    # ------------------------------------------------------------ transport's side

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A client has connected, or its TLS is up."""
        first = self.transport is None
        self.transport = cast("asyncio.Transport", transport)  # uvloop's are, without saying so
        if self.conversation is not None:
            self.conversation.output.attach(self.transport)
        if first:
            self._registry.add(self)
            self._deadline = self.loop.call_later(STARTUP_SECONDS_MAX, self.abort)
            self._flow.start()
            if self.origin is not None:
                self.data_received(self.origin.packet)

    def data_received(self, data: bytes) -> None:
        """Cut into messages; run what can be run."""
        self.sessions.telemetry.bytes_received_total += len(data)
        if len(data) > LARGE_READ and self._reading and self.transport is not None:
            # The loop would read this client on and on: other clients and other nodes are served too.
            self.transport.pause_reading()
            self.loop.call_soon(self._read_on)
        messages: list[frontend.Message] = []
        try:
            messages = self.reader.feed(data)
        except NetworkError as error:
            self._malformed = self._malformed or error
        if self.reader.has_large:
            self._join()
        else:
            self._take(messages)

    def _join(self) -> None:
        """Have a thread put a large message together; read no more meanwhile."""
        if not self._joining:
            self._joining = True
            if self.transport is not None:
                self.transport.pause_reading()
            joined = self.loop.run_in_executor(None, b"".join, self.reader.large_body())
            joined.add_done_callback(self._joined)

    def _joined(self, body: asyncio.Future[bytes]) -> None:
        self._joining = False
        if self.lost or not self.reader.has_large:  # somebody else goes on with the client
            return
        messages: list[frontend.Message] = []
        try:
            messages = self.reader.take_large(body.result())
        except NetworkError as error:
            self._malformed = self._malformed or error
        self._read_on()
        self._take(messages)

    def _take(self, messages: list[frontend.Message]) -> None:
        """Answer messages, or keep them for the flow."""
        if self._flow.parked and not self._indexing:
            self._answer(messages)
            return
        self._queue(messages)
        if self._reading and self._messages and self.transport is not None:
            self._pause_if_full(self.transport)

    def _answer(self, messages: list[frontend.Message]) -> None:
        """Answer what can be answered at once, and let the flow go on with the rest."""
        conversation = self.conversation
        if conversation is not None and self._malformed is None:
            answered = conversation.answer_now(messages)
            if answered == len(messages):
                conversation.idle()
                return
            messages = messages[answered:]
            if conversation.wants_index:
                self._queue(messages)
                self._indexing = len(messages)
                conversation.ask_index(self._indexed)
                return
        self._queue(messages)
        self._flow.resume()

    def _indexed(self) -> None:
        """Answer the messages that have waited. The index may lack commits that later ones have to see."""
        waited, self._indexing = self._indexing, 0
        if not self._flow.parked or self.lost:
            return
        messages = list(self._messages)
        self._messages.clear()
        self._queued_bytes = 0
        self._read_again()
        self._answer(messages[:waited])
        self._answer_soon(messages[waited:])

    def _answer_soon(self, messages: list[frontend.Message]) -> None:
        self._queue(messages)
        if self._messages and self._flow.parked and not self._indexing:
            self._indexing = len(self._messages)
            self.loop.call_soon(self._indexed)  # then without an index

    def _read_on(self) -> None:
        if self._reading and not self._joining and not self.lost and self.transport is not None:
            self.transport.resume_reading()

    def _pause_if_full(self, transport: asyncio.Transport) -> None:
        if self._queued_bytes + self.reader.pending_bytes > QUEUE_BYTES_MAX:
            self._reading = False
            transport.pause_reading()

    def _read_again(self) -> None:
        if not self._reading and self._queued_bytes < QUEUE_BYTES_MAX // 2 and self.transport is not None:
            self._reading = True
            self.transport.resume_reading()

    def _queue(self, messages: list[frontend.Message]) -> None:
        if self._malformed is None:
            self._messages.extend(messages)
            for message in messages:
                self._queued_bytes += len(message[1])

    def pause_writing(self) -> None:
        """The client is slow to read."""
        if self.conversation is not None:
            self.conversation.pause_writing()

    def resume_writing(self) -> None:
        """The client has read."""
        if self.conversation is not None:
            self.conversation.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """The client is gone: end what runs for it."""
        self.lost = True
        self.resume_writing()
        self._flow.cancel()

    # ------------------------------------------------------------ flow's side

    async def next_message(self) -> frontend.Message:
        """The next message; writes what is queued before it waits. Raises Closed, or LeaderLostError."""
        while not self._messages or self.leader_lost:
            if self.leader_lost:
                raise LeaderLostError
            if self.reader.starting and self.reader.pending_bytes:
                self._queue(self.reader.feed(b""))
                if self._messages:
                    break
            if self.lost:
                raise Closed
            if self._malformed is not None:
                raise self._malformed
            if self.conversation is not None:
                self.conversation.idle()
            await PARK
        message = self._messages.popleft()
        self._queued_bytes -= len(message[1])
        self._read_again()
        return message

    def lose_leader(self) -> None:
        """Let the session go on at the next leader, once the message that is being answered is done."""
        self.leader_lost = True
        self._flow.resume()

    def put_back(self, kind: int, body: bytes) -> None:
        """Have a message be the next one again."""
        self._messages.appendleft((kind, body))
        self._queued_bytes += len(body)

    @property
    def coming(self) -> Sequence[frontend.Message]:
        """The messages that the client has sent behind the one that is being answered."""
        return self._messages

    def bodies_here(self, kind: int) -> list[bytes]:
        """The bodies of the next messages, as far as these are here already and of one kind."""
        messages, found = self._messages, []
        while messages and messages[0][0] == kind:
            body = messages.popleft()[1]
            self._queued_bytes -= len(body)
            found.append(body)
        self._read_again()
        return found

    def start_messages(self) -> None:
        """The start-up packet has been read: typed messages follow."""
        try:
            self._queue(self.reader.resume())
        except NetworkError as error:
            self._malformed = error

    def start_queries(self) -> None:
        """Authentication is done: messages may be as large as the protocol allows."""
        self.reader.body_bytes_max = frontend.MESSAGE_BYTES_MAX
        if self._deadline is not None:
            self._deadline.cancel()

    def write(self, data: bytes) -> None:
        """Write at once; during start-up, before there is a conversation."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)

    def _hand_over(self, protocol: asyncio.Protocol) -> None:
        """Let `protocol` go on with the client, with what it has sent since its start-up packet. Raises Closed."""
        transport = self.transport
        if self._malformed is not None:
            raise self._malformed
        if self.lost or transport is None or transport.is_closing():
            raise Closed
        self.transport = None
        whole = [backend.message(bytes([kind]), body) for kind, body in self._messages]
        rest = b"".join(whole) + self.reader.take_rest()
        if not self._reading:
            transport.resume_reading()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        if rest:
            protocol.data_received(rest)

    def join(self, pipe: Forwarded) -> None:
        """Let the node at the far end of a pipe go on with the client. Raises Closed."""
        try:
            self._hand_over(pipe.near)
        except BaseException:
            pipe.abort()
            raise

    async def start_tls(self) -> None:
        """Go on encrypted. Bytes sent in the clear after the request are refused (CVE-2021-23214)."""
        assert self.transport is not None, "asked for by a connected client"
        assert self.offered_tls is not None, "offered only when configured"
        if self.reader.pending_bytes or self._messages:
            raise NetworkError("received unencrypted data after SSL request", "08P01")
        self.write(b"S")
        transport = await self.loop.start_tls(self.transport, self, self.offered_tls.context, server_side=True)
        assert transport is not None
        self.transport = transport
        self.tls = True

    async def _serve(self) -> None:
        await followed_by(self._converse(), self._close_session)

    async def _converse(self) -> None:
        greeting: Greeting | None = None
        try:
            greeting = await greet(self)
            while greeting is not None:
                greeting = await self._talk(greeting)
        except Closed:
            return
        except asyncio.CancelledError:
            if self.lost:
                return
            self._write_last(self.terminated or self.cancel_reason or self.parting)
        except frontend.NotPostgresError as stranger:
            log.info("a connection was closed at its first bytes: %s", stranger.message)
        except DatabaseError as error:
            if greeting is None and self.lost:
                return  # as load balancers do, which only ask whether the node is there
            self.sessions.log.error(error, greeting)
            self._write_last(error)

    async def _talk(self, greeting: Greeting) -> Greeting | None:
        """Serve the client until it leaves, or until its leader leads no more: then its session at the next one."""
        way = greeting.attachment
        if way is None:
            conversation = Conversation(self, greeting)
        else:
            conversation = RemoteConversation(self, greeting, way)
        self.conversation = conversation
        self.sessions.clients[greeting.session] = self
        try:
            await conversation.run()
        except LeaderLostError:
            if self.lost or self.terminated is not None:
                raise
        except (TermEndedError, asyncio.CancelledError):
            if self.lost or not self.goes_on:
                raise
        else:
            return None
        saved = await conversation.leave()
        self._forget_session()
        # While the client wants nothing and has nothing to lose, nobody has to lead.
        if saved.journal.empty and not saved.claim.restorable.has_claims:
            kind, body = await self.next_message()
            if kind == TERMINATE:
                return None
            self.put_back(kind, body)
        return await successor(self.sessions, self.forwarding, greeting, saved)

    @property
    def goes_on(self) -> bool:
        """Whether the session ends because this node leads no more, and the client can have another one."""
        conversation = self.conversation
        if not isinstance(self.terminated or self.parting, TermEndedError) or self.forwarding is None:
            return False
        return conversation is not None and may_go_on(conversation.session)

    @property
    def _runs_elsewhere(self) -> bool:
        """Whether the client is connected to another node, which runs its statements and can ask the next leader."""
        return self.origin is not None and self.origin.runs_statements

    def _forget_session(self) -> None:
        """Nothing of it is left here, and the client is still there."""
        assert self.conversation is not None, "it has had one"
        self.sessions.clients.pop(self.conversation.session, None)
        self.conversation = self.cancel_reason = self.terminated = None
        self.leader_lost = False
        self.parting = _by_command()
        self._flow.forget_cancel()
        closed, self.closed = self.closed, self.loop.create_future()
        closed.set_result(None)

    async def _close_session(self) -> None:
        if self.conversation is not None:
            await self.conversation.close()

    def _write_last(self, error: DatabaseError) -> None:
        """Tell why the connection ends, behind all answers."""
        if isinstance(error, TermEndedError) and self._runs_elsewhere:
            if self.conversation is not None:
                self.conversation.output.flush()  # the gateway goes on with the next leader
        elif self.conversation is not None:
            self.conversation.output.end(error)
        else:
            self.write(backend.error_response(error, severity="FATAL"))

    def _flow_waits(self) -> None:
        if self.conversation is not None:
            self.conversation.waits()

    def _flow_ended(self, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, asyncio.CancelledError):
            log.error("a connection ended on an internal error", exc_info=error)
            self._write_last(internal_error(error))
        if self._deadline is not None:
            self._deadline.cancel()
        if self.transport is not None:
            self.transport.close()
        self._registry.discard(self)
        if self.conversation is not None:
            self.sessions.clients.pop(self.conversation.session, None)
        if not self.closed.done():
            self.closed.set_result(None)

    # ------------------------------------------------------------ server's side

    def interrupt(self, reason: QueryError, *, everywhere: bool = True) -> None:
        """Cancel the statement that runs now, if one does; `everywhere`: also where another node runs it."""
        if self.conversation is None:
            return
        if self.conversation.running and not self._flow.parked:
            self.cancel_reason = reason
            self._flow.cancel()
            return
        if self.conversation.pauses:
            self.conversation.cancelled = reason
        if everywhere:
            self.conversation.cancel_at_other_node()

    def settle(self) -> None:
        """The statement that ran has ended: what was to cancel it came too late, and must not hit the next wait."""
        if self.terminated is None and not self.lost:
            self.cancel_reason = None
            self._flow.forget_cancel()

    def terminate(self, reason: QueryError | TransactionError) -> None:
        """End the session, telling the client why; a statement is cancelled, or told its commit's outcome before."""
        self.cancel_reason = self.terminated = reason
        if self.goes_on or (isinstance(reason, TermEndedError) and self._runs_elsewhere):
            self.cancel_reason = lost_transaction()
        self._flow.cancel()

    def drop_listener(self, error: QueryError) -> None:
        """End the session of a client that does not read its notifications, but not amid the commit that sent them."""
        self.loop.call_soon(self.terminate, error)
        if self.transport is not None:
            self.loop.call_later(LAST_WORD_SECONDS, self.transport.abort)

    def shut_down(self, reason: QueryError | TransactionError | None = None) -> None:
        """End the session when the client has nothing under way; at once when that is so."""
        self.parting = reason or self.parting
        if self.conversation is None or (self._flow.parked and not self._messages and self.conversation.at_rest):
            self.cancel_reason = None
            self._flow.cancel()
        else:
            self.conversation.ending = True

    def abort(self) -> None:
        """End the connection now."""
        self.lost = True
        if self.transport is not None:
            self.transport.abort()
        self._flow.cancel()

    @property
    def cancelled(self) -> bool:
        """Whether nothing more of what the client has sent is to be run, for now at least."""
        return self.lost or self.cancel_reason is not None

    async def wait_closed(self) -> None:
        """Return when nothing runs for this connection any more."""
        await asyncio.shield(self.closed)

    @property
    def address(self) -> tuple[str, int]:
        """Where the client is. Raises Closed when it has gone."""
        if self.origin is not None:
            return self.origin.host, self.origin.port
        peer = None if self.transport is None else self.transport.get_extra_info("peername")
        if not isinstance(peer, tuple):
            raise Closed
        return peer[0], peer[1]

    @property
    def own_transport(self) -> asyncio.Transport | None:
        """The transport, if the client is connected to this node: a gateway watches its clients' sockets itself."""
        return self.transport if self.origin is None else None

    @property
    def tls_binding(self) -> bytes:
        """The channel binding for the client's proof of a password; empty: there is none."""
        if self.origin is not None:
            return self.origin.binding
        return self.offered_tls.binding if self.tls and self.offered_tls is not None else b""

    @property
    def judged_host(self) -> str:
        """The address by which it is decided whether the client needs a password. Raises Closed when it has gone."""
        return self._judged_host or self.address[0]


def _by_command() -> QueryError:
    return QueryError("terminating connection due to administrator command", "57P01")
