"""Sends SQL to a server and prints the results as psql does: rows to stdout, messages to stderr.

It calls libpq directly, to get each value in the server's text format and each error in psql's wording.
"""

from __future__ import annotations

import select
import sys
from collections.abc import Iterable
from itertools import batched, chain
from typing import Any, Final, TextIO

import psycopg
from psycopg.pq import ExecStatus
from psycopg.pq.abc import PGresult

from shardforge.cli.aligned import Column, aligned, expanded, without_controls
from shardforge.cli.script import Script

_NUMERIC_OIDS: Final = frozenset(
    psycopg.postgres.types[name].oid for name in "int2 int4 int8 float4 float8 numeric oid xid xid8 cid money".split()
)
_DML_TAGS: Final = (b"INSERT", b"UPDATE", b"DELETE", b"MERGE")
_LINES_PER_WRITE: Final = 1000


class QueryRunner:
    """One connection and its output format."""

    def __init__(self, connection: psycopg.Connection[Any], script: Script) -> None:
        self._connection = connection
        self._pgconn = connection.pgconn
        self._pgconn.nonblocking = 0
        self._pgconn.notice_handler = lambda notice: self.warn(notice.error_message)
        self.script = script
        """The source of the current statement and of its COPY data."""
        self.is_expanded = False

    def run(self, sql: bytes, *, is_quiet: bool = False) -> bool:
        """Send `sql` as one query message, and return whether all its statements succeeded. Ctrl-C cancels it.

        Raises psycopg.OperationalError if the connection is lost.
        """
        if b"\0" in sql:  # libpq would truncate the query at the NUL byte
            return self.fail("a statement cannot contain a NUL byte")
        is_cancelled = False
        while True:
            try:  # Ctrl-C may arrive before `send_query` returns, and the statement must not be left running
                if not is_cancelled:
                    self._pgconn.send_query(sql)
                succeeded = self._print_results(is_quiet=is_quiet, is_cancelled=is_cancelled)
                self._print_notifications()
                return succeeded
            except KeyboardInterrupt:
                is_cancelled = True
                self._connection.cancel_safe()
                print("Cancel request sent", file=sys.stderr)

    def _print_results(self, *, is_quiet: bool, is_cancelled: bool) -> bool:
        """Handle the query's remaining results, and return whether it succeeded."""
        succeeded, copied_out = not is_cancelled, False
        while True:
            while self._pgconn.is_busy():
                self._receive()
            if (result := self._pgconn.get_result()) is None:
                return succeeded
            if result.status == ExecStatus.COPY_IN:
                self._copy_in(is_binary=bool(result.binary_tuples), is_cancelled=not succeeded)
            elif result.status == ExecStatus.COPY_OUT:
                self._copy_out()
            elif result.status == ExecStatus.COPY_BOTH:
                raise psycopg.NotSupportedError("the shell cannot stream replication")
            elif result.status == ExecStatus.FATAL_ERROR:
                succeeded = False
                self.warn(result.error_message)
            elif not copied_out and not is_quiet:  # the command tag would mix with the COPY data
                self._print_result(result)
            copied_out = result.status == ExecStatus.COPY_OUT

    def _receive(self) -> None:
        sys.stdout.buffer.flush()
        select.select([self._pgconn.socket], [], [])
        self._pgconn.consume_input()

    def _copy_in(self, *, is_binary: bool, is_cancelled: bool) -> None:
        for line in () if is_cancelled else self.script.copy_data(is_binary=is_binary):
            self._pgconn.put_copy_data(line)
        self._pgconn.put_copy_end(b"canceled by user" if is_cancelled else None)

    def _copy_out(self) -> None:
        while (data := self._pgconn.get_copy_data(1))[0] >= 0:
            if data[0]:
                sys.stdout.buffer.write(data[1])
            else:
                self._receive()

    def _print_result(self, result: PGresult) -> None:
        tag, has_rows = result.command_status or b"", result.status == ExecStatus.TUPLES_OK
        if has_rows:
            self.print_rows(result)
        if tag and (not has_rows or tag.startswith(_DML_TAGS)):
            self.print([tag.decode()])

    def print_rows(self, result: PGresult, title: str = "") -> None:
        """Print a result and its row count."""
        count, get_value, columns = result.ntuples, result.get_value, []
        for number in range(result.nfields):
            values = [result.fname(number) or b"", *[get_value(row, number) or b"" for row in range(count)]]
            if result.fformat(number):  # like psql, show a binary cursor's values up to the first NUL byte
                values = [bytes(value).partition(b"\0")[0] for value in values]
            name, *cells = self.decode(b"\0".join(values)).split("\0")
            columns.append(Column(name, cells, result.ftype(number) in _NUMERIC_OIDS))
        footer = [f"({count} row{'' if count == 1 else 's'})"]
        if self.is_expanded:
            self.print_table(title, expanded(columns) if count and columns else footer)
        else:
            self.print_table(title, chain(aligned(columns), footer))

    def print_table(self, title: str, lines: Iterable[str]) -> None:
        """Print the lines of a table below its title, if it has one."""
        self.print(chain([title] if title else [], lines, [""]))

    def _print_notifications(self) -> None:
        while notification := self._pgconn.notifies():
            payload = f' with payload "{self.decode(notification.extra)}"' if notification.extra else ""
            sender = f"received from server process with PID {notification.be_pid}."
            self.print([f'Asynchronous notification "{self.decode(notification.relname)}"{payload} {sender}'])
        sys.stdout.buffer.flush()

    def decode(self, data: bytes) -> str:
        """Decode server bytes so that `print` writes the same bytes back."""
        return data.decode(self._connection.info.encoding, "surrogateescape")

    def print(self, lines: Iterable[str]) -> None:
        """Write lines to standard output, in the session's encoding."""
        for batch in batched(lines, _LINES_PER_WRITE, strict=False):
            self._write(sys.stdout, "\n".join([*batch, ""]))

    def _write(self, stream: TextIO, text: str) -> None:
        """Write `text`, escaping control characters on a terminal.

        Messages, notifications and definitions contain other users' text, which must not control the terminal.
        """
        shown = without_controls(text) if stream.isatty() else text
        stream.buffer.write(shown.encode(self._connection.info.encoding, "surrogateescape"))

    def warn(self, message: bytes) -> None:
        """Write a newline-terminated message to stderr, after flushing stdout."""
        sys.stdout.buffer.flush()
        self._write(sys.stderr, self.decode(self.script.location + message))
        sys.stderr.buffer.flush()

    def fail(self, message: str) -> bool:
        """Report an error of the shell itself, and return False."""
        self.warn(f"{message}\n".encode(errors="surrogateescape"))
        return False
