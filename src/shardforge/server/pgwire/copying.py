"""Implements COPY FROM STDIN and COPY TO STDOUT on a client's connection."""

from __future__ import annotations

from contextlib import aclosing
from typing import Protocol

from shardforge.errors import NetworkError, QueryError
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import yield_point
from shardforge.server.formats import encoder
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.line_writer import LineWriter
from shardforge.server.pgwire.output import WRITE_BYTES, Output
from shardforge.server.row_cells import Columns
from shardforge.sql.copy.binary import HEADER, TRAILER
from shardforge.sql.copy.statement import BinaryOut, TextOut
from shardforge.sql.session.results.outcome import CopyIn, CopyOut, Row
from shardforge.sql.types.cells import CellWriter
from shardforge.sql.types.encodings import UTF8
from shardforge.telemetry.counters import COMPILED

COPY_DATA, COPY_DONE, COPY_FAIL = b"dcf"
_FLUSH, _SYNC = b"HS"
"""These messages are ignored during a COPY."""
_BINARY = (1,)
_FRAME_BYTES = 5
"""The size of a message's type byte and length."""


class OutOfStepError(NetworkError):
    """An unexpected message, even a Terminate, arrived during a COPY, so protocol synchronization is lost."""


class Messages(Protocol):
    """The source of the client's messages."""

    async def next_message(self) -> frontend.Message: ...
    def bodies_here(self, kind: int) -> list[bytes]: ...


async def receive_copy(messages: Messages, output: Output, copy: CopyIn) -> None:
    """Run COPY FROM STDIN. Raises OutOfStepError, or the error of the COPY."""
    await followed_by(_receive_rows(messages, output, copy), copy.close)


async def _receive_rows(messages: Messages, output: Output, copy: CopyIn) -> None:
    output.add(backend.copy_response(b"G", copy.columns, binary=copy.binary))
    output.flush()
    while True:
        kind, body = await messages.next_message()
        if kind == COPY_DATA:
            more = messages.bodies_here(COPY_DATA)  # some clients send one message per row
            await copy.feed(b"".join([body, *more]) if more else body)
        elif kind == COPY_DONE:
            output.complete(await copy.finish())
            return
        elif kind == COPY_FAIL:
            reason = frontend.read_copy_fail(body)
            raise QueryError(f"COPY from stdin failed: {reason}", "57014")
        elif kind not in (_SYNC, _FLUSH):
            raise OutOfStepError(f"unexpected message type 0x{kind:02X} during COPY from stdin", "08P01")


async def send_copy(output: Output, copy: CopyOut) -> None:
    """Run COPY TO STDOUT."""
    output.add(backend.copy_response(b"H", copy.columns, binary=copy.binary))
    if isinstance(copy, BinaryOut):
        await _send_tuples(output, copy)
    elif isinstance(copy, TextOut):
        await _send_lines(output, copy)
    else:
        async with aclosing(copy.pieces()) as pieces:
            async for piece in pieces:
                _add_message(output, piece)
                await output.drained()
    output.add(backend.COPY_DONE)
    output.complete(copy.tag())


async def _send_tuples(output: Output, copy: BinaryOut) -> None:
    """Send one message per tuple. The header is part of the first message, as drivers expect."""
    columns, header = copy.result_columns, HEADER
    shape = output.shape(columns, _BINARY)
    async for rows in copy.batches():
        if header and rows:
            pieces: list[bytes] = []
            size = shape.write(rows[:1], pieces, b"d")
            output.add(backend.header(b"d", len(header) + size - _FRAME_BYTES) + header)
            skip_bytes = _FRAME_BYTES
            for piece in pieces:
                output.add(piece[skip_bytes:])
                skip_bytes = max(skip_bytes - len(piece), 0)
            rows, header = rows[1:], b""
        await output.rows(rows, columns, _BINARY, b"d")
    output.add(backend.copy_data(header + TRAILER))
    await output.drained()


async def _send_lines(output: Output, copy: TextOut) -> None:
    """Send one message per line."""
    writer = None
    if COMPILED and copy.form.encoding == copy.settings.client_encoding == UTF8:
        cells = [CellWriter(column.type, False, copy.settings) for column in copy.result_columns]
        encoders = [encoder(column.type, 0, copy.settings) for column in copy.result_columns]
        writer = LineWriter(Columns(cells, encoders), copy.form, copy.columns)
    if copy.header:
        _add_message(output, copy.header)
        await output.drained()
    async with aclosing(copy.batches()) as batches:  # a change feed holds a snapshot
        async for rows in batches:
            if writer is None:
                await _send_general(output, copy, rows)
                continue
            start = 0
            while start < len(rows):
                messages, start = writer.write(rows, start)
                if messages:
                    output.add(messages)
                    await output.drained()
                else:
                    await _send_general(output, copy, rows[start : start + 1])
                    start += 1
                yield_point()


async def _send_general(output: Output, copy: TextOut, rows: list[Row]) -> None:
    queued = 0
    for line in copy.lines(rows):
        queued += _add_message(output, line)
        if queued > WRITE_BYTES:
            await output.drained()
            queued = 0
    await output.drained()


def _add_message(output: Output, body: bytes | list[bytes]) -> int:
    """Queue a CopyData message without copying its body, and return the size of the body."""
    parts = body if isinstance(body, list) else (body,)
    size = sum(map(len, parts))
    output.add(backend.header(b"d", size))
    for part in parts:
        output.add(part)
    return size
