"""Accepts PostgreSQL, gRPC and node-to-node connections on one address, and dispatches them by their first byte.

The listener only peeks at the byte, so the chosen protocol reads the connection from its beginning:

    0x00    the length of a start-up packet or SSLRequest (both are short)   PostgreSQL
    P       "PRI * HTTP/2.0", the HTTP/2 preface                             gRPC
    S       "SFPEER1", the magic of the node protocol                        another node
    0x16    direct TLS; ALPN selects "postgresql" or "h2"                    PostgreSQL or gRPC, decrypted here
    other   unknown; the PostgreSQL protocol reports the error               PostgreSQL

A PostgreSQL client may then be passed to another process of this machine (`handover`). Every connection that stays
waits for room in the *lobby*, the memory budget for connections that have not logged in. Only then does it get a
transport and its protocol. A `Ticket` is a connection's share of that budget.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import resource
import socket
import ssl
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple, Protocol, cast

from shardforge import unpatched
from shardforge.errors import NetworkError
from shardforge.scheduler.waiting import Tasks
from shardforge.server.lobby import GRPC_BYTES, PLAIN_BYTES, TICK_SECONDS, TLS_BYTES, Kind, Lobby, Ticket

BACKLOG = 1024
RESERVED_MAX = 1000
"""The number of file descriptors reserved for the shards, which clients cannot use.

Capped at a quarter of the limit.
"""
REFUSAL = b"Esorry, too many clients already\n\0"
"""PostgreSQL's refusal for a client whose protocol version is not known yet."""
EXHAUSTED_SECONDS = 1.0
"""How long accepting pauses after the process has run out of file descriptors."""
HELD_SECONDS = 5.0
"""The longest time that a client waits for the other processes of a starting machine."""
CROWD_MIN = 4
"""When descriptors run short, unauthenticated connections are evicted only if there are at least this many.

With fewer, the shortage is due to logged-in clients.
"""
DIRECT_PORTS_MAX = 300
"""The number of ports to try for the direct one. The first of them belong to the machine's other processes."""
ALPN = ("postgresql", "h2")
GREETING_BYTES = 4096
"""The number of bytes of the TLS ClientHello to peek at. This usually covers all of it."""

_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

log = logging.getLogger("shardforge.listener")


class Choice(NamedTuple):
    """How a new connection is served."""

    kind: Kind
    protocol: Callable[[Ticket], asyncio.Protocol]
    size: int
    """The bytes reserved for the connection until its login."""
    tls: ssl.SSLContext | None = None
    """The context for direct TLS, whose handshake precedes the protocol."""


class Protocols(Protocol):
    """The protocols that are served at one address."""

    def choose(self, said: bytes) -> Choice | None:
        """Choose the protocol from a connection's first bytes. Returns None if the connection should be closed."""
        ...


@dataclass(slots=True)
class Callers:
    """The protocol factories for each kind of caller. `peer`, `grpc` and `tls` are None if they are not served."""

    postgres: Callable[[bool, Ticket], asyncio.Protocol]
    """The first argument is whether TLS is already established."""
    peer: Callable[[Ticket], asyncio.Protocol] | None = None
    grpc: Callable[[bool, Ticket], asyncio.Protocol] | None = None
    """The first argument is whether TLS is already established."""
    tls: ssl.SSLContext | None = None

    def choose(self, said: bytes) -> Choice | None:
        """Choose the protocol of a new connection by its first byte."""
        first, size = said[:1], PLAIN_BYTES if self.tls is None else TLS_BYTES
        if first == b"S":
            return None if self.peer is None else Choice(Kind.PEER, self.peer, size)
        if first == b"P":
            return None if self.grpc is None else Choice(Kind.GRPC, partial(self.grpc, False), PLAIN_BYTES + GRPC_BYTES)
        if first == b"\x16" and self.tls is not None:
            kind, extra_bytes = (Kind.POSTGRES, 0) if is_postgres_client(said) else (Kind.GRPC, GRPC_BYTES)
            return Choice(kind, partial(_ByAlpn, self), size + extra_bytes, self.tls)
        return Choice(Kind.POSTGRES, partial(self.postgres, False), size)

    def for_alpn(self, name: str | None, ticket: Ticket) -> asyncio.Protocol | None:
        """Return the protocol for the ALPN name that the TLS handshake negotiated, or None if there is none."""
        if name == "postgresql":
            return self.postgres(True, ticket)
        if name == "h2" and self.grpc is not None:
            return self.grpc(True, ticket)
        return None


