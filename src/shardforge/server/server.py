"""Serves PostgreSQL clients, gRPC clients and other nodes on a node's single address."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence

from shardforge.config import Config, split_address
from shardforge.ids import NodeId, node_of_session
from shardforge.scheduler.waiting import spawn
from shardforge.server.grpc.gateway import Gateway
from shardforge.server.listener import Callers, Listener, cannot_listen
from shardforge.server.lobby import NO_TICKET, Ticket
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.network import PeerNetwork
from shardforge.server.pgwire.connection import STARTUP_SECONDS_MAX, Connection
from shardforge.server.sessions import Sessions, shutdown_error
from shardforge.server.tls import ServerTls

CANCEL = "session.cancel"
"""Forwards a cancel request. The body is the session's process id in `ID_BYTES` bytes, followed by its secret."""
ID_BYTES = 4
LAST_WORD_SECONDS = 1.0
"""The time that clients get at the end of a drain to read the error that explains their disconnection."""


class Server:
    """The listening side of one node."""

    def __init__(self, config: Config, sessions: Sessions, peers: Endpoint, gateway: Gateway) -> None:
        self.sessions = sessions
        self.connections: dict[Connection, None] = {}
        """In order of arrival, which is deterministic in a simulation."""
        self._config = config
        self._peers = peers
        self.gateway = gateway
        self._tls: ServerTls | None = None
        self._callers = Callers(
            self.connection, peers.accept if isinstance(peers, PeerNetwork) else None, gateway.accept
        )
        self.listener: Listener | None = None
        peers.serve(CANCEL, self._on_cancel)
        sessions.cancel_elsewhere = self._cancel_elsewhere

    async def listen(self, sockets: Sequence[socket.socket] = (), *, holds_clients: bool = False) -> tuple[str, int]:
        """Start accepting clients, on `sockets` if given, and return the address.

        Raises NetworkError if the address is in use. For `holds_clients`, see `Listener`.
        """
        host, port = split_address(self._config.cluster.bind_address)
        self.listener = listener = Listener(self._callers, self.sessions.lobby, STARTUP_SECONDS_MAX)
        listener.holds_clients = holds_clients
        try:
            return listener.listen_on(sockets) if sockets else await listener.listen(host, port)
        except OSError as error:
            raise cannot_listen(host, port, error) from error

    def use_tls(self, tls: ServerTls | None) -> None:
        """Use this TLS configuration for new connections."""
        self._tls, self._callers.tls = tls, None if tls is None else tls.context

    def client_count(self) -> int:
        """Return the number of clients that are connected or connecting."""
        return len(self.connections) + (0 if self.listener is None else len(self.listener.arriving))

    def connection(self, tls: bool, ticket: Ticket = NO_TICKET) -> Connection:
        """Return the protocol for a new PostgreSQL client. `tls` is whether TLS is already established."""
        return Connection(self.sessions, self.connections, ticket, offered_tls=self._tls, tls=tls)

    def _on_cancel(self, _node: NodeId, body: bytes) -> bytes:
        self.sessions.cancel_here(int.from_bytes(body[:ID_BYTES], "big"), body[ID_BYTES:])
        return b""

    def _cancel_elsewhere(self, process_id: int, secret: bytes) -> None:
        self._peers.tell(node_of_session(process_id), CANCEL, process_id.to_bytes(ID_BYTES, "big") + secret)

    async def await_disconnects(self, seconds: float) -> None:
        """Wait until the clients have closed their connections, or until the timeout."""
        deadline = asyncio.get_running_loop().time() + seconds
        while self.connections and (remaining := deadline - asyncio.get_running_loop().time()) > 0:
            await asyncio.wait([client.closed for client in self.connections], timeout=remaining)

    async def drain(self, seconds: float) -> None:
        """Stop accepting connections, and disconnect the clients."""
        if self.listener is not None:
            self.listener.close()
        await self.dismiss_clients(seconds)
        if self.listener is not None:
            await self.listener.abort()

    async def dismiss_clients(self, seconds: float) -> None:
        """Refuse new clients, let running statements finish, then close the rest. Other nodes may still connect."""
        if self.listener is not None:
            self.listener.takes_clients = False
        clients = list(self.connections)
        for client in clients:
            client.shut_down()
        grpc = spawn(self.gateway.stop(seconds))
        waiting = [spawn(client.wait_closed()) for client in clients]
        if waiting:
            _, pending = await asyncio.wait(waiting, timeout=seconds)
            for connection in list(self.connections):
                connection.terminate(shutdown_error())
            if pending:
                await asyncio.wait(pending, timeout=LAST_WORD_SECONDS)
            for connection in list(self.connections):
                connection.abort()
            for task in waiting:
                task.cancel()
        await grpc
