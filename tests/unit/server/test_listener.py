"""One address for several kinds of callers: each reaches whom it means, and nobody holds a socket in silence."""

from __future__ import annotations

import asyncio
import fcntl
import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from shardforge.server.listener import ALPN, Callers, Listener
from shardforge.server.lobby import NO_TICKET, Lobby, Ticket
from tests.peers import LOOPS, Authority

pytestmark = pytest.mark.parametrize("loop", LOOPS)

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


class Named(asyncio.Protocol):
    """Answers everything with its name and what it was sent."""

    def __init__(self, name: bytes, ticket: Ticket = NO_TICKET) -> None:
        self.name = name
        ticket.release()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.transport.write(self.name + b":" + data)


@asynccontextmanager
async def listening(
    tls: ssl.SSLContext | None = None,
    *,
    peers: bool = True,
    grpc: bool = True,
    silence: float = 60,
    files_max: int = 0,
    clients: bool = True,
) -> AsyncIterator[int]:
    """A listener; its port."""
    callers = Callers(
        lambda tls, ticket: Named(b"postgres" + b"+tls" * tls, ticket),
        (lambda ticket: Named(b"peer", ticket)) if peers else None,
        (lambda tls, ticket: Named(b"grpc" + b"+tls" * tls, ticket)) if grpc else None,
        tls,
    )
    listener = Listener(callers, Lobby(1 << 30), silence, files_max)
    listener.takes_clients = clients
    _, port = await listener.listen("127.0.0.1", 0)
    try:
        yield port
    finally:
        listener.close()
        await listener.abort()


async def ask(port: int, data: bytes, **options: Any) -> bytes:
    """What comes back for `data`; nothing when the connection is closed."""
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
        writer.write(data)
        answer = await reader.read(100)
    except ConnectionError:
        return b""
    writer.close()
    return answer


async def test_the_first_byte_decides(loop: str) -> None:
    async with listening() as port:
        startup = b"\0\0\0\x08\x04\xd2\x16\x2f"
        assert await ask(port, startup) == b"postgres:" + startup
        assert await ask(port, b"SFPEER1\n") == b"peer:SFPEER1\n"
        assert await ask(port, b"GET / HTTP/1.1") == b"postgres:GET / HTTP/1.1", "it knows how to refuse"
        assert await ask(port, b"\x16\x03\x01") == b"postgres:\x16\x03\x01", "no TLS here"
        assert await ask(port, PREFACE) == b"grpc:" + PREFACE
    async with listening(peers=False, grpc=False) as port:
        assert await ask(port, b"SFPEER1\n") == b""
        assert await ask(port, PREFACE) == b"", "no gRPC here"


async def test_other_nodes_still_connect_while_clients_are_dismissed(loop: str) -> None:
    async with listening(clients=False) as port:
        assert await ask(port, b"SFPEER1\n") == b"peer:SFPEER1\n"
        assert await ask(port, b"\0\0\0\x08\x04\xd2\x16\x2f") == b""
        assert await ask(port, PREFACE) == b""


async def test_bytes_may_come_one_by_one(loop: str) -> None:
    async with listening() as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        for byte in b"SFPEER1\n":
            writer.write(bytes([byte]))
            assert await reader.readexactly(6) == b"peer:" + bytes([byte])
        writer.close()


async def test_tls_at_once_is_told_apart_by_alpn(loop: str, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(*authority.certificate("server"))
    server.set_alpn_protocols(list(ALPN))

    def client(*names: str) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=str(authority.path))
        if names:
            context.set_alpn_protocols(list(names))
        return context

    async with listening(server) as port:
        assert await ask(port, b"hello", ssl=client("postgresql")) == b"postgres+tls:hello"
        assert await ask(port, PREFACE, ssl=client("h2")) == b"grpc+tls:" + PREFACE
        assert await ask(port, b"hello", ssl=client()) == b"", "nobody was asked for"
        assert await ask(port, b"\0\0\0\x08") == b"postgres:\0\0\0\x08"
        assert await ask(port, b"\x16not TLS at all") != b"postgres"


async def test_a_silent_client_is_closed(loop: str) -> None:
    async with listening(silence=0.01) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert await reader.read() == b""
        writer.close()