class _ByAlpn(asyncio.Protocol):
    """Hands a connection with established TLS to the protocol that the client selected by ALPN."""

    def __init__(self, callers: Callers, ticket: Ticket) -> None:
        self._callers = callers
        self._ticket = ticket

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)
        name = transport.get_extra_info("ssl_object").selected_alpn_protocol()
        protocol = self._callers.for_alpn(name, self._ticket)
        if protocol is None:
            transport.abort()
        else:
            transport.set_protocol(protocol)
            protocol.connection_made(transport)


class _Arrival(asyncio.Protocol):
    """Removes a client from `Listener.arriving` at the instant that its real protocol starts.

    The process's client count therefore neither misses the client nor counts it twice.
    """

    def __init__(self, protocol: Callable[[], asyncio.Protocol], arrived: Callable[[], None]) -> None:
        self._protocol = protocol
        self._arrived = arrived

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._arrived()
        protocol = self._protocol()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)


class _Socket(unpatched.Socket):
    """A socket that releases its lobby ticket when it is closed.

    The protocol cannot be relied on to do that, because it is not notified of a failed TLS handshake.
    """

    def __init__(self, sock: socket.socket, lobby: Lobby, evict: Callable[[_Socket], None]) -> None:
        super().__init__(sock.family, sock.type, sock.proto, sock.detach())
        self.setblocking(False)
        self.ticket = lobby.enter(partial(evict, self))

    def close(self) -> None:
        self.ticket.release()
        super().close()

    def detach(self) -> int:
        """Release the ticket too, because uvloop calls this instead of `close`."""
        self.ticket.release()
        return super().detach()

    def shut_down(self) -> None:
        """Shut the socket down, so that the event loop detects the end of the connection."""
        with contextlib.suppress(OSError):  # it may already be closed
            self.shutdown(socket.SHUT_RDWR)


