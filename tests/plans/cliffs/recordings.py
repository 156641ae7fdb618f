"""Reads the recorded traffic of an application with PostgreSQL, and replays its writes.

A recording is a file of JSON lines, compressed with xz. The lines that matter are `{"phase": NAME}`, which begins a
phase, and `{"link": CONNECTION, "send": MESSAGES}`, with the client's messages of the wire protocol as Latin-1.
"""

from __future__ import annotations

import json
import lzma
import re
import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

import psycopg

_FIRST_USER_OID = 16384
_ONLY_READS = re.compile(r"\s*SELECT\b(?!.*\b(nextval|setval|INTO)\b)", re.IGNORECASE | re.DOTALL)


class Sent(NamedTuple):
    """A statement as a client has sent it."""

    phase: str
    link: int
    text: str
    types: tuple[int, ...] = ()
    values: tuple[bytes | None, ...] = ()
    formats: tuple[int, ...] = ()


class _Message(BytesIO):
    def number(self, form: str) -> int:
        return int(struct.unpack(form, self.read(struct.calcsize(form)))[0])

    def numbers(self, form: str) -> tuple[int, ...]:
        return tuple(self.number(form) for _ in range(self.number("!H")))

    def text(self) -> str:
        start = self.tell()
        return self.read(self.getvalue().index(0, start) + 1 - start)[:-1].decode()

    def value(self) -> bytes | None:
        return None if (size := self.number("!i")) < 0 else self.read(size)


def _messages(data: bytes) -> Iterator[tuple[bytes, _Message]]:
    stream = _Message(data)
    while kind := stream.read(1):
        yield kind, _Message(stream.read(stream.number("!I") - 4))


def statements(file: Path, until: str) -> Iterator[Sent]:
    """Those before the phase `until`."""
    phase, parsed = "", dict[tuple[int, str], tuple[str, tuple[int, ...]]]()
    with lzma.open(file, "rt", encoding="utf-8") as lines:
        for event in map(json.loads, lines):
            if (phase := event.get("phase", phase)) == until:
                return
            for kind, body in _messages(event.get("send", "").encode("latin-1")):
                link = event["link"]
                if kind == b"Q":
                    yield Sent(phase, link, body.text())
                elif kind == b"P":
                    name, text, types = body.text(), body.text(), body.numbers("!I")
                    parsed[link, name] = text, tuple(oid * (oid < _FIRST_USER_OID) for oid in types)
                elif kind == b"B":
                    _, name, formats = body.text(), body.text(), body.numbers("!H")
                    values = tuple(body.value() for _ in range(body.number("!H")))
                    text, types = parsed[link, name]
                    types += (0,) * (len(values) - len(types))
                    formats = formats if len(formats) > 1 else (formats or (0,)) * len(values)
                    yield Sent(phase, link, text, types, values, formats)


def replay(sent: Iterable[Sent], dsn: str) -> None:
    """Make the application's tables and rows. Errors are ignored, because applications provoke some on purpose."""
    with ExitStack() as stack:
        links: dict[int, psycopg.Connection] = {}
        for one in sent:
            if _ONLY_READS.match(one.text):
                continue
            if one.link not in links:
                # One statement runs at a time, so a lock would never be released.
                connection = psycopg.connect(dsn, autocommit=True, options="-c lock_timeout=100ms")
                links[one.link] = stack.enter_context(connection)
            link = links[one.link].pgconn
            if one.values:
                link.exec_params(one.text.encode(), one.values, one.types, one.formats)
            else:
                link.exec_(one.text.encode())
