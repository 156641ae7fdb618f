"""Clients without a login, of every kind at once. Each connects again when it is closed, until the time is over.

Run as `python -m tests.e2e.floods PORT HTTP_PORT AUTHORITY SECONDS`. It only talks to loopback.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import resource
import ssl
import struct
import sys
from pathlib import Path

import grpc
import uvloop

from tests import http2

HOST = "127.0.0.1"
SSL_REQUEST = struct.pack("!II", 8, 80877103)
STARTUP = struct.pack("!II", 25, 3 << 16) + b"user\0shardforge\0\0"


def message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


async def next_body(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int.from_bytes((await reader.readexactly(5))[1:], "big") - 4)


class Floods:
    def __init__(self, port: int, http_port: int, authority: str) -> None:
        self.port, self.http_port, self.authority = port, http_port, authority
        self.tls, self.h2 = (ssl.create_default_context(cafile=authority) for _ in range(2))
        self.h2.set_alpn_protocols(["h2"])

    async def silent(self, reader, writer) -> None:
        pass

    async def silent_tls(self, reader, writer) -> None:
        writer.write(SSL_REQUEST)
        await reader.readexactly(1)
        await writer.start_tls(self.tls, server_hostname=HOST)

    async def slow(self, reader, writer) -> None:
        await self.silent_tls(reader, writer)
        for byte in STARTUP:
            writer.write(bytes([byte]))
            await writer.drain()
            await asyncio.sleep(0.2)

    async def wrong_password(self, reader, writer) -> None:
        await self.silent_tls(reader, writer)
        first = b"n,,n=,r=abc"
        writer.write(STARTUP + message(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", len(first)) + first))
        await next_body(reader)
        nonce = (await next_body(reader))[4:].split(b",")[0]
        writer.write(message(b"p", b"c=biws," + nonce + b",p=" + base64.b64encode(bytes(32))))

    async def busy(self, reader, writer) -> None:
        await self.wrong_password(reader, writer)
        writer.write(message(b"H", b"") * 200_000)

    async def peer(self, reader, writer) -> None:
        writer.write(b"SFPEER1\nT")

    async def calls(self, reader, writer) -> None:
        await writer.start_tls(self.h2, server_hostname=HOST)
        writer.write(http2.PREFACE)
        methods = (http2.QUERY, http2.CHECK, http2.REFLECT, http2.WATCH)
        for number in range(100):
            writer.write(http2.call(2 * number + 1, methods[number % 4], 16_000, 15_000 * (number % 2)))
            await writer.drain()
            await asyncio.sleep(0.01)

    async def headers(self, reader, writer) -> None:
        await writer.start_tls(self.tls, server_hostname=HOST)
        writer.write(b"GET / HTTP/1.1\r\n" + b"".join(b"x%d: %s\r\n" % (n, b"y" * 8000) for n in range(120)))

    async def _again(self, port, behave) -> None:
        while True:
            with contextlib.suppress(OSError, asyncio.IncompleteReadError, AttributeError, RuntimeError):
                reader, writer = await asyncio.open_connection(HOST, port)
                try:
                    await behave(reader, writer)
                    while await reader.read(1 << 16):
                        pass
                finally:
                    writer.transport.abort()
            await asyncio.sleep(0.5)

    async def _compressed_calls(self, method: str) -> None:
        credentials = grpc.ssl_channel_credentials(await asyncio.to_thread(Path(self.authority).read_bytes))
        body = bytes(15_000_000)
        async with grpc.aio.secure_channel(
            f"{HOST}:{self.port}", credentials, compression=grpc.Compression.Gzip
        ) as one:
            call = one.unary_unary(method)
            for _ in range(2):
                await asyncio.gather(*[call(body, wait_for_ready=True) for _ in range(25)], return_exceptions=True)

    async def run(self, seconds: float) -> None:
        counts = {
            (self.port, self.silent): 300,
            (self.port, self.silent_tls): 1800,
            (self.port, self.slow): 100,
            (self.port, self.wrong_password): 200,
            (self.port, self.busy): 30,
            (self.port, self.peer): 200,
            (self.port, self.calls): 30,
            (self.http_port, self.silent): 100,
            (self.http_port, self.headers): 30,
        }
        clients = [self._again(*kind) for kind, count in counts.items() for _ in range(count)]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await asyncio.gather(*clients, *map(self._compressed_calls, (http2.QUERY, http2.CHECK)))


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    uvloop.run(Floods(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]).run(float(sys.argv[4])))
