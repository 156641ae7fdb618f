"""COPY over a client's connection: rows in, and rows out."""

from __future__ import annotations

from contextlib import aclosing
from typing import Protocol

from shardforge.errors import NetworkError, QueryError
from shardforge.scheduler.cleanup import followed_by
from shardforge.scheduler.yielding import parts
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.output import Output
from shardforge.sql.copy.binary import HEADER, TRAILER
from shardforge.sql.copy.statement import BinaryOut
from shardforge.sql.session.results.outcome import CopyIn, CopyOut

COPY_DATA, COPY_DONE, COPY_FAIL = b"dcf"
_FLUSH, _SYNC = b"HS"
"""They mean nothing amid a COPY."""
_BINARY = (1,)
_FRAME_BYTES = 5
"""A message's letter and length."""


class OutOfStepError(NetworkError):
    """A message, be it a Terminate, in the midst of a COPY: what comes next cannot be told from what belongs to it."""


class Messages(Protocol):
    """The messages that the client sends."""

    async def next_message(self) -> frontend.Message: ...
    def bodies_here(self, kind: int) -> list[bytes]: ...


async def take_copy(messages: Messages, output: Output, copy: CopyIn) -> None:
    """COPY FROM STDIN. Raises OutOfStepError, and what the COPY raises."""
    await followed_by(_take_rows(messages, output, copy), copy.close)


async def _take_rows(messages: Messages, output: Output, copy: CopyIn) -> None:
    output.add(backend.copy_response(b"G", copy.columns, binary=copy.binary))
    output.flush()
    while True:
        kind, body = await messages.next_message()
        if kind == COPY_DATA:
            more = messages.bodies_here(COPY_DATA)  # some clients send a message a row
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
    """COPY TO STDOUT."""
    output.add(backend.copy_response(b"H", copy.columns, binary=copy.binary))
    await (_send_tuples(output, copy) if isinstance(copy, BinaryOut) else _send_pieces(output, copy))
    output.add(backend.COPY_DONE)
    output.complete(copy.tag())


async def _send_tuples(output: Output, copy: BinaryOut) -> None:
    """A message for each tuple. The header comes in the first message, as drivers expect."""
    columns, header = copy.result_columns, HEADER
    shape = output.shape(columns, _BINARY)
    async for rows in copy.batches():
        if header and rows:
            pieces: list[bytes] = []
            size = shape.write(rows[:1], pieces, b"d")
            output.add(backend.header(b"d", len(header) + size - _FRAME_BYTES) + header)
            skipped = _FRAME_BYTES
            for piece in pieces:
                output.add(piece[skipped:])
                skipped = max(skipped - len(piece), 0)
            rows, header = rows[1:], b""
        await output.rows(rows, columns, _BINARY, b"d")
    output.add(backend.copy_data(header + TRAILER))
    await output.drained()


async def _send_pieces(output: Output, copy: CopyOut) -> None:
    async with aclosing(copy.pieces()) as pieces:  # a change feed holds a snapshot
        async for piece in pieces:
            if isinstance(piece, list):
                output.add(backend.header(b"d", sum(map(len, piece))))
                for part in piece:
                    output.add(part)
                await output.drained()
                continue
            for some in parts(piece.splitlines(keepends=True) if not copy.binary else (piece,)):
                output.add_copy_data(some)
            await output.drained()
