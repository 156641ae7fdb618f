"""gRPC's connections are joined byte for byte to a gRPC server of this process on a Unix socket.

grpcio cannot adopt a connection, so each one is joined (`Pipe`) to another, over a socket in a private folder. That one
is bound to a name of its own, which the server sees as its peer: that is how it knows whose call it answers.

The server starts with the first connection, and only then is gRPC loaded: 12 MB that most nodes do without.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import socket
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from shardforge import unpatched
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId
from shardforge.ports import Blocking
from shardforge.scheduler.waiting import Tasks, finished, spawn
from shardforge.server.authentication import origin_of
from shardforge.server.grpc.pipe import End, Pipe
from shardforge.server.sessions import Sessions
from shardforge.sql.session.process import Origin

if TYPE_CHECKING:
    from shardforge.server.grpc.service import Service

FOLDER = "shardforge-grpc-"
SOCKET = "s"

log = logging.getLogger("shardforge.grpc")


class Joined(NamedTuple):
    """The facts that a node needs once it has joined."""

    node: NodeId
    cluster_id: str
    cluster_name: str
    nodes: Sequence[tuple[NodeId, str]]


@dataclass(frozen=True, slots=True)
class Cluster:
    """A node's answers to requests about the cluster. They raise DatabaseError."""

    status: Callable[[], Awaitable[dict[str, Any]]]
    leave: Callable[[NodeId], Awaitable[None]]
    join: Callable[[str, str, str, int], Awaitable[Joined]]
    """Given a newcomer's token, address, version and the id that it wants."""
    metrics: Callable[[], str]
    operate: Callable[[str, bytes], Awaitable[bytes]]
    """Answers a request of the command line, given its name and its body."""


class _Arriving(End):
    """A connection that is joined to the server as soon as it is there."""

    def __init__(self, pipe: Pipe, begin: Callable[[asyncio.BaseTransport], None]) -> None:
        super().__init__(pipe)
        self._begin = begin

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._begin(transport)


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


async def _nothing() -> None:
    """Do nothing: the connection is to be closed once it has been made."""


class Gateway:
    """One node's entry point for gRPC."""

    def __init__(self, sessions: Sessions, blocking: Blocking, cluster: Cluster) -> None:
        self.sessions = sessions
        self.blocking = blocking
        self.cluster = cluster
        self._service: Service | None = None
        self._starting: asyncio.Task[str] | None = None
        self._folder: Path | None = None
        self._clients: dict[str, Origin] = {}
        """The clients, by the name of their connection's other half."""
        self._made = 0
        self._pipes: set[Pipe] = set()
        self._tasks = Tasks()
        self._stopping = False

    # ---- coming in -------------------------------------------------------------------------------

    def client(self, peer: str) -> Origin | None:
        """The client behind the peer that gRPC names; None: it is gone."""
        return self._clients.get(peer.rpartition("/")[2])

    def accept(self, tls: bool) -> asyncio.Protocol:
        """The protocol for a client's connection; its first bytes are HTTP/2's preface."""
        pipe = Pipe()

        def begin(transport: asyncio.BaseTransport) -> None:
            origin = origin_of(transport, tls=tls)
            if self._stopping or origin is None:  # stopped meanwhile, or gone already
                self._spawn(_nothing(), pipe)
            else:
                self._spawn(self._join(pipe, origin), pipe)

        pipe.near = _Arriving(pipe, begin)
        pipe.near.other, pipe.far.other = pipe.far, pipe.near
        return pipe.near

    async def _join(self, pipe: Pipe, client: Origin) -> None:
        self._made += 1
        name = f"c{self._made}"
        try:
            path = await self._started()
            self._clients[name] = client
            own = await self._connected(name, path)
            loop = asyncio.get_running_loop()
            transport, held = await loop.create_unix_connection(_Held, sock=own)
            held.let_go(transport, pipe.far)
            await pipe.wait_closed()
        except (OSError, DatabaseError) as error:
            log.error("gRPC cannot be served: %s", error)
        finally:
            self._clients.pop(name, None)

    async def _connected(self, name: str, path: str) -> socket.socket:
        """A connection to the server that it knows by a name."""
        assert self._folder is not None, "made at the start"
        own = self._folder / name
        sock = unpatched.Socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.setblocking(False)
            sock.bind(str(own))
            try:
                await asyncio.get_running_loop().sock_connect(sock, path)
            finally:
                own.unlink()
        except BaseException:
            sock.close()
            raise
        return sock

    def _spawn(self, work: Any, pipe: Pipe) -> None:
        """Let `work` join a pipe, which ends with it."""

        def ended(task: asyncio.Task[None]) -> None:
            self._pipes.discard(pipe)
            if task.cancelled() or not pipe.closed:
                pipe.abort()

        self._pipes.add(pipe)
        self._tasks.spawn(work).add_done_callback(ended)

    # ---- starting, stopping ----------------------------------------------------------------------

    async def _started(self) -> str:
        """The server's address, once it listens."""
        if self._starting is None or (self._starting.done() and self._service is None):
            self._starting = spawn(self._start(), name="grpc")
        return await asyncio.shield(self._starting)

    async def _start(self) -> str:
        if self._folder is None:
            self._folder = Path(tempfile.mkdtemp(prefix=FOLDER))  # mode 0700
        path = str(self._folder / SOCKET)
        service = await self.blocking.run(_load_service)
        made = service(self)
        await made.start(path)
        self._service = made
        return path

    async def stop(self, seconds: float) -> None:
        """Take no more calls, let those that run end, and end all connections."""
        self._stopping = True
        await finished([self._starting])
        if self._service is not None:
            await self._service.stop(seconds)
        for pipe in list(self._pipes):
            pipe.abort()
        await self._tasks.stop()
        if self._folder is not None:
            shutil.rmtree(self._folder, ignore_errors=True)
            self._folder = None


def _load_service() -> type[Service]:
    """Load gRPC, which takes a while, and remove what killed nodes have left: on a thread."""
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # or it writes to stderr whenever a client is lost
    for path in Path(tempfile.gettempdir()).glob(f"{FOLDER}*/{SOCKET}"):
        with unpatched.Socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            try:
                probe.connect(str(path))
            except ConnectionRefusedError:
                shutil.rmtree(path.parent, ignore_errors=True)
            except OSError:
                continue  # another user's
    from shardforge.server.grpc.service import Service

    return Service