def client_fd_limit(files_max: int = 0) -> int:
    """Return the lowest descriptor number that clients may not use.

    A new descriptor is always the lowest free one, so its number shows how many are already in use.
    """
    files_max = files_max or resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return files_max - min(RESERVED_MAX, files_max // 4)


class Listener:
    """Accepts connections on one address.

    `silence_seconds` is the timeout for a client's first byte. `files_max` is the process's descriptor limit, or 0 to
    use the system's.
    """

    def __init__(self, callers: Protocols, lobby: Lobby, silence_seconds: float, files_max: int = 0) -> None:
        self._client_fd_limit = client_fd_limit(files_max)
        self._callers = callers
        self._lobby = lobby
        self._silence_seconds = silence_seconds
        self._sockets: list[socket.socket] = []
        self._silent: dict[_Socket, asyncio.TimerHandle] = {}
        self._queued: set[_Socket] = set()
        self._adoptions = Tasks()
        self._adopting: set[_Socket] = set()
        self.arriving: set[socket.socket] = set()
        """The PostgreSQL clients that stay in this process, and whose transport or TLS is still being set up."""
        self.takes_clients = True
        """If false, only other nodes may connect."""
        self.holds_clients = False
        """If true, PostgreSQL clients wait until `release_clients`, because no other process can take them yet."""
        self._held: dict[_Socket, tuple[bytes, asyncio.TimerHandle]] = {}
        self.hand_on: Callable[[socket.socket, bool], bool] | None = None
        """Passes a PostgreSQL client to another process of this machine (`handover.py`).

        The second argument is whether the client came to the direct port. Returns False to keep it here.
        """
        self._direct_port = 0

    async def listen(self, host: str, port: int) -> tuple[str, int]:
        """Start accepting connections, and return the bound address. Raises OSError if binding fails."""
        loop = asyncio.get_running_loop()
        infos = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        return self.listen_on(open_sockets(infos))

    def listen_on(self, sockets: Sequence[socket.socket]) -> tuple[str, int]:
        """Start accepting connections on sockets that are already listening, and return the address."""
        loop = asyncio.get_running_loop()
        self._sockets += sockets
        for listening in self._sockets:
            loop.add_reader(listening, self._accept, listening)
        name = self._sockets[0].getsockname()
        return name[0], name[1]

    def open_direct_port(self, avoided: Container[int]) -> int:
        """Listen on a second port too, for PostgreSQL clients that want this process. It is the next free one.

        Returns its distance from the first port, which is none of `avoided`, or 0 if it cannot be opened.
        """
        if not self._sockets:
            return 0
        names = [(sock.family, sock.getsockname()) for sock in self._sockets]
        first: int = names[0][1][1]
        if not self._direct_port:
            for port in range(first + 1, min(first + DIRECT_PORTS_MAX, 2**16)):
                if port - first in avoided:
                    continue
                infos = [(family, socket.SOCK_STREAM, 0, "", (name[0], port, *name[2:])) for family, name in names]
                with contextlib.suppress(OSError):
                    self.listen_on(open_sockets(infos))
                    self._direct_port = port
                    log.info("clients reach this process directly on port %d", port)
                    break
        return self._direct_port and self._direct_port - first

    def take(self, sock: socket.socket) -> None:
        """Serve a client that another process of this machine has accepted."""
        if self._sockets and not self._lobby.is_full:
            self._wait(sock)
        else:
            sock.close()

    def release_clients(self) -> None:
        """Serve or hand over the held clients, and stop holding new ones."""
        self.holds_clients = False
        for sock in list(self._held):
            self._release(sock)

    def close(self) -> None:
        """Stop accepting. Connections that already have a protocol are unaffected."""
        loop = asyncio.get_running_loop()
        for listening in self._sockets:
            loop.remove_reader(listening)
            listening.close()
        self._sockets.clear()
        for sock in [*self._silent, *self._queued]:
            self._drop(sock)
        self.takes_clients = False
        self.release_clients()

    async def abort(self) -> None:
        """Abort the connections whose transports are being set up."""
        # Do not cancel the tasks: uvloop would then not notify an already connected protocol of the close.
        for sock in self._adopting:
            sock.shut_down()
        await self._adoptions.join()

    # ---- accepting -------------------------------------------------------------------------------

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(BACKLOG):
            try:
                sock = unpatched.accept(listening)
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                if error.errno not in _EXHAUSTED:
                    raise
                log.error("connections cannot be accepted: %s", error.strerror)
                loop = asyncio.get_running_loop()
                loop.remove_reader(listening)
                loop.call_later(EXHAUSTED_SECONDS, self._resume_accepting, listening)
                return
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            if self._is_crowded(sock):
                asyncio.get_running_loop().remove_reader(listening)
                self._accept_later(listening, sock)
                return
            self._wait(sock)

    def _is_crowded(self, sock: socket.socket) -> bool:
        """Whether unauthenticated connections must be evicted to make room for this one."""
        return self._lobby.is_full or (sock.fileno() >= self._client_fd_limit and len(self._lobby) >= CROWD_MIN)

    def _accept_later(self, listening: socket.socket, sock: socket.socket) -> None:
        """Make room and retry later. Meanwhile, later connections keep their order in the kernel's backlog."""

        def retry() -> None:
            lowest = _move_to_lowest_fd(sock)
            if listening not in self._sockets:
                lowest.close()
            elif self._is_crowded(lowest):
                self._accept_later(listening, lowest)
            else:
                self._wait(lowest)
                self._resume_accepting(listening)

        self._lobby.shed()
        asyncio.get_running_loop().call_later(TICK_SECONDS, retry)

    def _resume_accepting(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def _wait(self, accepted: socket.socket) -> None:
        loop, sock = asyncio.get_running_loop(), _Socket(accepted, self._lobby, self._drop)
        self._silent[sock] = loop.call_later(self._silence_seconds, self._drop, sock)
        loop.add_reader(sock, self._look, sock)
        self._look(sock)  # a handed-over client has already sent data, and must be counted before the next report

    def _stop_watching(self, sock: _Socket) -> None:
        asyncio.get_running_loop().remove_reader(sock)
        self._silent.pop(sock).cancel()

    def _drop(self, sock: _Socket) -> None:
        """Close a connection that has no transport yet."""
        if sock in self._adopting:
            sock.shut_down()
            return
        if sock in self._silent:
            self._stop_watching(sock)
        if sock in self._held:
            self._held.pop(sock)[1].cancel()
        self._queued.discard(sock)
        self.arriving.discard(sock)
        sock.close()

    def _look(self, sock: _Socket) -> None:
        try:
            said = sock.recv(GREETING_BYTES, socket.MSG_PEEK)
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            said = b""
        self._stop_watching(sock)
        if said and self.holds_clients and is_postgres_client(said) and sock.fileno() < self._client_fd_limit:
            self._held[sock] = said, asyncio.get_running_loop().call_later(HELD_SECONDS, self._release, sock)
        else:
            self._place(sock, said)

    def _release(self, sock: _Socket) -> None:
        first_bytes, timer = self._held.pop(sock)
        timer.cancel()
        self._place(sock, first_bytes)

    def _place(self, sock: _Socket, said: bytes) -> None:
        """Dispatch a connection according to its first bytes."""
        first, is_direct = said[:1], bool(said) and self._is_direct(sock)
        # Any role can have the direct port opened, so it offers nothing but a login to SQL.
        if not first or not (self.takes_clients or first == b"S") or (is_direct and not is_postgres_client(said)):
            sock.close()
            return
        if self.hand_on is not None and is_postgres_client(said) and self.hand_on(sock, is_direct):
            sock.close()
            return
        if sock.fileno() >= self._client_fd_limit and first != b"S":
            self._refuse(sock, first)
            return
        choice = self._callers.choose(said)
        if choice is None:
            sock.close()
            return
        protocol: Callable[[], asyncio.Protocol] = partial(choice.protocol, sock.ticket)
        if is_postgres_client(said):
            self.arriving.add(sock)
            protocol = partial(_Arrival, protocol, partial(self.arriving.discard, sock))
        self._queued.add(sock)
        start = partial(self._start, sock, choice, protocol)
        self._lobby.request(sock.ticket, choice.kind, _host_of(sock), choice.size, start)

    def _is_direct(self, sock: _Socket) -> bool:
        return self._direct_port != 0 and sock.getsockname()[1] == self._direct_port

    def _start(self, sock: _Socket, choice: Choice, protocol: Callable[[], asyncio.Protocol]) -> None:
        """Set up a connection for which the lobby now has room."""
        if not (self.takes_clients or choice.kind is Kind.PEER):
            self._drop(sock)
            return
        self._queued.remove(sock)
        self._adopting.add(sock)
        _ = self._adoptions.spawn(self._adopt(sock, protocol, choice.tls))

    def _refuse(self, sock: socket.socket, first: bytes) -> None:
        """Refuse a client, to keep the last descriptors for the shards' files and for other nodes."""
        log.warning("a client was refused: %d file descriptors are in use", sock.fileno())
        if first == b"\0":
            with contextlib.suppress(OSError):  # it may have disconnected
                sock.send(REFUSAL)
        sock.close()

    # ---- setting up transports -------------------------------------------------------------------

    async def _adopt(self, sock: _Socket, protocol: Callable[[], asyncio.Protocol], tls: ssl.SSLContext | None) -> None:
        loop = asyncio.get_running_loop()
        options: dict[str, Any] = {} if tls is None else {"ssl": tls, "ssl_handshake_timeout": self._silence_seconds}
        try:
            transport, _ = await loop.connect_accepted_socket(protocol, sock, **options)
            sock.ticket.attach(transport.abort)
        except OSError as error:  # includes TLS errors
            log.info("could not set up a connection: %s", error)
            sock.close()
        except BaseException:
            sock.close()
            raise
        finally:
            self.arriving.discard(sock)
            self._adopting.discard(sock)


def _host_of(sock: socket.socket) -> str:
    try:
        return str(sock.getpeername()[0])
    except OSError:  # it has disconnected
        return ""


def _move_to_lowest_fd(sock: socket.socket) -> socket.socket:
    """Move a connection to the lowest free descriptor, so that it does not occupy one that is reserved for
    the shards.
    """
    try:
        lowest = sock.dup()
    except OSError:  # a thread took the free descriptor first
        return sock
    sock.close()
    return lowest


def is_postgres_client(first_bytes: bytes) -> bool:
    """Whether these first bytes are from a PostgreSQL client. With direct TLS, gRPC is recognized by its ALPN."""
    return first_bytes[:1] == b"\0" or (first_bytes[:1] == b"\x16" and b"\x02h2" not in first_bytes)


def open_sockets(infos: Iterable[tuple[Any, ...]]) -> list[socket.socket]:
    """Open a listening socket for each result of getaddrinfo. Raises OSError."""
    sockets: list[socket.socket] = []
    try:
        for family, kind, protocol, _, address in dict.fromkeys(infos):
            sockets.append(_open_listening_socket(family, kind, protocol, address))
    except OSError:
        for sock in sockets:
            sock.close()
        raise
    return sockets


def listening_at(host: str, port: int) -> list[socket.socket]:
    """Open listening sockets for an address. Blocks. Raises NetworkError."""
    try:
        return open_sockets(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE))
    except OSError as error:
        raise cannot_listen(host, port, error) from error


def cannot_listen(host: str, port: int, error: OSError) -> NetworkError:
    """Return the error for an address that cannot be bound."""
    return NetworkError(
        f"cannot listen on {host}:{port}: {error.strerror or error}",
        "08006",
        hint="Stop the program that uses the port, or choose another with --bind.",
    )


def _open_listening_socket(family: int, kind: int, protocol: int, address: Any) -> socket.socket:
    sock = unpatched.Socket(family, kind, protocol)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.setblocking(False)
        sock.bind(address)
        sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock
