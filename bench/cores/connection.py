"""The client's side of PostgreSQL's protocol, on any transport.

No driver can run in virtual time. The methods are those of asyncpg that `bench.tpcc` uses, and the messages are those
of libpq: prepared statements, a Describe for each execution, and values as text.
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final

type Row = dict[str, Any]
type Work = Coroutine[Any, Any, Any]
"""A coroutine that awaits nothing but one connection."""

_READY: Final = b"Z\0\0\0\5"
_NULL: Final = struct.pack("!i", -1)
_DECODERS: Final[dict[int, Callable[[str], object]]] = {16: "t".__eq__, 20: int, 21: int, 23: int, 1700: Decimal}
"""By the type's oid. Other values stay text."""


def packet(kind: bytes, body: bytes = b"") -> bytes:
    """One message."""
    return kind + struct.pack("!I", len(body) + 4) + body


SYNC: Final = packet(b"S")
_EXECUTE: Final = packet(b"D", b"P\0") + packet(b"E", bytes(5))


def preparation(name: bytes, statement: str) -> bytes:
    """The message that prepares a statement."""
    return packet(b"P", b"%b\0%b\0\0\0" % (name, statement.encode()))


def execution(name: bytes, values: Sequence[object]) -> bytes:
    """The messages that run a prepared statement, without the Sync."""
    given = b"".join(map(_parameter, values))
    return packet(b"B", b"\0%b\0%b%b\0\0" % (name, struct.pack("!hh", 0, len(values)), given)) + _EXECUTE


def _parameter(value: object) -> bytes:
    if value is None:
        return _NULL
    text = str(value).encode()
    return len(text).to_bytes(4) + text


def is_complete(answer: bytes) -> bool:
    """Whether the server is ready for the next request. No load expects an error, so one raises RuntimeError."""
    if b"SERROR\0" in answer or b"SFATAL\0" in answer:
        raise RuntimeError(f"a statement has failed: {answer!r}")
    return answer[-6:-1] == _READY


def _bodies(answer: bytes, kind: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(answer):
        end = at + 1 + int.from_bytes(answer[at + 1 : at + 5])
        if answer[at] == kind[0]:
            yield answer[at + 5 : end]
        at = end


def _columns(description: bytes) -> Iterator[tuple[str, Callable[[str], object]]]:
    at = 2
    while at < len(description):
        end = description.index(0, at)
        yield description[at:end].decode(), _DECODERS.get(int.from_bytes(description[end + 7 : end + 11]), str)
        at = end + 19


def _rows(answer: bytes) -> list[Row]:
    columns, rows = list(_columns(next(_bodies(answer, b"T")))), []
    for body in _bodies(answer, b"D"):
        at, row = 2, {}
        for name, decode in columns:
            length = int.from_bytes(body[at : at + 4], signed=True)
            row[name] = None if length < 0 else decode(body[at + 4 : at + 4 + length].decode())
            at += 4 + max(length, 0)
        rows.append(row)
    return rows


class Connection(ABC):
    """One session. It prepares each statement at its first use."""

    def __init__(self) -> None:
        self.prepared: dict[str, bytes] = {}
        """The name of each statement."""
        self.executed = 0
        """The number of executions that have been answered."""

    @abstractmethod
    def exchange(self, request: bytes) -> Awaitable[bytes]:
        """Send messages, and return the answer once it `is_complete`."""

    @abstractmethod
    def close(self) -> None:
        """Disconnect."""

    async def log_in(self, schema: str = "") -> None:
        path = f"search_path\0{schema}\0" if schema else ""
        await self.exchange(packet(b"", f"\0\3\0\0user\0shardforge\0database\0shardforge\0{path}\0".encode()))

    async def run(self, script: str) -> None:
        """Run statements without preparing them, as one transaction."""
        await self.exchange(packet(b"Q", script.encode() + b"\0"))

    async def prepare(self, statements: Iterable[str]) -> None:
        await self.exchange(b"".join(map(self._preparation, statements)) + SYNC)

    def _preparation(self, statement: str) -> bytes:
        if statement in self.prepared:
            return b""
        name = self.prepared[statement] = b"P%d" % len(self.prepared)
        return preparation(name, statement)

    async def executemany(self, statement: str, arguments: Sequence[Sequence[object]]) -> bytes:
        """Send all executions at once, and return the answer."""
        first = self._preparation(statement)
        name = self.prepared[statement]
        answer = await self.exchange(b"".join([first, *(execution(name, values) for values in arguments), SYNC]))
        self.executed += len(arguments)
        return answer

    async def execute(self, statement: str, *values: object) -> str:
        """Return the command tag. Rows are received but not decoded."""
        return next(_bodies(await self.executemany(statement, [values]), b"C"))[:-1].decode()

    async def fetchmany(self, statement: str, arguments: Sequence[Sequence[object]]) -> list[Row]:
        return _rows(await self.executemany(statement, arguments))

    async def fetch(self, statement: str, *values: object) -> list[Row]:
        return await self.fetchmany(statement, [values])

    async def fetchrow(self, statement: str, *values: object) -> Row | None:
        return next(iter(await self.fetch(statement, *values)), None)

    async def fetchval(self, statement: str, *values: object) -> Any:
        row = await self.fetchrow(statement, *values)
        return row and next(iter(row.values()))