async def test_one_that_leaves_in_silence_is_forgotten(loop: str) -> None:
    listener = Listener(Callers(lambda *_: Named(b"postgres")), Lobby(1 << 30), 60)
    _, port = await listener.listen("127.0.0.1", 0)
    for _ in range(10):
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.close()
        await writer.wait_closed()
    assert (await ask(port, b"\0")).startswith(b"postgres"), "all were looked at by now"
    assert len(listener._silent) == 0
    _, silent = await asyncio.open_connection("127.0.0.1", port)
    listener.close()
    silent.close()
    assert not listener._silent


async def test_an_address_in_use_is_refused(loop: str) -> None:
    async with listening() as port:
        with pytest.raises(OSError, match="in use"):
            await Listener(Callers(lambda *_: Named(b"")), Lobby(1 << 30), 60).listen("127.0.0.1", port)


async def test_clients_never_get_the_last_descriptors(loop: str) -> None:
    async with listening(files_max=free_descriptor(40) * 4 // 3) as port:
        clients = []
        for _ in range(40):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"\0")
            assert await reader.read(1) in (b"p", b"E")
            clients.append(writer)
        startup = b"\0\0\0\x08\x04\xd2\x16\x2f"
        assert await ask(port, startup) == b"Esorry, too many clients already\n\0"
        assert await ask(port, PREFACE) == b""
        assert await ask(port, b"SFPEER1\n") == b"peer:SFPEER1\n", "another node"
        for writer in clients:
            writer.close()


async def test_silent_clients_make_room_for_others_however_many_they_are(loop: str) -> None:
    end, far, earlier = free_descriptor(20), free_descriptor(400), descriptors()
    async with listening(files_max=end * 4 // 3) as port:
        silent = []
        for _ in range(100):
            sock = socket.create_connection(("127.0.0.1", port))
            silent.append(fcntl.fcntl(sock, fcntl.F_DUPFD_CLOEXEC, far))  # out of the way of the listener's
            sock.close()
            await asyncio.sleep(0)
        startup = b"\0\0\0\x08\x04\xd2\x16\x2f"
        assert await ask(port, startup) == b"postgres:" + startup
        assert len([number for number in descriptors() - earlier if end <= number < far]) < 5
        for number in silent:
            os.close(number)


def descriptors() -> set[int]:
    """Those that this process has open."""
    return {int(file.name) for file in Path("/proc/self/fd").iterdir()}


def free_descriptor(skipped: int) -> int:
    """The one that has so many free ones below it. Earlier tests of this process may have left others open anywhere."""
    taken = descriptors()
    return [number for number in range(len(taken) + skipped + 1) if number not in taken][skipped]


@pytest.mark.parametrize("turns", range(8))
async def test_a_protocol_learns_of_the_end_of_a_connection_that_is_aborted_at_its_beginning(loop, turns) -> None:
    made, lost = [], asyncio.Event()

    class Noting(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            made.append(transport)

        def connection_lost(self, exc: Exception | None) -> None:
            lost.set()

    listener = Listener(Callers(lambda *_: Noting()), Lobby(1 << 30), 60)
    _, port = await listener.listen("127.0.0.1", 0)
    with socket.create_connection(("127.0.0.1", port)) as client:
        client.sendall(b"\0")
        for _ in range(turns):
            await asyncio.sleep(0)
        listener.close()
        await listener.abort()
    if made:
        await asyncio.wait_for(lost.wait(), 5)


async def test_the_direct_port_serves_only_clients_of_postgresql(loop: str) -> None:
    def named(*given: Any) -> Named:
        return Named(b"any", given[-1])

    listener = Listener(Callers(named, named, named), Lobby(1 << 30), 60)
    _, port = await listener.listen("127.0.0.1", 0)
    try:
        distance = listener.open_direct_port({1, 2})
        assert listener.open_direct_port(()) == distance > 2
        assert [await ask(port, first) for first in (b"\0", b"S", b"P")] == [b"any:\0", b"any:S", b"any:P"]
        assert [await ask(port + distance, first) for first in (b"\0", b"S", b"P")] == [b"any:\0", b"", b""]
    finally:
        listener.close()
        await listener.abort()
