"""Splits a script as psql does, into SQL statements, backslash commands, and inline COPY FROM STDIN data."""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator
from typing import Final

from psycopg import ConnectionInfo

_NOTHING: Final = re.compile(r"(?:[ \t\n\r\f\v]++|--[^\n\r]*+)*+")
_END_OF_DATA: Final = (b"\\.\n", b"\\.\r\n", b"\\.")


class Script:
    """A source of lines. Lines are read lazily, since a statement can change how the following ones are parsed."""

    def __init__(self, lines: Iterable[bytes], name: str = "") -> None:
        """`name` is the file name to show in messages."""
        self._lines = enumerate(lines, 1)
        self._name = name
        self._number = 0
        self.pending: list[bytes] = []
        """The text so far of an unfinished statement."""
        self.has_quit = False
        """Once it is set, no more lines are read."""

    @property
    def location(self) -> bytes:
        """The prefix of messages about the current line."""
        return f"shardforge:{self._name}:{self._number}: ".encode(errors="surrogateescape") if self._name else b""

    def commands(self, session: ConnectionInfo) -> Iterator[bytes]:
        """Yield each statement and backslash command. The session's settings may change between them."""
        from shardforge.sql.parse.splitting import Splitter  # imported lazily, since -c does not need the parser

        splitter = Splitter()
        for number, data in self._lines:
            self._number = number
            encoding = session.encoding
            line = (data.removeprefix(BOM_UTF8) if number == 1 else data).decode(encoding, "surrogateescape")
            start = 0
            while start < len(line):
                if not self.pending:
                    splitter = Splitter(
                        backslashes_escape=session.parameter_status("standard_conforming_strings") == "off"
                    )
                    start = _NOTHING.match(line, start).end()  # type: ignore[union-attr]  # it always matches
                stop = splitter.find_stop(line, start)
                sign = line[stop : stop + 1]
                part = line[start:stop] + ("\n" if sign == "\\" else sign)  # a command takes the rest of its line
                self.pending.append(part.encode(encoding, "surrogateescape"))
                if splitter.is_empty:
                    self.pending.clear()
                if sign == "\\":
                    yield line[stop:].encode(encoding, "surrogateescape")
                    break
                if sign == ";" and self.pending:
                    yield self._take()
                start = stop + 1
            if self.has_quit:
                break
        if self.pending:
            yield self._take().removesuffix(b"\n")

    def _take(self) -> bytes:
        text, self.pending = b"".join(self.pending), []
        return text

    def copy_data(self, *, is_binary: bool) -> Iterator[bytes]:
        r"""Yield the lines before the next `\.`. Binary data continues to the end of the input."""
        for number, line in self._lines:
            self._number = number
            if line in _END_OF_DATA and not is_binary:
                return
            yield line
