"""Buffers a connection's output messages until there is a reason to write them.

A Sync, a Flush, an error or a notice makes all output before it *due*. Due output is written once all of the client's
messages have been answered, or when a statement has to wait. As in PostgreSQL, output that is not due is written only
if the buffer has grown large. Until then it can be withdrawn, for example to retry a statement.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from shardforge.encoding.kept import COMMITTED_BEFORE
from shardforge.errors import DatabaseError
from shardforge.scheduler import sliced
from shardforge.scheduler.waiting import shielded
from shardforge.scheduler.yielding import yield_now, yield_point
from shardforge.server.formats import LARGE_BYTES
from shardforge.server.pgwire import backend
from shardforge.server.pgwire.charsets import to_client
from shardforge.server.pgwire.rows import Shape, Shapes
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.session.results.outcome import Outcome, Row
from shardforge.sql.session.session import Session
from shardforge.sql.types.encodings import UTF8

if TYPE_CHECKING:
    from shardforge.server.pgwire.kept import PooledCalls
    from shardforge.telemetry.counters import Telemetry

_SEVERITIES = {
    name: rank
    for rank, name in enumerate(("DEBUG5", "DEBUG4", "DEBUG3", "DEBUG2", "DEBUG1", "LOG", "NOTICE", "WARNING", "ERROR"))
}
_SEVERITIES["DEBUG"] = _SEVERITIES["DEBUG1"]
"""The order of severities for client_min_messages. INFO is always sent."""

WRITE_BYTES: Final = 64 * 1024
"""A buffer larger than this is written out even while a result is still being produced."""
READY_BYTES: Final = 6


class Output:
    """The output buffer of one connection. `drained` applies backpressure while the client is not reading."""

    def __init__(self, session: Session, telemetry: Telemetry, kept: PooledCalls | None) -> None:
        """`kept` is given for a connection of the Python client."""
        self._shapes = Shapes(session.settings, is_kept=kept is not None)
        self.kept = kept
        self.notices = session.notices
        """The session's queue of notices."""
        self.tag = ""
        """The command tag of the last statement, which includes its row count."""
        self._telemetry = telemetry
        self._pieces: list[bytes] = []
        self._size = 0
        self._due = 0
        """The number of pieces that are due."""
        self._flushed_pieces = 0
        """The number of pieces that have left the queue."""
        self._ended = False
        self._is_mid_message = False
        """Whether a message has been only partly written."""
        self._transport: asyncio.WriteTransport | None = None
        self._writable: asyncio.Future[None] | None = None

    def attach(self, transport: asyncio.WriteTransport) -> None:
        """Write to `transport` from now on."""
        self._transport = transport

    def add(self, message: bytes) -> None:
        """Queue one message."""
        self._pieces.append(message)
        self._size += len(message)

    def add_copy_data(self, bodies: Sequence[bytes]) -> None:
        """Queue a CopyData message for each body. A large body is not copied."""
        for body in bodies:
            if len(body) > LARGE_BYTES:
                self.add(backend.header(b"d", len(body)))
                self.add(body)
            else:
                self.add(backend.copy_data(body))

    def add_text(self, message: bytes) -> None:
        """Queue an error, a notice, a notification or a parameter status, in the client's encoding."""
        encoding = self._shapes.settings.client_encoding
        self.add(message if encoding == UTF8 else to_client(message, encoding))

    def add_error(self, error: DatabaseError, severity: str = "ERROR") -> None:
        """Queue an ErrorResponse."""
        if self.kept is None:
            self.add_text(backend.error_response(error, severity=severity))
        else:
            self.add_text(self.kept.error_response(error, severity))

    def take_back(self, message: bytes) -> bool:
        """Withdraw `message` if it is the last one queued and is not due. Returns whether it was withdrawn."""
        pieces = self._pieces
        if len(pieces) == self._due or pieces[-1] != message:
            return False
        self._size -= len(pieces.pop())
        return True

    def position(self) -> int:
        """Return the total number of pieces queued so far."""
        return self._flushed_pieces + len(self._pieces)

    def withdraw_since(self, position: int) -> bool:
        """Withdraw everything after a position, unless any of it is due or written. Returns whether it did."""
        index = position - self._flushed_pieces
        if index < self._due:
            return False
        self._size -= sum(map(len, self._pieces[index:]))
        del self._pieces[index:]
        return True

    def mark_due(self) -> None:
        """Mark everything queued as due, because the client may be waiting for it."""
        self._due = len(self._pieces)

    def ready(self, status: str) -> None:
        """Queue ReadyForQuery, which makes everything before it due."""
        if self.kept is not None and status == "I":
            self.add(self.kept.end())
        pieces = self._pieces
        pieces.append(backend.READY[status])
        self._size += READY_BYTES
        self._due = len(pieces)

    def send_due(self) -> None:
        """Write the due output, or all output if the buffer is large."""
        pieces, due = self._pieces, self._due
        if not due and self._size <= WRITE_BYTES:
            return
        not_due: list[bytes] = []
        if due != len(pieces) and self._size <= WRITE_BYTES:
            not_due = pieces[due:]
            del pieces[due:]
        self._flushed_pieces += len(pieces)
        size, self._pieces = self._size, not_due
        self._size = sum(map(len, not_due)) if not_due else 0
        self._due = 0
        if size <= WRITE_BYTES:
            self._write(b"".join(pieces))
            return
        for data in sliced.gathered(pieces, size):
            self._write(data)

    def _write(self, data: bytes | memoryview) -> None:
        transport = self._transport
        self._telemetry.bytes_sent_total += len(data)
        if transport is not None and not self._ended and not transport.is_closing():
            transport.write(data)

    def flush(self) -> None:
        """Write what is queued."""
        self._due = len(self._pieces)
        self.send_due()

    def end(self, error: DatabaseError) -> None:
        """Write what is queued, and `error` as the last message of the connection."""
        self.flush()
        self.add_error(error, "FATAL")
        self.flush()
        self._ended = True

    # ------------------------------------------------------------ flow control

    def pause(self) -> None:
        """Record that the transport's buffer is full."""
        if self._writable is None:
            self._writable = asyncio.get_running_loop().create_future()

    def resume(self) -> None:
        """Record that the transport's buffer has room again, or that the connection is lost and writing is harmless."""
        if self._writable is not None:
            if not self._writable.done():
                self._writable.set_result(None)
            self._writable = None

    @property
    def writable(self) -> bool:
        """Whether the client is keeping up with the output."""
        return self._writable is None

    async def drained(self) -> None:
        """Write the queued output, and wait until the client has read enough of it."""
        if self._size > LARGE_BYTES:
            await self._send_paced()
        self.flush()
        if self._writable is not None:
            await shielded(self._writable)

    async def _send_paced(self) -> None:
        """Write the queued output part by part at the client's pace, because TLS encrypts each write in one step."""
        self._flushed_pieces += len(self._pieces)
        pieces = sliced.gathered(self._pieces, self._size)
        self._pieces, self._size, self._due = [], 0, 0
        self._is_mid_message = True
        parts = iter(
            [memoryview(piece)[at : at + LARGE_BYTES] for piece in pieces for at in range(0, len(piece), LARGE_BYTES)]
        )
        try:
            for part in parts:
                self._write(part)
                await (yield_now() if self._writable is None else shielded(self._writable))
        finally:  # never leave a message half written
            for part in parts:
                self._write(part)
            self._is_mid_message = False

    # ------------------------------------------------------------ results

    def send_notices(self) -> None:
        """Queue a NoticeResponse for each of the session's notices."""
        if self.notices:
            min_rank = _SEVERITIES.get(self._shapes.settings.show("client_min_messages").upper(), 0)
            for severity, notice in self.notices:
                is_needed = self.kept is not None and notice.sqlstate == COMMITTED_BEFORE
                if is_needed or _SEVERITIES.get(severity, min_rank) >= min_rank:
                    self.add_text(backend.notice_response(notice, severity=severity))
            self.notices.clear()
            self.mark_due()

    def speak(self) -> None:
        """Write the session's notices while its statement runs, unless the client is reading slowly."""
        if self._writable is None and not self._is_mid_message:
            self.send_notices()
            self.flush()

    def complete(self, tag: str) -> None:
        """Queue CommandComplete, after the statement's notices."""
        if self.notices:
            self.send_notices()
        self.tag = tag
        message = backend.command_complete(tag)
        self._pieces.append(message)
        self._size += len(message)

    def suspend(self, count: int) -> None:
        """Queue PortalSuspended after `count` rows."""
        self.tag = "SELECT 1" if count == 1 else f"SELECT {count}"
        self.add(backend.PORTAL_SUSPENDED)

    def shape(self, columns: Sequence[OutputColumn], formats: Sequence[int]) -> Shape:
        """Return the encoding for rows with these columns and formats."""
        return self._shapes.of(columns, formats)

    def row_description(self, columns: Sequence[OutputColumn], formats: Sequence[int]) -> None:
        """Queue a RowDescription."""
        self.add(self._shapes.of(columns, formats).description)

    def add_rows(self, rows: Sequence[Row], shape: Shape, *, described: bool = False, kind: bytes = b"D") -> None:
        """Queue DataRow messages. With `described`, a RowDescription precedes them."""
        pieces = [shape.description] if described else []
        self._size += (len(shape.description) if described else 0) + shape.write(rows, pieces, kind)
        self._pieces += pieces  # all or nothing: a large row may abort the fast path (`yielding.run_or_decline`)

    async def rows(
        self, rows: Sequence[Row], columns: Sequence[OutputColumn], formats: Sequence[int], kind: bytes = b"D"
    ) -> None:
        """Send rows, which may be packed, as DataRow messages or in the same format with another type byte."""
        if not rows:
            return
        shape = self._shapes.of(columns, formats)
        batch_rows = max(1, backend.CELLS_PER_YIELD // max(1, len(columns)))
        for start in range(0, len(rows), batch_rows):
            if start:
                yield_point()  # with a fast client, this loop would otherwise never yield
            before = self._size
            self.add_rows(rows[start : start + batch_rows], shape, kind=kind)
            if self.kept is not None and kind == b"D":
                self.kept.count(self._size - before)
            if self._size > WRITE_BYTES:
                await self.drained()

    async def send_rows(self, outcome: Outcome, columns: Sequence[OutputColumn], formats: Sequence[int]) -> int:
        """Send all rows of an outcome, and return their number."""
        count = 0
        if outcome.packed_batches is not None:
            async for batch in outcome.packed_batches:
                count += len(batch)
                await self.rows(batch, columns, formats)
        elif outcome.packed_rows is not None:
            count = len(outcome.packed_rows)
            await self.rows(outcome.packed_rows, columns, formats)
        return count

    async def send_outcome(
        self, outcome: Outcome, columns: Sequence[OutputColumn] | None, formats: Sequence[int]
    ) -> str:
        """Send all rows and CommandComplete, and return the command tag."""
        # Rows that a rewrite rule produced may have no column description, and are then not sent.
        count = 0 if columns is None else await self.send_rows(outcome, columns, formats)
        tag = outcome.complete(count)
        if outcome.packed_rows is not None and tag == "SELECT":
            tag = f"SELECT {count}"
        self.complete(tag)
        return tag
