"""Implements a PostgreSQL driver for simulated clients, so that simulations also cover the wire protocol.

There is no socket. `Driver` acts as the asyncio transport of a node's real `Connection`: it passes requests to
`data_received`, and parses what the node writes back. The seed chooses between the simple and the extended protocol,
and between named and unnamed statements.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Sequence
from decimal import Decimal
from random import Random
from typing import Any, Final

from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.server.pgwire import frontend
from shardforge.server.pgwire.backend import message
from shardforge.server.pgwire.connection import Connection
from shardforge.sql.session.results.outcome import Row
from shardforge.sql.types import oids

PIECE_SECONDS: Final = 0.001
_START: Final = b"\0\3\0\0user\0shardforge\0"
_READERS: Final[dict[int, Callable[[str], Any]]] = {
    oids.INT4: int,
    oids.INT8: int,
    oids.NUMERIC: Decimal,
    oids.BOOL: "t".__eq__,
}
_FIELD: Final = struct.Struct("!IHIhih")
"""The fields that follow a column's name in a RowDescription. The third is the type OID."""


class Driver(asyncio.Transport):
    """One client's connection. Workloads use it like a session."""

    def __init__(self, connection: Connection, rng: Random) -> None:
        super().__init__({"peername": ("127.0.0.1", 0)})
        self._connection = connection
        self._chance = rng
        self._received = asyncio.StreamReader()
        self._closing = False
        self._names: dict[str, bytes] = {}
        """The names of the prepared statements, by statement text."""
        self._prepared = 0
        self.idle = False
        """Whether no request is outstanding and no transaction is open."""
        connection.connection_made(self)

    async def log_in(self, **parameters: str) -> None:
        """Send the startup message, and wait until the node is ready for queries. Raises DatabaseError."""
        start = _START + "".join(f"{name}\0{value}\0" for name, value in parameters.items()).encode() + b"\0"
        try:
            await self._answer((len(start) + 4).to_bytes(4, "big") + start)
        except NetworkError as error:
            raise DatabaseError(error.message, "57P03") from error

    async def execute(self, text: str, params: Sequence[Any] = ()) -> tuple[list[Row], str]:
        """Run one statement over the simple or the extended protocol, and return its rows and command tag."""
        if not params and self._chance.random() < 0.5:
            return await self.execute_script(text)
        return await self.execute_many(text, [params])

    async def execute_many(self, text: str, executions: Sequence[Sequence[Any]]) -> tuple[list[Row], str]:
        """Pipeline several executions of a statement with one Sync. Returns all rows and the last command tag."""
        name, messages = self._names.get(text), []
        if name is None:
            self._prepared += 1
            name = self._chance.choice([b"", b"s%d" % self._prepared])
            messages.append(message(b"P", frontend.parse_body(name.decode(), text, ())))
        for params in executions:
            values = [str(value).encode() for value in params]
            packed = len(values).to_bytes(2, "big") + b"".join(len(one).to_bytes(4, "big") + one for one in values)
            messages.append(message(b"B", b"\0" + name + b"\0\0\0" + packed + bytes(2)))
            messages += [message(b"D", b"P\0"), message(b"E", bytes(5))]
        messages.append(message(b"S", b""))
        found = await self._answer(b"".join(messages))
        if name:
            self._names[text] = name
        return found

    async def execute_script(self, text: str) -> tuple[list[Row], str]:
        """Run a script over the simple protocol. Returns the rows of all its statements and the last command tag."""
        return await self._answer(message(b"Q", text.encode() + b"\0"))

    async def copy_in(self, command: str, pieces: list[bytes]) -> str:
        """Run a COPY FROM STDIN, and return its tag."""
        await self.execute_script(command)
        for piece in pieces:
            if not self._closing:
                self._connection.data_received(message(b"d", piece))
            await asyncio.sleep(PIECE_SECONDS)
        return (await self._answer(message(b"c", b"")))[1]

    async def copy_out(self, command: str) -> tuple[bytes, str]:
        """Run a COPY TO STDOUT, and return its data and its tag."""
        await self.execute_script(command)
        pieces, tag = await self._answer(b"")
        return b"".join(piece for (piece,) in pieces), tag

    async def _answer(self, asked: bytes) -> tuple[list[Row], str]:
        self.idle = False
        if asked and not self._closing:
            self._connection.data_received(asked)
        readers: list[Callable[[str], Any]] = []
        rows: list[Row] = []
        tag, failure = "", None
        while (found := await self._next())[0] != b"Z":
            kind, body = found
            if kind == b"T":
                readers = _readers(body)
            elif kind == b"D":
                rows.append(_row(body, readers))
            elif kind == b"d":
                rows.append((body,))
            elif kind == b"C":
                tag = body[:-1].decode()
            elif kind == b"E":
                failure = self.error_of(body)
            elif kind in (b"G", b"H", b"W"):  # a COPY or a replication stream begins
                return [], kind.decode()
        self.idle = found[1] == b"I"
        if failure is not None:
            raise failure
        return rows, tag

    @staticmethod
    def error_of(body: bytes) -> DatabaseError:
        """Convert an ErrorResponse to an exception."""
        fields = {part[:1]: part[1:].decode() for part in body.split(b"\0")}
        return QueryError(fields[b"M"], fields[b"C"])

    async def _next(self) -> tuple[bytes, bytes]:
        try:
            head = await self._received.readexactly(5)
            return head[:1], await self._received.readexactly(int.from_bytes(head[1:], "big") - 4)
        except asyncio.IncompleteReadError:
            raise NetworkError("the connection was lost", "08006") from None

    # ---- the node's side -------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Receive data that the node writes."""
        self._received.feed_data(bytes(data))

    def is_closing(self) -> bool:
        """Whether the connection is closed."""
        return self._closing

    def close(self) -> None:
        """Close the connection, from either side."""
        if not self._closing:
            self._closing = True
            self._received.feed_eof()
            asyncio.get_running_loop().call_soon(self._connection.connection_lost, None)

    abort = close

    def pause_reading(self) -> None:
        """Do nothing. A client sends so little data that all of it could already be in flight."""

    resume_reading = pause_reading


def _readers(description: bytes) -> list[Callable[[str], Any]]:
    readers, at = [], 2
    while at < len(description):
        at = description.index(b"\0", at) + 1
        readers.append(_READERS.get(_FIELD.unpack_from(description, at)[2], str))
        at += _FIELD.size
    return readers


def _row(body: bytes, readers: Sequence[Callable[[str], Any]]) -> Row:
    values, at = [], 2
    for read in readers:
        length = int.from_bytes(body[at : at + 4], "big", signed=True)
        at += 4 + max(length, 0)
        values.append(None if length < 0 else read(body[at - length : at].decode()))
    return tuple(values)
