"""Clients' connections that another node serves: passed on byte for byte once their start-up packet is read.

A node that does not serve refuses what is forwarded to it, so nothing is forwarded twice; the first node then looks
again who serves, for a while.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Protocol

from shardforge.errors import DatabaseError, TransactionError
from shardforge.ids import NodeId
from shardforge.server.peer.loopback import connect
from shardforge.server.peer.origin import Origin, pack_origin
from shardforge.server.peer.pipe import End, Pipe
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.frontend import CANCEL_REQUEST
from shardforge.server.pgwire.upstream import Upstream
from shardforge.server.sessions import NotTaken, Sessions
from shardforge.sql.remote.transaction import ended

_IDLE = backend.READY["I"]


class Peers(Protocol):
    """The other nodes; see `PeerNetwork`."""

    node: NodeId

    def call(self, node: NodeId, method: str, body: bytes, seconds: float) -> asyncio.Future[bytes]:
        """Call another node, and return its answer or a DatabaseError."""
        ...

    async def open_splice(
        self, node: NodeId, preamble: bytes, make: Callable[[], asyncio.Protocol]
    ) -> asyncio.Transport:
        """A new connection to another node, with the protocol of `make` on it. Raises DatabaseError."""
        ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run in the background."""
        ...


class Forwarded(Pipe):
    """A client here, joined to the leading node it."""

    def __init__(self, registry: set[Forwarded]) -> None:
        super().__init__()
        self._registry = registry
        self._tail = b""
        """The last bytes that the client was sent, none when it has said something since."""
        self._ending = False
        registry.add(self)

    def passed(self, end: End, data: bytes) -> None:
        """Remember whether the client waits for an answer."""
        if end is self.near:
            self._tail = b""
        elif self._tail != _IDLE or not backend.only_notifications(data):
            size = len(_IDLE)
            self._tail = data[-size:] if len(data) >= size else (self._tail + data)[-size:]
            if self._ending:
                self.shut_down()

    def shut_down(self) -> None:
        """End the connection, telling the client why, as soon as it is idle."""
        self._ending = True
        transport = self.near.transport
        if self._tail == _IDLE and transport is not None and not transport.is_closing():
            reason = TransactionError("terminating connection due to administrator command", "57P01")
            transport.write(backend.error_response(reason, severity="FATAL"))
            transport.close()

    def lost(self) -> None:
        """One of the two is gone."""
        super().lost()
        self._registry.discard(self)


class Forwarding:
    """One node's way to the leading node."""

    def __init__(self, sessions: Sessions, peers: Peers, accept: Callable[[Origin], asyncio.Protocol]) -> None:
        """`accept`: makes the protocol that serves a client whom another node has sent."""
        self.accept = accept
        self._sessions = sessions
        self._peers = peers
        self.clients: set[Forwarded] = set()
        self._upstreams: dict[Upstream, None] = {}
        self._leader: NodeId | None = None
        sessions.on_look = self._leave_former_leaders

    def _leave_former_leaders(self) -> None:
        """Let sessions go on at a new leader as soon as it is known: the last one may never end their connections."""
        leader = self._peers.node if self._sessions.serves else self._sessions.other_leading_node()
        if leader is None or leader == self._leader:
            return
        self._leader = leader
        for upstream in list(self._upstreams):
            if upstream.node not in (leader, self._peers.node):  # this node ends those that it holds itself
                upstream.abandon()

    async def session(self, origin: Origin, to_client: Callable[[bytes], None]) -> Upstream | None:
        """A connection to the leader for a client that wants a session. None: this node leads.

        Raises ConsensusError 57P03 when no node leads for a while.
        """

        async def ask(node: NodeId) -> Upstream:
            upstream = Upstream(to_client, partial(self._peers.call, node), node, self._upstreams)
            opening = self._peers.open_splice(node, pack_origin(origin), lambda: upstream)
            try:
                with upstream.closed_on_error():
                    await asyncio.ensure_future(opening)  # a task: a connection's flow has no timeouts
            except DatabaseError as error:
                raise NotTaken(error.message) from error
            return upstream

        return await self._sessions.on_leading_node(ask)

    def joined(self, upstream: Upstream) -> Forwarded:
        """A pipe over the connection to a leader that shares no work, its near end free."""
        pipe, transport = Forwarded(self.clients), upstream.transport
        assert transport is not None, "it has answered"
        self._upstreams.pop(upstream, None)
        transport.set_protocol(pipe.far)
        pipe.far.connection_made(transport)
        return pipe

    def session_here(self, origin: Origin) -> Upstream:
        """The same where this node leads by now. Raises DatabaseError where it only reads the past."""
        if not self._sessions.serves:
            raise ended()
        upstream = Upstream(lambda greeting: None, self._call_here, self._peers.node, self._upstreams)
        connect(upstream, self.accept(origin))
        return upstream

    def _call_here(self, method: str, body: bytes, seconds: float) -> asyncio.Future[bytes]:
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        try:
            found = self._sessions.steps.handlers[method](self._peers.node, body)
        except DatabaseError as error:
            answer.set_exception(error)
            return answer
        if isinstance(found, bytes):
            answer.set_result(found)
            return answer
        return asyncio.ensure_future(found)

    def cancel_there(self, origin: Origin, process_id: int, secret: bytes) -> None:
        """Have the leader cancel what it does for a session that it holds."""
        if self._sessions.cancel_held(process_id, secret):
            return
        body = CANCEL_REQUEST.to_bytes(4, "big") + process_id.to_bytes(4, "big") + secret
        packet = (len(body) + 4).to_bytes(4, "big") + body
        self._peers.spawn(self._cancel(Origin(origin.host, origin.port, origin.tls, packet)))

    async def _cancel(self, origin: Origin) -> None:
        pipe = await self.cancel(origin)
        if pipe is not None and pipe.far.transport is not None:
            pipe.far.transport.close()

    async def cancel(self, origin: Origin) -> Forwarded | None:
        """The same for a cancel request, which may come to nothing without a word."""
        node = self._sessions.other_leading_node()
        if node is None:
            return None
        try:
            return await self._open(node, origin)
        except DatabaseError as error:
            self._sessions.log.error(error, None)
            return None

    async def _open(self, node: NodeId, origin: Origin) -> Forwarded:
        pipe = Forwarded(self.clients)
        opening = self._peers.open_splice(node, pack_origin(origin), lambda: pipe.far)
        try:
            await asyncio.ensure_future(opening)  # a task: a connection's flow has no timeouts
        except BaseException:
            pipe.abort()
            raise
        return pipe
