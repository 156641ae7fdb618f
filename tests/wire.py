"""PostgreSQL's protocol message by message: what drivers hide."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from types import TracebackType

import asyncpg

from shardforge.node import Node
from tests.inprocess import MEMORY, running_node
from tests.peers import run

TRUSTING = replace(MEMORY, security=replace(MEMORY.security, authentication="trust"))


def message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


def text(*words: str) -> bytes:
    return b"".join(word.encode() + b"\0" for word in words)


def query(sql: str) -> bytes:
    return message(b"Q", text(sql))


def parse(sql: str, name: str = "", types: Sequence[int] = ()) -> bytes:
    return message(b"P", text(name, sql) + struct.pack(f"!H{len(types)}I", len(types), *types))


def bind(portal: str = "", statement: str = "", values: Sequence[bytes | None] = ()) -> bytes:
    packed = [b"\xff" * 4 if value is None else struct.pack("!i", len(value)) + value for value in values]
    return message(b"B", text(portal, statement) + struct.pack("!HH", 0, len(values)) + b"".join(packed) + bytes(2))


def describe(kind: str, name: str = "") -> bytes:
    return message(b"D", kind.encode() + text(name))


def execute(portal: str = "", rows: int = 0) -> bytes:
    return message(b"E", text(portal) + struct.pack("!i", rows))


def close(kind: str, name: str = "") -> bytes:
    return message(b"C", kind.encode() + text(name))


def with_node(test: Callable[[Node], Awaitable[None]]) -> None:
    """Run a test on a node that asks nobody for a password."""

    async def whole() -> None:
        async with running_node(TRUSTING) as node:
            await test(node)

    run("uvloop", whole)


SYNC, FLUSH, TERMINATE = message(b"S"), message(b"H"), message(b"X")


def shown(kind: bytes, body: bytes) -> str:
    """A message as tests compare it: its kind, and the words of what has some."""
    if kind in (b"E", b"N"):
        fields = fields_of(body)
        return f"{fields['S']} {fields['C']} {fields['M']}"
    if kind in (b"C", b"Z"):
        return f"{kind.decode()} {body.rstrip(bytes(1)).decode()}"
    if kind == b"D":
        (count,) = struct.unpack_from("!H", body)
        offset, values = 2, []
        for _ in range(count):
            (length,) = struct.unpack_from("!i", body, offset)
            end = offset + 4 + max(length, 0)
            values.append("null" if length < 0 else body[offset + 4 : end].decode())
            offset = end
        return "D " + ",".join(values)
    return kind.decode()


def fields_of(body: bytes) -> dict[str, str]:
    """The fields of an ErrorResponse or a NoticeResponse."""
    return {part[:1].decode(): part[1:].decode() for part in body.split(b"\0") if part}


class Wire:
    """A client that says just what it is told to say."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer
        self.greeting: list[tuple[bytes, bytes]] = []

    @classmethod
    async def connect(cls, node: Node, *, version: int = 3 << 16, **parameters: str) -> Wire:
        """Logged in, and idle (or refused: then `greeting` ends with why)."""
        client = cls(*await asyncio.open_connection(*node.address))
        given = {"user": "shardforge", "database": "shardforge", **parameters}
        body = struct.pack("!I", version) + text(*(word for pair in given.items() for word in pair)) + b"\0"
        client.writer.write(struct.pack("!I", len(body) + 4) + body)
        while not client.greeting or client.greeting[-1][0] not in (b"Z", b"E"):
            client.greeting.append(await client.read())
        return client

    async def __aenter__(self) -> Wire:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.writer.close()

    def send(self, *messages: bytes) -> None:
        """Messages, in one piece."""
        self.writer.write(b"".join(messages))

    async def read(self) -> tuple[bytes, bytes]:
        """The next message."""
        kind, size = struct.unpack("!cI", await self._reader.readexactly(5))
        return kind, await self._reader.readexactly(size - 4)

    @property
    def silent(self) -> bool:
        """Whether nothing has come that was not read."""
        return not self._reader._buffer  # type: ignore[attr-defined]

    async def take(self, count: int) -> list[str]:
        """The next messages."""
        return [shown(*await self.read()) for _ in range(count)]

    async def until(self, kind: bytes) -> list[str]:
        """All messages up to the first of a kind."""
        found: list[str] = []
        while True:
            read = await self.read()
            found.append(shown(*read))
            if read[0] == kind:
                return found

    async def ask(self, *messages: bytes) -> list[str]:
        """What is answered up to the next ReadyForQuery."""
        self.send(*messages)
        return await self.until(b"Z")

    async def rest(self) -> list[str]:
        """What comes until the server closes the connection."""
        found = []
        while True:
            try:
                found.append(shown(*await self.read()))
            except asyncio.IncompleteReadError:
                self.writer.close()
                return found


async def connect(node: Node) -> asyncpg.Connection:
    """A real driver's connection, as the superuser."""
    host, port = node.address
    return await asyncpg.connect(host=host, port=port, user="shardforge", database="shardforge")
