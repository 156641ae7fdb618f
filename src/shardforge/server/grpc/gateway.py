"""gRPC's connections are joined to a gRPC server of this process on a Unix socket.

grpcio cannot adopt a connection, so each one is joined (`Pipe`) to another, over a socket in a private folder. Each
call is tagged on its way (`frames.py`): that is how the server knows whose call it answers. If the socket has been
removed, another server starts in a new folder, and the old one keeps its connections.

The server starts with the first connection, and only then is gRPC loaded: 12 MB that most nodes do without.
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
CONNECTIONS_PART = 8
"""Logged-in connections may take this part of the memory limit. Further ones stay in the lobby."""

log = logging.getLogger("shardforge.grpc")


@dataclass(frozen=True, slots=True)
class Cluster:
    """A node's answers to requests about the cluster. They raise DatabaseError."""

    status: Callable[[], Awaitable[dict[str, Any]]]
    leave: Callable[[NodeId], Awaitable[None]]
    join: Callable[[str, str, NodeId, str], Awaitable[NodeId]]
    """Has a waiting node join, given its address, the caller's token, and the id and name that it is to have."""
    metrics: Callable[[], str]
    operate: Callable[[str, bytes], Awaitable[bytes]]
    """Answers a request of the command line, given its name and its body."""


class _Held(asyncio.Protocol):
    """A connection that waits for its protocol: uvloop loses a socket that is closed while it is being made."""

    def __init__(self) -> None:
        self._early: list[bytes] = []
        self._lost = False

    def data_received(self, data: bytes) -> None:
        self._early.append(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost = True

    def let_go(self, transport: asyncio.Transport, protocol: asyncio.Protocol) -> None:
        """Let `protocol` go on, with what has come."""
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
        """By their folders. The last one gets new connections."""
        self._aliases: list[Alias] = []
        self._starting = asyncio.Lock()
        self._pipes: set[Pipe] = set()
        self._logged_in: set[Connection] = set()
        self._tasks = Tasks()
        self._stopping = False

    # ---- coming in -------------------------------------------------------------------------------

    def accept(self, tls: bool, ticket: Ticket) -> asyncio.Protocol:
        """The protocol for a client's connection; its first bytes are HTTP/2's preface."""
        pipe = Pipe()
        pipe.near = Connection(self, pipe, ticket, tls=tls)
        pipe.near.other, pipe.far.other = pipe.far, pipe.near
        return pipe.near

    def join(self, connection: Connection) -> None:
        """Join a connection to the server. Its pipe ends with the task that does so."""
        pipe = connection.pipe

        def ended(task: asyncio.Task[None]) -> None:
            self._pipes.discard(pipe)
            self._logged_in.discard(connection)
            if task.cancelled() or not pipe.closed:
                pipe.abort()

        self._pipes.add(pipe)
        self._tasks.spawn(self._join(connection)).add_done_callback(ended)

    def note_login(self, connection: Connection) -> None:
        """A call has logged in. Its connection leaves the lobby, unless there are too many of them."""
        room = self.sessions.budget.limit // CONNECTIONS_PART // (TLS_BYTES + GRPC_BYTES)
        if len(self._logged_in) < max(room, self.sessions.config.sql.max_connections) and not connection.pipe.closed:
            self._logged_in.add(connection)
            connection.ticket.release()

    async def _join(self, connection: Connection) -> None:
        pipe = connection.pipe
        if self._stopping or connection.origin is None:
            return
        try:
            with connection.ticket.spared():
                own = await self._connected()
            transport, held = await asyncio.get_running_loop().create_unix_connection(_Held, sock=own)
            held.let_go(transport, pipe.far)
            await pipe.wait_closed()
        except (OSError, DatabaseError) as error:
            if not self._stopping:
                log.error("gRPC cannot be served: %s", error)

    # ---- starting, stopping ----------------------------------------------------------------------

    async def _connected(self) -> socket.socket:
        """A connection to the server, which is started if there is none or its socket has gone."""
        folder = next(reversed(self._servers), None)
        if folder is not None and (own := await read_side_file(SUBJECT, partial(_connect_unless_removed, folder))):
            return own
        async with self._starting:
            if self._stopping:
                raise shutdown_error()
            if folder == next(reversed(self._servers), None):
                if folder is not None:
                    log.warning("the socket of gRPC in %s has been removed, and is recreated", folder)
                await self._start()
        return await read_side_file(SUBJECT, partial(connect, next(reversed(self._servers))))

    async def _start(self) -> None:
        service = (await self.blocking.run(_load_service))(self)
        folder = await read_side_file(SUBJECT, make_folder)
        self._aliases.append(alias := await read_side_file(SUBJECT, partial(Alias, folder)))
        await service.start(alias.path)
        self._servers[folder] = service

    async def stop(self, seconds: float) -> None:
        """Take no more calls, let those that run end, and end all connections."""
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


def _connect_unless_removed(folder: Path) -> socket.socket | None:
    try:
        return connect(folder)
    except FileNotFoundError, NotADirectoryError, PermissionError, ConnectionRefusedError:
        return None


def _load_service() -> type[Service]:
    """Load gRPC, which takes a while: on a thread."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # or it writes to stderr whenever a client is lost
    from shardforge.server.grpc.service import Service

    return Service
