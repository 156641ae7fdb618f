"""Encodes a QueryResult in pieces, because serializing a large one as a message tree would be slow.

The pieces are the column description, batches of rows, and the command tag. Concatenated, they are a valid protobuf
message. A `Sink` receives them, and either buffers or streams them.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple, Protocol

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.server.formats import REMEMBERED_MAX
from shardforge.server.grpc.row_writer import RowWriter
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.session.results.outcome import Row
from shardforge.sql.session.settings.values import Settings
from shardforge.storage.rows.packing import unpacked
from shardforge.telemetry.counters import COMPILED
from shardforge.v1 import database_pb2 as pb

RESULT_BYTES_MAX = 64 * 1024 * 1024
RESULT_BYTES = 4 * 1024 * 1024 - 64 * 1024
"""The default limit on a result's size: gRPC's usual message limit, minus room for the enclosing message."""


class Sink(Protocol):
    """Receives the pieces of one statement's result."""

    def begin(self, description: bytes) -> None:
        """Accept the encoded columns, which come first."""
        ...

    async def add(self, rows: bytes) -> None:
        """Accept a piece that consists of whole rows. Raises QueryError 54000."""
        ...


class Shape(NamedTuple):
    """The column description and the row writer for the result of one statement."""

    columns: Sequence[OutputColumn]
    description: bytes
    writer: RowWriter

    async def write(self, rows: list[Row], sink: Sink) -> None:
        """Encode a batch, packed or not, and pass it to the sink."""
        batch, written = rows if COMPILED else unpacked(rows), 0
        while written < len(batch):
            piece, written = self.writer.piece(batch, written)
            await sink.add(piece)
            yield_point()


class Shapes:
    """The row shapes of one session, cached until a setting or the catalog changes."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._valid_for: tuple[int, object] = (-1, None)
        self._shapes: dict[int, Shape] = {}
        """Keyed by the identity of the columns, which the shape keeps alive."""

    def of(self, columns: Sequence[OutputColumn]) -> Shape:
        """Return the shape for rows with these columns."""
        settings = self._settings
        catalog = settings.catalog
        version = settings.meaning_version, catalog
        if version != self._valid_for or len(self._shapes) > REMEMBERED_MAX:
            self._valid_for = version
            self._shapes.clear()
        found = self._shapes.get(id(columns))
        if found is None:
            described = [
                pb.Column(name=one.name, type=catalog.format_type(one.type, one.typmod), type_oid=one.type)
                for one in columns
            ]
            writer = RowWriter([one.type for one in columns], settings, writes_cells=COMPILED)
            found = Shape(columns, pb.QueryResult(columns=described).SerializeToString(), writer)
            self._shapes[id(columns)] = found
        return found


@lru_cache(maxsize=64)
def tail_of(tag: str) -> bytes:
    """Encode the last fields of a QueryResult. For a statement without rows, this is the whole result."""
    last = tag.rpartition(" ")[2]
    affected = int(last) if last.isdigit() else 0
    return bytes(pb.QueryResult(command_tag=tag, rows_affected=affected).SerializeToString())


class Collector:
    """A sink that buffers the results of a call, up to a limit on their total size."""

    def __init__(self, bytes_max: int) -> None:
        """`bytes_max` is the request's `max_result_bytes`. Raises QueryError 22023."""
        if not 0 <= bytes_max <= RESULT_BYTES_MAX:
            raise QueryError(f"max_result_bytes must be between 0 and {RESULT_BYTES_MAX}", "22023")
        self._bytes_max = bytes_max or RESULT_BYTES
        self._size = 0
        self._pieces: list[bytes] = []

    def begin(self, description: bytes) -> None:
        """Buffer the columns. Raises QueryError 54000."""
        self._buffer(description)

    async def add(self, rows: bytes) -> None:
        """Buffer rows. Raises QueryError 54000."""
        self._buffer(rows)

    def _buffer(self, piece: bytes) -> None:
        self._size += len(piece)
        if self._size > self._bytes_max:
            raise QueryError(
                f"the result is larger than {self._bytes_max} bytes",
                "54000",
                hint="Ask for fewer rows, raise max_result_bytes, or use StreamQuery, which has no limit.",
            )
        self._pieces.append(piece)

    def finish(self, tag: str) -> list[bytes]:
        """Return and clear the result of the statement that ended with this command tag."""
        pieces, self._pieces = self._pieces, []
        return [*pieces, tail_of(tag)]

    def take_back(self) -> bool:
        """Discard all results, because the call is being retried."""
        self._size, self._pieces = 0, []
        return True
