"""Proxies gRPC connections to an in-process grpcio server on a Unix socket.

grpcio cannot adopt an accepted connection, so each one is piped (`Pipe`) to a second connection, to a socket in a
private folder. Each call is tagged in transit (`frames.py`), which lets the server identify its client. If the socket
is deleted, a new server starts in a new folder, and the old server keeps its connections.

The server starts with the first connection, and gRPC is only loaded then. This saves 12 MB on most nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from shardforge import unpatched
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import NodeId
from shardforge.ports import Blocking
from shardforge.scheduler.waiting import Tasks
from shardforge.server.grpc.connection import Connection
from shardforge.server.grpc.folder import Alias, connect, make_folder, remove_folder
from shardforge.server.grpc.pipe import Pipe
from shardforge.server.grpc.unhandled import Unhandled
from shardforge.server.lobby import GRPC_BYTES, TLS_BYTES, Ticket
from shardforge.server.sessions import Sessions, shutdown_error
from shardforge.storage.side_files import read_side_file

if TYPE_CHECKING:
    from shardforge.server.grpc.service import Service

SUBJECT = "the socket of gRPC"
CONNECTIONS_DIVISOR = 8
"""Logged-in connections may use an eighth of the memory limit, or number max_connections if that is more.

Further connections stay charged to the budget for unauthenticated connections, even after they log in.
"""

log = logging.getLogger("shardforge.grpc")


@dataclass(frozen=True, slots=True)
class Cluster:
    """A node's handlers for requests about the cluster. They raise DatabaseError."""

    status: Callable[[], Awaitable[dict[str, Any]]]
    leave: Callable[[NodeId], Awaitable[None]]
    join: Callable[[str, str, NodeId, str], Awaitable[NodeId]]
    """Makes a waiting node join, given its address, the caller's token, and the id and name to assign."""
    metrics: Callable[[], str]
    operate: Callable[[str, bytes], Awaitable[bytes]]
    """Handles a request from the command line, given its name and its body."""


class _Held(asyncio.Protocol):
    """A placeholder protocol, used because uvloop leaks a socket that is closed while its transport is set up."""

    def __init__(self) -> None:
        self._early: list[bytes] = []
        self._lost = False

    def data_received(self, data: bytes) -> None:
        self._early.append(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost = True

    def let_go(self, transport: asyncio.Transport, protocol: asyncio.Protocol) -> None:
        """Hand the transport to `protocol`, and replay what has been received."""
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        for data in self._early:
            protocol.data_received(data)
        if self._lost:
            protocol.connection_lost(None)


class Gateway:
    """One node's entry point for gRPC."""

    def __init__(self, sessions: Sessions, blocking: Blocking, cluster: Cluster) -> None:
        self.sessions = sessions
        self.blocking = blocking
        self.cluster = cluster
        self.unhandled = Unhandled()
        self._servers: dict[Path, Service] = {}
        """Keyed by folder. The last server gets the new connections."""
        self._aliases: list[Alias] = []
        self._starting = asyncio.Lock()
        self._pipes: set[Pipe] = set()
        self._logged_in: set[Connection] = set()
        self._tasks = Tasks()
        self._stopping = False

    # ---- incoming connections --------------------------------------------------------------------

    def accept(self, tls: bool, ticket: Ticket) -> asyncio.Protocol:
        """Return the protocol for a client connection that starts with the HTTP/2 preface."""
        pipe = Pipe()
        pipe.near = Connection(self, pipe, ticket, tls=tls)
        pipe.near.other, pipe.far.other = pipe.far, pipe.near
        return pipe.near

    def join(self, connection: Connection) -> None:
        """Connect a client to the server in a new task. The pipe is closed when that task ends."""
        pipe = connection.pipe

        def ended(task: asyncio.Task[None]) -> None:
            self._pipes.discard(pipe)
            self._logged_in.discard(connection)
            if task.cancelled() or not pipe.closed:
                pipe.abort()

        self._pipes.add(pipe)
        self._tasks.spawn(self._join(connection)).add_done_callback(ended)

    def note_login(self, connection: Connection) -> None:
        """Record a call's login, and release its connection from the pre-login budget unless too many are logged in."""
        room = self.sessions.budget.limit // CONNECTIONS_DIVISOR // (TLS_BYTES + GRPC_BYTES)
        if len(self._logged_in) < max(room, self.sessions.config.sql.max_connections) and not connection.pipe.closed:
            self._logged_in.add(connection)
            connection.ticket.release()

    async def _join(self, connection: Connection) -> None:
        pipe = connection.pipe
        if self._stopping or connection.origin is None:
            return
        try:
            with connection.ticket.spared():
                server_socket = await self._connected()
            transport, placeholder = await asyncio.get_running_loop().create_unix_connection(_Held, sock=server_socket)
            placeholder.let_go(transport, pipe.far)
            await pipe.wait_closed()
        except (OSError, DatabaseError) as error:
            if not self._stopping:
                log.error("gRPC cannot be served: %s", error)

    # ---- starting, stopping ----------------------------------------------------------------------

    async def _connected(self) -> socket.socket:
        """Connect to the server, starting one if there is none or its socket has been deleted."""
        folder = next(reversed(self._servers), None)
        if folder is not None and (own := await _connect_unless_removed(folder)):
            return own
        async with self._starting:
            if self._stopping:
                raise shutdown_error()
            if folder == next(reversed(self._servers), None):
                if folder is not None:
                    log.warning("the socket of gRPC in %s was removed; recreating it", folder)
                await self._start()
        return await _connect(next(reversed(self._servers)))

    async def _start(self) -> None:
        service = (await self.blocking.run(_load_service))(self)
        folder = await read_side_file(SUBJECT, make_folder, release=remove_folder)
        self._aliases.append(alias := await read_side_file(SUBJECT, partial(Alias, folder), release=Alias.close))
        await service.start(alias.path)
        self._servers[folder] = service

    async def stop(self, seconds: float) -> None:
        """Refuse new calls, let running calls finish, and close all connections."""
        self._stopping = True
        async with self._starting:
            servers, aliases, self._aliases = dict(self._servers), self._aliases, []
        for alias in aliases:
            alias.detach()
        await asyncio.gather(*[service.stop(seconds) for service in servers.values()])
        for pipe in list(self._pipes):
            pipe.abort()
        await self._tasks.stop()
        self._servers.clear()
        for alias in aliases:
            alias.close()
        for folder in servers:
            with contextlib.suppress(StorageError):  # the next node that starts removes it
                await read_side_file(SUBJECT, partial(remove_folder, folder))


async def _connect(folder: Path) -> socket.socket:
    return await read_side_file(SUBJECT, partial(connect, folder), release=unpatched.Socket.close)


async def _connect_unless_removed(folder: Path) -> socket.socket | None:
    try:
        return await _connect(folder)
    except StorageError as error:
        causes = FileNotFoundError, NotADirectoryError, PermissionError, ConnectionRefusedError
        if isinstance(error.__cause__, causes):
            return None
        raise


def _load_service() -> type[Service]:
    """Import gRPC. This is slow, so call it on a thread."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # else it writes to stderr for every lost client
    from shardforge.server.grpc.service import Service

    return Service
