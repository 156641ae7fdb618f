"""One address for all who talk to a node: PostgreSQL's clients, gRPC's, and other nodes."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence

from shardforge.config import Config, split_address
from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import NodeId
from shardforge.server.grpc.gateway import Gateway
from shardforge.server.listener import Callers, Listener, cannot_listen
from shardforge.server.peer.network import PeerNetwork
from shardforge.server.peer.origin import GRPC, Origin, read_origin, unpack_origin
from shardforge.server.pgwire.connection import STARTUP_SECONDS_MAX, Connection
from shardforge.server.pgwire.forwarding import Forwarded, Forwarding
from shardforge.server.sessions import Sessions
from shardforge.server.steps import CANCEL, ID_BYTES
from shardforge.server.tls import server_tls

LAST_WORD_SECONDS = 1.0
"""How long clients have, at the end of a drain, to read why they are left."""


class Server:
    """The listening side of one node. `gateway` None: without gRPC."""

    def __init__(self, config: Config, sessions: Sessions, peers: PeerNetwork, gateway: Gateway | None = None) -> None:
        self.sessions = sessions
        self.connections: set[Connection] = set()
        self.forwarding = Forwarding(
            sessions, peers, lambda origin: self._connection(origin=origin, node=peers.node, judged_host=origin.host)
        )
        self._config = config
        self._peers = peers
        self.gateway = gateway
        self._tls = server_tls(config)
        self.listener: Listener | None = None
        peers.on_splice(self._take_forwarded)
        for method, handler in sessions.steps.handlers.items():
            peers.serve(method, handler)
        peers.serve(CANCEL, self._on_cancel)
        sessions.cancel_at = self._cancel_at

    async def listen(self, sockets: Sequence[socket.socket] = ()) -> tuple[str, int]:
        """Accept clients, at `sockets` if there are any; returns the address. Raises NetworkError when it is in use."""
        host, port = split_address(self._config.cluster.bind_address)
        callers = Callers(
            lambda tls: self._connection(tls=tls),
            grpc=None if self.gateway is None else self.gateway.accept,
            tls=None if self._tls is None else self._tls.context,
        )
        callers.peer = self._peers.accept
        self.listener = listener = Listener(callers, STARTUP_SECONDS_MAX)
        try:
            return listener.listen_on(sockets) if sockets else await listener.listen(host, port)
        except OSError as error:
            raise cannot_listen(host, port, error) from error

    def client_count(self) -> int:
        """How many clients are connected to this node itself."""
        return sum(connection.origin is None for connection in self.connections)

    def _connection(
        self, *, tls: bool = False, origin: Origin | None = None, node: NodeId | None = None, judged_host: str = ""
    ) -> Connection:
        """`origin`: another node, or this one, forwards the client, which is served here or not at all."""
        return Connection(
            self.sessions,
            self.connections,
            offered_tls=self._tls,
            tls=tls,
            forwarding=self.forwarding if origin is None else None,
            origin=origin,
            origin_node=node,
            judged_host=judged_host,
        )

    def _take_forwarded(
        self, node: NodeId, preamble: bytes, transport: asyncio.Transport
    ) -> Callable[[], asyncio.Protocol]:
        """A client, or calls, that another node forwards. Raises DatabaseError when they cannot be served here."""
        if self.gateway is not None and unpack_origin(preamble).packet == GRPC:
            return self.gateway.accept_node
        origin, judged_host = read_origin(preamble, transport)
        if not self.sessions.serves:
            raise ConsensusError(f"node {self._peers.node} does not serve at present")
        return lambda: self._connection(origin=origin, node=node, judged_host=judged_host)

    def _on_cancel(self, _node: NodeId, body: bytes) -> bytes:
        self.sessions.cancel_run(int.from_bytes(body[:ID_BYTES], "big"), body[ID_BYTES:])
        return b""

    def _cancel_at(self, node: NodeId | None, process_id: int, secret: bytes) -> None:
        for one in self._peers.nodes if node is None else (node,):
            self._peers.tell(one, CANCEL, process_id.to_bytes(ID_BYTES, "big") + secret)

    def refuse(self) -> None:
        """Accept nobody any more."""
        if self.listener is not None:
            self.listener.close()

    async def drain(self, seconds: float) -> None:
        """Stop accepting, let running statements end, then close what is left."""
        self.refuse()
        clients: list[Connection | Forwarded] = [*self.connections, *self.forwarding.clients]
        for client in clients:
            client.shut_down()
        grpc = None if self.gateway is None else asyncio.ensure_future(self.gateway.stop(seconds))
        waiting = [asyncio.ensure_future(client.wait_closed()) for client in clients]
        if waiting:
            _, pending = await asyncio.wait(waiting, timeout=seconds)
            for connection in list(self.connections):
                connection.terminate(QueryError("terminating connection due to administrator command", "57P01"))
            if pending:
                _, pending = await asyncio.wait(pending, timeout=LAST_WORD_SECONDS)
            for connection in list(self.connections):
                connection.abort()
            for forwarded in list(self.forwarding.clients):
                forwarded.abort()
            for task in pending:
                task.cancel()
        if grpc is not None:
            await grpc
        if self.listener is not None:
            await self.listener.abort()
